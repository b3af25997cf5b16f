// SPDX-License-Identifier: Apache-2.0
//! Worker requests and responses.

use std::{sync::Arc, time::Duration};

use larder_core::{
    ByteRange, ContentId, FileStatus, MountName, PageIndex, Path, Predictor, RangeSpec, UnixMillis,
};
use serde::{Deserialize, Serialize};

use super::advice::CapacityAdvice;
use crate::mounts::MountRecord;

use super::bill::{CauseReport, RevalidationCost};
pub use super::dataset::RuleReport;
pub use super::listing::{ListEntry, ListPage, ListReply, ListRequest, ListStart};
pub use super::peer::NodeReport;
pub use super::piece_read::ReadOrigin;
pub use super::stat::{CacheOutcome, LeafRequest, LiveOutcome, OnExpired, StatReply, StatRequest};
pub use super::whole_file::{WholeFile, WholeFileRequest};

/// A request to read from one file.
#[derive(Debug, Clone)]
pub struct ReadRequest {
    /// The file to read.
    pub path: Path,
    /// The range to read.
    pub span: RangeSpec,
    /// Read only this version (from an open handle); fails with `Stale` if it is neither cached nor
    /// in the store. `None` reads the current version, subject to the mount's freshness rule.
    pub pinned: Option<FileStatus>,
    /// Whether the caller needs attributes.
    pub attributes: bool,
    /// The number of bytes after the range that are likely to be read next. A fetch may read ahead
    /// this far.
    pub ahead: u64,
    /// Pages that failed the reader's checksum verification. The worker verifies them and drops
    /// corrupt ones before it responds.
    pub suspects: Vec<PageIndex>,
    /// Who reads.
    pub origin: ReadOrigin,
    /// An observer to notify of the read's outcome.
    pub observer: Option<Arc<dyn ReadObserver>>,
}

impl ReadRequest {
    /// Creates a request for a range of one version, without read-ahead or an observer.
    pub fn pinned(path: &Path, status: &FileStatus, range: ByteRange) -> Self {
        Self {
            path: path.clone(),
            span: RangeSpec::Range(range),
            pinned: Some(status.clone()),
            attributes: false,
            ahead: 0,
            suspects: Vec::new(),
            origin: ReadOrigin::Client,
            observer: None,
        }
    }
}

/// Records completed reads. Its methods must not block.
pub trait ReadObserver: std::fmt::Debug + Send + Sync {
    /// Records one read of `bytes`, of which `store_bytes` came from the store.
    fn observe(&self, outcome: CacheOutcome, bytes: u64, store_bytes: u64);

    /// Records `reads` cache hits with a total of `bytes`.
    fn observe_hits(&self, reads: u64, bytes: u64);
}

/// Reads that a client served from its cached extents, reported so that the worker can count them.
#[derive(Debug, Clone)]
pub struct RepeatedReads {
    /// The mount that was read.
    pub mount: MountName,
    /// The file version that was read.
    pub content: ContentId,
    /// The byte range of each read.
    pub ranges: Vec<ByteRange>,
    /// An observer to notify of the reads.
    pub observer: Option<Arc<dyn ReadObserver>>,
}

/// The head of a read reply; the body follows.
#[derive(Debug, Clone)]
pub struct ReadHead {
    /// The metadata of the version in the body.
    pub status: FileStatus,
    /// The time since the store confirmed the metadata.
    pub age: Duration,
    /// The resolved range; `None` if it is entirely past the end, in which case there is no body.
    pub range: Option<ByteRange>,
    /// The outcome that the cache of this node suggests.
    pub outcome: CacheOutcome,
    /// Corrects `outcome` once bytes arrive, unless that is final.
    pub live: Option<LiveOutcome>,
}

impl ReadHead {
    /// Returns whether the data comes from the store, or nobody has read it since it did.
    pub fn is_first_read(&self) -> bool {
        self.live.is_some()
    }

    /// Returns the outcome, as far as the body has been read.
    pub fn outcome_so_far(&self) -> CacheOutcome {
        self.live.as_ref().map_or(self.outcome, |it| *it.lock())
    }
}

/// The reply to a read: a head and a streamed body.
pub struct ReadReply {
    /// Describes the body.
    pub head: ReadHead,
    /// The bytes of `head.range`.
    pub body: super::body::Body,
}

/// A request for the byte range of one part of a multipart object.
#[derive(Debug, Clone)]
pub struct PartRequest {
    /// The object's path.
    pub path: Path,
    /// The part number, starting at 1.
    pub number: u32,
}

/// The byte range of one part, as reported by the store.
#[derive(Debug, Clone)]
pub struct PartReply {
    /// The metadata of the entire object.
    pub status: FileStatus,
    /// The part's byte range.
    pub range: ByteRange,
    /// The number of parts; `None` if the object was not uploaded in parts.
    pub count: Option<u32>,
}

/// A request to load a file, or a part of it, into the cache.
#[derive(Debug, Clone)]
pub struct LoadRequest {
    /// The file to load.
    pub path: Path,
    /// The part to load; `None` loads all of the current version.
    pub part: Option<LoadPart>,
    /// Whether each piece is cached on the node that owns it instead of on this node.
    pub at_owners: bool,
    /// Whether a node that leaves has sent it. Its data then displaces no more than a read's.
    pub is_handover: bool,
    /// Set if this is a prefetch rather than an explicit load. The first read of prefetched data
    /// still counts as a miss.
    pub predictor: Option<Predictor>,
    /// Whether its reader will need attributes. One request then fetches them with the data.
    pub attributes: bool,
    /// Whether the store must confirm the version even if the cached metadata is fresh. The same
    /// request returns the data.
    pub revalidates: bool,
    /// Another zone, whose owners load the file instead of those in this node's zone.
    pub zone: Option<String>,
    /// Whether each node of the zone gets a replica, once the owners have the data.
    pub is_everywhere: bool,
}

impl LoadRequest {
    /// Creates a request to load an entire file.
    pub fn whole(path: Path) -> Self {
        Self {
            path,
            part: None,
            at_owners: false,
            is_handover: false,
            predictor: None,
            attributes: false,
            revalidates: false,
            zone: None,
            is_everywhere: false,
        }
    }
}

/// A part of one version of a file.
#[derive(Debug, Clone)]
pub struct LoadPart {
    /// The metadata of the version to load, taken from an open file handle.
    pub status: FileStatus,
    /// The range to load, clamped to the end of the file.
    pub range: ByteRange,
}

/// The result of loading a file or a part of it.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, derive_more::AddAssign)]
pub struct LoadReply {
    /// The size of the file or part in bytes.
    pub length: u64,
    /// Bytes that came from the store.
    pub fetched_bytes: u64,
    /// Bytes that could not be cached because of a lack of space or a failing disk.
    pub not_kept_bytes: u64,
}

/// A request to evict a file, or everything below a directory, from the cache.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FreeRequest {
    /// The file or, with `recursive`, the directory.
    pub path: Path,
    /// Whether to evict all that [`Path::covers`].
    pub recursive: bool,
}

/// The result of a [`FreeRequest`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct FreeReply {
    /// Files that had cached pages or metadata.
    pub files: u64,
    /// Disk space freed, in bytes.
    pub bytes: u64,
    /// Nodes that could not be notified and may still cache the data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "untold")]
    pub unconfirmed: Vec<String>,
}

/// A request to change one of a worker's cache directories at run time.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CacheRequest {
    /// The directory's path on the worker's machine.
    pub directory: String,
    /// The change to make.
    pub change: CacheChange,
}

/// An operation on a cache directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CacheChange {
    /// Add a new cache directory.
    Add {
        /// The capacity in bytes.
        size_bytes: u64,
    },
    /// Stop writing to the directory and drop its contents, so that it can be removed.
    Drain,
    /// Return the directory to service after it was drained, or its disk failed or filled up.
    Resume,
}

/// Everything a worker knows about one file without querying the store.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Explanation {
    /// The file's path.
    pub path: Path,
    /// The file's location in the store, for display.
    pub uri: String,
    /// The worker that owns the file.
    pub owner: String,
    /// The cached metadata, if any.
    pub status: Option<FileStatus>,
    /// The time since the store confirmed the metadata.
    pub age: Option<Duration>,
    /// A message that explains whether the next open of the file will query the store, and why.
    pub freshness: String,
    /// The number of pages on this worker's disk, for the file version in `status`.
    pub resident_pages: u64,
    /// The total number of pages in the file version in `status`.
    pub total_pages: u64,
    /// The size of the cached pages in bytes.
    pub resident_bytes: u64,
    /// Fetches currently in flight for this file.
    pub fetches: u64,
    /// The path rule that applies to the file, if any.
    pub rule: Option<RuleReport>,
    /// Other nodes that cache part of the file version in `status`.
    #[serde(default)]
    pub holders: Vec<NodeResidency>,
}

/// How much of a file one node has cached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeResidency {
    /// The node's id.
    pub node: String,
    /// The number of bytes cached.
    pub bytes: u64,
}

/// The progress of a leaving node in handing its cached data over to the new owners.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct LeaveReport {
    /// Files processed so far.
    pub files_seen: u64,
    /// The total number of files to process.
    pub files: u64,
    /// Bytes handed over to other nodes.
    pub bytes_handed: u64,
    /// Bytes that no node accepted. They will be fetched from the store on demand.
    pub bytes_left: u64,
    /// Whether the handover is complete and the process is about to exit.
    pub done: bool,
    /// Whether the node has no peers. It then hands over nothing, and keeps running.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub alone: bool,
}

/// A worker's status and statistics.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct WorkerReport {
    /// The worker's id.
    pub id: String,
    /// Seconds since the worker started.
    pub uptime_s: u64,
    /// The cache capacity in bytes.
    pub capacity_bytes: u64,
    /// Disk space allocated to cached data, in bytes.
    pub resident_bytes: u64,
    /// The number of segments with cached pages.
    pub segments: u64,
    /// The number of cached metadata entries.
    pub statuses: u64,
    /// The memory budget in bytes.
    pub memory_budget_bytes: u64,
    /// Bytes of the memory budget in use.
    pub memory_used_bytes: u64,
    /// Each cache directory.
    pub disks: Vec<DiskReport>,
    /// Each mount, with its store's state.
    pub mounts: Vec<MountReport>,
    /// What a smaller or larger cache would have saved.
    pub advice: CapacityAdvice,
    /// Bytes fetched ahead of readers since start.
    #[serde(default)]
    pub prefetched_bytes: u64,
    /// How many of `prefetched_bytes` nobody has read.
    #[serde(default)]
    pub prefetched_unread_bytes: u64,
    /// Each path rule.
    pub rules: Vec<RuleReport>,
    /// The cluster's nodes, this one first; empty if there is no cluster.
    #[serde(default)]
    pub nodes: Vec<NodeReport>,
}

/// The status of one cache directory.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DiskReport {
    /// The directory's path.
    pub directory: String,
    /// The configured capacity in bytes.
    pub capacity_bytes: u64,
    /// Bytes cached.
    pub resident_bytes: u64,
    /// The effective capacity in bytes. It is less than `capacity_bytes` while other data fills the
    /// disk.
    pub limit_bytes: u64,
    /// The directory's state.
    pub state: DiskState,
    /// Why the directory is out of service, if it is.
    pub fault: Option<String>,
    /// The scrubber's progress; `None` if scrubbing is disabled.
    pub scrub: Option<ScrubReport>,
}

/// The scrubber's progress in one cache directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrubReport {
    /// The progress of the current pass, in percent.
    pub done_percent: u8,
    /// Seconds since the last complete pass ended; `None` if there has been none.
    pub last_pass_age_s: Option<u64>,
    /// Corrupt pages found and dropped since the process started.
    pub rotten_pages: u64,
}

/// The state of a cache directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskState {
    /// In normal service.
    Serving,
    /// The directory serves reads, but accepts no new pages until its files have been reconciled
    /// with the stored records of cached pages.
    Comparing,
    /// In service with reduced capacity, because the file system is full.
    Full,
    /// Serves reads but accepts no new pages, while its contents are being dropped.
    Draining,
    /// Empty, and safe to remove.
    Drained,
    /// Out of service after a disk failure. Reads of its pages are misses.
    Faulty,
}

impl DiskState {
    /// Returns a human-readable description of the state.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Serving => "ok",
            Self::Comparing => "comparing files with records",
            Self::Full => "file system full",
            Self::Draining => "draining",
            Self::Drained => "drained",
            Self::Faulty => "out of service",
        }
    }
}

/// A mount and its usage statistics.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MountReport {
    /// The mount's record.
    pub record: MountRecord,
    /// Requests sent to the store since start.
    pub store_requests: u64,
    /// Bytes received from the store since start.
    pub store_read_bytes: u64,
    /// Bytes served to readers from any node's cache since start.
    pub cache_read_bytes: u64,
    /// Bytes served to readers from the store since start. A fetched byte counts here when it is
    /// first read, and as a cache read after that.
    pub streamed_read_bytes: u64,
    /// Bytes cached by `load` since start, without being served to a reader.
    pub loaded_bytes: u64,
    /// Reads served since start.
    pub reads: u64,
    /// Reads served entirely from the cache since start.
    pub reads_hit: u64,
    /// Reads and metadata lookups since start that needed no store request.
    pub avoided_requests: u64,
    /// The cost of store requests and transfers; `None` without prices.
    pub cost: Option<f64>,
    /// The cost of the requests and transfers that the cache avoided, less that of its own
    /// listings, loads and unread prefetches. It may be negative.
    pub cost_avoided: Option<f64>,
    /// Reads and metadata lookups since start.
    #[serde(default)]
    pub accesses: u64,
    /// How many of `accesses` waited for the store, if only for a revalidation.
    #[serde(default)]
    pub accesses_waited: u64,
    /// The store requests by cause, without the causes that have none.
    #[serde(default)]
    pub causes: Vec<CauseReport>,
    /// What revalidation would cost if it went on as since start; `None` while that is negligible.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revalidation: Option<RevalidationCost>,
    /// The last error of the store, if its last request failed.
    pub last_error: Option<String>,
    /// Since when all of its requests have failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing_since: Option<UnixMillis>,
    /// Names in the store that can't be listed, grouped by reason.
    #[serde(default)]
    #[serde(rename = "left_out")]
    pub omitted: Vec<OmittedReport>,
}

/// The names that listings have omitted for one particular reason since the process started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OmittedReport {
    /// The reason, as a phrase that follows a count: `are not UTF-8`.
    pub why: String,
    /// The number of omitted names.
    pub names: u64,
    /// An example name.
    pub example: String,
    /// The number of times such a name was encountered, including repeats.
    #[serde(default)]
    #[serde(rename = "met")]
    pub occurrences: u64,
    /// The most recently encountered names, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub latest: Vec<String>,
}

impl MountReport {
    /// Returns the fraction of reads served entirely from the cache; `None` before the first read.
    pub fn hit_ratio_by_requests(&self) -> Option<f64> {
        ratio(self.reads_hit, self.reads)
    }

    /// Returns the fraction of served bytes that came from the cache.
    pub fn hit_ratio_by_bytes(&self) -> Option<f64> {
        ratio(self.cache_read_bytes, self.cache_read_bytes + self.streamed_read_bytes)
    }

    /// Returns the bytes fetched from the store per uncached byte that a reader or a load
    /// requested.
    pub fn read_amplification(&self) -> Option<f64> {
        ratio(self.store_read_bytes, self.streamed_read_bytes + self.loaded_bytes)
    }
}

fn ratio(part: u64, whole: u64) -> Option<f64> {
    (whole > 0).then(|| part as f64 / whole as f64)
}

#[cfg(test)]
mod tests {
    use larder_core::{Freshness, MountName};

    use super::*;

    #[test]
    fn ratios_are_none_until_the_first_read() {
        let record = MountRecord {
            name: MountName::new("lake").expect("a legal name"),
            uri: "s3://lake".into(),
            endpoint: None,
            freshness: Freshness::default(),
            bucket: None,
            is_freshness_chosen: false,
            kind: Default::default(),
            store_decides: None,
            is_shared: false,
            is_writable: false,
            stale_if_error: None,
            is_requester_paid: false,
            prices: None,
        };
        let idle = MountReport {
            record,
            store_requests: 1,
            store_read_bytes: 0,
            cache_read_bytes: 0,
            streamed_read_bytes: 0,
            loaded_bytes: 0,
            reads: 0,
            reads_hit: 0,
            avoided_requests: 0,
            cost: None,
            cost_avoided: None,
            accesses: 0,
            accesses_waited: 0,
            causes: Vec::new(),
            revalidation: None,
            last_error: None,
            failing_since: None,
            omitted: Vec::new(),
        };
        let ratios = |report: &MountReport| {
            let hits = (report.hit_ratio_by_requests(), report.hit_ratio_by_bytes());
            (hits.0, hits.1, report.read_amplification())
        };
        assert_eq!(ratios(&idle), (None, None, None));
        let busy = MountReport {
            store_read_bytes: 150,
            cache_read_bytes: 300,
            streamed_read_bytes: 60,
            loaded_bytes: 40,
            reads: 4,
            reads_hit: 1,
            ..idle
        };
        assert_eq!(ratios(&busy), (Some(0.25), Some(300.0 / 360.0), Some(1.5)));
    }
}
