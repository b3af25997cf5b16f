// SPDX-License-Identifier: Apache-2.0
//! The freshness of one file: its mount's, unless it belongs to a table.
//!
//! The files that reveal a commit are revalidated on each open. A Delta reader lists the log before
//! it reads the entries, so that listing revalidates them all. Files that are never written twice
//! are revalidated once a day, so that those removed by a vacuum do not stay readable.

use std::time::Duration;

use larder_core::{
    Freshness, Key, Path,
    table_layout::{CommitFile, delta_log_of, has_uuid, is_generated_name},
};
use larder_meta::{FreshnessVerdict, MetadataEntry, PathState, check_freshness};
use quick_cache::sync::Cache;

use super::{apply::RuleEngine, rule::TableFormat};
use crate::mount::Mount;

/// The maximum age of the metadata of a file that is never written twice.
const WRITE_ONCE_AGE_MAX: Duration = Duration::from_secs(86_400);
/// For how long a listing of a Delta log revalidates its entries.
pub(crate) const LOG_LISTING_AGE_MAX: Duration = Duration::from_secs(5);
const LOGS_MAX: usize = 4_096;

/// When each Delta log was last listed at the store, on the monotonic clock.
#[derive(Debug)]
pub(super) struct LogListings(Cache<Path, Duration>);

impl Default for LogListings {
    fn default() -> Self {
        Self(Cache::new(LOGS_MAX))
    }
}

impl RuleEngine {
    /// Returns whether a cached entry may be used without revalidation.
    pub(crate) fn is_fresh(&self, mount: &Mount, path: &Path, known: &MetadataEntry) -> bool {
        let allows =
            |rule| check_freshness(known, rule, self.clock.now()).0 == FreshnessVerdict::Fresh;
        let by_mount = allows(mount.record.freshness);
        if by_mount && CommitFile::of(path.key.as_str()).is_none() {
            return true;
        }
        self.table_freshness(mount, path, &known.state).map_or(by_mount, allows)
    }

    /// Returns the freshness that replaces the mount's for a file of a table.
    pub(crate) fn table_freshness(
        &self,
        mount: &Mount,
        path: &Path,
        state: &PathState,
    ) -> Option<Freshness> {
        match (self.commit_file(mount, path), state) {
            (Some(_), PathState::Absent) | (Some(CommitFile::Pointer), _) => {
                Some(Freshness::Always)
            }
            (Some(CommitFile::LogEntry), _) if !self.is_log_listed(path) => Some(Freshness::Always),
            (Some(CommitFile::LogEntry), _) => Some(Freshness::MaxAge(LOG_LISTING_AGE_MAX))
                .filter(|_| mount.record.freshness.allows(LOG_LISTING_AGE_MAX)),
            (Some(CommitFile::CatalogTarget) | None, PathState::Present(_)) => {
                self.write_once_freshness(mount, path)
            }
            (None, PathState::Absent) => None,
        }
    }

    /// Returns the freshness of a file that is never written twice, or `None` for any other.
    pub(crate) fn write_once_freshness(&self, mount: &Mount, path: &Path) -> Option<Freshness> {
        let key = path.key.as_str();
        if mount.record.freshness == Freshness::Always || !has_uuid(key) {
            return None;
        }
        let is_write_once = match self.table_format(mount, path) {
            TableFormat::Auto => is_generated_name(key),
            TableFormat::Iceberg | TableFormat::Delta => true,
            TableFormat::None => false,
        };
        is_write_once.then(|| match mount.record.freshness {
            Freshness::MaxAge(limit) => Freshness::MaxAge(limit.max(WRITE_ONCE_AGE_MAX)),
            other => other,
        })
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
    pub(crate) fn record_listing(&self, mount: &Mount, prefix: &str, requested_at: Duration) {
        if let Some(log) = delta_log_of(prefix).and_then(|log| Key::new(log).ok()) {
            self.log_listings.0.insert(Path::new(mount.record.name.clone(), log), requested_at);
        }
    }

    fn is_log_listed(&self, entry: &Path) -> bool {
        let log = delta_log_of(entry.key.as_str()).and_then(|log| Key::new(log).ok());
        let listed =
            log.and_then(|log| self.log_listings.0.get(&Path::new(entry.mount.clone(), log)));
        listed.is_some_and(|at| self.clock.elapsed() <= at + LOG_LISTING_AGE_MAX)
    }

    fn table_format(&self, mount: &Mount, path: &Path) -> TableFormat {
        // The files of a snapshot or a hub revision don't change.
        if mount.has_index() {
            return TableFormat::None;
        }
        self.current().find_by_path(path).map(|rule| rule.table).unwrap_or_default()
    }
}
