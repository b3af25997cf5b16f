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

use larder_core::{ByteRange, ContentId, FileContent};
use larder_protocol::wire::service::LoadService;
use quick_cache::sync::Cache;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::file::FileHandle;
use crate::{auth::TransferGuard, prefetch::Prefetcher, resources::Resources};

/// A file is completed once this multiple of its length has been read. At least half of it must be
/// cached, so the completion adds at most a quarter of the bytes that were read.
const READ_FACTOR: u64 = 2;
/// Larger files than the cache's capacity divided by this value are not completed.
const CAPACITY_DIVISOR: u64 = 8;
/// The length of one load.
const PART: u64 = 8 << 20;
/// Maximum number of files whose reads are counted.
const FILES_MAX: usize = 4096;
/// Maximum concurrent completions. Further files wait for a later open.
const COMPLETIONS_MAX: usize = 4;

/// Counts the bytes read of each file, and prefetches the uncached ranges of files that are reread.
#[derive(Debug)]
pub(crate) struct FileCompleter {
    read_bytes: Cache<ContentId, Arc<AtomicU64>>,
    permits: Arc<Semaphore>,
    worker: Arc<dyn LoadService>,
    prefetcher: Arc<Prefetcher>,
}

impl FileCompleter {
    pub(crate) fn new(resources: &Resources, prefetcher: &Arc<Prefetcher>) -> Arc<Self> {
        Arc::new(Self {
            read_bytes: Cache::new(FILES_MAX),
            permits: Arc::new(Semaphore::new(COMPLETIONS_MAX)),
            worker: Arc::clone(&resources.worker.loads),
            prefetcher: Arc::clone(prefetcher),
        })
    }

    /// Counts the reads of `handle` from now on. Starts to complete the file if that is due.
    pub(super) fn record_open(self: &Arc<Self>, handle: &FileHandle) {
        let (id, length) = (handle.content.id, handle.content.length);
        let counter = self.read_bytes.get(&id).unwrap_or_else(|| {
            let counter = Arc::<AtomicU64>::default();
            self.read_bytes.insert(id, Arc::clone(&counter));
            counter
        });
        if counter.load(Ordering::Relaxed) / READ_FACTOR >= length
            && let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned()
        {
            counter.store(0, Ordering::Relaxed);
            if self.is_worth_completing(handle.content) {
                handle.runtime.spawn(Arc::clone(self).complete(handle, permit));
            }
        }
        handle.reads().read_bytes = Some(counter);
    }

    fn is_worth_completing(&self, content: FileContent) -> bool {
        let FileContent { length, .. } = content;
        length <= self.worker.cache_capacity() / CAPACITY_DIVISOR
            && (length.div_ceil(2)..length).contains(&self.worker.cached_bytes(content))
    }

    /// Loads one part after another. Stops once the file has lost pages, because it was evicted,
    /// freed or replaced.
    fn complete(
        self: Arc<Self>,
        handle: &FileHandle,
        permit: OwnedSemaphorePermit,
    ) -> impl Future<Output = ()> + use<> {
        let (path, status, content) = (handle.path.clone(), handle.status.clone(), handle.content);
        let key = handle.guard.as_ref().and_then(TransferGuard::quota_key).map(str::to_owned);
        async move {
            let (_permit, mut cached) = (permit, 0);
            for start in (0..content.length.div_ceil(PART)).map(|part| part * PART) {
                let before = std::mem::replace(&mut cached, self.worker.cached_bytes(content));
                if cached < before.max(content.length / 2) {
                    return;
                }
                key.iter().for_each(|key| self.worker.charge(path.clone(), key));
                let part = ByteRange::new(start, content.length.min(start + PART));
                if let Err(error) = self.prefetcher.load_range(&path, &status, part).await {
                    return tracing::debug!(%path, %error, "failed to fetch the rest of a file");
                }
            }
        }
    }
}
