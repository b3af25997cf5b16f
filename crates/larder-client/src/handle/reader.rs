// SPDX-License-Identifier: Apache-2.0
//! Reads through an open file: from cached windows if possible, otherwise from the worker.

use std::{mem::take, pin::pin, sync::Arc, time::Duration};

use futures::FutureExt;
use larder_core::{
    ByteRange, Clock, Error, ErrorKind, Predictor, Result,
    prefetch::StatPredictor,
    request::{self, Wait},
};
use larder_protocol::wire::{
    body::{Body, Chunk},
    message::{CacheOutcome, ReadHead, ReadReply},
    service::ReadService,
};
use larder_rights::AccessControl;
use tokio::sync::oneshot;

use super::file::FileHandle;
use crate::{
    auth::TransferLimiter,
    corrupt_parquet::CorruptParquetFiles,
    corruption::CorruptionRetries,
    extent::{VerifyResult, is_in_page_cache},
    mount_table::MountTable,
    nowait,
    page_run::{PageRun, slice_length},
    prefetch::{FileRead, OpenModels, Prefetcher},
    read::next_chunk,
    resources::Resources,
    window::{self, WindowCache},
    worker_link::WorkerLink,
};

/// A version that the store has reported so recently needs no confirmation.
const CONFIRMED_AGE_MAX: Duration = Duration::from_secs(1);
/// How long an open waits for its first fetch, which then continues in the background.
const CONFIRMATION_WAIT_MAX: Duration = Duration::from_secs(2);

enum ChunkResult {
    Bytes(usize),
    /// A page of this extent failed verification.
    Corrupt(ByteRange),
}

/// Serves positioned reads through file handles.
#[derive(Debug)]
pub struct HandleReader {
    windows: WindowCache,
    worker: Arc<WorkerLink<dyn ReadService>>,
    mounts: Arc<MountTable>,
    rights: Arc<AccessControl>,
    corrupt_parquet: Arc<CorruptParquetFiles>,
    clock: Clock,
    transfers: Arc<TransferLimiter>,
    prefetcher: Arc<Prefetcher>,
    models: Arc<OpenModels>,
}

impl HandleReader {
    pub(crate) fn new(
        resources: &Resources,
        transfers: &Arc<TransferLimiter>,
        prefetcher: &Arc<Prefetcher>,
        models: &Arc<OpenModels>,
    ) -> Arc<Self> {
        Arc::new(Self {
            windows: WindowCache::new(&resources.budget),
            worker: WorkerLink::new(&resources.worker.reads, &resources.clock),
            mounts: Arc::clone(&resources.mounts),
            rights: Arc::clone(&resources.rights),
            corrupt_parquet: Arc::clone(&resources.corrupt_parquet),
            clock: resources.clock.clone(),
            transfers: Arc::clone(transfers),
            prefetcher: Arc::clone(prefetcher),
            models: Arc::clone(models),
        })
    }

    /// Reads at `offset` into `into` and returns the byte count, which is short only at the end of
    /// the file. Blocks, so call it from a front end's own threads, never from async tasks.
    pub(crate) fn read_at(
        &self,
        handle: &FileHandle,
        offset: u64,
        into: &mut [u8],
    ) -> Result<usize> {
        let Some(range) = handle.resolve(offset, into.len()) else { return Ok(0) };
        let into = &mut into[..slice_length(range)];
        handle.access.add_bytes_sent(range.length());
        let Some(ahead) = self.try_fast_read(handle, range, into) else { return Ok(into.len()) };
        // Poll once before blocking: a read of cached pages completes on the first poll, which
        // avoids parking the thread.
        let entered = handle.runtime.enter();
        let mut rest = pin!(self.read_from_worker(handle, range, ahead, into));
        let first = rest.as_mut().now_or_never();
        drop(entered);
        first.unwrap_or_else(|| handle.runtime.block_on(rest))
    }

    /// Async version of `read_at`. Ready on the first poll if all pages are resident
    /// and in memory. Later polls may wait for the disk, so run them on threads that may block.
    /// `ahead` overrides the readahead length.
    pub async fn read_into(
        &self,
        handle: &FileHandle,
        offset: u64,
        into: &mut [u8],
        ahead: Option<u64>,
    ) -> Result<usize> {
        let Some(range) = handle.resolve(offset, into.len()) else { return Ok(0) };
        let into = &mut into[..slice_length(range)];
        handle.access.add_bytes_sent(range.length());
        if let Some(guard) = &handle.guard {
            guard.throttle(&self.rights, &self.clock, &handle.path, range.length()).await?;
        }
        match self.try_fast_read(handle, range, into) {
            Some(usual) => self.read_from_worker(handle, range, ahead.unwrap_or(usual), into).await,
            None => Ok(into.len()),
        }
    }

    /// Makes the first fetch of an uncached file before its first read, to learn whether the
    /// version still exists. The reads then use that fetch. Does nothing if `predictor` expects
    /// them to begin elsewhere.
    ///
    /// Fails with `Stale` or `NotFound` if the version is gone. The reads report any other error.
    pub(crate) async fn confirm_version(
        &self,
        handle: &FileHandle,
        predictor: &StatPredictor,
    ) -> Result<()> {
        let FileHandle { path, status, .. } = handle;
        if handle.age <= CONFIRMED_AGE_MAX {
            return Ok(());
        }
        let prefetcher = &self.prefetcher;
        let end = predictor.predicted_prefix(status.length);
        let is_worthwhile = (1..=prefetcher.window_max(Predictor::Lookup)).contains(&end)
            && prefetcher.worker.cached_bytes(handle.content) == 0;
        let admit = || prefetcher.scheduler.try_admit(Predictor::Lookup);
        let Some(permit) = is_worthwhile.then(admit).flatten() else { return Ok(()) };
        self.transfers.charge(handle.guard.as_ref(), path);
        let load = prefetcher.load_range(Predictor::Lookup, path, status, ByteRange::new(0, end));
        let (sender, loaded) = oneshot::channel();
        permit.spawn(&handle.runtime, async move { _ = sender.send(load.await) });
        let loaded = self.clock.timeout(CONFIRMATION_WAIT_MAX, loaded);
        match request::waiting(Wait::Store, loaded).await {
            Some(Ok(Err(error)))
                if matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound) =>
            {
                Err(error)
            }
            _ => Ok(()),
        }
    }

    /// Fast path: serves recently read ranges from windows, bypassing the worker. Returns `None` on
    /// success, otherwise the readahead length for the slow path.
    fn try_fast_read(&self, handle: &FileHandle, range: ByteRange, into: &mut [u8]) -> Option<u64> {
        let (ahead, window) = handle.record_read(range);
        if window.is_some_and(|window| window.read(range, into))
            || self.read_windows(handle, range, into)
        {
            handle.count_repeated(range);
            return None;
        }
        if ahead > 0 && handle.model.get().is_none() {
            let length = handle.status.length;
            return Some(ahead.min(OpenModels::first_read_ahead_max(&handle.path, length, range)));
        }
        Some(ahead)
    }

    /// Reads `range` through windows in the shared cache, which other handles may have added.
    /// Returns whether it succeeded.
    fn read_windows(&self, handle: &FileHandle, range: ByteRange, into: &mut [u8]) -> bool {
        let mut at = range.start;
        let mut rest = into;
        let length = handle.status.length;
        let size = window::size(length);
        while at < range.end {
            let end = range.end.min((at / size + 1) * size);
            let (here, remaining) = rest.split_at_mut(slice_length(ByteRange::new(at, end)));
            let Some(window) = self.windows.get(handle.content, at) else { return false };
            if !window.read(ByteRange::new(at, end), here) {
                return false;
            }
            handle.remember(&window);
            (at, rest) = (end, remaining);
        }
        true
    }

    async fn read_from_worker(
        &self,
        handle: &FileHandle,
        range: ByteRange,
        ahead: u64,
        into: &mut [u8],
    ) -> Result<usize> {
        handle.note_path();
        handle.check_mount(&self.mounts)?;
        handle.report_repeated();
        self.transfers.charge(handle.guard.as_ref(), &handle.path);
        let ahead = ahead.min(self.prefetcher.window_max(Predictor::Sequential));
        self.fill(handle, range, ahead, into).await?;
        self.corrupt_parquet.check_footer(&handle.path, handle.status.length, range.end, into);
        if let Some(model) = handle.model.get().filter(|_| range.start == 0) {
            model.record_first_bytes(into);
        }
        Ok(into.len())
    }

    async fn fill(
        &self,
        handle: &FileHandle,
        range: ByteRange,
        ahead: u64,
        into: &mut [u8],
    ) -> Result<()> {
        let mut rest = range;
        let mut suspects = Vec::new();
        let mut retries = CorruptionRetries::default();
        loop {
            let request = handle.request(rest, ahead, take(&mut suspects));
            let ReadReply { head, body } =
                self.worker.with_timeout(self.worker.read(request)).await?;
            if rest == range {
                self.prefetch_after_read(handle, range, &head);
            }
            let done = usize::try_from(rest.start - range.start).expect("within the slice");
            let corrupt = self.copy_body(handle, body, &mut rest, &mut into[done..]).await?;
            handle.access.record_read(range.length() - done as u64, head.outcome_so_far());
            match corrupt {
                None => return Ok(()),
                Some(extent) => suspects = retries.suspects(extent, rest.start, &handle.path)?,
            }
        }
    }

    /// Reads at `offset` into `into` if the entire range is cached, and returns the byte count.
    /// Never contacts the store. The future is ready on the first poll unless it has to read from
    /// disk, in which case the caller should drop it.
    pub async fn read_resident(
        &self,
        handle: &FileHandle,
        offset: u64,
        into: &mut [u8],
    ) -> Option<usize> {
        handle.note_path();
        // If the handle is rate limited or its permissions may have changed, fall back to the
        // regular read path, which applies the limit and reports errors.
        if handle
            .guard
            .as_ref()
            .is_some_and(|it| it.is_rate_limited() || it.is_outdated(&self.rights))
        {
            return None;
        }
        let Some(mut range) = handle.resolve(offset, into.len()) else { return Some(0) };
        let requested = range;
        let into = &mut into[..slice_length(range)];
        handle.check_mount(&self.mounts).ok()?;
        let request = handle.request(range, 0, Vec::new());
        let reply = self.worker.read(request).await.ok()?;
        // Read the body only on a cache hit. Otherwise it is dropped without being polled, so it
        // starts no fetch and updates no metrics.
        if reply.head.outcome == CacheOutcome::Hit {
            self.copy_body(handle, reply.body, &mut range, into).await.ok()?;
            handle.access.record_read(requested.length(), reply.head.outcome_so_far());
        }
        // Record the read only if it completed. Otherwise the caller retries on the regular path,
        // which records it.
        range.is_empty().then(|| {
            handle.record_read(requested);
            self.corrupt_parquet.check_footer(
                &handle.path,
                handle.status.length,
                requested.end,
                into,
            );
            handle.access.add_bytes_sent(requested.length());
            into.len()
        })
    }

    /// Returns whether all of `range` is cached. The reply's body is not polled, so nothing is
    /// fetched or counted.
    pub async fn is_cached(&self, handle: &FileHandle, range: ByteRange) -> bool {
        let reply = self.worker.read(handle.request(range, 0, Vec::new())).await;
        reply.is_ok_and(|reply| reply.head.outcome == CacheOutcome::Hit)
    }

    /// Returns whether this node has cached the entire file.
    pub fn is_all_cached(&self, handle: &FileHandle) -> bool {
        self.prefetcher.worker.cached_bytes(handle.content) == handle.content.length
    }

    /// Copies a body to the start of `into`, advancing `rest`. Stops at a corrupt page and returns
    /// the range of its extent.
    async fn copy_body(
        &self,
        handle: &FileHandle,
        mut body: Body,
        rest: &mut ByteRange,
        mut into: &mut [u8],
    ) -> Result<Option<ByteRange>> {
        while !rest.is_empty() {
            let chunk = self.worker.with_timeout(next_chunk(&mut body)).await?;
            let copied = match copy_from_memory(handle, &chunk, into) {
                Some(copied) => copied,
                None => {
                    let needs_disk = match &chunk {
                        Chunk::Resident { extent, part } => !is_in_page_cache(extent, *part),
                        Chunk::Bytes(_) => false,
                    };
                    let _waiting = needs_disk.then(|| request::wait(Wait::Disk));
                    if needs_disk {
                        // This extent needs disk I/O, so yield first: the first poll must not
                        // block, and later polls run on threads that may.
                        tokio::task::yield_now().await;
                    }
                    self.copy_chunk(handle, chunk, into)?
                }
            };
            match copied {
                ChunkResult::Bytes(count) => {
                    rest.start += count as u64;
                    into = &mut into[count..];
                }
                ChunkResult::Corrupt(extent) => return Ok(Some(extent)),
            }
        }
        Ok(None)
    }

    /// Prefetches the data likely to follow the read that is being served.
    fn prefetch_after_read(&self, handle: &FileHandle, range: ByteRange, head: &ReadHead) {
        let length = handle.status.length;
        let outcome = head.outcome;
        if range.end == length {
            let is_whole = handle.reads.lock().own_bytes >= length / 2;
            let path = &handle.path;
            let guard = handle.guard.as_ref();
            let read = FileRead {
                path,
                head,
                guard,
                is_open: true,
                is_whole,
                attributes: false,
                began_at: None,
            };
            self.prefetcher.prefetch_siblings(&handle.runtime, read);
        }
        // `Part` is no evidence: a cached range that spans two segments is reported so too.
        if outcome == CacheOutcome::Miss {
            self.record_model_miss(handle, range);
        }
        let bytes = self.prefetcher.window_max(Predictor::Stride);
        let next = handle.reads.lock().strides.plan(outcome, bytes, length);
        if let Some(next) = next {
            self.prefetcher.prefetch_ranges(
                &handle.runtime,
                Predictor::Stride,
                &handle.path,
                &handle.status,
                next,
            );
        }
    }

    /// Reports a cache miss to the prefetch of model files, which the handle joins at its first.
    fn record_model_miss(&self, handle: &FileHandle, range: ByteRange) {
        if handle.model.get().is_none()
            && let Some(model) =
                self.models.join(&handle.runtime, handle.content.id, &handle.path, &handle.status)
        {
            handle.model.get_or_init(|| model);
        }
        if let Some(model) = handle.model.get() {
            model.record_miss(range);
        }
    }

    /// Copies a chunk to the start of `into`.
    fn copy_chunk(
        &self,
        handle: &FileHandle,
        chunk: Chunk,
        into: &mut [u8],
    ) -> Result<ChunkResult> {
        match chunk {
            Chunk::Bytes(streamed) => {
                let count = streamed.bytes.len();
                let target = into.get_mut(..count).ok_or_else(too_long)?;
                target.copy_from_slice(&streamed.bytes);
                Ok(ChunkResult::Bytes(count))
            }
            Chunk::Resident { extent, part } => {
                let count = usize::try_from(part.length()).expect("chunks fit in memory");
                let target = into.get_mut(..count).ok_or_else(too_long)?;
                let window = self.windows.insert(handle.content, &extent, part);
                window.iter().for_each(|window| handle.remember(window));
                let blocks = window.as_ref().map(|window| &*window.blocks);
                let map = window.as_ref().and_then(|window| window.map(part));
                let run = PageRun { map: map.as_deref(), ..PageRun::of(&extent, blocks) };
                Ok(match run.read(part, target) {
                    VerifyResult::Good => ChunkResult::Bytes(count),
                    VerifyResult::Bad(_) => ChunkResult::Corrupt(extent.range),
                })
            }
        }
    }
}

/// Copies an extent that needs no window in one system call, if it is in the kernel's page cache.
fn copy_from_memory(handle: &FileHandle, chunk: &Chunk, into: &mut [u8]) -> Option<ChunkResult> {
    let Chunk::Resident { extent, part } = chunk else { return None };
    let target = into.get_mut(..slice_length(*part))?;
    if !window::is_needless(handle.content, extent, *part)
        || !nowait::fill(&extent.file, extent.offset, target)
    {
        return None;
    }
    Some(match PageRun::of(extent, None).verify(*part, target) {
        VerifyResult::Good => ChunkResult::Bytes(target.len()),
        VerifyResult::Bad(_) => ChunkResult::Corrupt(extent.range),
    })
}

fn too_long() -> Error {
    Error::internal("the worker sent more bytes than requested")
}
