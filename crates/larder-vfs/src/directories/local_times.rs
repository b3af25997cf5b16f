// SPDX-License-Identifier: Apache-2.0
//! The times that this mount has given to directories, for as long as the store lacks them.
//!
//! Locking: one mutex guards the table, and is held only to read or update it in memory.

use std::{collections::BTreeMap, time::SystemTime};

use larder_core::{Path, Result};
use larder_staging::mount_journal::{JournalField, MountJournal, Record, RecordKind, Slot};
use parking_lot::Mutex;

use crate::inodes::Inode;
use crate::rename_locks::is_at_or_below;

/// Maximum number of times that are kept although they can't be saved.
const UNSAVED_MAX: usize = 1 << 16;

/// What is left to do about a time. The value is the counter of its journal record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Saving {
    /// Nothing, because the directory has no marker.
    Impossible = 0,
    /// An entry has changed, so the marker is updated if there is one.
    IfMarked = 1,
    /// A program has set the time, so it replaces even a later one.
    Always = 2,
}

/// The last change to a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LocalTime {
    pub(super) time: SystemTime,
    pub(super) saving: Saving,
    /// Tells this change from a later one at the same time.
    sequence: u64,
}

impl LocalTime {
    /// Returns a time that is saved at once, and so is not in the table.
    pub(super) fn set_by_program(time: SystemTime) -> Self {
        Self { time, saving: Saving::Always, sequence: 0 }
    }
}

#[derive(Debug, Default)]
pub(super) struct LocalTimes(Mutex<TimeTable>);

#[derive(Debug, Default)]
struct TimeTable {
    journal: MountJournal,
    directories: BTreeMap<Path, (LocalTime, Slot)>,
    changes: u64,
}

impl LocalTimes {
    pub(super) fn new(journal: MountJournal) -> Self {
        Self(Mutex::new(TimeTable { journal, ..TimeTable::default() }))
    }

    /// Restores the times of a previous process, and returns the directories that must be saved.
    pub(super) fn restore(&self, records: Vec<Record>) -> Result<Vec<Path>> {
        let mut table = self.0.lock();
        let mut pending = Vec::new();
        for record in records {
            let (Some(directory), time): (Option<Path>, _) = record.read()? else { continue };
            let saving = match record.slot.counter() {
                0 => Saving::Impossible,
                1 => Saving::IfMarked,
                _ => Saving::Always,
            };
            pending.extend((saving != Saving::Impossible).then(|| directory.clone()));
            table
                .directories
                .insert(directory, (LocalTime { time, saving, sequence: 0 }, record.slot));
        }
        Ok(pending)
    }

    pub(super) fn get(&self, directory: &Path) -> Option<LocalTime> {
        self.0.lock().directories.get(directory).map(|(local, _)| *local)
    }

    /// Records a change, and returns whether no earlier one is waiting to be saved.
    pub(super) fn set(&self, directory: &Path, time: SystemTime, saving: Saving) -> bool {
        let mut table = self.0.lock();
        let before =
            table.directories.get(directory).map_or(Saving::Impossible, |(local, _)| local.saving);
        table.changes += 1;
        if table.changes.is_multiple_of(UNSAVED_MAX as u64) && table.directories.len() > UNSAVED_MAX
        {
            table.directories.retain(|_, (local, _)| local.saving != Saving::Impossible);
        }
        let local = LocalTime { time, saving: saving.max(before), sequence: table.changes };
        let encode = |out: &mut Vec<u8>| (Some(directory.clone()), time).encode(out);
        let slot = table.journal.put(
            RecordKind::DirectoryTime,
            record_key(directory),
            local.saving as u64,
            encode,
        );
        table.directories.insert(directory.clone(), (local, slot));
        before == Saving::Impossible
    }

    /// Ends the attempt to save `saved` and calls `then`, unless the directory has changed again.
    /// The time is kept unless the store has it.
    pub(super) fn finish(
        &self,
        directory: &Path,
        saved: LocalTime,
        is_stored: bool,
        then: impl FnOnce(),
    ) {
        let mut table = self.0.lock();
        match table.directories.get_mut(directory) {
            Some((local, _)) if *local != saved => return,
            Some((local, slot)) if !is_stored => {
                local.saving = Saving::Impossible;
                slot.set_counter(Saving::Impossible as u64);
            }
            _ => drop(table.directories.remove(directory)),
        }
        then();
    }

    /// Returns the times at or below `directory`.
    pub(super) fn below(&self, directory: &Path) -> Vec<(Path, LocalTime)> {
        let table = self.0.lock();
        let below = table
            .directories
            .range(directory..)
            .take_while(|(path, _)| is_at_or_below(path, directory));
        below.map(|(path, (local, _))| (path.clone(), *local)).collect()
    }

    pub(super) fn remove(&self, directory: &Path) {
        self.0.lock().directories.remove(directory);
    }

    pub(super) fn is_any_pending(&self) -> bool {
        self.0.lock().directories.values().any(|(local, _)| local.saving != Saving::Impossible)
    }
}

/// Returns the key of the journal record that describes `directory`.
pub(super) fn record_key(directory: &Path) -> u64 {
    Inode::Directory(directory.clone()).number()
}
