// SPDX-License-Identifier: Apache-2.0
//! Fetches the rest of a partly cached file that is read again and again, so that later opens get a
//! local file ([`super::local`]).
//!
//! Only bytes that pass through this process count. A file that stays in the kernel's page cache is
//! read at full speed already, and is left as it is.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use larder_core::{ByteRange, ContentId, FileContent, Predictor};
use quick_cache::sync::Cache;

use super::file::FileHandle;
use crate::{auth::TransferGuard, prefetch::Prefetcher};

/// A file is completed once this multiple of its length has been read. At least half of it must be
/// cached, so the completion adds at most a quarter of the bytes that were read.
const READ_FACTOR: u64 = 2;
/// Larger files than the cache's capacity divided by this value are not completed.
const CAPACITY_DIVISOR: u64 = 8;
/// The length of one load.
const PART: u64 = 8 << 20;
/// Maximum number of files whose reads are counted.
const FILES_MAX: usize = 4096;

/// Counts the bytes read of each file, and prefetches the uncached ranges of files that are reread.
#[derive(Debug)]
pub(crate) struct FileCompleter {
    read_bytes: Cache<ContentId, Arc<AtomicU64>>,
    prefetcher: Arc<Prefetcher>,
}

impl FileCompleter {
    pub(crate) fn new(prefetcher: &Arc<Prefetcher>) -> Self {
        Self { read_bytes: Cache::new(FILES_MAX), prefetcher: Arc::clone(prefetcher) }
    }

    /// Counts the reads of `handle` from now on. Starts to complete the file if that is due and
    /// the scheduler admits it; otherwise a later open does.
    pub(super) fn record_open(&self, handle: &FileHandle) {
        let id = handle.content.id;
        let length = handle.content.length;
        let counter = self.read_bytes.get(&id).unwrap_or_else(|| {
            let counter = Arc::<AtomicU64>::default();
            self.read_bytes.insert(id, Arc::clone(&counter));
            counter
        });
        if counter.load(Ordering::Relaxed) / READ_FACTOR >= length
            && let Some(permit) = self.prefetcher.scheduler.try_admit(Predictor::Completion)
        {
            counter.store(0, Ordering::Relaxed);
            if self.is_worth_completing(handle.content) {
                permit.spawn(&handle.runtime, self.complete(handle));
            }
        }
        handle.reads.lock().read_bytes = Some(counter);
    }

    fn is_worth_completing(&self, content: FileContent) -> bool {
        let length = content.length;
        let worker = &self.prefetcher.worker;
        length <= worker.cache_capacity() / CAPACITY_DIVISOR
            && (length.div_ceil(2)..length).contains(&worker.cached_bytes(content))
    }

    /// Loads one part after another. Stops once the file has lost pages, because it was evicted,
    /// freed or replaced.
    fn complete(&self, handle: &FileHandle) -> impl Future<Output = ()> + use<> {
        let path = handle.path.clone();
        let status = handle.status.clone();
        let content = handle.content;
        let key = handle.guard.as_ref().and_then(TransferGuard::key_name).map(str::to_owned);
        let prefetcher = Arc::clone(&self.prefetcher);
        async move {
            let worker = &prefetcher.worker;
            let mut cached = 0;
            for start in (0..content.length.div_ceil(PART)).map(|part| part * PART) {
                let before = std::mem::replace(&mut cached, worker.cached_bytes(content));
                if cached < before.max(content.length / 2) {
                    return;
                }
                key.iter().for_each(|key| worker.charge(path.clone(), key));
                let part = ByteRange::new(start, content.length.min(start + PART));
                let load = prefetcher.load_range(Predictor::Completion, &path, &status, part);
                if let Err(error) = load.await {
                    return tracing::debug!(%path, %error, "failed to fetch the rest of a file");
                }
            }
        }
    }
}
