// SPDX-License-Identifier: Apache-2.0
//! Work that outlasts a request: what was asked for, how far it is, and what nodes tell each other
//! of it.
//!
//! A [`Job`] never changes. Its keys are cut into [`KeyRange`]es, which any node can do, and do
//! again: what counts is the union of those that are done. So two nodes that know different things
//! of a job only have to add them up.

use std::{collections::BTreeMap, fmt::Debug};

use async_trait::async_trait;
use larder_core::{ErrorKind, MountName, Result, UnixMillis, Version};
use serde::{Deserialize, Serialize};

pub use super::choice::{Choice, Hit, PatternHits, Sameness};
use crate::member::WorkerId;

/// Failures that are told by name for each job at most; all are counted.
pub const FAULTS_MAX: usize = 1_000;

/// What somebody asked for.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Job {
    /// Its name: six letters and digits.
    pub id: String,
    /// What is to be done.
    pub work: Work,
    /// The user who asked, on the machine where he did.
    pub uid: u32,
    /// When.
    pub began: UnixMillis,
    /// The node that was asked.
    pub node: WorkerId,
    /// Only that node can do it: the work has to do with its machine.
    #[serde(default)]
    pub is_local: bool,
    /// What the names of its mounts stand for: a node for which they stand for others does not
    /// help.
    #[serde(default)]
    pub places: BTreeMap<MountName, String>,
    /// What becomes of each file is written down, as [`Line`]s.
    #[serde(default)]
    pub names_files: bool,
    /// What it leaves alone.
    #[serde(default)]
    pub choice: Choice,
    /// Stands for the schedule that began it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
}

/// What became of one file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// In one sign.
    pub mark: Mark,
    /// The file: where it is now, if it was copied.
    pub path: String,
    /// Its bytes.
    pub length: u64,
    /// What is wrong with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// What became of a file, in the signs that rclone has for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mark {
    /// It was right already.
    #[serde(rename = "=")]
    Same,
    /// It was missing, or is dealt with for the first time.
    #[serde(rename = "+")]
    New,
    /// It was another one.
    #[serde(rename = "*")]
    Changed,
    /// Only the other directory has it.
    #[serde(rename = "-")]
    Extra,
    /// It failed; the job says why.
    #[serde(rename = "!")]
    Failed,
    /// A check could not judge it.
    #[serde(rename = "?")]
    Unchecked,
}

/// What is to be done.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Work {
    /// Make the file, or all files below the directory, resident.
    Load {
        /// `/mount/key`.
        path: String,
    },
    /// Copy all files of a directory into another one.
    Copy(Copy),
    /// Say where two directories differ.
    Verify(Compare),
    /// Read all files of a directory, and compare them with the checksums that their store tells.
    Scan {
        /// As the source of a copy.
        path: String,
    },
    /// Look for files that are broken or empty; where files are named, for odd ones too.
    Check {
        /// As the source of a copy.
        path: String,
    },
    /// Remove all files below a directory.
    Remove {
        /// `/mount/directory/`.
        path: String,
    },
    /// Hand over what the node holds, then end it.
    Leave,
}

/// How all files of a directory get into another one.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Copy {
    /// `/mount/directory/`, or `file:///directory/` on the machine of the node.
    pub from: String,
    /// The same.
    pub to: String,
    /// What was copied is removed where it was.
    #[serde(default)]
    pub moves: bool,
    /// A large file that has its source's length and date is taken for a copy.
    #[serde(default)]
    pub by_date: bool,
    /// In the end files are removed that only the other directory has, unless these are more than
    /// so many hundredths of all its files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removes_extra: Option<u8>,
}

/// Two directories that should have the same files.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Compare {
    /// As for a copy.
    pub from: String,
    /// The same.
    pub to: String,
    /// Bytes are read also where checksums agree.
    #[serde(default)]
    pub reads: bool,
}

/// How a job goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Course {
    /// By itself.
    Running,
    /// When somebody says so.
    Paused,
    /// No more: somebody stopped it, or it can't go on.
    Stopped,
    /// It has come to its end.
    Done,
}

/// The last word on how a job goes on. Of two the later one counts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Order {
    /// Grows with each order.
    pub number: u64,
    /// When it was given.
    pub at: UnixMillis,
    /// How it goes on.
    pub course: Course,
    /// Why it can't go on, where that is so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<Fault>,
}

/// Keys that follow each other, relative to the directory the job is about.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct KeyRange {
    /// Which time all keys are gone through, from 0.
    #[serde(default)]
    pub round: u8,
    /// Where it lies: `number` counts ranges of a level from 0, and 64 that are done become one
    /// of the next level.
    pub level: u8,
    /// See there.
    pub number: u64,
    /// All keys behind this one; the empty one stands for the beginning.
    pub after: String,
    /// Up to this one; `None`: to the end.
    pub end: Option<String>,
    /// Files in it, as they were listed.
    pub files: u64,
    /// Bytes of those files.
    pub bytes: u64,
    /// Names there that the store can't show.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<Fault>,
    /// So many files may be removed there: as many as were counted before that was allowed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removes_max: Option<u64>,
    /// Who does it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<WorkerId>,
    /// Grows with each word about it.
    #[serde(default)]
    pub turn: u64,
    /// Whether it is done.
    #[serde(default)]
    pub is_done: bool,
    /// Its large files that are on their way.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uploads: Vec<Upload>,
    /// What came of it so far.
    #[serde(default)]
    pub tally: Tally,
}

/// A large file on its way to a store, in parts that any node can go on with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// Which file.
    pub key: String,
    /// The version that its parts are of.
    pub version: Version,
    /// By which name the upload is known.
    pub name: String,
    /// The version of the copy, once it is whole.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<Version>,
}

/// What came of some files.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Tally {
    /// Files that were dealt with: loaded, copied, removed.
    pub files: u64,
    /// Bytes of those files.
    pub bytes: u64,
    /// Of these, files that were removed because only the other directory had them.
    pub removed_files: u64,
    /// Bytes of those files.
    pub removed_bytes: u64,
    /// Bytes that were read so far of large files under way.
    pub moving_bytes: u64,
    /// Files that were right already.
    pub same_files: u64,
    /// Bytes of those files.
    pub same_bytes: u64,
    /// Files that a check could not judge. They are among `files`, not among `same_files`.
    pub unchecked_files: u64,
    /// Files that only the other directory has.
    pub extra_files: u64,
    /// All files that the other directory has.
    pub there_files: u64,
    /// Bytes that a load had to fetch.
    pub fetched_bytes: u64,
    /// Bytes that a load could not keep.
    pub not_kept_bytes: u64,
    /// Pages that the node evicted meanwhile.
    pub evicted_pages: u64,
    /// Files that the job leaves alone, since it is not about them.
    pub excluded_files: u64,
    /// Files that are never removed because an exclude matches them as other tools read it.
    pub spared_files: u64,
    /// Files whose copy was put off until what was in their way had been dealt with.
    pub deferred_files: u64,
    /// Which patterns have matched.
    #[serde(skip_serializing_if = "PatternHits::is_empty")]
    pub pattern_hits: PatternHits,
    /// Requests that a dry run foresees, beside those that list.
    pub requests: u64,
    /// What those and their bytes cost, by the prices of the mounts.
    pub cost: f64,
    /// Files that failed.
    pub failed_files: u64,
    /// Their names and why, as far as they are told.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<Fault>,
}

/// Why something failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// The file; empty where it is about all of them.
    pub path: String,
    /// What can be done about it.
    pub kind: ErrorKind,
    /// One sentence.
    pub why: String,
}

/// All that a node knows of a job. Nodes send it to each other, whole or in parts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct News {
    /// Which job.
    pub job: Job,
    /// How it goes on.
    pub order: Order,
    /// What is known of its keys.
    pub ranges: Vec<KeyRange>,
    /// A node that was away, and wants to hear all that is known of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked_by: Option<WorkerId>,
}

/// Who is told of jobs by other nodes.
pub trait Hears: Debug + Send + Sync {
    /// Takes what another node knows.
    fn hear(&self, news: News);
}

/// The other nodes, as who shares jobs with them sees them.
#[async_trait]
pub trait Others: Debug + Send + Sync {
    /// Those that can be reached, as far as is known, or could a moment ago.
    fn present(&self) -> Vec<WorkerId>;

    /// Tells a node what is known here.
    ///
    /// # Errors
    /// When it can't be reached, or knows no jobs.
    async fn tell(&self, node: WorkerId, news: &News) -> Result<()>;
}

/// How a job is doing, for people.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JobReport {
    /// The job.
    #[serde(flatten)]
    pub job: Job,
    /// How it goes on.
    pub state: Course,
    /// The state as people see it, which tells a failed job from one that is done.
    #[serde(default)]
    pub outcome: super::job_health::JobOutcome,
    /// When that was said last.
    pub since: UnixMillis,
    /// Why it can't go on, where that is so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<Fault>,
    /// Files found so far.
    pub files_found: u64,
    /// Bytes of those files.
    pub bytes_found: u64,
    /// Whether all have been found.
    pub is_listed: bool,
    /// What came of them.
    pub tally: Tally,
    /// How fast it has gone lately, while it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<Rate>,
}

/// How fast a job goes, over all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Rate {
    /// Files that are dealt with.
    pub files_per_second: f64,
    /// Their bytes.
    pub bytes_per_second: f64,
    /// How long the rest takes so, once all files are found.
    pub seconds_left: Option<u64>,
}

impl std::fmt::Display for Mark {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}

impl Tally {
    /// Adds what came of others.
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
        self.there_files += other.there_files;
        self.fetched_bytes += other.fetched_bytes;
        self.not_kept_bytes += other.not_kept_bytes;
        self.evicted_pages += other.evicted_pages;
        self.excluded_files += other.excluded_files;
        self.spared_files += other.spared_files;
        self.deferred_files += other.deferred_files;
        self.pattern_hits.add(&other.pattern_hits);
        self.requests += other.requests;
        self.cost += other.cost;
        self.failed_files += other.failed_files;
        let room = FAULTS_MAX.saturating_sub(self.faults.len());
        self.faults.extend(other.faults.iter().take(room).cloned());
    }

    /// Of the files that were found, those that are dealt with.
    #[must_use]
    pub fn files_done(&self) -> u64 {
        (self.files + self.same_files + self.failed_files).saturating_sub(self.removed_files)
    }

    /// The same of their bytes.
    #[must_use]
    pub fn bytes_done(&self) -> u64 {
        (self.bytes + self.same_bytes + self.moving_bytes).saturating_sub(self.removed_bytes)
    }

    /// Adds a file that failed.
    pub fn fail(&mut self, fault: Fault) {
        self.failed_files += 1;
        if self.faults.len() < FAULTS_MAX {
            self.faults.push(fault);
        }
    }
}

impl Fault {
    /// An error about a file, or with an empty path about all.
    #[must_use]
    pub fn of(path: impl Into<String>, error: &larder_core::Error) -> Self {
        Self { path: path.into(), kind: error.kind(), why: error.to_string() }
    }
}

impl Course {
    /// Whether it goes on no more.
    #[must_use]
    pub fn has_ended(self) -> bool {
        matches!(self, Self::Stopped | Self::Done)
    }
}

impl From<&JobReport> for LoadProgress {
    fn from(report: &JobReport) -> Self {
        let tally = &report.tally;
        let failed = tally.faults.iter().map(|fault| (fault.path.clone(), fault.why.clone()));
        Self {
            files_found: report.files_found,
            bytes_found: report.bytes_found,
            listing_done: report.is_listed,
            files_loaded: tally.files,
            bytes_loaded: tally.bytes,
            bytes_fetched: tally.fetched_bytes,
            bytes_not_kept: tally.not_kept_bytes,
            failed: failed.collect(),
            files_failed: tally.failed_files,
            done: report.state == Course::Done,
        }
    }
}

/// How far a load is, as `/v1/load` tells it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct LoadProgress {
    /// Files found so far.
    pub files_found: u64,
    /// Bytes of those files.
    pub bytes_found: u64,
    /// Whether everything has been found.
    pub listing_done: bool,
    /// Files loaded.
    pub files_loaded: u64,
    /// Bytes of the loaded files.
    pub bytes_loaded: u64,
    /// Of these, bytes that came from the store.
    pub bytes_fetched: u64,
    /// Bytes that could not be kept; at the end those of all files that are not resident then.
    pub bytes_not_kept: u64,
    /// Files that failed, each with its sentence; at most 1,000 are listed.
    pub failed: Vec<(String, String)>,
    /// Files that failed in all.
    pub files_failed: u64,
    /// Whether this is the last word.
    pub done: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As the first release wrote it.
    const FIRST: &str = r#"{"job":{"id":"k7m2xq","work":{"copy":{"from":"/lake/d/","to":"/pond/d/",
        "moves":true}},"uid":1000,"began":1798011407240,"node":2506222098818794347},
        "order":{"number":2,"at":1798011409000,"course":"paused"},
        "ranges":[{"round":0,"level":0,"number":0,"after":"","end":"f1898","files":1000,
        "bytes":5009879,"by":2506222098818794347,"turn":5,"is_done":false,"tally":{"files":75,
        "bytes":5000728,"failed_files":1,"faults":[{"path":"/lake/d/x","kind":"Denied",
        "why":"the store refused"}]}},{"level":0,"number":1,"after":"f1898","end":null,"files":1,
        "bytes":9}]}"#;

    #[test]
    fn jobs_of_the_first_release_are_read() {
        let news: News = serde_json::from_str(FIRST).expect("it is readable");
        let Work::Copy(copy) = &news.job.work else { panic!("{news:?}") };
        assert!(copy.moves && !copy.by_date && copy.removes_extra.is_none());
        assert_eq!((news.order.course, news.ranges.len()), (Course::Paused, 2));
        assert_eq!(news.ranges[0].tally.faults[0].kind, ErrorKind::Denied);
        let again = serde_json::to_string(&news).expect("plain values");
        assert_eq!(serde_json::from_str::<News>(&again).expect("the same"), news);
    }
}
