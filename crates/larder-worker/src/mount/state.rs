// SPDX-License-Identifier: Apache-2.0
//! Per-mount state of the worker: the mount record, the open backing store and its last error.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use larder_core::{
    Clock, ContentId, ErrorKind, FileContent, FileId, FileStatus, Freshness, Key, Metrics, Result,
    StoreKind, Timestamp, UnixMillis, Version,
    metric::{ReadLabels, SourceLabels},
};
use larder_protocol::{
    mounts::MountRecord,
    wire::{
        message::{CacheOutcome, OmittedReport},
        write::AtomicCreate,
    },
};
use larder_ufs::mount::{MountedStore, PreconditionKind};
use parking_lot::{Mutex, MutexGuard};
use prometheus_client::metrics::{counter::Counter, family::Family};
use tokio::sync::OnceCell;

use super::{
    cost::StoreCost, denials::LastDenial, freshness_rules::FreshnessRules, outage::Outage,
    purge_times::PurgeTimes, streams::StreamController, timeline::Timeline,
    unresponsive::UnresponsivePeers, watermark::Watermark,
};

/// A file up to this size is uploaded instead of copied if its name must be unused. That takes as
/// long, and needs no probe of conditional copies.
const UPLOADED_COPY_MAX: u64 = 1 << 20;

/// A mount record and its open backing store, as passed to the worker.
#[derive(Debug, Clone)]
pub struct OpenedMount {
    /// The mount's description, shared by all processes.
    pub record: MountRecord,
    /// The backing store, wrapped in its layers.
    pub storage: MountedStore,
}

#[derive(Debug)]
pub(crate) struct Mount {
    /// How many of its trees are being loaded for their readers.
    pub(crate) tree_loads: AtomicUsize,
    pub(crate) record: MountRecord,
    pub(crate) storage: MountedStore,
    /// What happened to the mount's files. It outlives a change of the mount's settings.
    pub(crate) history: Arc<MountHistory>,
    /// Set once the marker that this process has modified the mount is saved in the metadata store.
    pub(crate) first_change: OnceCell<()>,
    /// Estimated cost of a request to the store, used to plan fetches.
    pub(crate) cost: StoreCost,
    /// Decides how many parallel streams to use; shared by all mounts of that store.
    pub(crate) streams: Arc<StreamController>,
    /// Decides that for reads from peers, since networks limit each flow too.
    pub(crate) peer_streams: Arc<StreamController>,
    /// Index of this mount in the cache size advisor's statistics.
    pub(crate) account: usize,
    /// Request and byte counters.
    pub(crate) counters: MountCounters,
    /// Peers that recently timed out on a request for this mount.
    pub(crate) unresponsive_peers: UnresponsivePeers,
    pub(super) freshness_rules: Arc<FreshnessRules>,
    pub(crate) outage: Outage,
    clock: Clock,
    failure: Mutex<Option<StoreFailure>>,
}

/// The requests that have failed since the store last answered one.
#[derive(Debug, Clone)]
pub(crate) struct StoreFailure {
    pub(crate) since: UnixMillis,
    pub(crate) last_error: String,
}

/// The events that outdate cached state, for as long as a name refers to one store location.
/// Requests that started before and after a change of the mount's settings share it.
#[derive(Debug, Default)]
pub(crate) struct MountHistory {
    /// Incremented by each free or purge, so that listings cached earlier are no longer used. The
    /// upper half tells this use of the name from earlier and later ones in this process.
    pub(crate) generation: AtomicU64,
    /// The [`Timestamp`] of the last free or purge.
    freed_at: AtomicI64,
    /// The [`Timestamp`] until which any file may have changed unnoticed.
    distrusted_at: AtomicI64,
    pub(crate) timeline: Timeline,
    /// Held while an answer or a change is applied to the cached metadata and listings.
    learning: Mutex<()>,
    /// When files were last purged.
    pub(crate) purges: PurgeTimes,
    /// Absences that the store reported before this time are not used.
    pub(crate) watermark: Watermark,
    pub(super) last_denial: LastDenial,
    is_retired: AtomicBool,
}

impl MountHistory {
    pub(super) fn new(incarnation: u32) -> Self {
        Self { generation: AtomicU64::new(u64::from(incarnation) << 32), ..Self::default() }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, ()> {
        self.learning.lock()
    }
}

/// The counters of one mount, looked up once instead of on every request.
#[derive(Debug)]
pub(crate) struct MountCounters {
    /// Bytes served to readers from the cache of this node or a peer.
    pub(crate) from_cache: Counter,
    /// Bytes served to readers that were fetched from the store and had not been read before.
    pub(crate) from_store: Counter,
    /// Bytes that loads fetched from the store into the cache.
    pub(crate) loaded: Counter,
    /// An estimate of the requests that those loads have sent.
    pub(crate) load_requests: Counter,
    /// Lookups of names that have waited for a listing.
    pub(crate) listing_waits: Counter,
    reads: BTreeMap<CacheOutcome, Counter>,
    stats: BTreeMap<CacheOutcome, Counter>,
}

impl MountCounters {
    fn new(metrics: &Metrics, mount: &str) -> Self {
        let bytes = |source| {
            let labels = SourceLabels { mount: mount.to_owned(), source };
            metrics.read_bytes.get_or_create(&labels).clone()
        };
        let by_outcome = |family: &Family<ReadLabels, Counter>| {
            let counters = CacheOutcome::ALL.map(|outcome| {
                let labels = ReadLabels { mount: mount.to_owned(), outcome: outcome.as_str() };
                (outcome, family.get_or_create(&labels).clone())
            });
            BTreeMap::from(counters)
        };
        Self {
            from_cache: bytes("cache"),
            from_store: bytes("store"),
            loaded: bytes("load"),
            load_requests: Counter::default(),
            listing_waits: Counter::default(),
            reads: by_outcome(&metrics.reads),
            stats: by_outcome(&metrics.stats),
        }
    }

    /// Counts a completed read.
    pub(crate) fn record_read(&self, outcome: CacheOutcome) {
        self.reads[&outcome].inc();
    }

    /// Counts `bytes` served to a reader, of which `store_bytes` came from the store.
    pub(crate) fn record_bytes(&self, bytes: u64, store_bytes: u64) {
        self.from_cache.inc_by(bytes - store_bytes);
        if store_bytes > 0 {
            self.from_store.inc_by(store_bytes);
        }
    }

    /// Counts `reads` cache hits.
    pub(crate) fn record_hits(&self, reads: u64) {
        self.reads[&CacheOutcome::Hit].inc_by(reads);
    }

    /// Returns the number of reads with this outcome.
    pub(crate) fn reads(&self, outcome: CacheOutcome) -> u64 {
        self.reads[&outcome].get()
    }

    /// Returns the number of stat requests with this outcome.
    pub(crate) fn stats(&self, outcome: CacheOutcome) -> u64 {
        self.stats[&outcome].get()
    }

    /// Counts a completed stat request.
    pub(crate) fn record_stat(&self, outcome: CacheOutcome) {
        self.stats[&outcome].inc();
    }
}

impl Mount {
    pub(super) fn new(
        store: OpenedMount,
        account: usize,
        history: Arc<MountHistory>,
        streams: Arc<StreamController>,
        freshness_rules: Arc<FreshnessRules>,
        metrics: &Metrics,
        clock: Clock,
    ) -> Self {
        let OpenedMount { record, storage } = store;
        let counters = MountCounters::new(metrics, record.name.as_str());
        Self {
            counters,
            record,
            storage,
            history,
            tree_loads: AtomicUsize::new(0),
            first_change: OnceCell::new(),
            cost: StoreCost::new(),
            streams,
            peer_streams: Arc::default(),
            account,
            unresponsive_peers: UnresponsivePeers::default(),
            freshness_rules,
            outage: Outage::default(),
            clock,
            failure: Mutex::default(),
        }
    }

    pub(crate) fn name(&self) -> &str {
        self.record.name.as_str()
    }

    pub(crate) fn file_id(&self, key: &Key) -> FileId {
        self.record.file_id(key)
    }

    pub(crate) fn content_id(&self, key: &Key, version: &Version) -> ContentId {
        ContentId::new(self.file_id(key), version)
    }

    /// Returns the content id and length of the file version that `status` describes.
    pub(crate) fn content(&self, key: &Key, status: &FileStatus) -> FileContent {
        FileContent { id: self.content_id(key, &status.version), length: status.length }
    }

    /// Returns whether this is a snapshot or hub mount, whose metadata comes from an index without
    /// a store request. The data of such a mount may already be cached under another path, for
    /// example in a snapshot's source mount.
    pub(crate) fn has_index(&self) -> bool {
        matches!(self.record.kind, StoreKind::Snapshot | StoreKind::Hub)
    }

    /// Returns whether listings and "not found" must always come from the store. `current` is set
    /// for query planners, and for writers that check a name.
    pub(crate) fn bypasses_listing_cache(&self, current: bool) -> bool {
        match self.record.freshness {
            Freshness::Always => true,
            Freshness::MaxAge(_) => current && !self.record.is_freshness_chosen,
            Freshness::Immutable => false,
        }
    }

    /// Returns how the store can create a file of `length` bytes only if `key` is unused.
    pub(crate) async fn atomic_create(&self, key: &Key, length: u64) -> AtomicCreate {
        // A large copy ends like an upload in parts, so it depends on this precondition too.
        if !self.storage.confirms(PreconditionKind::for_create(key.as_str(), length)).await {
            return AtomicCreate::Unsupported;
        }
        let copies = length > UPLOADED_COPY_MAX
            && self.storage.is_s3()
            && self.storage.enforces(PreconditionKind::CopyAbsent).await == Some(true);
        if copies { AtomicCreate::UploadOrCopy } else { AtomicCreate::Upload }
    }

    /// Records that the response to a request that was `sent` at that time has begun `now`.
    pub(crate) fn record_latency(&self, sent: Duration, now: Duration) {
        self.cost.record_latency(now.saturating_sub(sent));
        self.streams.record_latency(now.saturating_sub(sent), now);
    }

    /// Records or clears the store's last error for status reports, and returns `result` unchanged.
    pub(crate) fn record_result<T>(&self, result: Result<T>) -> Result<T> {
        let store_error = match &result {
            // A snapshot reports one lost file with such an error.
            Err(error) if self.record.kind == StoreKind::Snapshot && !error.is_transient() => None,
            Err(error) if is_store_error(error.kind()) => Some(error.to_string()),
            _ => None,
        };
        let mut failure = self.failure.lock();
        let since = failure.as_ref().map(|it| it.since);
        *failure = store_error.map(|last_error| StoreFailure {
            since: since.unwrap_or_else(|| self.clock.now()),
            last_error,
        });
        result
    }

    pub(crate) fn failure(&self) -> Option<StoreFailure> {
        self.failure.lock().clone()
    }

    /// Records that a free or purge ran at `now`, so that responses to earlier store requests are
    /// not cached.
    pub(crate) fn mark_freed(&self, now: Timestamp) {
        let _learning = self.history.lock();
        self.history.freed_at.store(now.0, Ordering::SeqCst);
        self.history.generation.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn freed_at(&self) -> Timestamp {
        Timestamp(self.history.freed_at.load(Ordering::SeqCst))
    }

    /// Expires everything that was requested before `now`, because any file may have changed.
    pub(crate) fn distrust(&self, now: Timestamp) {
        self.history.distrusted_at.fetch_max(now.0, Ordering::SeqCst);
    }

    pub(crate) fn is_loading_trees(&self) -> bool {
        self.tree_loads.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn distrusted_at(&self) -> Timestamp {
        Timestamp(self.history.distrusted_at.load(Ordering::SeqCst))
    }

    /// Records that the name stops referring to this store. Requests that still hold the mount
    /// finish, but cache no metadata under its name.
    pub(crate) fn retire(&self) {
        let _learning = self.history.lock();
        self.history.is_retired.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.history.is_retired.load(Ordering::SeqCst)
    }

    /// Returns whether the answer to a request that was `sent` at that time must leave no trace.
    pub(crate) fn forgets_answers_from(&self, sent: Timestamp) -> bool {
        self.is_retired() || self.freed_at() > sent
    }

    /// Returns the names skipped so far in listings of this mount's store, grouped by reason.
    pub(crate) fn skipped_names(&self) -> Vec<OmittedReport> {
        let reports = self.storage.skipped().report().into_iter().map(|reason| OmittedReport {
            why: reason.reason.as_str().to_owned(),
            names: reason.names,
            example: reason.example,
            occurrences: reason.occurrences,
            latest: reason.latest,
        });
        reports.collect()
    }
}

/// Returns whether an error indicates a problem with the store rather than with the request.
fn is_store_error(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::Unavailable | ErrorKind::Exhausted | ErrorKind::Denied)
}
