// SPDX-License-Identifier: Apache-2.0
//! Loads the data predicted by [`crate::prefetch`] in the background. Nothing waits for these
//! loads; a read of the same range joins the fetch in flight.

use std::sync::Arc;

use larder_core::{
    ByteRange, Clock, FileStatus, Freshness, MemoryBudget, PAGE_SIZE, Path, Predictor,
    PrefetchScheduler, Result, TaskKind,
};
use larder_protocol::wire::{
    message::{
        CacheOutcome, ListReply, ListRequest, ListStart, LoadPart, LoadReply, LoadRequest, ReadHead,
    },
    service::{LoadService, MetadataService},
};
use tokio::runtime;

use crate::{
    auth::{TransferGuard, TransferLimiter},
    mount_table::MountTable,
    prefetch::{
        ActiveRead, PrefetchPlan, RangeReadTracker, SiblingPrefetcher,
        siblings::{
            DueListing, FirstRead, LoadCount, PrefetchLimits, PrefetchOutcome, Reach, ScanStep,
            TreeScans, ancestors,
        },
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
    pub(crate) trees: TreeScans,
    metadata: Arc<WorkerLink<dyn MetadataService>>,
    mounts: Arc<MountTable>,
    transfers: Arc<TransferLimiter>,
}

/// A read that stands for its file in a scan.
#[derive(Clone, Copy)]
pub(crate) struct FileRead<'a> {
    pub(crate) path: &'a Path,
    pub(crate) head: &'a ReadHead,
    pub(crate) guard: Option<&'a TransferGuard>,
    /// Whether the reader has opened the file through its directory.
    pub(crate) is_open: bool,
    /// Whether it wants the file's data, and not only a header or a footer.
    pub(crate) is_whole: bool,
    /// Whether it needs attributes with the data.
    pub(crate) attributes: bool,
    /// Set if `head` may have waited for a prefetch of the file.
    pub(crate) began_at: Option<LoadCount>,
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
            trees: TreeScans::default(),
            metadata: WorkerLink::new(&resources.worker.metadata, &resources.clock),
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
        let worker = Arc::clone(&self.worker);
        let part = Some(LoadPart { status: status.clone(), range });
        let predictor = Some(predictor);
        let request = LoadRequest { part, predictor, ..LoadRequest::whole(path.clone()) };
        async move { worker.with_timeout(worker.load(request)).await }
    }

    /// Prefetches the files likely to be read after this one.
    pub(crate) fn prefetch_siblings(
        self: &Arc<Self>,
        runtime: &runtime::Handle,
        read: FileRead<'_>,
    ) {
        let FileRead { path, head, guard, is_open, is_whole, attributes, began_at } = read;
        let predictor = Predictor::Siblings;
        let bytes = self.window_max(predictor);
        // Limit the number of files by memory too: each fetch holds at least one page, however
        // small the file.
        let files = (bytes / PAGE_SIZE).min(self.scheduler.room(predictor) as u64) as usize;
        let limits = PrefetchLimits { files, bytes, reach: Reach::DIRECTORY };
        let was_resident = head.outcome == CacheOutcome::Hit;
        let mut step = ScanStep::default();
        if is_whole && let Some(outcome) = &head.live {
            let was_predicted = is_open && self.siblings.has_predicted(path);
            let length = head.status.length;
            let now = self.clock.elapsed();
            let read =
                FirstRead { path, length, was_resident, outcome, began_at, was_predicted, now };
            step = self.trees.record_read(read, limits);
        }
        if is_open {
            let files = if step.is_followed { 0 } else { files };
            let room = head.is_first_read().then(|| self.worker.room_for_unread());
            let bytes = room.map_or(bytes, |it| bytes.min(it.max(head.status.length)));
            let limits = PrefetchLimits { files, bytes, ..limits };
            step.files.extend(self.siblings.record_read(path, was_resident, limits));
        }
        for path in step.files.into_iter().filter(|it| guard.is_none_or(|guard| guard.allows(it))) {
            self.transfers.charge(guard, &path);
            let request =
                LoadRequest { predictor: Some(predictor), attributes, ..LoadRequest::whole(path) };
            self.scheduler.spawn(runtime, predictor, Arc::clone(self).load_sibling(request));
        }
        if let Some(due) = step.listing
            && let Some(room) = self.worker.room_for_scan(path, &head.status)
        {
            TaskKind::Prefetch.spawn_on(runtime, Arc::clone(self).list_tree(due, room));
        }
    }

    async fn load_sibling(self: Arc<Self>, request: LoadRequest) {
        let path = request.path.clone();
        let outcome = match self.worker.with_timeout(self.worker.load(request)).await {
            Ok(LoadReply { not_kept_bytes: 1.., .. }) => PrefetchOutcome::NotCached,
            Ok(LoadReply { fetched_bytes: 0, .. }) => PrefetchOutcome::AlreadyCached,
            Ok(_) => PrefetchOutcome::Fetched,
            // The file's reader gets the error.
            Err(_) => return,
        };
        self.siblings.record_outcome(&path, outcome);
        self.trees.record_outcome(&path, outcome);
    }

    /// Gets the files that follow a reader in key order. The program's own listing of that tree, or
    /// of one around it, costs no request. Errors are ignored.
    async fn list_tree(self: Arc<Self>, DueListing { root, after }: DueListing, room: u64) {
        let request = |root: &Path, start| ListRequest {
            delimiter: None,
            ..ListRequest::for_directory(root, start)
        };
        let first_page = |root: &Path| request(root, ListStart::Beginning);
        let listed =
            ancestors(&root).find(|it| self.metadata.has_page(first_page(it), after.as_str()));
        if let Some(root) = listed
            && let Ok(ListReply { page, .. }) = self.metadata.fetch_page(first_page(&root)).await
            && (page.next.is_none()
                || page.entries.get(page.entries.len() / 2).is_some_and(|it| after < it.key))
        {
            return self.trees.record_page(root, &page, room);
        }
        let rest = request(&root, ListStart::After(after.to_string()));
        if let Ok(reply) = self.metadata.fetch_page(rest).await {
            self.trees.record_page(root, &reply.page, room);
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
}
