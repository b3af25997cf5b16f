// SPDX-License-Identifier: Apache-2.0
//! The directories that have lost their last entry, and whose marker the store has refused.
//!
//! Such a directory is gone from the store. This mount still shows it for a second, so that
//! `rm -r` can finish in a store that is full or only permits removals.
//!
//! Locking: one mutex guards the set of directories, and is never held across an await.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use larder_core::{Path, Result};
use larder_staging::mount_journal::{JournalField, MountJournal, Record, RecordKind, Slot};
use parking_lot::Mutex;

use super::local_times::record_key;
use crate::rename_locks::is_at_or_below;

/// The directories that exist only on this mount.
#[derive(Debug)]
pub(crate) struct EmptiedDirectories {
    journal: MountJournal,
    directories: Mutex<BTreeMap<Path, Slot>>,
}

impl EmptiedDirectories {
    pub(crate) fn new(journal: MountJournal) -> Self {
        Self { journal, directories: Mutex::default() }
    }

    /// Restores and returns the directories that a previous process tracked.
    pub(crate) fn restore(&self, records: Vec<Record>) -> Result<Vec<Path>> {
        let mut known = self.directories.lock();
        for record in records {
            known.insert(record.read()?, record.slot);
        }
        Ok(known.keys().cloned().collect())
    }

    pub(crate) fn insert(&self, directory: &Path) {
        let mut known = self.directories.lock();
        let Entry::Vacant(vacant) = known.entry(directory.clone()) else { return };
        vacant.insert(self.journal.put(
            RecordKind::EmptiedDirectory,
            record_key(directory),
            0,
            |out| directory.encode(out),
        ));
    }

    pub(crate) fn retain(&self, keep: impl Fn(&Path) -> bool) {
        self.directories.lock().retain(|directory, _| keep(directory));
    }

    /// Returns whether `directory` or one of its descendants is tracked.
    pub(crate) fn contains_at_or_below(&self, directory: &Path) -> bool {
        let known = self.directories.lock();
        known.range(directory..).next().is_some_and(|(first, _)| is_at_or_below(first, directory))
    }

    pub(crate) fn contains(&self, directory: &Path) -> bool {
        self.directories.lock().contains_key(directory)
    }

    pub(crate) fn remove(&self, directory: &Path) {
        self.directories.lock().remove(directory);
    }

    /// Returns the names of the children of `directory` that are tracked or have a tracked
    /// descendant.
    pub(crate) fn child_names(&self, directory: &Path) -> BTreeSet<String> {
        let known = self.directories.lock();
        let following = known.range(directory..).map(|(path, _)| path);
        let below = following.take_while(|path| is_at_or_below(path, directory));
        let name = |path: &Path| {
            let rest = &path.key.as_str()[directory.key.as_str().len()..];
            rest.split_once('/').map(|(name, _)| name.to_owned())
        };
        below.filter_map(name).collect()
    }
}
