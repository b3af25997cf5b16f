// SPDX-License-Identifier: Apache-2.0
//! Declares every Larder metric with its unit and help text.
//!
//! All crates record metrics through [`Metrics`], and the HTTP front end serves the registry.
//! Labels have low cardinality by construction: mounts, operations and outcomes, never paths or
//! keys.

use std::sync::{Arc, atomic::AtomicU64};

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::{Registry, Unit},
};

use crate::request::RequestTracker;

/// Labels for store requests.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct StoreLabels {
    /// The mount that the request was for.
    pub mount: String,
    /// One of [`STORE_OPERATIONS`].
    pub operation: &'static str,
}

/// Labels for store requests by outcome.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct StoreOutcomeLabels {
    /// The mount that the request was for.
    pub mount: String,
    /// One of [`STORE_OPERATIONS`].
    pub operation: &'static str,
    /// One of [`STORE_OUTCOMES`].
    pub outcome: &'static str,
}

/// Labels for per-store metrics. Several mounts may share one store.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct StoreAddressLabels {
    /// The store's address: a scheme and authority, or a directory.
    pub store: String,
}

/// Labels for requests that are waiting for a store's budget.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct WaitingLabels {
    /// The mount that the request is for.
    pub mount: String,
    /// `foreground` (a client is waiting) or `bulk` (a background job).
    pub class: &'static str,
}

/// Labels for local data that has not been uploaded to its store yet.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct WaitingKind {
    /// `file` (written on the mount), `kept` (set aside until it is restored manually) or `upload`
    /// (a multipart upload).
    pub kind: &'static str,
}

/// A floating-point gauge for rates.
pub type RateGauge = Gauge<f64, AtomicU64>;
/// An integer gauge for counts.
pub type CountGauge = Gauge;

/// Labels for reads by cache outcome.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ReadLabels {
    /// The mount that was read.
    pub mount: String,
    /// `hit` (nothing from the store), `miss` (all from the store) or `part`.
    pub outcome: &'static str,
}

/// Labels for per-mount metrics.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct MountLabels {
    /// The mount.
    pub mount: String,
}

/// Labels for bytes read, by source.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct SourceLabels {
    /// The mount that was read.
    pub mount: String,
    /// `cache` (on any node), `store`, or `load` for bytes that a load fetched without serving them
    /// to a reader.
    pub source: &'static str,
}

/// Labels for front-end requests.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct FrontEndLabels {
    /// `s3`, `fuse` or `http`.
    pub face: &'static str,
    /// The operation, as the front end's protocol names it.
    pub operation: &'static str,
    /// `ok` or the front end's error code.
    pub code: String,
}

/// Label values for store operations.
pub const STORE_OPERATIONS: [&str; 7] = ["stat", "list", "read", "part", "write", "delete", "copy"];

/// The operations that stores bill at the price of a listing.
const BILLED_AS_LIST: [&str; 3] = ["list", "write", "copy"];

/// Label values for the outcome of a store request: `ok`, the error kind, or `cancelled` if the
/// caller stopped waiting.
pub const STORE_OUTCOMES: [&str; 15] = [
    "ok",
    "cancelled",
    "not_found",
    "already_exists",
    "not_a_directory",
    "is_a_directory",
    "not_empty",
    "invalid",
    "denied",
    "unsupported",
    "stale",
    "unavailable",
    "exhausted",
    "corrupt",
    "internal",
];

/// Request totals for one store since the process started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreTotals {
    /// Requests, including retries.
    pub requests: u64,
    /// How many of `requests` were list or write requests.
    pub lists: u64,
    /// Body bytes received.
    pub read_bytes: u64,
}

/// All metrics; one instance per process, shared by reference.
#[derive(Debug, Default)]
pub struct Metrics {
    /// Requests sent to backing stores, including retries.
    pub store_requests: Family<StoreOutcomeLabels, Counter>,
    /// Body bytes received from backing stores.
    pub store_read_bytes: Family<StoreLabels, Counter>,
    /// Seconds until the store's response headers arrive.
    pub store_seconds: StoreLatencies,
    /// The total cost of store requests, based on the mount's prices and in their currency.
    pub store_cost: Family<MountLabels, Gauge<f64, AtomicU64>>,
    /// The additional cost that would have been incurred without the cache.
    pub store_cost_avoided: Family<MountLabels, Gauge<f64, AtomicU64>>,
    /// The number of requests per second that a store can sustain, estimated from its throttling
    /// responses. 0 means no recent throttling, and so no limit.
    pub store_request_limit: Family<StoreAddressLabels, RateGauge>,
    /// Throttling responses (429, 503) from a store.
    pub store_throttled: Family<MountLabels, Counter>,
    /// Hedged requests, sent because the original request was slow.
    pub store_hedges: Family<MountLabels, Counter>,
    /// Hedged requests that completed before the original.
    pub store_hedges_won: Family<MountLabels, Counter>,
    /// Requests and bodies waiting for the store's budget.
    pub store_waiting: Family<WaitingLabels, CountGauge>,
    /// Reads served, by cache outcome.
    pub reads: Family<ReadLabels, Counter>,
    /// Bytes served to readers, by source, and bytes fetched by loads.
    pub read_bytes: Family<SourceLabels, Counter>,
    /// Metadata lookups served, by cache outcome.
    pub stats: Family<ReadLabels, Counter>,
    /// Disk space allocated to this worker's cached pages, in bytes.
    pub pages_resident_bytes: Gauge,
    /// The capacity of the page store in bytes.
    pub pages_capacity_bytes: Gauge,
    /// Pages written to the page store.
    pub pages_filled: Counter,
    /// Pages evicted to free space.
    pub pages_evicted: Counter,
    /// Evictions caused by the in-memory page index reaching its memory limit.
    pub evicted_for_memory: Counter,
    /// Pages fetched but not cached because of a lack of space, a full queue or a failing disk.
    pub pages_not_kept: Counter,
    /// Pages that failed checksum verification and were dropped instead of served.
    pub pages_corrupt: Counter,
    /// Bytes of cached pages verified by the scrubber.
    pub pages_scrubbed_bytes: Counter,
    /// Corrupt pages that the scrubber found and dropped.
    pub pages_rotten: Counter,
    /// When the last complete scrub pass ended, in Unix seconds. With several cache directories,
    /// this is the earliest such time. 0 until every directory has completed a pass.
    pub scrub_passed_seconds: Gauge,
    /// Times that a cache directory was taken out of service because its disk failed.
    pub cache_directory_faults: Counter,
    /// Cache directories out of service because their disk failed.
    pub cache_directories_out: Gauge,
    /// Cache directories limited to less than their capacity because other data fills their file
    /// system.
    pub cache_directories_full: Gauge,
    /// File metadata and residency records that the metadata store dropped because its disk was
    /// full, failing or too slow.
    pub metadata_dropped: Counter,
    /// Bytes of the memory budget in use.
    pub memory_used_bytes: Gauge,
    /// The memory budget.
    pub memory_budget_bytes: Gauge,
    /// Front-end requests.
    pub front_end_requests: Family<FrontEndLabels, Counter>,
    /// The latency of front-end requests, and those that are waiting.
    pub requests: Arc<RequestTracker>,
    /// Local files and multipart uploads that have not been uploaded to their store yet.
    pub not_uploaded: Family<WaitingKind, CountGauge>,
    /// Local bytes that have not been uploaded to their store yet.
    pub not_uploaded_bytes: Family<WaitingKind, CountGauge>,
    /// Access log lines dropped because the disk was full or slow.
    pub access_log_missing: Counter,
    /// The total size of files opened in FUSE passthrough mode, counted on each open.
    pub passthrough_bytes: Counter,
}

/// Latency histograms in seconds, with buckets that suit a store.
#[derive(Debug)]
pub struct StoreLatencies(pub Family<StoreLabels, Histogram>);

impl Default for StoreLatencies {
    fn default() -> Self {
        const BUCKETS: [f64; 14] =
            [0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0];
        Self(Family::new_with_constructor(|| Histogram::new(BUCKETS)))
    }
}

impl Metrics {
    /// Creates a set of metrics, all zero.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Registers every metric in `registry` with the prefix `larder`.
    pub fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("larder");
        self.register_store(registry);
        self.register_store_budget(registry);
        self.register_pages(registry);
        registry.register_collector(Box::new(Arc::clone(&self.requests)));
        let bytes = || Unit::Bytes;
        registry.register("reads", "Reads served, by cache outcome", self.reads.clone());
        registry.register_with_unit(
            "read",
            "Bytes served to readers, by source; load: bytes cached by a load and not served",
            bytes(),
            self.read_bytes.clone(),
        );
        registry.register("stats", "Metadata lookups served, by cache outcome", self.stats.clone());
        registry.register(
            "metadata_dropped",
            "File metadata and residency records that the metadata store had to drop",
            self.metadata_dropped.clone(),
        );
        registry.register_with_unit(
            "memory_used",
            "Memory budget in use",
            bytes(),
            self.memory_used_bytes.clone(),
        );
        registry.register_with_unit(
            "memory_budget",
            "Memory budget of the process",
            bytes(),
            self.memory_budget_bytes.clone(),
        );
        registry.register(
            "face_requests",
            "Front-end requests, by operation and response code",
            self.front_end_requests.clone(),
        );
        registry.register(
            "not_uploaded",
            "Local files and multipart uploads not yet uploaded to their store",
            self.not_uploaded.clone(),
        );
        registry.register_with_unit(
            "not_uploaded",
            "Local bytes not yet uploaded to their store",
            bytes(),
            self.not_uploaded_bytes.clone(),
        );
        registry.register(
            "access_log_missing_lines",
            "Access log lines dropped because the disk was full or slow",
            self.access_log_missing.clone(),
        );
        registry.register_with_unit(
            "passthrough_opened",
            "Total size of files opened in FUSE passthrough mode, counted on each open; the \
             bytes actually read are unknown",
            bytes(),
            self.passthrough_bytes.clone(),
        );
    }

    /// Returns the totals for one mount's store, summed over all operations and outcomes.
    #[must_use]
    pub fn store_totals(&self, mount: &str) -> StoreTotals {
        let mut totals = StoreTotals::default();
        for operation in STORE_OPERATIONS {
            let mount = mount.to_owned();
            for outcome in STORE_OUTCOMES {
                let labels = StoreOutcomeLabels { mount: mount.clone(), operation, outcome };
                let requests = self.store_requests.get(&labels).map_or(0, |count| count.get());
                totals.requests += requests;
                totals.lists += if BILLED_AS_LIST.contains(&operation) { requests } else { 0 };
            }
            let labels = StoreLabels { mount, operation };
            totals.read_bytes += self.store_read_bytes.get(&labels).map_or(0, |count| count.get());
        }
        totals
    }

    fn register_store(&self, registry: &mut Registry) {
        registry.register(
            "store_requests",
            "Requests sent to backing stores, including retries",
            self.store_requests.clone(),
        );
        registry.register_with_unit(
            "store_read",
            "Body bytes received from backing stores",
            Unit::Bytes,
            self.store_read_bytes.clone(),
        );
        registry.register_with_unit(
            "store_reply",
            "Time until the store's response headers arrive",
            Unit::Seconds,
            self.store_seconds.0.clone(),
        );
        registry.register(
            "store_cost",
            "Cost of store requests and transfers since startup, based on the mount's prices",
            self.store_cost.clone(),
        );
        registry.register(
            "store_cost_avoided",
            "Cost of store requests and transfers avoided by the cache since startup",
            self.store_cost_avoided.clone(),
        );
    }

    fn register_store_budget(&self, registry: &mut Registry) {
        registry.register_with_unit(
            "store_request_limit",
            "Request rate the store can sustain, estimated from its throttling responses; 0: no \
             limit",
            Unit::Other("per_second".to_owned()),
            self.store_request_limit.clone(),
        );
        registry.register(
            "store_throttled",
            "Throttling responses from the store",
            self.store_throttled.clone(),
        );
        registry.register(
            "store_hedges",
            "Hedged requests, sent because the original request was slow",
            self.store_hedges.clone(),
        );
        registry.register(
            "store_hedges_won",
            "Hedged requests that completed before the original",
            self.store_hedges_won.clone(),
        );
        registry.register(
            "store_waiting",
            "Requests and bodies waiting for the store's budget, by class",
            self.store_waiting.clone(),
        );
    }

    fn register_pages(&self, registry: &mut Registry) {
        registry.register_with_unit(
            "pages_resident",
            "Disk space allocated to cached pages",
            Unit::Bytes,
            self.pages_resident_bytes.clone(),
        );
        registry.register_with_unit(
            "pages_capacity",
            "Capacity of the page store",
            Unit::Bytes,
            self.pages_capacity_bytes.clone(),
        );
        registry.register("pages_filled", "Pages written", self.pages_filled.clone());
        registry.register(
            "pages_evicted",
            "Pages evicted to free space",
            self.pages_evicted.clone(),
        );
        registry.register(
            "evicted_for_memory",
            "Evictions caused by the in-memory page index reaching its memory limit",
            self.evicted_for_memory.clone(),
        );
        registry.register(
            "pages_not_kept",
            "Pages fetched but not cached",
            self.pages_not_kept.clone(),
        );
        registry.register(
            "pages_corrupt",
            "Pages that failed their checksum and were dropped",
            self.pages_corrupt.clone(),
        );
        registry.register_with_unit(
            "pages_scrubbed",
            "Bytes of cached pages verified by the scrubber",
            Unit::Bytes,
            self.pages_scrubbed_bytes.clone(),
        );
        registry.register(
            "pages_rotten",
            "Corrupt pages found and dropped by the scrubber",
            self.pages_rotten.clone(),
        );
        registry.register_with_unit(
            "scrub_passed",
            "Unix time of the last complete scrub pass, oldest over all cache directories",
            Unit::Seconds,
            self.scrub_passed_seconds.clone(),
        );
        registry.register(
            "cache_directory_faults",
            "Times a cache directory went out of service because its disk failed",
            self.cache_directory_faults.clone(),
        );
        registry.register(
            "cache_directories_out",
            "Cache directories out of service because their disk failed",
            self.cache_directories_out.clone(),
        );
        registry.register(
            "cache_directories_full",
            "Cache directories limited to less than their capacity because their file system is \
             full",
            self.cache_directories_full.clone(),
        );
    }
}
