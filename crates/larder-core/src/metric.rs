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

use crate::{Cause, PrefetchScheduler, request::RequestTracker};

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

/// Labels for store requests by cause.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct StoreCauseLabels {
    /// The mount that the request was for.
    pub mount: String,
    /// The name of a [`Cause`].
    pub cause: &'static str,
    /// One of [`STORE_OPERATIONS`].
    pub operation: &'static str,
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

impl StoreTotals {
    /// Returns the totals of one request.
    pub fn of_request(operation: &str) -> Self {
        Self { requests: 1, lists: BILLED_AS_LIST.contains(&operation).into(), read_bytes: 0 }
    }
}

/// Declares [`Metrics`] from a list of `field: type => "name" in unit, "help text";`.
macro_rules! metrics {
    ($($(#[$doc:meta])* $field:ident: $type:ty $(= $new:expr)?
        => $name:literal $(in $unit:expr)?, $help:literal;)*) => {
        /// All metrics; one instance per process, shared by reference.
        #[derive(Debug)]
        pub struct Metrics {
            $(#[doc = concat!($help, ".")] $(#[$doc])* pub $field: $type,)*
            /// The latency of front-end requests, and those that are waiting.
            pub requests: Arc<RequestTracker>,
            /// What each predictor has fetched and left unread, and the scheduler that acts on it.
            pub prefetch: Arc<PrefetchScheduler>,
            /// The store requests of each access key. They are too many series to export.
            pub payer_bills: crate::PayerBills,
        }

        impl Default for Metrics {
            fn default() -> Self {
                let (requests, prefetch, payer_bills) = Default::default();
                Self { $($field: metrics!(@new $($new)?),)* requests, prefetch, payer_bills }
            }
        }

        impl Metrics {
            /// Registers every metric in `registry` with the prefix `larder`.
            pub fn register(&self, registry: &mut Registry) {
                let registry = registry.sub_registry_with_prefix("larder");
                $(match [$($unit)?].into_iter().next() {
                    Some(it) => registry.register_with_unit($name, $help, it, self.$field.clone()),
                    None => registry.register($name, $help, self.$field.clone()),
                })*
                self.prefetch.register(registry);
                crate::TimedLock::register(registry);
                registry.register_collector(Box::new(Arc::clone(&self.requests)));
            }
        }
    };
    (@new) => { Default::default() };
    (@new $new:expr) => { $new };
}

metrics! {
    store_requests: Family<StoreOutcomeLabels, Counter> => "store_requests",
        "Requests sent to backing stores, including retries";
    store_read_bytes: Family<StoreLabels, Counter> => "store_read" in Unit::Bytes,
        "Body bytes received from backing stores";
    store_requests_by_cause: Family<StoreCauseLabels, Counter> => "store_requests_by_cause",
        "Requests sent to backing stores: for a read, write, revalidation, prefetch, job or lock";
    store_bytes_by_cause: Family<StoreCauseLabels, Counter> => "store_read_by_cause" in Unit::Bytes,
        "Body bytes received from backing stores, by cause";
    store_seconds: Family<StoreLabels, Histogram> = Family::new_with_constructor(store_seconds)
        => "store_reply" in Unit::Seconds,
        "Time until the store's response headers arrive";
    store_cost: Family<MountLabels, Gauge<f64, AtomicU64>> => "store_cost",
        "Cost of store requests and transfers since startup, based on the mount's prices";
    store_cost_avoided: Family<MountLabels, Gauge<f64, AtomicU64>> => "store_cost_avoided",
        "Cost avoided by the cache since startup, less that of its own requests; may be negative";
    store_request_limit: Family<StoreAddressLabels, RateGauge>
        => "store_request_limit" in Unit::Other("per_second".to_owned()),
        "Request rate the store can sustain, estimated from its throttling responses; 0: no limit";
    /// That is, with the status 429 or 503.
    store_throttled: Family<MountLabels, Counter> => "store_throttled",
        "Throttling responses from the store";
    store_hedges: Family<MountLabels, Counter> => "store_hedges",
        "Hedged requests, sent because the original request was slow";
    store_hedges_won: Family<MountLabels, Counter> => "store_hedges_won",
        "Hedged requests that completed before the original";
    store_waiting: Family<WaitingLabels, CountGauge> => "store_waiting",
        "Requests and bodies waiting for the store's budget, by class";
    reads: Family<ReadLabels, Counter> => "reads",
        "Reads served, by cache outcome";
    read_bytes: Family<SourceLabels, Counter> => "read" in Unit::Bytes,
        "Bytes served to readers, by source; load: bytes cached by a load and not served";
    stats: Family<ReadLabels, Counter> => "stats",
        "Metadata lookups served, by cache outcome";
    pages_resident_bytes: Gauge => "pages_resident" in Unit::Bytes,
        "Disk space allocated to cached pages";
    pages_capacity_bytes: Gauge => "pages_capacity" in Unit::Bytes,
        "Capacity of the page store";
    pages_filled: Counter => "pages_filled",
        "Pages written";
    pages_evicted: Counter => "pages_evicted",
        "Pages evicted to free space";
    evicted_for_memory: Counter => "evicted_for_memory",
        "Evictions caused by the in-memory page index reaching its memory limit";
    /// The causes are a lack of space, a full queue and a failing disk.
    pages_not_kept: Counter => "pages_not_kept",
        "Pages fetched but not cached";
    pages_corrupt: Counter => "pages_corrupt",
        "Pages that failed their checksum and were dropped";
    pages_scrubbed_bytes: Counter => "pages_scrubbed" in Unit::Bytes,
        "Bytes of cached pages verified by the scrubber";
    pages_rotten: Counter => "pages_rotten",
        "Corrupt pages found and dropped by the scrubber";
    /// It is 0 until every directory has completed a pass.
    scrub_passed_seconds: Gauge => "scrub_passed" in Unit::Seconds,
        "Unix time of the last complete scrub pass, oldest over all cache directories";
    cache_directory_faults: Counter => "cache_directory_faults",
        "Times a cache directory went out of service because its disk failed";
    cache_directories_out: Gauge => "cache_directories_out",
        "Cache directories out of service because their disk failed";
    cache_directories_full: Gauge => "cache_directories_full",
        "Cache directories limited to less than their capacity because their file system is full";
    /// That happens if its disk is full, failing or too slow.
    metadata_dropped: Counter => "metadata_dropped",
        "File metadata and residency records that the metadata store had to drop";
    memory_used_bytes: Gauge => "memory_used" in Unit::Bytes,
        "Memory budget in use";
    memory_budget_bytes: Gauge => "memory_budget" in Unit::Bytes,
        "Memory budget of the process";
    front_end_requests: Family<FrontEndLabels, Counter> => "face_requests",
        "Front-end requests, by operation and response code";
    not_uploaded: Family<WaitingKind, CountGauge> => "not_uploaded",
        "Local files and multipart uploads not yet uploaded to their store";
    not_uploaded_bytes: Family<WaitingKind, CountGauge> => "not_uploaded" in Unit::Bytes,
        "Local bytes not yet uploaded to their store";
    access_log_missing: Counter => "access_log_missing_lines",
        "Access log lines dropped because the disk was full or slow";
    passthrough_bytes: Counter => "passthrough_opened" in Unit::Bytes,
        "Total size of files opened in FUSE passthrough mode, counted on each open; the bytes \
         actually read are unknown";
}

fn store_seconds() -> Histogram {
    Histogram::new([
        0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0,
    ])
}

impl Metrics {
    /// Creates a set of metrics, all zero.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the totals of the requests to one mount's store that have this cause.
    pub fn store_totals_of(&self, mount: &str, cause: Cause) -> StoreTotals {
        let mut totals = StoreTotals::default();
        for operation in STORE_OPERATIONS {
            let labels =
                StoreCauseLabels { mount: mount.to_owned(), cause: cause.as_str(), operation };
            let requests = self.store_requests_by_cause.get(&labels).map_or(0, |it| it.get());
            totals.requests += requests;
            totals.lists += if BILLED_AS_LIST.contains(&operation) { requests } else { 0 };
            totals.read_bytes += self.store_bytes_by_cause.get(&labels).map_or(0, |it| it.get());
        }
        totals
    }

    /// Returns the totals for one mount's store, summed over all operations and causes.
    pub fn store_totals(&self, mount: &str) -> StoreTotals {
        let mut totals = StoreTotals::default();
        for cause in Cause::ALL {
            let StoreTotals { requests, lists, .. } = self.store_totals_of(mount, cause);
            totals.requests += requests;
            totals.lists += lists;
        }
        for operation in STORE_OPERATIONS {
            let labels = StoreLabels { mount: mount.to_owned(), operation };
            totals.read_bytes += self.store_read_bytes.get(&labels).map_or(0, |count| count.get());
        }
        totals
    }
}
