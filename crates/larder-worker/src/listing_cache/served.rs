// SPDX-License-Identifier: Apache-2.0
//! Tracks the file versions that cached listings have shown to query planners, so that a query
//! fails instead of returning wrong results.
//!
//! A query engine splits a table's files into ranges by their listed lengths. If the listing came
//! from the cache, a file may have been overwritten before the query began. Reading the new file up
//! to the old length would silently lose rows. Requests don't identify their query plan, so all
//! reads of such a file are blocked until a listing has shown the new version. A HEAD or another
//! read does not lift the block, because an engine also sends those when it retries a task with its
//! old plan.
//!
//! When one listed file is found to be overwritten, all listing pages cached so far for its mount
//! are invalidated. Otherwise each retry of the query would refresh only one of the table's many
//! pages, because a query fails at its first stale file.
//!
//! The block on a file's reads also expires after a while, so that a client that never lists is not
//! locked out.
//!
//! A client may also have computed ranges from a cached HEAD. So if a read finds a version replaced
//! that was still fresh, the next range read fails once.
//!
//! Locking: one lock guards the table, and is held while the entries of one listing page are
//! processed. Reads skip the lock if the table is empty.

use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use larder_core::{
    FileStatus, Key, MountName, Path, Timestamp, UnixMillis, freshness::DEFAULT_MAX_AGE,
};
use larder_protocol::wire::message::ListEntry;
use parking_lot::RwLock;

/// Maximum number of tracked files. If a listing page's files do not fit, the page is fetched from
/// the store instead of the cache.
const FILES_MAX: usize = 200_000;
/// How long after a stale listing was served reads are still checked against it. Queries that run
/// longer are not protected.
pub(crate) const PLAN_LIFETIME: Duration = Duration::from_secs(3600);
/// Minimum interval between scans for expired entries while the table is full.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Resolution of modification times; backing stores round them down to whole seconds.
const DATE_RESOLUTION: Duration = Duration::from_secs(1);
/// Maximum amount by which the store's clock is assumed to be ahead of this node's.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(10);

/// The version of each file that was shown to planners from a cached listing.
#[derive(Debug, Default)]
pub(crate) struct ServedVersions {
    table: RwLock<ServedTable>,
    count: AtomicUsize,
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct ServedTable {
    /// Keyed by the hash of mount and key.
    files: HashMap<u64, ServedVersion>,
    swept: UnixMillis,
    /// For each mount, when a served listing page was last found to be stale.
    invalidated_at: HashMap<MountName, Timestamp>,
}

#[derive(Debug)]
struct ServedVersion {
    length: u64,
    /// The hash of the version, if the listing had one.
    version: Option<u64>,
    served: UnixMillis,
    /// How long the file's mount caches listings.
    max_age: Duration,
    first_refused: Option<UnixMillis>,
    /// Whether a listing has shown this version.
    is_listed: bool,
}

impl ServedVersions {
    /// Records a page that is about to be served from the cache. Returns `false` if the table is
    /// full.
    pub(crate) fn record(
        &self,
        mount: &MountName,
        entries: &[ListEntry],
        max_age: Duration,
        now: UnixMillis,
    ) -> bool {
        let mut table = self.table.write();
        let ids: Vec<u64> = entries.iter().map(|entry| self.id(mount, &entry.key)).collect();
        let fits = |table: &ServedTable| {
            let new = ids.iter().filter(|id| !table.files.contains_key(id));
            table.files.len() + ids.len() <= FILES_MAX
                || table.files.len() + new.count() <= FILES_MAX
        };
        if !fits(&table) && now.since(table.swept) >= SWEEP_INTERVAL {
            table.files.retain(|_, file| now.since(file.served) <= file.max_age);
            table.swept = now;
        }
        let fits = fits(&table);
        if fits {
            for (id, ListEntry { status, .. }) in ids.into_iter().zip(entries) {
                table.files.insert(id, self.served_version(status, max_age, now));
            }
        }
        self.count.store(table.files.len(), Ordering::Relaxed);
        fits
    }

    /// Records a replaced version that a client may rely on for another `lifetime`.
    pub(crate) fn record_replaced(
        &self,
        path: &Path,
        status: &FileStatus,
        lifetime: Duration,
        now: UnixMillis,
    ) {
        let mut table = self.table.write();
        if table.files.len() < FILES_MAX {
            let file =
                ServedVersion { is_listed: false, ..self.served_version(status, lifetime, now) };
            table.files.entry(self.id(&path.mount, &path.key)).or_insert(file);
        }
        self.count.store(table.files.len(), Ordering::Relaxed);
    }

    /// Forgets what [`Self::record_replaced`] has recorded, because the client now knows better.
    pub(crate) fn remove_replaced(&self, path: &Path) {
        if self.count.load(Ordering::Relaxed) > 0
            && self
                .table
                .read()
                .files
                .get(&self.id(&path.mount, &path.key))
                .is_some_and(|it| !it.is_listed)
        {
            self.remove(&path.mount, [&path.key]);
        }
    }

    /// Records that a request at the time `sent` has shown a file to be changed. If the file was
    /// served in a cached listing, this invalidates all earlier listing pages of its mount.
    pub(crate) fn record_change(&self, path: &Path, sent: Timestamp) {
        let id = self.id(&path.mount, &path.key);
        if self.table.read().files.get(&id).is_some_and(|file| file.is_listed) {
            self.table.write().invalidated_at.insert(path.mount.clone(), sent);
        }
    }

    /// Returns whether a page requested from the store at the given time must no longer be served.
    pub(crate) fn is_invalidated(&self, mount: &MountName, requested_at: Timestamp) -> bool {
        self.table.read().invalidated_at.get(mount).is_some_and(|since| requested_at < *since)
    }

    /// Drops the records of files that were listed again or written through Larder.
    pub(crate) fn remove<'a>(&self, mount: &MountName, keys: impl IntoIterator<Item = &'a Key>) {
        if self.count.load(Ordering::Relaxed) == 0 {
            return;
        }
        let mut table = self.table.write();
        for key in keys {
            table.files.remove(&self.id(mount, key));
        }
        self.count.store(table.files.len(), Ordering::Relaxed);
    }

    /// Returns whether a cached listing has shown a query planner a version of this file other than
    /// `status`.
    pub(crate) fn differs(&self, mount: &MountName, key: &Key, status: &FileStatus) -> bool {
        if self.count.load(Ordering::Relaxed) == 0 {
            return false;
        }
        self.table.read().files.get(&self.id(mount, key)).is_some_and(|file| {
            let versions = file.version.zip(self.version(status));
            file.length != status.length || versions.is_some_and(|(listed, read)| listed != read)
        })
    }

    /// Returns whether a read of the version `status` must be rejected.
    pub(crate) fn rejects(
        &self,
        mount: &MountName,
        key: &Key,
        status: &FileStatus,
        now: UnixMillis,
    ) -> bool {
        if !self.differs(mount, key, status) {
            return false;
        }
        let mut table = self.table.write();
        let file = table.files.get_mut(&self.id(mount, key));
        file.is_some_and(|file| file.rejects(status.modified, now))
    }

    fn served_version(
        &self,
        status: &FileStatus,
        max_age: Duration,
        now: UnixMillis,
    ) -> ServedVersion {
        let length = status.length;
        let version = self.version(status);
        ServedVersion {
            length,
            version,
            served: now,
            max_age,
            first_refused: None,
            is_listed: true,
        }
    }

    fn id(&self, mount: &MountName, key: &Key) -> u64 {
        self.hasher.hash_one((mount, key))
    }

    fn version(&self, status: &FileStatus) -> Option<u64> {
        status.version.is_known().then(|| self.hasher.hash_one(&status.version))
    }
}

impl ServedVersion {
    /// Returns whether to reject a read of a version, written at `modified`, that differs from this
    /// listed version.
    fn rejects(&mut self, modified: UnixMillis, now: UnixMillis) -> bool {
        if !self.is_listed {
            return now.since(self.served) <= self.max_age;
        }
        // Allow the read if the file was overwritten after the listing was served: an uncached
        // listing would have shown the same version.
        if modified.since(self.served) > CLOCK_SKEW_MAX {
            return false;
        }
        let age = now.since(self.served);
        let was_stale = self.served.since(modified) >= DATE_RESOLUTION;
        // After the first rejection, keep rejecting long enough for a query engine to exhaust its
        // retries.
        let refusing = now.since(*self.first_refused.get_or_insert(now)) <= DEFAULT_MAX_AGE;
        age <= self.max_age || (was_stale && refusing && age <= PLAN_LIFETIME)
    }
}

#[cfg(test)]
mod tests {
    use larder_core::Version;

    use super::*;

    const MAX_AGE: Duration = Duration::from_secs(30);

    fn at(seconds: i64) -> UnixMillis {
        UnixMillis(seconds * 1_000)
    }

    fn entry(name: usize, version: &str, modified: UnixMillis) -> ListEntry {
        let version = Version::new(version);
        let status = FileStatus { length: 1, version, modified, attributes: None, execute_bits: 0 };
        ListEntry { key: Key::new(&name.to_string()).expect("legal"), status, storage_class: None }
    }

    /// For each time in `reads`, returns whether a read is rejected. The file is listed at second
    /// 100 and overwritten at second `overwritten`.
    fn refused<const N: usize>(overwritten: i64, reads: [i64; N]) -> [bool; N] {
        let served = ServedVersions::default();
        let mount = MountName::new("lake").expect("legal");
        assert!(served.record(&mount, &[entry(0, "old", at(0))], MAX_AGE, at(100)));
        let new = entry(0, "new", at(overwritten));
        reads.map(|time| served.rejects(&mount, &new.key, &new.status, at(time)))
    }

    #[test]
    fn rejection_covers_long_queries_and_expires() {
        assert_eq!(refused(90, [101, 160, 162]), [true, true, false]);
        assert_eq!(refused(90, [3_000, 3_060, 3_061]), [true, true, false], "a long query");
        assert_eq!(refused(90, [3_701]), [false]);
        assert_eq!(
            refused(100, [130, 131]),
            [true, false],
            "the timestamps do not determine the order"
        );
        assert_eq!(refused(111, [112]), [false], "the listing was correct when served");
    }

    #[test]
    fn full_table_rejects_pages_until_entries_expire() {
        let served = ServedVersions::default();
        let mount = MountName::new("lake").expect("legal");
        let entries: Vec<_> = (0..=FILES_MAX).map(|name| entry(name, "1", at(0))).collect();
        let (fitting, more) = entries.split_at(FILES_MAX);
        assert!(served.record(&mount, fitting, MAX_AGE, at(100)));
        assert!(
            served.record(&mount, &fitting[..9], MAX_AGE, at(101)),
            "these files are already tracked"
        );
        assert!(!served.record(&mount, more, MAX_AGE, at(130)));
        assert!(served.record(&mount, more, MAX_AGE, at(132)));
    }
}
