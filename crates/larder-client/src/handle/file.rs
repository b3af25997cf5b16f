// SPDX-License-Identifier: Apache-2.0
//! An open file: its pinned version and its read history.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU64, Ordering},
};

use larder_core::{
    ByteRange, ContentId, Error, FileContent, FileStatus, PageIndex, Path, RangeSpec, Result,
    request,
};
use larder_protocol::wire::message::ReadRequest;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime;

use crate::{
    access::AccessRecord,
    auth::TransferGuard,
    mount_table::MountTable,
    prefetch::{OpenModel, SequentialReads, StridePrefetcher},
    usage::UsageAccount,
};

/// An open file. Shared by all threads that read through it.
#[derive(Debug)]
pub struct FileHandle {
    pub(super) path: Path,
    pub(super) status: FileStatus,
    pub(super) content: FileContent,
    /// The last revision of the mount table at which `path` was seen to name this file.
    pub(super) mounts_revision: AtomicU64,
    pub(super) runtime: runtime::Handle,
    /// The handle's read history. The lock is never held across a blocking operation.
    pub(super) reads: Mutex<ReadHistory>,
    /// Set at the first cache miss, if the file may be a model.
    pub(super) model: OnceLock<Arc<OpenModel>>,
    /// The access log record, which spans from open to close.
    pub(super) access: AccessRecord,
    pub(super) account: Arc<UsageAccount>,
    pub(super) guard: Option<TransferGuard>,
}

/// The read history of a handle.
#[derive(Debug, Default)]
pub(super) struct ReadHistory {
    streams: SequentialReads,
    pub(super) strides: StridePrefetcher,
    /// The bytes that all handles have read of this file, if they are being counted.
    pub(super) read_bytes: Option<Arc<AtomicU64>>,
}

impl FileHandle {
    /// Returns the metadata of the version this handle reads.
    pub fn status(&self) -> &FileStatus {
        &self.status
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the id of the data, which depends on the store location, the key and the version.
    pub fn content_id(&self) -> ContentId {
        self.content.id
    }

    /// Returns whether a read of `range` fits what is being read: a sequential stream that has
    /// covered at least `stream_min` bytes, or an entire model.
    pub fn is_expected(&self, range: ByteRange, stream_min: u64) -> bool {
        let stream = self.reads().streams.stream_length_near(range);
        stream >= stream_min || self.model.get().is_some_and(|model| model.is_loading())
    }

    /// Returns whether this is a model file, and its last read was in a slice of a tensor that does
    /// not include the tensor's start.
    pub fn is_in_tensor_slice(&self) -> bool {
        self.model.get().is_some_and(|model| model.is_in_slice())
    }

    /// Records this file as the subject of the current request.
    pub(super) fn note_path(&self) {
        request::note_path(self.path.mount.as_str(), &[self.path.key.name()]);
    }

    /// Fails with `Stale` if the mount was removed, or its name refers to another location.
    pub(super) fn check_mount(&self, mounts: &MountTable) -> Result<()> {
        let revision = mounts.revision();
        if self.mounts_revision.load(Ordering::Relaxed) == revision {
            return Ok(());
        }
        let content = |file| ContentId::new(file, &self.status.version);
        if mounts.file_id(&self.path).map(content).ok() != Some(self.content.id) {
            return Err(Error::stale(format!(
                "the mount of {} was removed or points to another store; open the file again",
                self.path
            )));
        }
        self.mounts_revision.store(revision, Ordering::Relaxed);
        Ok(())
    }

    /// Clamps a read of `length` bytes at `offset` to the file's length.
    pub(super) fn resolve(&self, offset: u64, length: usize) -> Option<ByteRange> {
        let requested = ByteRange::new(offset, offset.saturating_add(length as u64));
        RangeSpec::Range(requested).resolve(self.status.length)
    }

    /// Builds a read request pinned to this handle's version.
    pub(super) fn request(
        &self,
        range: ByteRange,
        ahead: u64,
        suspects: Vec<PageIndex>,
    ) -> ReadRequest {
        larder_core::request::note_account(Arc::clone(&self.account) as _);
        let request = ReadRequest::pinned(&self.path, &self.status, range);
        ReadRequest { ahead, suspects, observer: Some(Arc::clone(&self.account) as _), ..request }
    }

    /// Records a read. Returns its readahead length.
    pub(super) fn record_read(&self, range: ByteRange) -> u64 {
        let ahead_max = self.model.get().map_or(u64::MAX, |model| model.record_read(range));
        let mut reads = self.reads();
        reads.strides.record(range);
        if let Some(counter) = &reads.read_bytes {
            counter.fetch_add(range.length(), Ordering::Relaxed);
        }
        reads.streams.record(range).min(ahead_max)
    }

    pub(super) fn reads(&self) -> MutexGuard<'_, ReadHistory> {
        self.reads.lock()
    }
}
