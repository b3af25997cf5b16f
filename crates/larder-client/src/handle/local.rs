// SPDX-License-Identifier: Apache-2.0
//! Provides verified cache files for direct reading, such as by the kernel with FUSE passthrough.
//!
//! A direct reader does not verify checksums, so all pages are verified up front. This is cheap
//! because it is done only for files that are in the kernel's page cache. If a page must come from
//! disk, the disk is the bottleneck and the regular path through [`crate::FileHandle`] is no
//! slower.
//!
//! Small files are verified inline. Medium files are verified on a blocking thread while the caller
//! waits. Large files are verified in the background, which benefits the next caller.
//!
//! Verification normally reads from the page cache. It reads from disk in two cases: for a reader
//! that bypasses the page cache, and, in the background, for a file that is opened repeatedly while
//! it is not in memory.
//!
//! A successful check is cached by inode and change time, so any later write invalidates it. It
//! also expires after `VERIFIED_TTL`, so that silent disk corruption is detected. A check that
//! stopped because the file was not entirely in memory is cached for `NOT_IN_MEMORY_TTL`. Corrupt
//! pages are reported to the worker, which drops them; the next read fetches them again.

use std::{
    any::Any,
    collections::{HashMap, HashSet},
    fs::File,
    io::IoSliceMut,
    os::{
        fd::AsRawFd,
        unix::fs::{FileExt, MetadataExt, OpenOptionsExt},
    },
    sync::Arc,
    time::Duration,
};

use larder_core::{
    ByteRange, Clock, Error, Extent, MachineSize, Metrics, OpenFile, PageIndex, Result, TaskKind,
    UnixMillis,
    request::{Wait, waiting},
};
use larder_protocol::wire::{
    message::{ReadRequest, WholeFileRequest},
    service::ReadService,
};
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::sync::Semaphore;

use super::{completion::FileCompleter, file::FileHandle};
use crate::{
    corrupt_parquet::CorruptParquetFiles, extent::VerifyResult, nowait, page_run::PageRun,
    resources::Resources, worker_link::WorkerLink,
};

/// Largest file verified on the caller's thread, which takes about 0.1 ms.
const INLINE_CHECK_MAX: u64 = 1 << 20;
/// Largest file whose verification the caller waits for, which takes tens of milliseconds at most.
const AWAITED_MAX: u64 = 64 << 20;
/// How long a successful check is trusted while the file is unmodified.
const VERIFIED_TTL: Duration = Duration::from_secs(600);
/// Delay before rechecking a file that was not entirely in memory. Otherwise every open could read
/// most of the file only to find that its end is not cached.
const NOT_IN_MEMORY_TTL: Duration = Duration::from_secs(5);
/// Maximum number of concurrent verifications that callers wait for, on a small machine. Beyond
/// this, a caller uses the regular read path instead of a local file.
const AWAITED_CHECKS_MAX: usize = 4;
/// Maximum cached check results. When full, the cache is cleared and files are verified again.
const REMEMBERED_MAX: usize = 16_384;
/// The largest disk block size, used to align direct I/O.
const BLOCK: usize = 4096;
/// Bytes read and verified per step.
const STEP: u64 = 256 << 10;
/// A file's change time must be at least this old to guarantee that a new write would alter it.
/// Kernels record it in ticks of up to 10 ms.
const TICK: Duration = Duration::from_millis(50);

/// A fully verified local copy of one file version.
#[derive(Debug)]
pub struct LocalFile {
    /// The open cache file. It can be dropped once it has been passed to the kernel.
    pub file: Arc<OpenFile>,
    /// Keeps the cached bytes in place while they are being read.
    pub hold: LocalHold,
}

/// The medium from which a local file is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadMedium {
    /// The page cache.
    Memory,
    /// The disk, by `O_DIRECT`.
    Disk,
}

/// Keeps the bytes of a [`LocalFile`] in place until it is dropped.
#[derive(derive_more::Debug)]
#[debug("LocalHold")]
pub struct LocalHold(#[expect(dead_code, reason = "held for its drop")] Option<Hold>);

type Hold = Arc<dyn Any + Send + Sync>;

/// Cached verification results, and limits on concurrent checks.
#[derive(Debug)]
pub(crate) struct CheckedFiles {
    known: Mutex<HashMap<(u64, u64), CheckRecord>>,
    /// Limits the checks that callers wait for.
    awaited: Arc<Semaphore>,
    /// The files that are being verified in the background. They get a quarter of the cores, and
    /// further files are skipped rather than queued.
    background: Mutex<HashSet<(u64, u64)>>,
}

impl Default for CheckedFiles {
    fn default() -> Self {
        Self {
            known: Mutex::default(),
            awaited: Arc::new(Semaphore::new(MachineSize::current().scale(AWAITED_CHECKS_MAX))),
            background: Mutex::default(),
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct CheckRecord {
    changed: (i64, i64),
    checked: Duration,
    found: CachedCheck,
}

/// The cached result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CachedCheck {
    Good(ReadMedium),
    /// The file was not entirely in memory.
    NotInMemory,
}

/// The device, inode and change time of a local file.
#[derive(Debug, Clone, Copy)]
struct LocalFileIdentity {
    file: (u64, u64),
    changed: (i64, i64),
    /// Whether the file's change time is far enough in the past that any new write would produce a
    /// different one.
    settled: bool,
}

/// The result of verifying a local file.
#[derive(Debug)]
enum CheckResult {
    Good,
    Bad(Vec<PageIndex>),
    /// The file is not entirely in memory.
    NotInMemory,
}

/// Finds and verifies cache files that can be read directly, for example by the kernel with FUSE
/// passthrough.
#[derive(Debug)]
pub struct LocalFiles {
    checked: Arc<CheckedFiles>,
    completer: FileCompleter,
    corrupt_parquet: Arc<CorruptParquetFiles>,
    worker: Arc<WorkerLink<dyn ReadService>>,
    clock: Clock,
    metrics: Arc<Metrics>,
}

impl LocalFiles {
    pub(crate) fn new(resources: &Resources, completer: FileCompleter) -> Arc<Self> {
        Arc::new(Self {
            checked: Arc::default(),
            completer,
            corrupt_parquet: Arc::clone(&resources.corrupt_parquet),
            worker: WorkerLink::new(&resources.worker.reads, &resources.clock),
            clock: resources.clock.clone(),
            metrics: Arc::clone(&resources.metrics),
        })
    }

    /// Returns the version of `handle` as a verified local file for direct reads, if this machine
    /// has one that the caller `accepts`. Never contacts the store. The first poll may take about
    /// 0.1 ms.
    pub async fn local_file(
        &self,
        handle: &FileHandle,
        medium: ReadMedium,
        accepts: impl FnOnce(&File) -> bool,
    ) -> Option<LocalFile> {
        if !may_read_directly(handle) {
            return None;
        }
        match self.find_local(handle, medium, accepts).await {
            Ok(found) => found,
            Err(error) => {
                tracing::debug!(
                    path = %handle.path(),
                    %error,
                    "no local file available for passthrough"
                );
                None
            }
        }
    }

    /// Records that `handle` is read through this process, although a local file was wanted. If a
    /// file that is mostly cached is read that way again and again, the rest of it is fetched.
    pub fn record_regular_open(&self, handle: &FileHandle) {
        if may_read_directly(handle) {
            self.completer.record_open(handle);
        }
    }

    /// Records that the file returned by [`Self::local_file`] is now being read directly. The
    /// statistics count all its bytes as served, and the cache size advice counts one read of the
    /// entire file.
    pub async fn count_local(&self, handle: &FileHandle) {
        let path = handle.path().clone();
        let status = handle.status().clone();
        self.metrics.passthrough_bytes.inc_by(status.length);
        let counted = self.worker.record_whole_file_read(WholeFileRequest { path, status });
        let counted = self.worker.with_timeout(counted).await;
        if let Err(error) = counted {
            tracing::debug!(path = %handle.path(), %error, "cannot record passthrough read");
        }
    }

    async fn find_local(
        &self,
        handle: &FileHandle,
        medium: ReadMedium,
        accepts: impl FnOnce(&File) -> bool,
    ) -> Result<Option<LocalFile>> {
        let path = handle.path().clone();
        let status = handle.status().clone();
        let length = status.length;
        let whole = self.worker.whole_file(WholeFileRequest { path, status });
        let whole = self.worker.with_timeout(whole).await?;
        let Some(extent) = whole.filter(|it| accepts(&it.file)) else { return Ok(None) };
        let Some(identity) = LocalFileIdentity::of(&extent, length, self.clock.now())? else {
            return Ok(None);
        };
        let local = |extent: Extent| LocalFile { file: extent.file, hold: LocalHold(extent.hold) };
        match self.checked.recall(&identity, self.clock.elapsed()) {
            Some(CachedCheck::Good(at)) if at >= medium => return Ok(Some(local(extent))),
            Some(CachedCheck::NotInMemory) => {
                self.check_in_background(extent, identity, ReadMedium::Disk);
                return Ok(None);
            }
            _ => {}
        }
        if length > AWAITED_MAX {
            self.check_in_background(extent, identity, medium);
            return Ok(None);
        }
        let (extent, found) = if length <= INLINE_CHECK_MAX && medium == ReadMedium::Memory {
            let found = check(&extent, medium);
            (extent, found)
        } else {
            let awaited = Arc::clone(&self.checked.awaited);
            let Ok(permit) = awaited.try_acquire_owned() else { return Ok(None) };
            let task = tokio::task::spawn_blocking(move || {
                let found = check(&extent, medium);
                // Hold the permit until the check ends, even if the caller was cancelled.
                drop(permit);
                (extent, found)
            });
            waiting(Wait::Disk, task).await.map_err(Error::from_join)?
        };
        match found {
            CheckResult::Good => {
                self.checked.remember(identity, self.clock.elapsed(), CachedCheck::Good(medium));
                self.check_footer(handle, &extent.file);
                Ok(Some(local(extent)))
            }
            CheckResult::NotInMemory => {
                self.checked.remember(identity, self.clock.elapsed(), CachedCheck::NotInMemory);
                Ok(None)
            }
            CheckResult::Bad(pages) => {
                self.report_corrupt_pages(handle, pages).await?;
                Ok(None)
            }
        }
    }

    /// Checks the end of a Parquet file, because no read of it will pass through this process.
    fn check_footer(&self, handle: &FileHandle, file: &File) {
        let length = handle.status().length;
        let mut tail = [0; 8];
        if read_from_memory(file, length.saturating_sub(8), &mut tail) {
            self.corrupt_parquet.check_footer(handle.path(), length, length, &tail);
        }
    }

    /// Verifies a large file on a blocking thread, unless too many such checks are running.
    /// Corrupt pages are left for their next reader to report, since nothing waits for this check.
    fn check_in_background(&self, extent: Extent, identity: LocalFileIdentity, medium: ReadMedium) {
        // The file changed too recently for a verification result to be cached, so leave the check
        // to a later open.
        if !identity.settled {
            return;
        }
        let mut running = self.checked.background.lock();
        if running.len() >= MachineSize::current().scale(1) || !running.insert(identity.file) {
            return;
        }
        drop(running);
        let checked = Arc::clone(&self.checked);
        let clock = self.clock.clone();
        TaskKind::Maintenance.spawn_blocking(move || {
            let begun = clock.elapsed();
            let found = check(&extent, medium);
            tracing::debug!(
                length = extent.range.end,
                ?found,
                "checked local file in the background"
            );
            match found {
                CheckResult::Good => checked.remember(identity, begun, CachedCheck::Good(medium)),
                CheckResult::NotInMemory => {
                    checked.remember(identity, clock.elapsed(), CachedCheck::NotInMemory);
                }
                CheckResult::Bad(_) => {}
            }
            checked.background.lock().remove(&identity.file);
        });
    }

    /// Reports corrupt pages to the worker, which drops them before it replies.
    async fn report_corrupt_pages(
        &self,
        handle: &FileHandle,
        suspects: Vec<PageIndex>,
    ) -> Result<()> {
        let Some(first) = suspects.first() else { return Ok(()) };
        let range = ByteRange::new(first.start(), first.start() + 1);
        let request = ReadRequest::pinned(handle.path(), handle.status(), range);
        let request = ReadRequest { suspects, ..request };
        // This request only reports the corrupt pages, so discard the reply's body. The reader will
        // request the bytes it needs itself.
        self.worker.with_timeout(self.worker.read(request)).await.map(drop)
    }
}

impl CheckedFiles {
    /// Returns the cached result for the file, unless the file has changed or the result has
    /// expired at `now`.
    fn recall(&self, identity: &LocalFileIdentity, now: Duration) -> Option<CachedCheck> {
        let known = self.known.lock().get(&identity.file).copied()?;
        let ttl = match known.found {
            CachedCheck::Good(_) => VERIFIED_TTL,
            CachedCheck::NotInMemory => NOT_IN_MEMORY_TTL,
        };
        let is_valid = known.changed == identity.changed && now.saturating_sub(known.checked) < ttl;
        is_valid.then_some(known.found)
    }

    fn remember(&self, identity: LocalFileIdentity, checked: Duration, found: CachedCheck) {
        if !identity.settled {
            return;
        }
        let mut known = self.known.lock();
        if known.len() >= REMEMBERED_MAX {
            known.clear();
        }
        known.insert(identity.file, CheckRecord { changed: identity.changed, checked, found });
    }
}

impl LocalFileIdentity {
    /// Returns the identity of the extent's local file, or `None` unless the extent covers an
    /// entire regular file of `length` bytes.
    fn of(extent: &Extent, length: u64, now: UnixMillis) -> Result<Option<Self>> {
        let whole = extent.is_consistent()
            && extent.offset == 0
            && extent.range == ByteRange::new(0, length);
        let unreadable = |error| Error::unavailable("cannot stat local file").with_source(error);
        let metadata = extent.file.metadata().map_err(unreadable)?;
        if !whole || !metadata.is_file() || metadata.len() != length {
            return Ok(None);
        }
        let changed = (metadata.ctime(), metadata.ctime_nsec());
        let (seconds, nanos) = changed;
        let millis = seconds.saturating_mul(1000).saturating_add(nanos / 1_000_000);
        let millis = UnixMillis(millis);
        let settled = now.since(millis) > TICK;
        Ok(Some(Self { file: (metadata.dev(), metadata.ino()), changed, settled }))
    }
}

/// Returns whether the caller's reads need no check of their own.
fn may_read_directly(handle: &FileHandle) -> bool {
    !handle.guard.as_ref().is_some_and(|it| it.is_rate_limited() || it.depends_on_time())
}

/// Verifies every page, stopping if one cannot be read from `medium`. Blocks.
fn check(extent: &Extent, medium: ReadMedium) -> CheckResult {
    let length = |bytes: u64| usize::try_from(bytes).expect("a small step");
    let mut buffer = vec![0; length(STEP.min(extent.range.end)) + 2 * BLOCK];
    let aligned = buffer.as_ptr().align_offset(BLOCK);
    let proc_path = format!("/proc/self/fd/{}", extent.file.as_raw_fd());
    let disk = (medium == ReadMedium::Disk)
        .then(|| File::options().read(true).custom_flags(libc::O_DIRECT).open(proc_path));
    let mut bad = Vec::new();
    let mut start = 0;
    while start < extent.range.end {
        let step = ByteRange::new(start, (start + STEP).min(extent.range.end));
        let wanted = length(step.length());
        let bytes = &mut buffer[aligned..][..wanted.next_multiple_of(BLOCK)];
        let is_read = match &disk {
            Some(disk) => {
                disk.as_ref().is_ok_and(|it| it.read_at(bytes, start).ok() == Some(wanted))
            }
            None => read_from_memory(&extent.file, start, &mut bytes[..wanted]),
        };
        if !is_read {
            return CheckResult::NotInMemory;
        }
        if let VerifyResult::Bad(pages) = PageRun::of(extent, None).verify(step, bytes) {
            bad.extend(pages);
        }
        start = step.end;
    }
    if bad.is_empty() { CheckResult::Good } else { CheckResult::Bad(bad) }
}

/// Fills `bytes` from the page cache; returns `false` if that is not possible.
fn read_from_memory(file: &File, offset: u64, bytes: &mut [u8]) -> bool {
    let mut filled = 0;
    while filled < bytes.len() {
        let mut slices = [IoSliceMut::new(&mut bytes[filled..])];
        match nowait::read(file, &mut slices, offset + filled as u64) {
            Ok(0) => return false,
            Ok(count) => filled += count,
            Err(Errno::INTR) => {}
            Err(_) => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn not_in_memory_result_is_cached_briefly() {
        let checked = CheckedFiles::default();
        let identity = LocalFileIdentity { file: (1, 2), changed: (3, 4), settled: true };
        let start = Duration::from_secs(1000);
        assert_eq!(checked.recall(&identity, start), None);
        checked.remember(identity, start, CachedCheck::NotInMemory);
        let almost = start + NOT_IN_MEMORY_TTL - Duration::from_millis(1);
        assert_eq!(checked.recall(&identity, almost), Some(CachedCheck::NotInMemory));
        assert_eq!(
            checked.recall(&identity, start + NOT_IN_MEMORY_TTL),
            None,
            "it may be in memory by now"
        );
        let written = LocalFileIdentity { changed: (3, 5), ..identity };
        assert_eq!(checked.recall(&written, start), None, "the file has changed");
        checked.remember(identity, start, CachedCheck::Good(ReadMedium::Memory));
        assert_eq!(
            checked.recall(&identity, start + NOT_IN_MEMORY_TTL),
            Some(CachedCheck::Good(ReadMedium::Memory))
        );
        assert_eq!(checked.recall(&identity, start + VERIFIED_TTL), None);
    }
}
