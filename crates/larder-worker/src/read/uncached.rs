// SPDX-License-Identifier: Apache-2.0
//! Uncached reads for bulk jobs. They neither use nor fill the cache, and yield to foreground
//! readers.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream::try_unfold};
use larder_core::{ByteRange, Error, ErrorKind, FileStatus, MountName, Path, RangeSpec, Result};
use larder_protocol::wire::write::{ByteStream, FetchReply, FetchRequest};
use larder_ufs::{
    Condition, Content, ReadOutcome,
    mount::MountedStore,
    priority::{Priority, Urgency},
};

use crate::{
    mount::{Mount, WorkerMounts},
    resources::Resources,
};

/// Maximum number of consecutive resumes of an interrupted body without progress.
const RESUMES_MAX: u32 = 5;

/// The unread remainder of a file or range, resumed after interruptions.
struct ResumableBody {
    mount: Arc<Mount>,
    priority: Priority,
    path: Path,
    condition: Condition,
    body: ByteStream,
    position: u64,
    end: u64,
    resumes: u32,
}

/// Reads directly from the backing stores, for bulk jobs.
#[derive(Debug)]
pub(crate) struct UncachedReader {
    mounts: Arc<WorkerMounts>,
}

impl UncachedReader {
    pub(crate) fn new(resources: &Resources) -> Arc<Self> {
        Arc::new(Self { mounts: Arc::clone(&resources.mounts) })
    }

    pub(crate) async fn handle_bulk_stat(&self, path: Path) -> Result<FileStatus> {
        let mount = self.mounts.get(&path.mount)?;
        mount.record_result(
            mount.storage.with_priority(&Priority::new(Urgency::Bulk)).stat(&path.key).await,
        )
    }

    /// Returns a mount's store, for a request whose result is not cached.
    pub(crate) fn storage(&self, mount: &MountName) -> Result<MountedStore> {
        Ok(self.mounts.get(mount)?.storage.clone())
    }

    pub(crate) async fn handle_fetch(&self, request: FetchRequest) -> Result<FetchReply> {
        let FetchRequest { path, version, span, feeds_upload } = request;
        let priority =
            if feeds_upload { Priority::feeding_upload() } else { Priority::new(Urgency::Bulk) };
        let mount = self.mounts.get(&path.mount)?;
        let condition = version.map_or(Condition::None, Condition::Match);
        let Content { status, body, range } =
            open(&mount, &priority, &path, span, &condition).await?;
        let condition = Condition::Match(status.version.clone());
        let position = range.start;
        let end = range.end;
        let rest =
            ResumableBody { mount, priority, path, condition, body, position, end, resumes: 0 };
        let body = try_unfold(rest, |mut rest| async move {
            Ok(rest.next_chunk().await?.map(|bytes| (bytes, rest)))
        });
        Ok(FetchReply { status, body: body.boxed() })
    }
}

async fn open(
    mount: &Mount,
    priority: &Priority,
    path: &Path,
    span: RangeSpec,
    condition: &Condition,
) -> Result<Content> {
    let store = mount.storage.with_priority(priority);
    match mount.record_result(store.read(&path.key, span, condition).await)? {
        ReadOutcome::Content(content) => Ok(content),
        ReadOutcome::Unchanged { .. } | ReadOutcome::OutOfRange(_) => {
            Err(Error::stale(format!("{path} has changed")))
        }
    }
}

impl ResumableBody {
    async fn next_chunk(&mut self) -> Result<Option<Bytes>> {
        loop {
            if self.position == self.end {
                return Ok(None);
            }
            let error = match self.body.next().await {
                Some(Ok(bytes)) => {
                    (self.position, self.resumes) = (self.position + bytes.len() as u64, 0);
                    return Ok(Some(bytes));
                }
                Some(Err(error)) => error,
                None => Error::unavailable(format!("the download of {} ended early", self.path)),
            };
            self.resumes += 1;
            if error.kind() != ErrorKind::Unavailable || self.resumes > RESUMES_MAX {
                return Err(error);
            }
            let span = RangeSpec::Range(ByteRange::new(self.position, self.end));
            self.body =
                open(&self.mount, &self.priority, &self.path, span, &self.condition).await?.body;
        }
    }
}
