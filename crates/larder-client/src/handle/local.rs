// SPDX-License-Identifier: Apache-2.0
//! Provides verified cache files for direct reading, such as by the kernel with FUSE passthrough.
//!
//! A direct reader does not verify checksums, so all pages are verified up front. A recent fill
//! counts as that verification, except for a reader that bypasses the page cache. Any other file is
//! verified while its caller waits: a small one inline, a larger one in parallel
//! ([`super::verifier`]). The result is cached ([`super::checked_files`]).
//!
//! If the verification is not worth waiting for, the caller uses the regular path through
//! [`crate::FileHandle`]. If the file is then opened again, it is verified in the background.
//!
//! Corrupt pages are reported to the worker, which drops them; the next read fetches them again.

use std::{any::Any, collections::HashSet, fs::File, sync::Arc, time::Duration};

use larder_core::{
    ByteRange, Clock, Extent, MachineSize, Metrics, OpenFile, PageIndex, Result, TaskKind,
    request::{Wait, waiting},
};
use larder_protocol::wire::{
    message::{ReadRequest, WholeFile, WholeFileRequest},
    service::ReadService,
};
use parking_lot::Mutex;

use super::{
    checked_files::{CachedCheck, CheckedFiles, LocalFileIdentity, VERIFIED_TTL},
    completion::FileCompleter,
    file::FileHandle,
    verifier::Verifier,
};
use crate::{
    corrupt_parquet::CorruptParquetFiles,
    extent::{VerifyResult, verify_in_memory},
    nowait,
    resources::Resources,
    worker_link::WorkerLink,
};

/// Largest file verified on the caller's thread, which takes about 0.1 ms.
const INLINE_CHECK_MAX: u64 = 1 << 20;
/// The longest that a caller waits for a verification.
const WAIT_MAX: Duration = Duration::from_secs(30);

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

/// Finds and verifies cache files that can be read directly, for example by the kernel with FUSE
/// passthrough.
#[derive(Debug)]
pub struct LocalFiles {
    checked: Arc<CheckedFiles>,
    verifier: Arc<Verifier>,
    /// The files that are being verified in the background. Further ones are skipped, not queued.
    background: Arc<Mutex<HashSet<(u64, u64)>>>,
    wait_max: Mutex<Duration>,
    completer: FileCompleter,
    corrupt_parquet: Arc<CorruptParquetFiles>,
    worker: Arc<WorkerLink<dyn ReadService>>,
    clock: Clock,
    metrics: Arc<Metrics>,
}

impl LocalFile {
    pub(crate) fn of(extent: Extent) -> Self {
        Self { file: extent.file, hold: LocalHold(extent.hold) }
    }
}

impl LocalFiles {
    pub(crate) fn new(resources: &Resources, completer: FileCompleter) -> Arc<Self> {
        Arc::new(Self {
            checked: Arc::default(),
            verifier: Arc::new(Verifier::new(&resources.clock)),
            background: Arc::default(),
            wait_max: Mutex::new(WAIT_MAX),
            completer,
            corrupt_parquet: Arc::clone(&resources.corrupt_parquet),
            worker: WorkerLink::new(&resources.worker.reads, &resources.clock),
            clock: resources.clock.clone(),
            metrics: Arc::clone(&resources.metrics),
        })
    }

    /// Keeps the wait for a verification within `limit`, for callers that have a timeout.
    pub fn limit_wait(&self, limit: Duration) {
        let mut wait_max = self.wait_max.lock();
        *wait_max = limit.min(*wait_max);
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
        let Some(WholeFile { extent, fill_age }) = whole.filter(|it| accepts(&it.extent.file))
        else {
            return Ok(None);
        };
        let Some(identity) = LocalFileIdentity::of(&extent, length, self.clock.now())? else {
            return Ok(None);
        };
        let is_just_filled = fill_age.is_some_and(|age| age < VERIFIED_TTL);
        let found = match self.checked.recall(&identity, self.clock.elapsed()) {
            Some(CachedCheck::Good(at)) if at >= medium => return Ok(Some(LocalFile::of(extent))),
            _ if is_just_filled && medium == ReadMedium::Memory => Some(VerifyResult::Good),
            Some(CachedCheck::Deferred) => {
                self.check_in_background(extent, identity);
                return Ok(None);
            }
            _ => self.check(&extent, identity, medium).await,
        };
        match found {
            Some(VerifyResult::Good) => {
                self.check_footer(handle, &extent.file);
                Ok(Some(LocalFile::of(extent)))
            }
            Some(VerifyResult::Bad(pages)) => {
                self.report_corrupt_pages(handle, pages).await.map(|()| None)
            }
            None => Ok(None),
        }
    }

    /// Verifies a file and remembers the result. Returns `None` if that is not worth waiting for.
    /// Concurrent callers share one verification.
    async fn check(
        &self,
        extent: &Extent,
        identity: LocalFileIdentity,
        medium: ReadMedium,
    ) -> Option<VerifyResult> {
        let begun = self.clock.elapsed();
        let remember = |found: &Option<VerifyResult>| match found {
            Some(VerifyResult::Good) => {
                self.checked.remember(identity, begun, CachedCheck::Good(medium));
            }
            Some(VerifyResult::Bad(_)) => {}
            None => self.checked.remember(identity, self.clock.elapsed(), CachedCheck::Deferred),
        };
        if extent.range.end <= INLINE_CHECK_MAX
            && medium == ReadMedium::Memory
            && let found @ Some(_) = verify_in_memory(extent, extent.range)
        {
            remember(&found);
            return found;
        }
        let wait_max = *self.wait_max.lock();
        let lock = self.clock.timeout(wait_max, self.checked.lock(&identity));
        let _lock = waiting(Wait::Disk, lock).await?;
        match self.checked.recall(&identity, self.clock.elapsed()) {
            Some(CachedCheck::Good(at)) if at >= medium => return Some(VerifyResult::Good),
            Some(CachedCheck::Deferred) => return None,
            _ => {}
        }
        let left = (begun + wait_max).saturating_sub(self.clock.elapsed());
        let found = self.clock.timeout(left, self.verifier.verify(extent, medium, left));
        let found = waiting(Wait::Disk, found).await.flatten();
        remember(&found);
        found
    }

    /// Checks the end of a Parquet file, because no read of it will pass through this process.
    fn check_footer(&self, handle: &FileHandle, file: &File) {
        let length = handle.status().length;
        let mut tail = [0; 8];
        if nowait::fill(file, length.saturating_sub(8), &mut tail) {
            self.corrupt_parquet.check_footer(handle.path(), length, length, &tail);
        }
    }

    /// Verifies a file on the disk for its later callers, unless too many such checks are running.
    /// Corrupt pages are left for their next reader to report, since nothing waits for this check.
    fn check_in_background(&self, extent: Extent, identity: LocalFileIdentity) {
        let mut running = self.background.lock();
        if running.len() >= MachineSize::current().scale(1) || !running.insert(identity.file) {
            return;
        }
        drop(running);
        let background = Arc::clone(&self.background);
        let checked = Arc::clone(&self.checked);
        let verifier = Arc::clone(&self.verifier);
        let begun = self.clock.elapsed();
        TaskKind::Maintenance.spawn(async move {
            let found = verifier.verify(&extent, ReadMedium::Disk, VERIFIED_TTL).await;
            if matches!(found, Some(VerifyResult::Good)) {
                checked.remember(identity, begun, CachedCheck::Good(ReadMedium::Disk));
            }
            background.lock().remove(&identity.file);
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

/// Returns whether the caller's reads need no check of their own.
fn may_read_directly(handle: &FileHandle) -> bool {
    !handle.guard.as_ref().is_some_and(|it| it.is_rate_limited() || it.depends_on_time())
}
