// SPDX-License-Identifier: Apache-2.0
//! Invalidates what the kernel has cached of a mount that is changed or removed.
//!
//! The kernel drops the names that no program uses, if it supports pruning. For all other files it
//! has to ask for the attributes again. If the mount's location has changed, the answer is
//! `ESTALE`, which makes the kernel repeat the lookup.
//!
//! A mount can also change between two processes, so the journal records what the kernel's caches
//! were filled from.

use std::{
    cmp::Reverse,
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use larder_client::{MountChange, MountListener, MountRecord, directory};
use larder_core::{MountName, Result};
use larder_staging::{
    journal_field,
    mount_journal::{JournalField, Record, RecordKind, Slot},
};

use crate::{inode::Inode, vfs::Vfs};

/// Maximum number of inodes in one prune notification.
const PRUNE_BATCH: usize = 512;

/// The mounts as the kernel may have cached them.
#[derive(Debug, Default)]
pub(crate) struct CachedMounts(Mutex<HashMap<MountName, (CachedMount, Slot)>>);

#[derive(Debug, PartialEq, Eq)]
struct CachedMount {
    name: MountName,
    location: String,
    /// The settings that affect attributes and TTLs, or `None` if the caches must be expired.
    settings: Option<String>,
}

journal_field!(struct CachedMount { name, location, settings });

impl CachedMount {
    fn of(mount: &MountRecord) -> Self {
        let settings = Some(format!("{} {:?}", mount.is_writable, mount.freshness));
        Self { name: mount.name.clone(), location: mount.location_id(), settings }
    }

    fn write(self, vfs: &Vfs) -> (Self, Slot) {
        let key = Inode::Directory(directory::root(self.name.clone())).number();
        let slot = vfs.journal.put((RecordKind::Location, key), 0, |out| self.encode(out));
        (self, slot)
    }
}

impl CachedMounts {
    fn lock(&self) -> MutexGuard<'_, HashMap<MountName, (CachedMount, Slot)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Restores the mounts of a previous process, and marks the files of those that point elsewhere.
/// The kernel is told by [`refresh`], once the mount is served.
pub(crate) fn restore(vfs: &Vfs, records: Vec<Record>) -> Result<()> {
    for record in records {
        let mut entry: (CachedMount, _) = (record.read()?, record.slot);
        let current = vfs.namespace.filesystem().mount(&entry.0.name);
        if let Some(current) = current.ok().filter(|it| it.location_id() != entry.0.location) {
            mark_unmounted(vfs, &inodes_of(vfs, &current.name));
            entry = CachedMount { settings: None, ..CachedMount::of(&current) }.write(vfs);
        }
        vfs.cached_mounts.lock().insert(entry.0.name.clone(), entry);
    }
    Ok(())
}

/// Records the mounts that are new, and invalidates those that differ from their record.
fn refresh(vfs: &Vfs) {
    let mut cached = vfs.cached_mounts.lock();
    for current in vfs.namespace.filesystem().mounts().iter().map(CachedMount::of) {
        match cached.get(&current.name) {
            Some((known, _)) if *known == current => continue,
            Some((known, _)) if known.location == current.location => {
                invalidate(vfs, &current.name, MountChange::Settings);
            }
            Some(_) => invalidate(vfs, &current.name, MountChange::Location),
            None => {}
        }
        cached.insert(current.name.clone(), current.write(vfs));
    }
}

impl MountListener for Vfs {
    fn on_mount_change(&self, mount: &MountName, change: MountChange) {
        let mut cached = self.cached_mounts.lock();
        invalidate(self, mount, change);
        match self.namespace.filesystem().mount(mount) {
            Ok(current) => cached.insert(mount.clone(), CachedMount::of(&current).write(self)),
            Err(_) => cached.remove(mount),
        };
    }
}

impl Vfs {
    /// Call this after each change of the mount table.
    pub fn refresh_mounts(&self) {
        refresh(self);
    }

    /// Returns whether the file's mount was removed or pointed elsewhere since its last lookup.
    pub(crate) fn is_unmounted(&self, number: u64) -> bool {
        self.inodes.times(number).is_unmounted
    }
}

/// Returns the files and directories of `mount`, each before its parent.
fn inodes_of(vfs: &Vfs, mount: &MountName) -> Vec<(u64, Arc<Inode>)> {
    let key_length = |inode: &Inode| match inode {
        Inode::Directory(path) | Inode::File(path, _) => {
            (path.mount == *mount).then(|| path.key.as_str().len())
        }
        Inode::Root | Inode::Draft(_) => None,
    };
    let mut inodes = vfs.inodes.find(|inode| key_length(inode).is_some());
    // A directory can be pruned only after its entries.
    inodes.sort_by_key(|(_, inode)| Reverse(key_length(inode)));
    inodes
}

fn mark_unmounted(vfs: &Vfs, inodes: &[(u64, Arc<Inode>)]) {
    for (number, _) in inodes.iter().filter(|(_, inode)| matches!(**inode, Inode::File(..))) {
        // Another store may have other data under the same path and version.
        vfs.inodes.update_times(*number, |it| (it.is_unmounted, it.is_copied) = (true, true));
    }
}

fn invalidate(vfs: &Vfs, mount: &MountName, change: MountChange) {
    let inodes = inodes_of(vfs, mount);
    if change == MountChange::Location {
        mark_unmounted(vfs, &inodes);
    }
    let numbers: Vec<u64> = inodes.iter().map(|(number, _)| *number).collect();
    numbers.iter().for_each(|number| vfs.kernel.expire_attributes(*number));
    numbers.chunks(PRUNE_BATCH).for_each(|batch| vfs.kernel.prune(batch));
    vfs.write_permissions.forget(mount);
}
