// SPDX-License-Identifier: Apache-2.0
//! Finds out what a cached entry describes, which decides its verdict.

use std::time::Duration;

use larder_core::{
    FixedCache, Freshness, Key, Path, Timestamp, UnixMillis,
    table_layout::{CommitFile, delta_log_of, has_uuid, is_generated_name},
};
use larder_meta::{MetadataEntry, PathState};

use super::{apply::RuleEngine, rule::TableFormat};
use crate::mount::{LOG_LISTING_AGE_MAX, Mount, Subject, Verdict};

const LOGS_MAX: usize = 4_096;

/// When each Delta log was last listed at the store, by the time of the request.
#[derive(Debug, Default)]
pub(super) struct LogListings(FixedCache<Path, Timestamp, LOGS_MAX>);

impl RuleEngine {
    /// Decides whether a cached entry may be used without revalidation.
    pub(crate) fn verdict(&self, mount: &Mount, path: &Path, known: &MetadataEntry) -> Verdict {
        let subject = self.subject(mount, path, known.state != PathState::Absent);
        mount.verdict((subject, path.key.name()), known.trusted_at(), self.clock.steady())
    }

    /// Returns for how much longer a file's or directory's metadata may be used at this `age`.
    pub(crate) fn lifetime(&self, mount: &Mount, path: &Path, age: Duration) -> Option<Duration> {
        let is_directory = path.key.is_root() || path.key.as_str().ends_with('/');
        let subject = if is_directory { Subject::Listing } else { self.subject(mount, path, true) };
        let now = self.clock.steady();
        let age = i64::try_from(age.as_millis()).ok();
        mount
            .verdict((subject, path.key.name()), age.map(|age| UnixMillis(now.0 - age)), now)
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

    /// Returns whether a file of this name is never written twice.
    pub(crate) fn is_write_once(&self, mount: &Mount, path: &Path) -> bool {
        let key = path.key.as_str();
        has_uuid(key)
            && mount.freshness_of(key) != Freshness::Always
            && match self.table_format(mount, path) {
                TableFormat::Auto => is_generated_name(key),
                TableFormat::Iceberg | TableFormat::Delta => true,
                TableFormat::None => false,
            }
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
        if let Some(log) = delta_log_of(prefix).and_then(|log| Key::new(log).ok()) {
            self.log_listings.0.insert(Path::new(mount.record.name.clone(), log), requested_at);
        }
    }

    fn is_log_listed(&self, entry: &Path) -> bool {
        let log = delta_log_of(entry.key.as_str()).and_then(|log| Key::new(log).ok());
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
