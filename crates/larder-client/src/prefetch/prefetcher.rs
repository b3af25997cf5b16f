// SPDX-License-Identifier: Apache-2.0
//! Loads the data predicted by [`crate::prefetch`] in the background. Nothing waits for these
//! loads; a read of the same range joins the fetch in flight.

use std::sync::Arc;

use larder_core::{ByteRange, FileId, FileStatus, Freshness, MemoryBudget, Path, Result};
use larder_protocol::wire::{
    message::{CacheOutcome, LoadPart, LoadReply, LoadRequest, ReadHead},
    service::LoadService,
};
use tokio::runtime;

use crate::{
    auth::{TransferGuard, TransferLimiter},
    mount_table::MountTable,
    prefetch::{ActiveRead, PrefetchPlan, RangeReadTracker, SiblingPrefetcher},
    resources::Resources,
    worker_link::WorkerLink,
};

/// Sends the load requests for predicted reads to the worker.
#[derive(Debug)]
pub(crate) struct Prefetcher {
    ranges: RangeReadTracker,
    worker: Arc<WorkerLink<dyn LoadService>>,
    mounts: Arc<MountTable>,
    siblings: Arc<SiblingPrefetcher>,
    budget: MemoryBudget,
    transfers: Arc<TransferLimiter>,
}

impl Prefetcher {
    pub(crate) fn new(resources: &Resources, transfers: &Arc<TransferLimiter>) -> Arc<Self> {
        Arc::new(Self {
            ranges: RangeReadTracker::default(),
            worker: WorkerLink::new(&resources.worker.loads, &resources.clock),
            mounts: Arc::clone(&resources.mounts),
            siblings: Arc::clone(&resources.siblings),
            budget: resources.budget.clone(),
            transfers: Arc::clone(transfers),
        })
    }

    /// Prefetches the predicted ranges of this file version in the background.
    pub(crate) fn prefetch_ranges(
        &self,
        runtime: &runtime::Handle,
        path: &Path,
        status: &FileStatus,
        plan: PrefetchPlan,
    ) {
        for range in plan.ranges {
            let outcomes = Arc::clone(&plan.outcomes);
            let load = self.load_range(path, status, range);
            runtime.spawn(async move { outcomes.record(&load.await) });
        }
    }

    /// Returns a future that prefetches one range. Dropping it cancels the fetch.
    pub(crate) fn load_range(
        &self,
        path: &Path,
        status: &FileStatus,
        range: ByteRange,
    ) -> impl Future<Output = Result<LoadReply>> + use<> {
        let worker = Arc::clone(&self.worker);
        let part = Some(LoadPart { status: status.clone(), range });
        let request = LoadRequest { part, is_prefetch: true, ..LoadRequest::whole(path.clone()) };
        async move { worker.with_timeout(worker.load(request)).await }
    }

    /// Prefetches the files likely to be read next. Called when a read reaches the end of a file.
    pub(crate) fn prefetch_siblings(
        &self,
        runtime: &runtime::Handle,
        read: &Path,
        guard: Option<&TransferGuard>,
        outcome: CacheOutcome,
    ) {
        let was_resident = outcome == CacheOutcome::Hit;
        for path in self.siblings.record_read(read, was_resident, self.readahead_limit()) {
            self.transfers.charge(guard, &path);
            let siblings = Arc::clone(&self.siblings);
            let worker = Arc::clone(&self.worker);
            runtime.spawn(async move {
                let request = LoadRequest { is_prefetch: true, ..LoadRequest::whole(path.clone()) };
                let reply = worker.with_timeout(worker.load(request)).await;
                siblings.record_outcome(&path, &reply);
            });
        }
    }

    /// Prefetches for a client that requests one range after another.
    pub(crate) fn prefetch_next_ranges(&self, active: &ActiveRead, path: &Path, head: &ReadHead) {
        // Skip prefetch if the mount revalidates on every read: the prefetched bytes would be
        // transferred from the store twice.
        let always_revalidates =
            self.mounts.with_mount(&path.mount, |mount| mount.freshness == Freshness::Always);
        if always_revalidates.unwrap_or(true) {
            return;
        }
        let length = head.status.length;
        let next = self.ranges.plan(active, head.outcome, self.readahead_limit(), length);
        if let Some(next) = next {
            self.prefetch_ranges(&runtime::Handle::current(), path, &head.status, next);
        }
    }

    /// Returns the readahead limit in bytes: zero while over half of the memory budget is in use.
    pub(crate) fn readahead_limit(&self) -> u64 {
        let (used, total) = (self.budget.used(), self.budget.total());
        if used > total / 2 { 0 } else { total / 4 }
    }

    /// Records a range request for stride detection. Hold the returned guard until the last byte of
    /// the range is sent.
    pub(crate) fn record_range(&self, file: FileId, range: ByteRange) -> ActiveRead {
        self.ranges.record(file, range)
    }
}
