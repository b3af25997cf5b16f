// SPDX-License-Identifier: Apache-2.0
//! Background jobs: their definitions, their progress, and the updates that nodes exchange.
//!
//! A [`Job`] is immutable. Its keys are split into [`KeyRange`]s, which are idempotent and can run
//! on any node. Progress is the union of the completed ranges, so nodes reconcile their views of a
//! job by merging them.

use std::collections::BTreeMap;

use larder_core::{ErrorKind, MountName, UnixMillis, Version};
use serde::{Deserialize, Serialize};

pub use super::file_result::{FileResult, ResultCode};
pub use super::job_options::{Hit, JobOptions, PatternHits, SkipCriterion};
pub use super::job_peers::{FileListRequest, FileListSource, JobPeers, Voter};
pub use super::load_progress::LoadProgress;
pub use super::table::{LoadedSnapshot, TableOptions};
use crate::member::WorkerId;

/// The maximum number of failures listed individually per job. All failures are counted.
pub const ERRORS_MAX: usize = 1_000;

/// The immutable definition of a job.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Job {
    /// The job id: six letters and digits.
    pub id: String,
    /// The operation to perform.
    pub work: JobKind,
    /// The requesting user's uid on the machine where the job was submitted.
    pub uid: u32,
    /// When the job was submitted.
    pub began: UnixMillis,
    /// The node that received the request.
    pub node: WorkerId,
    /// Whether the job uses local files or state of the node that received the request, so that no
    /// other node can run it.
    #[serde(default)]
    pub is_local: bool,
    /// The location id (a hash of URI and endpoint) of each mount that the job uses. A node whose
    /// mounts have different ids does not take part in the job.
    #[serde(default)]
    pub places: BTreeMap<MountName, String>,
    /// Whether the result for each file is recorded as a [`FileResult`].
    #[serde(default)]
    pub names_files: bool,
    /// The job's filters and other options.
    #[serde(default)]
    #[serde(rename = "choice")]
    pub options: JobOptions,
    /// Identifies the schedule that started the job, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// The nodes whose majority grants the job's leases. Empty if the job changes no files, or was
    /// stored by a release without leases.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub voters: Vec<Voter>,
}

/// The operation that a job performs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobKind {
    /// Load a file, or all files below a directory, into the cache.
    Load {
        /// `/mount/key`.
        path: String,
    },
    /// Copy all files from one directory to another.
    Copy(CopySpec),
    /// Report the differences between two directories.
    Verify(CompareSpec),
    /// Read all files in a directory and verify them against the store's checksums.
    Scan {
        /// The directory, in the same format as [`CopySpec::from`].
        path: String,
    },
    /// Find corrupt or empty files. If per-file results are recorded, also report unusual files.
    Check {
        /// The directory, in the same format as [`CopySpec::from`].
        path: String,
    },
    /// Remove all files below a directory.
    Remove {
        /// `/mount/directory/`.
        path: String,
    },
    /// Hand over the node's cached data, then shut the node down.
    Leave,
    /// Evict a file, or all files below a directory, from the caches of all nodes.
    Free {
        /// `/mount/key`.
        path: String,
        /// Whether to evict the files below the path too.
        #[serde(default)]
        recursive: bool,
        /// Whether to evict pinned files, and to release the pins at and below the path.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        unpin: bool,
    },
    /// Create a snapshot.
    Snapshot {
        /// The directory that the snapshot covers: `/mount/directory/`.
        path: String,
        /// The snapshot's name, without the mount name.
        name: String,
        /// Whether to make a server-side copy of each file.
        #[serde(default)]
        keep: bool,
        /// Whether the snapshot may have files that it loses when they change.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        no_keep: bool,
        /// The past time whose versions the snapshot has.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        at: Option<UnixMillis>,
        /// Whether to accept that the versions of `at` may have expired, and to assume that no
        /// multipart upload took more than a day.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        trusts_history: bool,
    },
}

/// The parameters of a copy, move or sync job.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct CopySpec {
    /// The source: `/mount/directory/`, or `file:///directory/` on the node's machine.
    pub from: String,
    /// The destination, in the same format as `from`.
    pub to: String,
    /// Whether source files are removed after they are copied.
    #[serde(default)]
    pub moves: bool,
    /// Whether a large file is skipped if its size and date match those of the source.
    #[serde(default)]
    pub by_date: bool,
    /// If set, the job ends by removing files that exist only at the destination. The value is a
    /// safety limit: if more than this percentage of the destination's files would be removed, none
    /// are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removes_extra: Option<u8>,
}

/// The parameters of a job that compares two directories.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct CompareSpec {
    /// The source, in the same format as [`CopySpec::from`].
    pub from: String,
    /// The destination, in the same format as `from`.
    pub to: String,
    /// Whether contents are compared even if the checksums match.
    #[serde(default)]
    pub reads: bool,
}

/// The run state of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    /// The job is running.
    Running,
    /// The job is waiting to be resumed.
    Paused,
    /// The job was stopped by a user or by a fatal error.
    Stopped,
    /// The job ran to completion.
    Done,
}

/// The latest change to a job's state. In a conflict, the later change wins.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StateChange {
    /// A sequence number, raised by each change.
    pub number: u64,
    /// When the change was made.
    pub at: UnixMillis,
    /// The new state.
    #[serde(rename = "course")]
    pub state: JobState,
    /// The state in which the job ends once none of its leases can be live. Until then `state` is
    /// `Paused`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ending: Option<JobState>,
    /// The fatal error that stopped the job, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<JobError>,
}

/// A contiguous range of keys, relative to the job's directory.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct KeyRange {
    /// The zero-based index of the job's pass over its keys. Some jobs make several passes.
    #[serde(default)]
    pub round: u8,
    /// The merge level: 64 completed ranges of one level are merged into one range of the next.
    pub level: u8,
    /// The zero-based index of the range within its level.
    pub number: u64,
    /// The exclusive lower bound; empty for the first range.
    pub after: String,
    /// The inclusive upper bound; `None` for the last range.
    pub end: Option<String>,
    /// The number of files in the range when it was listed.
    pub files: u64,
    /// The total size of those files in bytes.
    pub bytes: u64,
    /// Names in the range that the store can't list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "left_out")]
    pub omitted: Vec<JobError>,
    /// The maximum number of files that may be removed in this range: the number of candidates
    /// counted in it before the removal was approved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removes_max: Option<u64>,
    /// The node that the range is assigned to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<WorkerId>,
    /// A version counter, incremented on each update to the range.
    #[serde(default)]
    pub turn: u64,
    /// When the latest attempt to process this range started. Set only by jobs that use this
    /// timestamp after a crash to recognize a result that they had already published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt_began: Option<UnixMillis>,
    /// Whether the range is complete.
    #[serde(default)]
    pub is_done: bool,
    /// Uploads of large files that are in progress in this range.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uploads: Vec<Upload>,
    /// The results so far.
    #[serde(default)]
    #[serde(rename = "tally")]
    pub counters: JobCounters,
}

/// A multipart upload of a large file, which any node can resume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// The file's key.
    pub key: String,
    /// The version of the source that the parts come from.
    pub version: Version,
    /// The upload id.
    pub name: String,
    /// The version of the destination file, once the upload is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<Version>,
}

/// Progress counters for a set of files.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct JobCounters {
    /// Files processed: loaded, copied or removed.
    pub files: u64,
    /// The total size of `files` in bytes.
    pub bytes: u64,
    /// The number of `files` that were removed because they existed only at the destination.
    pub removed_files: u64,
    /// The total size of `removed_files` in bytes.
    pub removed_bytes: u64,
    /// Bytes moved so far of the files that are still in progress.
    pub moving_bytes: u64,
    /// Files that were already up to date.
    pub same_files: u64,
    /// The total size of `same_files` in bytes.
    pub same_bytes: u64,
    /// Files that a check could not validate. They count towards `files`, not `same_files`.
    pub unchecked_files: u64,
    /// Files that exist only at the destination.
    pub extra_files: u64,
    /// The total number of files at the destination.
    #[serde(rename = "there_files")]
    pub destination_files: u64,
    /// Bytes that a load had to fetch.
    pub fetched_bytes: u64,
    /// Bytes that a load could not cache.
    pub not_kept_bytes: u64,
    /// The part of `not_kept_bytes` that a rule excludes from the cache.
    pub uncacheable_bytes: u64,
    /// Pages that the node evicted while the job ran.
    pub evicted_pages: u64,
    /// Key ranges during which a node was away that had been there at the start of the job.
    pub ranges_after_loss: u64,
    /// Files excluded by the job's filters.
    pub excluded_files: u64,
    /// Files spared from removal because an exclude pattern matches them under other tools' pattern
    /// rules, though not under Larder's.
    pub spared_files: u64,
    /// Source files that another program removed between their listing and their turn.
    pub vanished_files: u64,
    /// Files whose copy was deferred until a conflicting destination entry had been handled.
    pub deferred_files: u64,
    /// The attributes that copies did not keep, each with the number of files that had it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub dropped_attributes: BTreeMap<String, u64>,
    /// Which patterns have matched.
    #[serde(skip_serializing_if = "PatternHits::is_empty")]
    pub pattern_hits: PatternHits,
    /// The number of requests that a dry run predicts, excluding listings.
    pub requests: u64,
    /// The predicted cost of those requests and their bytes, based on the mounts' prices.
    pub cost: f64,
    /// Files that failed.
    pub failed_files: u64,
    /// The paths and errors of failed files, up to [`ERRORS_MAX`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "faults")]
    pub errors: Vec<JobError>,
}

/// An error that affects one file of a job, or the entire job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobError {
    /// The file's path; empty if the error is not specific to one file.
    pub path: String,
    /// The error kind.
    pub kind: ErrorKind,
    /// The error message.
    pub why: String,
}

/// A node's view of a job. Nodes send it to each other, in full or in part.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JobUpdate {
    /// The job's definition.
    pub job: Job,
    /// The latest state change.
    #[serde(rename = "order")]
    pub state_change: StateChange,
    /// The known key ranges and their progress.
    pub ranges: Vec<KeyRange>,
}

/// A job's status and progress, for display.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JobReport {
    /// The job.
    #[serde(flatten)]
    pub job: Job,
    /// The job's run state.
    pub state: JobState,
    /// The user-facing state, which distinguishes failed jobs from successful ones.
    #[serde(default)]
    pub outcome: super::job_health::JobOutcome,
    /// When the state last changed.
    pub since: UnixMillis,
    /// The fatal error that stopped the job, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<JobError>,
    /// Files found so far.
    pub files_found: u64,
    /// The total size of the files found, in bytes.
    pub bytes_found: u64,
    /// Whether listing is complete.
    pub is_listed: bool,
    /// The results so far.
    #[serde(rename = "tally")]
    pub counters: JobCounters,
    /// The recent throughput, while the job is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<JobRate>,
    /// Why this node retries or gets no lease, or why the job can't report its end yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<String>,
}

/// A job's throughput across all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct JobRate {
    /// Files processed per second.
    pub files_per_second: f64,
    /// Bytes processed per second.
    pub bytes_per_second: f64,
    /// The estimated time remaining, once listing is complete.
    pub seconds_left: Option<u64>,
}

impl JobCounters {
    /// Adds the counters of `other`.
    pub fn add(&mut self, other: &Self) {
        self.files += other.files;
        self.bytes += other.bytes;
        self.removed_files += other.removed_files;
        self.removed_bytes += other.removed_bytes;
        self.moving_bytes += other.moving_bytes;
        self.same_files += other.same_files;
        self.same_bytes += other.same_bytes;
        self.unchecked_files += other.unchecked_files;
        self.extra_files += other.extra_files;
        self.destination_files += other.destination_files;
        self.fetched_bytes += other.fetched_bytes;
        self.not_kept_bytes += other.not_kept_bytes;
        self.uncacheable_bytes += other.uncacheable_bytes;
        self.evicted_pages += other.evicted_pages;
        self.ranges_after_loss += other.ranges_after_loss;
        self.excluded_files += other.excluded_files;
        self.spared_files += other.spared_files;
        self.vanished_files += other.vanished_files;
        self.deferred_files += other.deferred_files;
        for (name, files) in &other.dropped_attributes {
            *self.dropped_attributes.entry(name.clone()).or_default() += files;
        }
        self.pattern_hits.add(&other.pattern_hits);
        self.requests += other.requests;
        self.cost += other.cost;
        self.failed_files += other.failed_files;
        let capacity = ERRORS_MAX.saturating_sub(self.errors.len());
        self.errors.extend(other.errors.iter().take(capacity).cloned());
    }

    /// Returns how many of the files found have been processed.
    pub fn files_done(&self) -> u64 {
        (self.files + self.same_files + self.failed_files + self.vanished_files)
            .saturating_sub(self.removed_files)
    }

    /// Returns how many of the bytes found have been processed.
    pub fn bytes_done(&self) -> u64 {
        (self.bytes + self.same_bytes + self.moving_bytes).saturating_sub(self.removed_bytes)
    }

    /// Keeps [`Self::bytes_done`] within `bytes_found`, although an interrupted node's last count
    /// may be outdated. Nothing moves in a job that has ended.
    pub fn limit_moving_bytes(&mut self, state: JobState, bytes_found: u64) {
        let moving = std::mem::take(&mut self.moving_bytes);
        if !state.has_ended() {
            self.moving_bytes = moving.min(bytes_found.saturating_sub(self.bytes_done()));
        }
    }

    /// Records a failed file.
    pub fn fail(&mut self, error: JobError) {
        self.failed_files += 1;
        if self.errors.len() < ERRORS_MAX {
            self.errors.push(error);
        }
    }
}

impl JobError {
    /// Creates an error for the file at `path`, or for the entire job if `path` is empty.
    pub fn new(path: impl Into<String>, error: &larder_core::Error) -> Self {
        Self { path: path.into(), kind: error.kind(), why: error.to_string() }
    }
}

impl StateChange {
    /// Returns the state that the job is in, or is ending in.
    pub fn target(&self) -> JobState {
        self.ending.unwrap_or(self.state)
    }
}

impl JobState {
    /// Returns whether this is a terminal state.
    pub fn has_ended(self) -> bool {
        matches!(self, Self::Stopped | Self::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A job as serialized by the first release.
    const FIRST: &str = r#"{"job":{"id":"k7m2xq","work":{"copy":{"from":"/lake/d/","to":"/pond/d/",
        "moves":true}},"uid":1000,"began":1798011407240,"node":2506222098818794347},
        "order":{"number":2,"at":1798011409000,"course":"paused"},
        "ranges":[{"round":0,"level":0,"number":0,"after":"","end":"f1898","files":1000,
        "bytes":5009879,"by":2506222098818794347,"turn":5,"is_done":false,"tally":{"files":75,
        "bytes":5000728,"failed_files":1,"faults":[{"path":"/lake/d/x","kind":"Denied",
        "why":"the store refused"}]}},{"level":0,"number":1,"after":"f1898","end":null,"files":1,
        "bytes":9}]}"#;

    #[test]
    fn parses_jobs_from_the_first_release() {
        let update: JobUpdate = serde_json::from_str(FIRST).expect("the old format parses");
        let JobKind::Copy(copy) = &update.job.work else { panic!("{update:?}") };
        assert!(copy.moves && !copy.by_date && copy.removes_extra.is_none());
        assert_eq!((update.state_change.state, update.ranges.len()), (JobState::Paused, 2));
        assert_eq!(update.ranges[0].counters.errors[0].kind, ErrorKind::Denied);
        let again = serde_json::to_string(&update).expect("plain values");
        assert_eq!(
            serde_json::from_str::<JobUpdate>(&again).expect("the serialized update parses"),
            update
        );
    }
}
