// SPDX-License-Identifier: Apache-2.0
//! Answers the calls of a batched request.
//!
//! An answer is assembled in memory that is leased before its data is read. All answers together
//! may hold only a part of the memory budget, so the reads that fill them can always proceed.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::Response;
use http_body_util::{Either, StreamBody};
use hyper::body::Frame;
use larder_client::{Caller, Filesystem, ReadOptions};
use larder_core::{
    ByteRange, Error, FileStatus, MemoryBudget, MemoryLease, Path, RangeSpec, Result, TaskKind,
    Version,
    page::{self, SMALL_FILE_MAX},
    request::inherit,
};
use larder_protocol::wire::{
    batch::{BatchScope, CALLS_MAX, INLINE_MAX, InlineData, PeerAnswer, PeerCall},
    peer::{PeerOperation, PeerRequest, PeerResponse, PeerService, Piece, PieceRequest},
};
use tokio::{runtime::Handle, sync::mpsc};

use super::record;
use crate::response::{Body, parse};

/// Answers may hold the memory budget divided by this value.
const ANSWERS_DIVISOR: u64 = 8;
/// Maximum answers queued for the connection.
const QUEUED_MAX: usize = 4;
/// How long a request may run, even if the peer has stopped reading its answers.
const DURATION_MAX: Duration = Duration::from_secs(30);

/// Serves batched requests.
#[derive(Debug)]
pub(crate) struct BatchServer {
    filesystem: Arc<Filesystem>,
    peer_service: Arc<dyn PeerService>,
    /// The part of the memory budget that answers may hold.
    answers: MemoryBudget,
}

/// The data of an answer, with its leases.
struct LeasedData {
    bytes: Vec<u8>,
    _leases: [MemoryLease; 2],
}

impl BatchServer {
    pub(crate) fn new(
        filesystem: Arc<Filesystem>,
        peer_service: Arc<dyn PeerService>,
    ) -> Arc<Self> {
        let answers = MemoryBudget::new(filesystem.budget().total() / ANSWERS_DIVISOR);
        Arc::new(Self { filesystem, peer_service, answers })
    }

    /// Starts the calls in `body` on `runtime`, and returns the reply that streams their answers.
    pub(crate) fn serve(self: &Arc<Self>, body: &[u8], runtime: &Handle) -> Result<Response<Body>> {
        let calls: Vec<PeerCall> = parse(body)?;
        if calls.len() > CALLS_MAX {
            return Err(Error::invalid(format!("a request may have at most {CALLS_MAX} calls")));
        }
        let this = Arc::clone(self);
        let (sender, mut receiver) = mpsc::channel(QUEUED_MAX);
        TaskKind::Request.spawn_on(
            runtime,
            inherit(async move {
                let answer = |(index, call)| {
                    let this = Arc::clone(&this);
                    let sender = sender.clone();
                    async move {
                        let record = record::encode(
                            index,
                            Box::pin(BatchScope::run(this.answer(call))).await,
                        );
                        let _peer_has_left = sender.send(record).await;
                    }
                };
                tokio::select! {
                    () = stream::iter(calls).enumerate().for_each_concurrent(None, answer) => {}
                    () = sender.closed() => {}
                    () = this.filesystem.clock().sleep(DURATION_MAX) => {}
                }
            }),
        );
        let records = stream::poll_fn(move |context| receiver.poll_recv(context));
        let frames = records.map_ok(|parts: [Bytes; 3]| {
            let parts = parts.into_iter().filter(|part| !part.is_empty());
            stream::iter(parts.map(|part| Ok::<_, Error>(Frame::data(part))))
        });
        Ok(Response::new(Either::Right(StreamBody::new(frames.try_flatten().boxed()))))
    }

    async fn answer(&self, call: PeerCall) -> Result<PeerAnswer> {
        match call {
            PeerCall::Open { request, file, cached } => self.open(request, file, cached).await,
            PeerCall::Ask(request) => {
                Ok(PeerAnswer { response: Some(self.respond(request).await?), data: None })
            }
            PeerCall::Read(request) => {
                self.filesystem.discover(request.path.mount.as_str()).await?;
                Ok(PeerAnswer { response: None, data: Some(self.read(request).await?) })
            }
        }
    }

    async fn respond(&self, request: PeerRequest) -> Result<PeerResponse> {
        self.filesystem.discover(request.mount.as_str()).await?;
        self.peer_service.handle_request(request).await
    }

    async fn open(
        &self,
        request: PeerRequest,
        file: String,
        cached: Option<Version>,
    ) -> Result<PeerAnswer> {
        let PeerOperation::Open { key, span, share, .. } = request.operation.clone() else {
            return Err(Error::invalid("an open call holds another operation"));
        };
        let path = Path::new(request.mount.clone(), key);
        let response = self.respond(request).await?;
        let mut data = None;
        if let PeerResponse::Status(Some(FileStatus { version, length, .. }), _) = &response
            && cached.as_ref() != Some(version)
            && let Some(range) = inline_range(span, *length)
        {
            let request = PieceRequest {
                path,
                file,
                version: version.clone(),
                length: *length,
                range,
                cached_only: false,
                had_checksum_error: false,
                share,
                is_listed: false,
                is_in_batch: true,
                reader: None,
                relay_offer: None,
                is_referred: false,
            };
            // Without the data, the requester asks for it separately and sees the error then.
            data = self.read(request).await.ok();
        }
        Ok(PeerAnswer { response: Some(response), data })
    }

    /// Reads and verifies a range.
    async fn read(&self, request: PieceRequest) -> Result<InlineData> {
        let range = request.range;
        if range.length() > INLINE_MAX {
            return Err(Error::invalid("the range is too long for a batched read"));
        }
        // An answer holds the whole range, and never a referral.
        let request = PieceRequest { relay_offer: None, ..request };
        // Checks that the request means the same file on this node.
        self.peer_service.plan_reply(&request)?;
        let share = self.answers.acquire(range.length()).await;
        let leases = [share, self.filesystem.budget().acquire(range.length()).await];
        let options = ReadOptions {
            span: RangeSpec::Range(range),
            pinned: Some(request.status()),
            origin: request.origin(),
            ..ReadOptions::default()
        };
        let reading = self.filesystem.read(&Caller::node(), &request.path, options).await?;
        let mut chunks = reading.into_stream();
        let mut bytes = Vec::with_capacity(range.length() as usize);
        while let Some(chunk) = chunks.try_next().await? {
            bytes.extend_from_slice(&chunk);
        }
        let unread = self.peer_service.claim(&request, range);
        let bytes = Bytes::from_owner(LeasedData { bytes, _leases: leases });
        Ok(InlineData { version: request.version, range, unread, bytes })
    }
}

impl AsRef<[u8]> for LeasedData {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Returns the pages that the requester will fetch to read `span`, if they fit in an answer and
/// belong to the owner of the file's first piece.
fn inline_range(span: RangeSpec, length: u64) -> Option<ByteRange> {
    let wanted = span.resolve(length).filter(|range| !range.is_empty())?;
    let wanted = if length <= SMALL_FILE_MAX { ByteRange::new(0, length) } else { wanted };
    let pages = page::align(wanted, length);
    let piece = Piece::at(wanted.start, length);
    (pages.length() <= INLINE_MAX && piece.segment.0 == 0 && pages.end <= piece.end)
        .then_some(pages)
}
