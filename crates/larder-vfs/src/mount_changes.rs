// SPDX-License-Identifier: Apache-2.0
//! Invalidates what the kernel has cached of a mount that is changed or removed.
//!
//! The kernel drops the names that no program uses, if it supports pruning. For all other inodes it
//! has to ask for the attributes again.
//!
//! An inode belongs to the store in which it was looked up. If its mount is pointed elsewhere,
//! every call on it fails with `Stale`. The kernel then resolves the path again, which leads to the
//! new store unless it starts at a working directory or a descriptor in the old one.
//!
//! A mount can also change between two processes, so the journal records what the kernel's caches
//! were filled from.

use std::{cmp::Reverse, collections::HashMap, fmt::Debug, sync::Arc};

use larder_client::{MountChange, MountListener, MountRecord, directory};
use larder_core::{MountName, Result};
use larder_staging::{
    journal_field,
    mount_journal::{JournalField, Record, RecordKind, Slot},
};
use parking_lot::Mutex;

use crate::{
    inodes::{Inode, Link, ROOT},
    vfs::Vfs,
};

/// The mounts as the kernel may have cached them, including removed ones that it still refers to.
#[derive(Debug, Default)]
pub(crate) struct CachedMounts(Mutex<HashMap<MountName, (CachedMount, Slot)>>);

#[derive(Debug, PartialEq, Eq)]
struct CachedMount {
    name: MountName,
    location: String,
    /// The settings that affect attributes and TTLs.
    settings: Option<String>,
}

journal_field!(struct CachedMount { name, location, settings });

impl CachedMount {
    fn of(mount: &MountRecord) -> Self {
        let settings = Some(format!("{} {:?}", mount.is_writable, mount.freshness));
        Self { name: mount.name.clone(), location: mount.location_id(), settings }
    }
}

impl Vfs {
    /// Call this after each change of the mount table.
    pub fn refresh_mounts(&self) {
        let mut cached = self.cached_mounts.0.lock();
        if self.names.inodes.root().follow(&self.namespace.filesystem.mount_points()) {
            self.caches.kernel.expire_attributes(ROOT);
        }
        for current in self.namespace.filesystem.mounts().iter().map(CachedMount::of) {
            match cached.get(&current.name) {
                Some((known, _)) if *known == current => continue,
                Some((known, _)) => {
                    _ = self.invalidate(&current.name, known.location != current.location)
                }
                None => {}
            }
            cached.insert(current.name.clone(), self.record_mount(current));
        }
    }

    /// Restores the mounts of a previous process. Call [`Self::refresh_mounts`] next.
    pub(crate) fn restore_mounts(&self, records: Vec<Record>) -> Result<()> {
        for record in records {
            let mount: CachedMount = record.read()?;
            self.cached_mounts.0.lock().insert(mount.name.clone(), (mount, record.slot));
        }
        Ok(())
    }

    fn record_mount(&self, mount: CachedMount) -> (CachedMount, Slot) {
        let key = Inode::Directory(directory::root(mount.name.clone())).number();
        let slot = self.context.journal.put(RecordKind::Location, key, 0, |out| mount.encode(out));
        (mount, slot)
    }

    /// Expires the inodes of `mount`, and returns whether there are any.
    pub(crate) fn invalidate(&self, mount: &MountName, is_relocated: bool) -> bool {
        let key_length = |inode: &Inode| match inode {
            Inode::Directory(path) | Inode::File(path, _) => {
                (path.mount == *mount).then(|| path.key.as_str().len())
            }
            Inode::Root | Inode::Draft(_) => None,
        };
        let mut inodes: Vec<(u64, Arc<Inode>)> =
            self.names.inodes.find(|it| key_length(it).is_some());
        // A directory can be pruned only after its entries.
        inodes.sort_by_key(|(_, inode)| Reverse(key_length(inode)));
        let numbers: Vec<u64> = inodes.iter().map(|(number, _)| *number).collect();
        if is_relocated {
            let root = directory::root(mount.clone());
            numbers
                .iter()
                .rev()
                .for_each(|number| self.names.inodes.detach(*number, Link::Relocated));
            self.names.directories.forget_below(&root);
            if let Some(drafts) = &self.names.drafts {
                drafts.below(&root).iter().for_each(|(_, draft)| drafts.displace(draft));
            }
        }
        self.versions.apply_change(&directory::root(mount.clone()));
        numbers.iter().for_each(|number| _ = self.caches.kernel.expire_attributes(*number));
        self.caches.kernel.expire_attributes(ROOT);
        self.caches.prune(&numbers);
        self.names.write_probe.known.forget(mount);
        !numbers.is_empty()
    }
}

impl MountListener for Vfs {
    fn on_mount_change(&self, mount: &MountName, change: MountChange) {
        let is_removed = self.namespace.filesystem.mount(mount).is_err();
        if change == MountChange::Location && !is_removed {
            return self.refresh_mounts();
        }
        let mut cached = self.cached_mounts.0.lock();
        if !self.invalidate(mount, false) && is_removed {
            cached.remove(mount);
        }
    }
}
