// SPDX-License-Identifier: Apache-2.0
//! The [`Worker`]: opens the stores and wires up the components. `service` and `peer_service`
//! dispatch requests to them.

mod cache;
mod peer_service;
mod policy;
mod service;

use std::{path::PathBuf, sync::Arc, time::Duration};

use larder_core::{
    Clock, Error, Freshness, MemoryBudget, Metrics, MountName, Path, Result, UnixMillis,
};
use larder_meta::MetaStore;
use larder_pages::PageStore;
use larder_protocol::{
    member::WorkerId,
    wire::{message::FreeReply, peer::Peers},
};

use crate::{
    advisor::CacheSizeAdvisor,
    foundation::Foundation,
    interest::{Interests, Need, outlasts},
    invalidation::Invalidator,
    listing::{Lister, PlanGuard},
    listing_cache::{ListingState, Walks},
    metadata::MetadataCache,
    miss::Fetcher,
    mount::{Mount, OpenedMount, WorkerMounts},
    open::Opener,
    peers::{Handover, PeerRouter},
    read::{ContentReader, Reader, UncachedReader},
    replaced::ReplacedVersions,
    report::{Explainer, Reporter},
    resident::{CacheDirectories, Evictor, Loader, OrphanRemover, Purger, ResidencyIndex, disks},
    resources::Resources,
    revalidation::{PinSweeper, Revalidator},
    rules::{PinnedFiles, Rule, RuleEngine, RuleSet},
    status::{DirectoryWitnesses, LeafResolver, StatResolver},
    trees::TreePrefetcher,
    write::{
        CatchUp, ChangePublisher, CopySources, Forwarder, MoveLocks, PreconditionChecker, Renames,
        WriteCache, Writer,
    },
};

/// Metadata waiting to be written to disk may use at most the memory budget divided by this value.
const METADATA_BUDGET_DIVISOR: u64 = 4;

/// Configuration and dependencies of a [`Worker`].
#[derive(Debug)]
pub struct WorkerParts {
    /// The worker's id.
    pub id: WorkerId,
    /// Directory of the metadata store.
    pub metadata: PathBuf,
    /// Page store options. The worker overrides their clock, and derives the content classes from
    /// `rules`.
    pub pages: larder_pages::PageStoreOptions,
    /// The mounts to serve.
    pub stores: Vec<OpenedMount>,
    /// The initial cache rules.
    pub rules: Vec<Rule>,
    /// The memory budget of the process.
    pub budget: MemoryBudget,
    /// The time source.
    pub clock: Clock,
    /// The metrics registry.
    pub metrics: Arc<Metrics>,
}

/// Serves file requests from the cache. Owns its metadata store and page store; the memory budget,
/// clock and metrics are shared with the rest of the process.
#[derive(Debug)]
pub struct Worker {
    mounts: Arc<WorkerMounts>,
    meta: Arc<MetaStore>,
    pages: Arc<PageStore>,
    advisor: Arc<CacheSizeAdvisor>,
    clock: Clock,
    metrics: Arc<Metrics>,
    metadata: Arc<MetadataCache>,
    router: Arc<PeerRouter>,
    rules: Arc<RuleEngine>,
    replaced: Arc<ReplacedVersions>,
    interests: Arc<Interests>,
    invalidator: Arc<Invalidator>,
    fetcher: Arc<Fetcher>,
    opener: Arc<Opener>,
    reader: Arc<Reader>,
    uncached: Arc<UncachedReader>,
    plans: Arc<PlanGuard>,
    lister: Arc<Lister>,
    stats: Arc<StatResolver>,
    leaves: Arc<LeafResolver>,
    witnesses: Arc<DirectoryWitnesses>,
    publisher: Arc<ChangePublisher>,
    catch_up: Arc<CatchUp>,
    renames: Arc<Renames>,
    writer: Arc<Writer>,
    forwarder: Arc<Forwarder>,
    loader: Arc<Loader>,
    trees: TreePrefetcher,
    walks: Arc<Walks>,
    revalidator: Arc<Revalidator>,
    pin_sweeper: Arc<PinSweeper>,
    evictor: Arc<Evictor>,
    purger: Arc<Purger>,
    orphans: Arc<OrphanRemover>,
    directories: Arc<CacheDirectories>,
    handover: Arc<Handover>,
    reporter: Arc<Reporter>,
    explainer: Arc<Explainer>,
}

impl Worker {
    /// Opens the metadata and page stores. The worker can serve immediately, even after a crash.
    ///
    /// Fails if a directory is unusable or in use by another process.
    pub fn open(parts: WorkerParts) -> Result<Arc<Self>> {
        let WorkerParts { id, metadata, mut pages, stores, rules, budget, clock, metrics } = parts;
        // The pins are set later. Until then, the pages that were pinned stay so.
        let capacity =
            pages.directories.iter().fold(0, |sum, it| it.capacity.0.saturating_add(sum));
        let mut pinned = PinnedFiles::default();
        pinned.capacity = capacity;
        let rules = RuleSet::new(rules)?.with_pins(pinned);
        pages.clock = clock.clone();
        pages.classes = rules.classes().to_vec();
        let meta = larder_meta::MetaStoreOptions::new(metadata);
        let waiting =
            usize::try_from(budget.total() / METADATA_BUDGET_DIVISOR).unwrap_or(usize::MAX);
        let overlay_bytes_max = meta.overlay_bytes_max.min(waiting);
        let meta = larder_meta::MetaStoreOptions { overlay_bytes_max, ..meta };
        let meta = MetaStore::open(meta, Arc::clone(&metrics))?;
        bind_locations(&meta, &stores);
        let index = Arc::new(ResidencyIndex::new(Arc::clone(&meta)));
        let pages = PageStore::open(pages, index, Arc::clone(&metrics))?;
        for disk in pages.usage() {
            stores.iter().for_each(|store| store.storage.hide_directory(&disk.path));
        }
        let advisor = CacheSizeAdvisor::new(disks::capacity(&pages), stores.len(), clock.clone());
        let advisor = Arc::new(advisor);
        let mounts = Arc::new(WorkerMounts::new(stores, &metrics, clock.clone()));
        let walks = Arc::default();
        let resources =
            Resources { id, mounts, meta, pages, advisor, walks, budget, clock, metrics };
        let worker = Arc::new(Self::assemble(resources, &rules));
        worker.mounts.all().for_each(|mount| worker.distrust_earlier_runs(&mount));
        worker.rules.spawn_reclassification(&[&rules])?;
        Ok(worker)
    }

    /// Adds mounts, or replaces those with the same names. If a name referred to another location,
    /// the metadata cached under it is dropped first. Blocks on the disk.
    pub fn mount(&self, stores: Vec<OpenedMount>) {
        for OpenedMount { record, storage } in &stores {
            self.pages.usage().iter().for_each(|disk| storage.hide_directory(&disk.path));
            if let Ok(before) = self.mounts.get(&record.name)
                && before.record.location_id() != record.location_id()
            {
                before.retire();
            }
        }
        bind_locations(&self.meta, &stores);
        for store in stores {
            let name = store.record.name.clone();
            let before = self.mounts.get(&name).ok().filter(|it| self.router.peers(it).is_some());
            self.mounts.add(store, self.advisor.accounts(), &self.metrics);
            if let Ok(mount) = self.mounts.get(&name) {
                match before {
                    // Nobody had to report the changes to what had expired.
                    Some(before) if outlasts(&mount, &before) => {
                        mount.distrust(self.clock.timestamp());
                    }
                    Some(before) if !before.is_retired() => {}
                    _ => mount.distrust(self.mounts.last_foreign_change()),
                }
                self.distrust_earlier_runs(&mount);
            }
        }
    }

    /// Returns the backing store of a mount.
    ///
    /// Fails with `NotFound` if the mount does not exist.
    pub fn storage(&self, name: &MountName) -> Result<larder_ufs::mount::MountedStore> {
        Ok(self.mounts.get(name)?.storage.clone())
    }

    /// Removes a mount. Its cached pages remain until they are evicted.
    pub fn unmount(&self, name: &MountName) {
        self.mounts.remove(name);
    }

    /// Flushes pending writes and closes the page and metadata stores. Later requests fail or miss
    /// the cache. This call blocks the current thread.
    ///
    /// # Errors
    /// Disk errors. Only cached data is lost.
    pub fn close(&self) -> Result<()> {
        self.pages.close()?;
        // If the shutdown is not marked as clean, the next process notifies the peers.
        if self.publisher.notifier.has_backlog() { self.meta.flush() } else { self.meta.close() }
    }

    /// Writes the queued pages if the page store has no threads. Returns whether there was work.
    pub fn run_fills(&self) -> bool {
        self.pages.run_fills()
    }

    /// Connects the worker to its peers, so that misses go to the owning node first. Call only
    /// once.
    pub fn set_peers(&self, peers: Arc<dyn Peers>) {
        self.router.connect(peers);
        self.mounts.all().for_each(|mount| self.distrust_earlier_runs(&mount));
    }

    /// Returns the task that catches up after a freeze, repeats the notifications that peers have
    /// missed, declares this node's interests, and fetches the barriers of moves in progress. It
    /// must run for as long as the worker has peers.
    pub fn keep_peers_consistent(&self) -> impl Future<Output = ()> + use<> {
        let catch_up = Arc::clone(&self.catch_up);
        let interests = Arc::clone(&self.interests);
        let open_files = Arc::clone(&self.renames).keep_interests();
        let barriers = Arc::clone(&self.writer.locks).prefetch_barriers();
        async move {
            tokio::join!(catch_up.run(), interests.keep_declared(), open_files, barriers);
        }
    }

    /// Returns the members that have not acknowledged all changes made through this node.
    pub fn peers_behind(&self) -> Vec<WorkerId> {
        self.publisher.notifier.peers_behind()
    }

    /// Expires the cached metadata of which this node may have missed a change.
    pub async fn distrust_shared_mounts(&self) {
        self.publisher.distrust_shared_mounts().await;
    }

    /// Expires the absences of earlier processes, whose watermark is lost. On a shared mount all
    /// their metadata expires, since this node missed change notifications while it was down.
    /// Read-only immutable mounts are exempt from this expiry, to avoid a request per file.
    /// Metadata that stays usable needs an interest in the whole mount.
    fn distrust_earlier_runs(&self, mount: &Mount) {
        mount.history.watermark.raise(Duration::ZERO, &self.clock);
        let record = &mount.record;
        let may_serve_stale = || {
            let (_, stale_if_error) = mount.longest_freshness();
            !stale_if_error.is_zero()
        };
        if (record.freshness == Freshness::Immutable || may_serve_stale())
            && !self.meta.statuses(&record.name, "", None, 1).is_ok_and(|it| it.is_empty())
        {
            self.interests.assume(Need::mount(mount));
        }
        if self.router.peers(mount).is_some() {
            if record.freshness != Freshness::Immutable || record.is_writable {
                self.meta.distrust_earlier_runs(&mount.record.name);
            }
            if self.meta.was_interrupted(&mount.record.name) {
                // This process may end too before the peers have heard of it.
                _ = self.meta.record_mount_change(&mount.record.name);
                self.publisher.notifier.notify_of_lost_changes(mount);
            }
        }
    }

    /// Returns the last metadata that the store reported for a file, regardless of its age.
    pub fn last_status(&self, path: &Path) -> Option<larder_core::FileStatus> {
        self.metadata.last_status(path)
    }

    /// Replaces all path rules. Cached data is reclassified in the background.
    ///
    /// Fails with `Invalid` if a rule is invalid; the previous rules then remain in effect.
    pub fn set_rules(&self, rules: Vec<Rule>) -> Result<()> {
        self.rules.set_rules(rules)
    }

    /// Replaces the per-access-key cache quotas.
    ///
    /// Fails if the page store has no free class.
    pub fn set_shares(&self, shares: Vec<Rule>) -> Result<()> {
        self.rules.set_shares(shares)
    }

    /// Removes the pages and metadata of all files that `path` covers, and waits for pending disk
    /// writes.
    pub async fn purge(&self, path: Path) -> Result<FreeReply> {
        self.purger.purge(path).await
    }

    /// Removes orphaned pages and all on-disk remnants of deleted metadata. Returns one message for
    /// each location that may still hold purged data.
    pub async fn finish_purge(&self) -> Vec<String> {
        self.orphans.finish_purge().await
    }

    /// Waits until this node has handed its data over to its peers and has reported that to the
    /// client that asked it to leave.
    pub async fn wait_until_left(&self) {
        self.handover.wait_until_left().await
    }

    /// Returns whether the handover is complete.
    pub fn has_left(&self) -> bool {
        self.handover.has_left()
    }

    /// Returns the fraction of reads that needed no data from a store, or `None` before the first
    /// read.
    pub fn hit_ratio(&self) -> Option<f64> {
        self.reporter.hit_ratio()
    }

    /// Records a store error that occurred outside the worker. The status report shows it until the
    /// store responds again.
    pub fn record_store_error(&self, mount: &MountName, error: &Error) {
        self.reporter.record_store_error(mount, error)
    }

    /// Returns since when all requests to the store of `mount` have failed.
    pub fn store_failing_since(&self, mount: &MountName) -> Option<UnixMillis> {
        Some(self.mounts.get(mount).ok()?.failure()?.since)
    }

    /// Records that the store of `mount` has answered a request from outside the worker.
    pub fn clear_store_error(&self, mount: &MountName) {
        let _ = self.mounts.get(mount).and_then(|mount| mount.record_result(Ok(())));
    }

    /// Returns `path` and its aliases: the paths in this node's other mounts that refer to data at
    /// or below it.
    pub fn aliases(&self, path: &Path) -> Vec<Path> {
        self.mounts.aliases(path)
    }

    /// Returns whether FUSE mounts queue the changes of `path`, if a rule says so.
    pub fn write_back_setting(&self, path: &Path) -> Option<bool> {
        self.rules.write_back_setting(path)
    }

    /// Creates the components, each from the resources and from components created before it.
    fn assemble(resources: Resources, initial_rules: &Arc<RuleSet>) -> Self {
        let listing = ListingState::new();
        let foundation = Foundation::new(&resources, &listing, initial_rules);
        let fetcher = Fetcher::new(&resources, &foundation);
        let opener = Opener::new(&resources, &foundation, &fetcher);
        let contents = ContentReader::new(&resources, &foundation, &fetcher);
        let plans = PlanGuard::new(&resources, &listing, &foundation);
        let lister = Lister::new(&resources, &listing, &foundation, &plans);
        let stats = StatResolver::new(&resources, &foundation, &opener, &contents);
        let publisher = ChangePublisher::new(&resources, &foundation);
        let preconditions = PreconditionChecker::new(&resources, &foundation);
        let write_cache = WriteCache::new(&resources, &foundation);
        let sources = CopySources::new(&resources, &foundation);
        let move_locks = MoveLocks::new(&resources, &foundation.router);
        let evictor = Evictor::new(&resources, &foundation);
        let loader = Loader::new(&resources, &foundation, &fetcher, &opener, &contents);
        let directories = CacheDirectories::new(&resources);
        let revalidator = Revalidator::new(&resources, &foundation, &lister, &opener);
        Self {
            pin_sweeper: PinSweeper::new(&resources, &foundation.rules, &lister),
            reader: Reader::new(&resources, &fetcher, &opener, &contents),
            uncached: UncachedReader::new(&resources),
            leaves: LeafResolver::new(&resources, &foundation, &lister, &stats),
            witnesses: DirectoryWitnesses::new(&resources, &foundation, &stats),
            catch_up: CatchUp::new(&resources, &foundation.router, &publisher),
            renames: Renames::new(
                resources.clone(),
                Arc::clone(&foundation.router),
                Arc::clone(&publisher),
            ),
            writer: Writer::new(
                &resources,
                &publisher,
                &preconditions,
                &write_cache,
                &sources,
                &move_locks,
            ),
            forwarder: Forwarder::new(&resources, &publisher, &write_cache, &sources, &move_locks),
            trees: TreePrefetcher::new(&resources, &foundation, &fetcher, &lister, &loader),
            loader,
            purger: Purger::new(&resources, &foundation, &evictor),
            orphans: OrphanRemover::new(&resources),
            handover: Handover::new(&resources, &foundation),
            reporter: Reporter::new(&resources, &foundation, &directories, &revalidator),
            revalidator,
            explainer: Explainer::new(&resources, &foundation, &fetcher),
            fetcher,
            opener,
            plans,
            lister,
            stats,
            publisher,
            evictor,
            directories,
            metadata: foundation.metadata,
            router: foundation.router,
            rules: foundation.rules,
            replaced: foundation.replaced,
            interests: foundation.interests,
            invalidator: foundation.invalidator,
            mounts: resources.mounts,
            walks: resources.walks,
            meta: resources.meta,
            pages: resources.pages,
            advisor: resources.advisor,
            clock: resources.clock,
            metrics: resources.metrics,
        }
    }
}

/// Drops the metadata that was cached for other locations under the names of `stores`.
fn bind_locations(meta: &MetaStore, stores: &[OpenedMount]) {
    let binding = |store: &OpenedMount| (store.record.name.clone(), store.record.location_id());
    if let Err(error) = meta.bind_locations(&stores.iter().map(binding).collect::<Vec<_>>()) {
        tracing::warn!(%error, "failed to record which store each mount's metadata describes");
    }
}
