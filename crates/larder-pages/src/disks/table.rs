// SPDX-License-Identifier: Apache-2.0
//! The table of cache directories. A directory keeps its index for the life of the process, so an
//! index in the catalogue never refers to a different directory.

use std::{ops::Index, path::Path, sync::OnceLock};

use parking_lot::{Mutex, MutexGuard};

use crate::{
    disks::{DIRECTORIES_MAX, disk::CacheDirectory},
    evict::LaneIndex,
};

/// An append-only table of cache directories.
#[derive(Debug)]
pub(crate) struct DirectoryTable {
    slots: Box<[OnceLock<CacheDirectory>]>,
    changing: Mutex<()>,
}

impl DirectoryTable {
    pub(crate) fn new() -> Self {
        let slots = std::iter::repeat_with(OnceLock::new).take(DIRECTORIES_MAX);
        Self { slots: slots.collect(), changing: Mutex::default() }
    }

    /// Appends a directory and returns its index, or `None` if the table is full.
    pub(crate) fn push(&self, directory: CacheDirectory) -> Option<LaneIndex> {
        let at = self.count();
        let slot = self.slots.get(usize::from(at))?;
        slot.set(directory).ok()?;
        Some(LaneIndex(at))
    }

    pub(crate) fn count(&self) -> u16 {
        u16::try_from(self.iter().count()).expect("the table has at most DIRECTORIES_MAX entries")
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &CacheDirectory> {
        self.slots.iter().map_while(OnceLock::get)
    }

    /// Unlocks all directories, so that other processes can use them.
    pub(crate) fn unlock(&self) {
        self.iter().for_each(CacheDirectory::unlock);
    }

    pub(crate) fn find(&self, path: &Path) -> Option<LaneIndex> {
        let full = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let wanted = full(path);
        let at = self.iter().position(|directory| full(&directory.path) == wanted)?;
        u16::try_from(at).ok().map(LaneIndex)
    }

    /// Takes the lock that serializes adding, draining and resuming directories.
    pub(crate) fn lock_changes(&self) -> MutexGuard<'_, ()> {
        self.changing.lock()
    }
}

impl Index<usize> for DirectoryTable {
    type Output = CacheDirectory;

    fn index(&self, at: usize) -> &CacheDirectory {
        self.slots[at].get().expect("a directory is added before its index is used")
    }
}
