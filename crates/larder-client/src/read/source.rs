// SPDX-License-Identifier: Apache-2.0
//! The buffers and mappings that the bodies of all streaming reads share.

use std::{ops::Range, sync::Arc};

use larder_core::{ByteRange, Clock, Error, Extent, MemoryBudget, MemoryLease, Result};
use larder_protocol::wire::service::{LoadService, ReadService};
use larder_rights::AccessControl;

use crate::{
    buffer::BufferPool,
    corrupt_parquet::CorruptParquetFiles,
    map::{MappedBytes, MmapCache, VerifiedFiles},
    resources::Resources,
    worker_link::{REPLY_WAIT_MAX, WorkerLink},
};

/// Minimum read size for using a memory mapping. For smaller reads, copying is faster than looking
/// up the mapping.
pub(super) const MAPPED_MIN: u64 = 16 << 10;

/// The shared resources that are needed to read a reply body.
#[derive(Debug)]
pub(crate) struct BodySource {
    pub(super) buffers: BufferPool,
    pub(super) mmap_cache: MmapCache,
    pub(super) verified: VerifiedFiles,
    pub(super) loads: Arc<dyn LoadService>,
    pub(super) worker: Arc<WorkerLink<dyn ReadService>>,
    pub(super) rights: Arc<AccessControl>,
    pub(super) corrupt_parquet: Arc<CorruptParquetFiles>,
    pub(super) budget: MemoryBudget,
    pub(super) clock: Clock,
}

impl BodySource {
    pub(crate) fn new(resources: &Resources) -> Arc<Self> {
        Arc::new(Self {
            buffers: BufferPool::new(resources.budget.total()),
            mmap_cache: MmapCache::new(&resources.budget),
            verified: VerifiedFiles::new(&resources.budget),
            loads: Arc::clone(&resources.worker.loads),
            worker: WorkerLink::new(&resources.worker.reads, &resources.clock),
            rights: Arc::clone(&resources.rights),
            corrupt_parquet: Arc::clone(&resources.corrupt_parquet),
            budget: resources.budget.clone(),
            clock: resources.clock.clone(),
        })
    }

    /// Maps complete pages without verifying them, for a peer that verifies them itself.
    pub(super) fn map_unverified(&self, extent: &Extent, pages: ByteRange) -> Option<MappedBytes> {
        let bytes = (pages.length() >= MAPPED_MIN).then(|| file_range(extent, pages))?;
        let map =
            self.mmap_cache.map(&extent.file, &bytes).filter(|map| map.is_in_memory(&bytes))?;
        MappedBytes::of_file(Some(map), &bytes, extent)
    }

    /// Leases memory for one buffer. Waits, with a timeout, while slow readers hold the entire
    /// budget.
    pub(super) async fn lease(&self, bytes: u64) -> Result<MemoryLease> {
        if let Some(lease) = self.budget.try_acquire(bytes) {
            return Ok(lease);
        }
        tokio::select! {
            lease = self.budget.acquire(bytes) => Ok(lease),
            () = self.clock.sleep(REPLY_WAIT_MAX) => Err(Error::exhausted(
                "memory budget exhausted by slow readers; raise memory_budget or try again",
            )),
        }
    }
}

pub(super) fn file_range(extent: &Extent, range: ByteRange) -> Range<u64> {
    let offset = extent.offset + (range.start - extent.range.start);
    offset..offset + range.length()
}
