// SPDX-License-Identifier: Apache-2.0
//! Loads the data predicted by [`crate::prefetch`] in the background. Nothing waits for these
//! loads; a read of the same range joins the fetch in flight.

use std::sync::Arc;

use larder_core::{
    ByteRange, Clock, FileStatus, Freshness, MemoryBudget, PAGE_SIZE, Path, Predictor,
    PrefetchScheduler, Result,
};
use larder_protocol::wire::{
    message::{CacheOutcome, LoadPart, LoadReply, LoadRequest, ReadHead},
    service::LoadService,
};
use tokio::runtime;

use crate::{
    auth::{TransferGuard, TransferLimiter},
    mount_table::MountTable,
    prefetch::{
        ActiveRead, PrefetchPlan, RangeReadTracker, SiblingPrefetcher, siblings::PrefetchLimits,
    },
    resources::Resources,
    worker_link::WorkerLink,
};

/// Sends the load requests for predicted reads to the worker.
#[derive(Debug)]
pub(crate) struct Prefetcher {
    pub(crate) ranges: RangeReadTracker,
    pub(crate) siblings: Arc<SiblingPrefetcher>,
    pub(crate) scheduler: Arc<PrefetchScheduler>,
    pub(crate) worker: Arc<WorkerLink<dyn LoadService>>,
    pub(super) budget: MemoryBudget,
    pub(super) clock: Clock,
    mounts: Arc<MountTable>,
    transfers: Arc<TransferLimiter>,
}

impl Prefetcher {
    pub(crate) fn new(resources: &Resources, transfers: &Arc<TransferLimiter>) -> Arc<Self> {
        Arc::new(Self {
            ranges: RangeReadTracker::default(),
            siblings: Arc::default(),
            scheduler: Arc::clone(&resources.metrics.prefetch),
            worker: WorkerLink::new(&resources.worker.loads, &resources.clock),
            budget: resources.budget.clone(),
            clock: resources.clock.clone(),
            mounts: Arc::clone(&resources.mounts),
            transfers: Arc::clone(transfers),
        })
    }

    /// Prefetches the predicted ranges of this file version in the background.
    pub(crate) fn prefetch_ranges(
        &self,
        runtime: &runtime::Handle,
        predictor: Predictor,
        path: &Path,
        status: &FileStatus,
        plan: PrefetchPlan,
    ) {
        for range in plan.ranges {
            let outcomes = Arc::clone(&plan.outcomes);
            let load = self.load_range(predictor, path, status, range);
            self.scheduler.spawn(runtime, predictor, async move { outcomes.record(&load.await) });
        }
    }

    /// Returns a future that prefetches one range. Dropping it cancels the fetch.
    pub(crate) fn load_range(
        &self,
        predictor: Predictor,
        path: &Path,
        status: &FileStatus,
        range: ByteRange,
    ) -> impl Future<Output = Result<LoadReply>> + use<> {
        self.load(predictor, path, Some(LoadPart { status: status.clone(), range }))
    }

    /// Prefetches the files likely to be read next. Called when a read reaches the end of a file.
    pub(crate) fn prefetch_siblings(
        &self,
        runtime: &runtime::Handle,
        read: &Path,
        guard: Option<&TransferGuard>,
        outcome: CacheOutcome,
    ) {
        let predictor = Predictor::Siblings;
        let bytes = self.window_max(predictor);
        // Limit the number of files by memory too: each fetch holds at least one page, however
        // small the file.
        let files = (bytes / PAGE_SIZE).min(self.scheduler.room(predictor) as u64) as usize;
        let limits = PrefetchLimits { files, bytes };
        for path in self.siblings.record_read(read, outcome == CacheOutcome::Hit, limits) {
            self.transfers.charge(guard, &path);
            let siblings = Arc::clone(&self.siblings);
            let load = self.load(predictor, &path, None);
            let prefetch = async move { siblings.record_outcome(&path, &load.await) };
            self.scheduler.spawn(runtime, predictor, prefetch);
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
        let bytes = self.window_max(Predictor::Ranges);
        if let Some(next) = self.ranges.plan(active, head.outcome, bytes, head.status.length) {
            self.prefetch_ranges(
                &runtime::Handle::current(),
                Predictor::Ranges,
                path,
                &head.status,
                next,
            );
        }
    }

    /// Returns how many bytes `predictor` may fetch ahead of one reader: none while over half of
    /// the memory budget is in use.
    pub(crate) fn window_max(&self, predictor: Predictor) -> u64 {
        let used = self.budget.used();
        let total = self.budget.total();
        if used > total / 2 { 0 } else { self.scheduler.allowance(predictor).min(total / 4) }
    }

    fn load(
        &self,
        predictor: Predictor,
        path: &Path,
        part: Option<LoadPart>,
    ) -> impl Future<Output = Result<LoadReply>> + use<> {
        let worker = Arc::clone(&self.worker);
        let predictor = Some(predictor);
        let request = LoadRequest { part, predictor, ..LoadRequest::whole(path.clone()) };
        async move { worker.with_timeout(worker.load(request)).await }
    }
}
