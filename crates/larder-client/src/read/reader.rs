// SPDX-License-Identifier: Apache-2.0
//! Starts a streaming read: admits the caller, resolves the version and requests the first bytes.

use std::sync::Arc;

use larder_core::{ByteRange, ErrorKind, FileStatus, Path, RangeSpec, Result};
use larder_protocol::wire::{
    message::{ReadOrigin, ReadRequest},
    service::ReadService,
};
use tokio::runtime;

use super::{
    body::{BodyBytes, BodyReader},
    source::BodySource,
    stream::ReadStream,
};
use crate::{
    Caller, UploadScope,
    access::{AccessRecord, Action},
    auth::{Authorizer, DelegatedAuth, TransferGuard, TransferLimiter},
    corruption::CorruptionRetries,
    mount_table::MountTable,
    prefetch::{ActiveRead, FileRead, Prefetcher},
    resources::Resources,
    usage::UsageAccount,
    worker_link::WorkerLink,
};

/// Maximum restarts of a read whose object was overwritten concurrently.
const STALE_RETRIES_MAX: u32 = 3;
/// A request for this much of a file's start is the first part of its download.
const PART_MIN: u64 = 5 << 20;

/// Options for [`crate::Filesystem::read`].
#[derive(Debug, Clone, Default)]
pub struct ReadOptions {
    /// The byte range to read.
    pub span: RangeSpec,
    /// If set, read only this version.
    pub pinned: Option<FileStatus>,
    /// The caller needs attributes.
    pub attributes: bool,
    /// The caller sends each piece to a socket, and can do so with [`BodyBytes::Mapped`].
    pub to_socket: bool,
    /// Who reads. A peer does its own readahead.
    pub origin: ReadOrigin,
}

/// Starts streaming reads.
#[derive(Debug)]
pub(crate) struct StreamReader {
    worker: Arc<WorkerLink<dyn ReadService>>,
    mounts: Arc<MountTable>,
    authorizer: Arc<Authorizer>,
    delegated: Arc<DelegatedAuth>,
    transfers: Arc<TransferLimiter>,
    prefetcher: Arc<Prefetcher>,
    bodies: Arc<BodySource>,
}

impl StreamReader {
    pub(crate) fn new(
        resources: &Resources,
        authorizer: &Arc<Authorizer>,
        delegated: &Arc<DelegatedAuth>,
        transfers: &Arc<TransferLimiter>,
        prefetcher: &Arc<Prefetcher>,
    ) -> Arc<Self> {
        Arc::new(Self {
            worker: WorkerLink::new(&resources.worker.reads, &resources.clock),
            mounts: Arc::clone(&resources.mounts),
            authorizer: Arc::clone(authorizer),
            delegated: Arc::clone(delegated),
            transfers: Arc::clone(transfers),
            prefetcher: Arc::clone(prefetcher),
            bodies: BodySource::new(resources),
        })
    }

    /// Starts reading one version of a file. The first bytes are already in flight when this
    /// returns.
    pub(crate) async fn read(
        &self,
        caller: &Caller,
        path: &Path,
        options: ReadOptions,
    ) -> Result<ReadStream> {
        self.mounts.discover(path.mount.as_str()).await?;
        // Create the transfer guard before authorizing the read, so that it notices any permission
        // change made after authorization.
        let guard = self.transfers.transfer_guard(caller, Action::Read, path);
        let mut access = self.authorizer.admit(caller, Action::Read, path)?;
        self.mounts.recall(caller, UploadScope::Name(path)).await?;
        self.transfers.charge(guard.as_ref(), path);
        // Disable zero-copy sends for a rate-limited caller: bytes sent directly from the page
        // cache cannot be throttled.
        let is_limited = guard.as_ref().is_some_and(TransferGuard::is_rate_limited);
        let options = ReadOptions { to_socket: options.to_socket && !is_limited, ..options };
        let account = self.authorizer.usage().account(caller, path.mount.as_str(), path.key.name());
        let mut stream = if guard.as_ref().is_some_and(|it| it.is_delegated) {
            let find = || self.read_version(path, options.clone(), &account, guard.as_ref());
            Box::pin(
                self.delegated.with_delegated_auth(caller, &mut access, path, find, |it| {
                    &it.head.status.version
                }),
            )
            .await?
        } else {
            access
                .record_result(self.read_version(path, options, &account, guard.as_ref()).await)?
        };
        access.record_version(&stream.head.status, stream.head.outcome);
        access.follow_outcome(&stream.head);
        if let Some(BodyBytes::Bytes(first)) = &stream.first {
            access.add_bytes_sent(first.len() as u64);
        }
        (stream.reader.access, stream.reader.guard) = (access, guard);
        if !matches!(stream.first, Some(BodyBytes::Mapped(_))) {
            stream.reader.throttle().await?;
        }
        Ok(stream)
    }

    async fn read_version(
        &self,
        path: &Path,
        options: ReadOptions,
        account: &Arc<UsageAccount>,
        guard: Option<&TransferGuard>,
    ) -> Result<ReadStream> {
        let file = self.mounts.file_id(path)?;
        let active = match options.span {
            RangeSpec::Range(range) if options.origin == ReadOrigin::Client => {
                Some(self.prefetcher.ranges.record(file, range))
            }
            RangeSpec::Range(_) | RangeSpec::All | RangeSpec::From(_) | RangeSpec::Last(_) => None,
        };
        let mut attempts = 0;
        loop {
            match self.begin(path, &options, active.clone(), account, guard).await {
                // The file was overwritten between the metadata lookup and the first byte. The
                // worker has invalidated the old metadata, so the next attempt reads the new
                // version from the start.
                Err(error)
                    if error.kind() == ErrorKind::Stale
                        && options.pinned.is_none()
                        && attempts < STALE_RETRIES_MAX =>
                {
                    attempts += 1;
                }
                result => return result,
            }
        }
    }

    async fn begin(
        &self,
        path: &Path,
        options: &ReadOptions,
        active: Option<ActiveRead>,
        account: &Arc<UsageAccount>,
        guard: Option<&TransferGuard>,
    ) -> Result<ReadStream> {
        let request = ReadRequest {
            path: path.clone(),
            span: options.span,
            pinned: options.pinned.clone(),
            attributes: options.attributes,
            ahead: 0,
            suspects: Vec::new(),
            observer: Some(Arc::clone(account) as _),
            origin: options.origin,
        };
        let began_at = Some(self.prefetcher.trees.ended_loads());
        let mut reply = self.worker.with_timeout(self.worker.read(request)).await?;
        if let Some(active) = active.as_ref().filter(|active| active.is_regular) {
            self.prefetcher.prefetch_next_ranges(active, path, &reply.head);
        }
        let range = reply.head.range.unwrap_or(ByteRange::new(0, 0));
        let head = &reply.head;
        let is_whole = range.start == 0 && range.end >= (head.status.length / 2).min(PART_MIN);
        if is_whole && head.is_first_read() && options.origin == ReadOrigin::Client {
            let attributes = options.attributes;
            let read =
                FileRead { path, head, guard, is_open: false, is_whole, attributes, began_at };
            self.prefetcher.prefetch_siblings(&runtime::Handle::current(), read);
        }
        let mut reader = BodyReader {
            source: Arc::clone(&self.bodies),
            path: path.clone(),
            status: reply.head.status.clone(),
            body: reply.body,
            resident: None,
            rest: range,
            retries: CorruptionRetries::default(),
            to_socket: options.to_socket,
            wants_sendfile: false,
            origin: options.origin,
            _active: active,
            access: AccessRecord::default(),
            guard: None,
            counted: range.start,
        };
        let first = match options.origin {
            ReadOrigin::Peer | ReadOrigin::ReferredPeer => None,
            ReadOrigin::Client => reader.next_with_timeout().await?,
        };
        reply.head.outcome = reply.head.outcome_so_far();
        Ok(ReadStream { head: reply.head, first, reader })
    }
}
