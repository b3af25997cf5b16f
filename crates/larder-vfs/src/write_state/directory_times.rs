// SPDX-License-Identifier: Apache-2.0
//! Tracks the modification times of directories changed through this mount. Stores keep no such
//! times, but programs use them to detect that a directory's entries have changed.
//!
//! Locking: one read-write lock guards the table, and is held only to read or update it in memory.

use std::{
    collections::HashMap,
    sync::{PoisonError, RwLock, RwLockWriteGuard},
    time::SystemTime,
};

use larder_core::{Path, Result};
use larder_staging::mount_journal::{JournalField, MountJournal, Record, RecordKind, Slot};

use super::record_key;

/// Maximum number of individually tracked directories. At the limit, the older half is evicted. The
/// evicted directories then all report the same time.
const TIMES_MAX: usize = 1 << 16;

/// The time of the last local change to each directory's entries.
#[derive(Debug, Default)]
pub(crate) struct DirectoryTimes(RwLock<TimeTable>);

#[derive(Debug, Default)]
struct TimeTable {
    journal: MountJournal,
    directories: HashMap<Path, (SystemTime, Slot)>,
    /// The time reported for all untracked directories. It is the latest time evicted so far, so
    /// that no directory's time ever goes backwards.
    others: Option<(SystemTime, Slot)>,
}

impl DirectoryTimes {
    pub(crate) fn new(journal: MountJournal) -> Self {
        Self(RwLock::new(TimeTable { journal, ..TimeTable::default() }))
    }

    /// Restores the times that a previous process tracked.
    pub(crate) fn restore(&self, records: Vec<Record>) -> Result<()> {
        let mut times = self.write();
        for record in records {
            match record.read::<(Option<Path>, SystemTime)>()? {
                (Some(directory), time) => {
                    drop(times.directories.insert(directory, (time, record.slot)))
                }
                (None, time) => times.others = Some((time, record.slot)),
            }
        }
        Ok(())
    }

    pub(crate) fn touch(&self, directory: &Path, now: SystemTime) {
        let mut times = self.write();
        if times.directories.len() >= TIMES_MAX {
            times.evict_older_half();
        }
        times.set(Some(directory.clone()), now);
    }

    /// Returns the modification time of `directory`, or `None` if it is known to be unchanged.
    pub(crate) fn get(&self, directory: &Path) -> Option<SystemTime> {
        let times = self.0.read().unwrap_or_else(PoisonError::into_inner);
        times.directories.get(directory).or(times.others.as_ref()).map(|(time, _)| *time)
    }

    /// Moves the times of renamed directories to their new paths.
    pub(crate) fn rename(&self, renamed: impl Fn(&Path) -> Option<Path>) {
        let mut times = self.write();
        let paths = times.directories.keys();
        let pairs: Vec<(Path, Path)> =
            paths.filter_map(|path| Some((path.clone(), renamed(path)?))).collect();
        for (from, to) in pairs {
            if let Some((time, _slot)) = times.directories.remove(&from) {
                times.set(Some(to), time);
            }
        }
    }

    fn write(&self) -> RwLockWriteGuard<'_, TimeTable> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl TimeTable {
    /// Sets the time of `directory`, or of all untracked directories.
    fn set(&mut self, directory: Option<Path>, time: SystemTime) {
        let name = (RecordKind::DirectoryTime, directory.as_ref().map_or(0, record_key));
        let slot = self.journal.put(name, 0, |out| (directory.clone(), time).encode(out));
        match directory {
            Some(directory) => drop(self.directories.insert(directory, (time, slot))),
            None => self.others = Some((time, slot)),
        }
    }

    fn evict_older_half(&mut self) {
        let mut all: Vec<SystemTime> = self.directories.values().map(|(time, _)| *time).collect();
        let half = all.len() / 2;
        let (_, median, _) = all.select_nth_unstable(half);
        let last = *median;
        self.set(None, self.others.as_ref().map_or(last, |(time, _)| last.max(*time)));
        self.directories.retain(|_, (time, _)| *time > last);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn directory(at: u64) -> Path {
        format!("/lake/{at}/").parse().expect("valid path")
    }

    fn time(at: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(at)
    }

    #[test]
    fn time_changes_only_with_its_directory() {
        let times = DirectoryTimes::default();
        assert_eq!(times.get(&directory(0)), None);
        for at in 1..10_000 {
            times.touch(&directory(at), time(at));
        }
        assert_eq!(times.get(&directory(0)), None);
        assert!((1..10_000).all(|at| times.get(&directory(at)) == Some(time(at))));
    }

    #[test]
    fn times_are_monotonic_and_table_is_bounded() {
        let times = DirectoryTimes::default();
        for at in 0..TIMES_MAX as u64 + 10 {
            times.touch(&directory(at), time(at));
            assert_eq!(times.get(&directory(at)), Some(time(at)));
        }
        assert!(times.get(&directory(7)) >= Some(time(7)));
        assert!(times.0.read().expect("not poisoned").directories.len() <= TIMES_MAX);
    }
}
