// SPDX-License-Identifier: Apache-2.0
//! Answers a peer's request for file data, as the owner or as a relay.
//!
//! Data that must be fetched is produced on the main runtime and passed through a short queue.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use http::Response;
use http_body_util::{Either, Full, StreamBody};
use hyper::body::Frame;
use larder_client::{Caller, ChecksummedChunk, Filesystem, ReadOptions};
use larder_core::{ByteRange, Error, RangeSpec, Result, TaskKind, request::inherit};
use larder_protocol::wire::{
    batch::BatchScope,
    peer::{PeerService, PieceRequest},
};
use tokio::{runtime::Handle, sync::mpsc};

use crate::{
    frame::{frames, length_of, mark},
    response::{Body, FrameBody, parse},
    sendfile::SendfileQueue,
    wire::{CACHED, LENGTH, MISSING, RELAY},
};

/// Maximum body chunks queued for sending. A frame's header and payload count as two.
const QUEUED_MAX: usize = 8;

/// Serves piece reads.
#[derive(Debug)]
pub(crate) struct PieceServer {
    pub(crate) filesystem: Arc<Filesystem>,
    pub(crate) peer_service: Arc<dyn PeerService>,
    /// The main runtime.
    pub(crate) runtime: Handle,
}

impl PieceServer {
    /// Serves a piece read. The headers are sent immediately, and the body streams as data arrives.
    pub(crate) async fn serve(
        &self,
        body: &[u8],
        sendfile: Option<SendfileQueue>,
    ) -> Result<Response<Body>> {
        let request: PieceRequest = parse(body)?;
        self.filesystem.discover(request.path.mount.as_str()).await?;
        let plan = self.peer_service.plan_reply(&request)?;
        let mut response = Response::new(match plan.body() {
            None => Either::Left(Full::default()),
            Some(range) => {
                let is_cached = plan.cached >= range.length();
                Either::Right(self.read(request, PieceTransfer { range, is_cached, sendfile }))
            }
        });
        let headers = response.headers_mut();
        headers.insert(CACHED, plan.cached.into());
        headers.insert(MISSING, plan.missing.into());
        headers.insert(LENGTH, plan.range.length().into());
        if let Some(relay) = plan.relay {
            headers.insert(RELAY, relay.0.into());
        }
        Ok(response)
    }

    /// Builds the framed reply body. A fully cached range is read on the connection thread, because
    /// it never waits for a backing store and a handoff to the main runtime would cost as much as
    /// the read.
    fn read(&self, request: PieceRequest, transfer: PieceTransfer) -> FrameBody {
        let options = ReadOptions {
            span: RangeSpec::Range(transfer.range),
            pinned: Some(request.status()),
            origin: request.origin(),
            to_socket: transfer.sendfile.is_some(),
            ..ReadOptions::default()
        };
        let filesystem = Arc::clone(&self.filesystem);
        let peer_service = Arc::clone(&self.peer_service);
        let reading = async move {
            let path = &request.path;
            let caller = Caller::node();
            let reading = filesystem.read(&caller, path, options);
            let reading = match request.is_in_batch {
                true => Box::pin(BatchScope::run(reading)).await,
                false => reading.await,
            };
            let reading = reading.inspect_err(|error| {
                tracing::debug!(%path, %error, "read for a peer failed");
            })?;
            let parts = match request.had_checksum_error {
                true => reading.into_stream().map_ok(ChecksummedChunk::of).boxed(),
                false => reading.into_checksummed(),
            };
            let sendfile = transfer.sendfile.unwrap_or_default();
            let mut position = transfer.range.start;
            let frames = parts.map(move |part| match part {
                Ok(part) => {
                    let range = ByteRange::new(position, position + length_of(&part));
                    position = range.end;
                    let unread = peer_service.claim(&request, range);
                    let marks = unread.into_iter().map(|unread| mark(unread, range.start));
                    marks.chain(frames(part, &sendfile)).map(Ok).collect()
                }
                Err(error) => vec![Err(error)],
            });
            Ok::<_, Error>(frames.flat_map(stream::iter))
        };
        let frames = stream::once(reading).try_flatten().map_ok(Frame::data);
        if transfer.is_cached {
            return StreamBody::new(frames.boxed());
        }
        let (sender, receiver) = mpsc::channel(QUEUED_MAX);
        TaskKind::Request.spawn_on(
            &self.runtime,
            inherit(async move {
                let mut frames = frames.boxed();
                while let Some(frame) = frames.next().await {
                    // The receiver was dropped, so the peer is no longer reading.
                    if sender.send(frame).await.is_err() {
                        break;
                    }
                }
            }),
        );
        let frames = stream::unfold(receiver, |mut receiver| async move {
            receiver.recv().await.map(|frame| (frame, receiver))
        });
        StreamBody::new(frames.boxed())
    }
}

/// The range to send to a peer, and how to send it.
struct PieceTransfer {
    range: ByteRange,
    /// Whether the entire range is cached on this node.
    is_cached: bool,
    /// The connection's `sendfile` queue, if it supports zero-copy sends.
    sendfile: Option<SendfileQueue>,
}
