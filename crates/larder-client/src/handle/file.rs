// SPDX-License-Identifier: Apache-2.0
//! An open file: its pinned version and its read history.

use std::{
    mem::take,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use larder_core::{
    ByteRange, ContentId, Error, FileContent, FileStatus, PageIndex, Path, RangeSpec, Result,
    prefetch::StatPredictor, request,
};
use larder_protocol::wire::{
    message::{ReadRequest, RepeatedReads},
    service::ReadService,
};
use parking_lot::Mutex;
use tokio::runtime;

use crate::{
    access::AccessRecord,
    auth::TransferGuard,
    mount_table::MountTable,
    prefetch::{OpenModel, SequentialReads, StridePrefetcher},
    usage::UsageAccount,
    window::{self, ExtentWindow},
};

/// Reads that bypassed the worker are reported to it with the next read request, or once this many
/// have accumulated.
const REPEATED_MAX: usize = 1024;
/// Maximum windows remembered per handle, covering 1 GiB in total.
const WINDOWS_MAX: u64 = 256;

/// An open file. Shared by all threads that read through it.
#[derive(Debug)]
pub struct FileHandle {
    pub(super) path: Path,
    pub(super) status: FileStatus,
    /// The age of that metadata at the open. Zero if the caller chose the version.
    pub(super) age: Duration,
    pub(super) content: FileContent,
    /// The last revision of the mount table at which `path` was seen to name this file.
    pub(super) mounts_revision: AtomicU64,
    pub(super) runtime: runtime::Handle,
    /// The link to the worker, used to report the reads that bypassed the worker.
    pub(super) worker: Arc<dyn ReadService>,
    /// The handle's read history. The lock is never held across a blocking operation.
    pub(super) reads: Mutex<ReadHistory>,
    /// Set at the first cache miss, if the file may be a model.
    pub(super) model: OnceLock<Arc<OpenModel>>,
    /// The access log record, which spans from open to close.
    pub(super) access: AccessRecord,
    pub(super) account: Arc<UsageAccount>,
    pub(super) guard: Option<TransferGuard>,
    /// Learns at the close how large files are read.
    pub(super) lookups: Option<Arc<StatPredictor>>,
}

/// The read history of a handle.
#[derive(Debug, Default)]
pub(super) struct ReadHistory {
    streams: SequentialReads,
    pub(super) strides: StridePrefetcher,
    /// Weak references to recently used windows, indexed by window number modulo this vector's
    /// length. The windows are owned by [`crate::window::WindowCache`].
    windows: Vec<Weak<ExtentWindow>>,
    /// Reads that bypassed the worker and have not been reported to it yet.
    repeated: Vec<ByteRange>,
    /// The bytes that this handle has read.
    pub(super) own_bytes: u64,
    /// How far it has read from the start of the file without a gap.
    leading_bytes: u64,
    /// The bytes that all handles have read of this file, if they are being counted.
    pub(super) read_bytes: Option<Arc<AtomicU64>>,
}

impl ReadHistory {
    fn window(&self, number: u64) -> Option<Arc<ExtentWindow>> {
        let slots = self.windows.len().max(1) as u64;
        self.windows.get((number % slots) as usize)?.upgrade()
    }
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
        let stream = self.reads.lock().streams.stream_length_near(range);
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

    /// Records a read. Returns its readahead length, and the window that contains its first byte if
    /// this handle has used that window recently.
    pub(super) fn record_read(&self, range: ByteRange) -> (u64, Option<Arc<ExtentWindow>>) {
        let ahead_max = self.model.get().map_or(u64::MAX, |model| model.record_read(range));
        let mut reads = self.reads.lock();
        reads.strides.record(range);
        reads.own_bytes += range.length();
        if (range.start..range.end).contains(&reads.leading_bytes) {
            reads.leading_bytes = range.end;
        }
        if let Some(counter) = &reads.read_bytes {
            counter.fetch_add(range.length(), Ordering::Relaxed);
        }
        let window = range.start / window::size(self.status.length);
        (reads.streams.record(range).min(ahead_max), reads.window(window))
    }

    /// Stores a weak reference to `window`, so that this handle's next read in that range can use
    /// it directly.
    pub(super) fn remember(&self, window: &Arc<ExtentWindow>) {
        let mut reads = self.reads.lock();
        if reads.windows.is_empty() {
            let length = self.status.length;
            let all = length.div_ceil(window::size(length)).clamp(1, WINDOWS_MAX);
            reads.windows.resize_with(usize::try_from(all).unwrap_or(1), Weak::new);
        }
        let slots = reads.windows.len() as u64;
        reads.windows[(window.number % slots) as usize] = Arc::downgrade(window);
    }

    /// Counts a read that bypassed the worker.
    pub(super) fn count_repeated(&self, range: ByteRange) {
        let due = {
            let mut reads = self.reads.lock();
            reads.repeated.push(range);
            reads.repeated.len() >= REPEATED_MAX
        };
        if due {
            self.report_repeated();
        }
    }

    pub(super) fn report_repeated(&self) {
        let ranges = take(&mut self.reads.lock().repeated);
        if !ranges.is_empty() {
            self.worker.record_reads(RepeatedReads {
                mount: self.path.mount.clone(),
                content: self.content.id,
                ranges,
                observer: Some(Arc::clone(&self.account) as _),
            });
        }
    }
}

impl Drop for FileHandle {
    fn drop(&mut self) {
        if let Some(lookups) = &self.lookups {
            let reads = self.reads.get_mut();
            lookups.record_close(self.status.length, reads.own_bytes, reads.leading_bytes);
        }
        self.report_repeated();
    }
}
