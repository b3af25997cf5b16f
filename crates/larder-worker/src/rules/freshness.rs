// SPDX-License-Identifier: Apache-2.0
//! Finds out what a cached entry describes, which decides its verdict.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    time::Duration,
};

use larder_core::{
    FixedCache, Freshness, Key, MountName, Path, Timestamp, UnixMillis,
    path::directories,
    table_layout::{CommitFile, has_uuid, is_generated_name, log_of, table_of_commit},
};
use larder_meta::{MetadataEntry, PathState};

use super::{apply::RuleEngine, rule::TableFormat};
use crate::mount::{LOG_LISTING_AGE_MAX, Mount, Subject, Verdict};

const LOGS_MAX: usize = 4_096;
const TABLES_MAX: usize = 16_384;
/// For how long a commit file shows that its directory is a table. Each query reads one first.
const TABLE_EVIDENCE_AGE_MAX: Duration = Duration::from_mins(10);

/// When a commit file of each Delta or Iceberg table was last seen, by the hash of its directory.
#[derive(Debug, Default)]
pub(super) struct KnownTables(FixedCache<u64, UnixMillis, TABLES_MAX>);

/// When each log was last listed at the store, by the time of the request.
#[derive(Debug, Default)]
pub(super) struct LogListings(FixedCache<Path, Timestamp, LOGS_MAX>);

impl RuleEngine {
    /// Decides whether a cached entry may be used without revalidation.
    pub(crate) fn verdict(&self, mount: &Mount, path: &Path, known: &MetadataEntry) -> Verdict {
        let subject = self.subject(mount, path, known.state != PathState::Absent);
        mount.verdict(subject, path.key.name(), known.trusted_at(), self.clock.steady())
    }

    /// Returns for how much longer a file's or directory's metadata may be used at this `age`.
    pub(crate) fn lifetime(&self, mount: &Mount, path: &Path, age: Duration) -> Option<Duration> {
        let is_directory = path.key.is_root() || path.key.as_str().ends_with('/');
        let subject = if is_directory { Subject::Listing } else { self.subject(mount, path, true) };
        let now = self.clock.steady();
        let age = i64::try_from(age.as_millis()).ok();
        mount
            .verdict(subject, path.key.name(), age.map(|age| UnixMillis(now.0 - age)), now)
            .lifetime
    }

    fn subject(&self, mount: &Mount, path: &Path, exists: bool) -> Subject {
        match (self.commit_file(mount, path), exists) {
            (None, false) => Subject::Absence,
            (Some(CommitFile::LogEntry), true) if self.is_log_listed(path) => {
                Subject::ListedLogEntry
            }
            (Some(CommitFile::CatalogTarget) | None, true) if self.is_write_once(mount, path) => {
                Subject::WriteOnceFile
            }
            (Some(CommitFile::CatalogTarget) | None, true) => Subject::File,
            (Some(_), _) => Subject::Commit,
        }
    }

    /// Returns whether a file belongs to a table that never writes it twice.
    pub(crate) fn is_write_once(&self, mount: &Mount, path: &Path) -> bool {
        self.has_write_once_name(mount, path)
            && !mount.doubts_access(path.key.name(), self.clock.steady())
            && (self.table_format(mount, path) != TableFormat::Auto || self.is_in_known_table(path))
    }

    /// Returns whether a table would never write this name twice. Outside a table, programs do
    /// rewrite and remove such files.
    pub(crate) fn has_write_once_name(&self, mount: &Mount, path: &Path) -> bool {
        let key = path.key.as_str();
        has_uuid(key)
            && mount.freshness_of(key) != Freshness::Always
            && match self.table_format(mount, path) {
                // Revalidating a catalog's target shows that the table still exists.
                TableFormat::Auto => is_generated_name(key) && CommitFile::of(key).is_none(),
                TableFormat::Iceberg | TableFormat::Delta => true,
                TableFormat::None => false,
            }
    }

    /// Returns whether a peer may find a cached entry fresh. The peer may know that the file
    /// belongs to a table, although this node has read no commit of it.
    pub(crate) fn may_be_fresh_at_peer(
        &self,
        mount: &Mount,
        path: &Path,
        known: &MetadataEntry,
    ) -> bool {
        let key = path.key.name();
        let now = self.clock.steady();
        if self.has_write_once_name(mount, path) && !mount.doubts_access(key, now) {
            mount.verdict(Subject::WriteOnceFile, key, known.trusted_at(), now).is_fresh()
        } else {
            self.verdict(mount, path, known).is_fresh()
        }
    }

    /// Records that the store had the file `path` at the time `seen`. A commit file shows a table.
    pub(crate) fn record_file(&self, path: &Path, seen: UnixMillis) {
        if let Some(directory) = table_of_commit(path.key.as_str()) {
            let table = directory_hash(&path.mount, directory);
            if self.known_tables.0.get(&table).is_none_or(|before| before < seen) {
                self.known_tables.0.insert(table, seen);
            }
        }
    }

    fn is_in_known_table(&self, path: &Path) -> bool {
        let now = self.clock.steady();
        directories(path.key.name())
            .filter_map(|it| self.known_tables.0.get(&directory_hash(&path.mount, it)))
            .any(|seen| now.since(seen) <= TABLE_EVIDENCE_AGE_MAX)
    }

    /// Returns the role of a file by which readers find a table's latest commit.
    pub(crate) fn commit_file(&self, mount: &Mount, path: &Path) -> Option<CommitFile> {
        CommitFile::of(path.key.as_str()).filter(|_| self.may_be_table(mount, path))
    }

    /// Returns whether files at `path` are treated as those of a table if their names fit.
    pub(crate) fn may_be_table(&self, mount: &Mount, path: &Path) -> bool {
        self.table_format(mount, path) != TableFormat::None
    }

    /// Records that the store has listed `prefix` in response to a request at `requested_at`.
    pub(crate) fn record_listing(&self, mount: &Mount, prefix: &str, requested_at: Timestamp) {
        if let Some(log) = log_of(prefix).and_then(|log| Key::new(log).ok()) {
            self.log_listings.0.insert(Path::new(mount.record.name.clone(), log), requested_at);
        }
    }

    fn is_log_listed(&self, entry: &Path) -> bool {
        let log = log_of(entry.key.as_str()).and_then(|log| Key::new(log).ok());
        let listed =
            log.and_then(|log| self.log_listings.0.get(&Path::new(entry.mount.clone(), log)));
        listed.is_some_and(|at| self.clock.steady().since(at.millis()) <= LOG_LISTING_AGE_MAX)
    }

    fn table_format(&self, mount: &Mount, path: &Path) -> TableFormat {
        // The files of a snapshot or a hub revision don't change.
        if mount.has_index() {
            return TableFormat::None;
        }
        self.current().find(path).and_then(|it| it.rule.table).unwrap_or_default()
    }
}

/// Identifies a directory without an allocation, because each read looks up several.
fn directory_hash(mount: &MountName, directory: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one((mount, directory))
}
