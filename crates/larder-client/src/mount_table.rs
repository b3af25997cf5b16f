// SPDX-License-Identifier: Apache-2.0
//! The client's view of the mounts, which the process's mount table publishes. Snapshots are added
//! on demand, when their name is first used.

use std::{
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use larder_core::{Error, FileId, Listeners, MountName, MountPoints, Path, Result, SnapshotName};
use larder_protocol::mounts::MountRecord;
use parking_lot::RwLock;

use crate::{discover::SnapshotDiscoverer, recall::KnownQueues};

/// A change to an existing mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountChange {
    /// The mount has other settings, or other mounts inside it, but the same store.
    Settings,
    /// The mount was removed, or its name refers to another location.
    Location,
}

/// A listener for mounts that are reconfigured or removed.
pub trait MountListener: Send + Sync {
    /// Called for each affected mount, after the mount table has been updated.
    fn on_mount_change(&self, mount: &MountName, change: MountChange);
}

/// The mounts that front ends can use.
#[derive(derive_more::Debug)]
#[debug("MountTable({mounts:?})")]
pub(crate) struct MountTable {
    /// Ordered by name.
    mounts: RwLock<Arc<[MountRecord]>>,
    points: RwLock<Arc<MountPoints>>,
    /// Spares requests the lock of `points` while all names are plain.
    is_nested: AtomicBool,
    discoverer: OnceLock<Weak<dyn SnapshotDiscoverer>>,
    pub(crate) queues: KnownQueues,
    /// Counts the changes to existing mounts.
    revision: AtomicU64,
    listeners: Listeners<dyn MountListener>,
}

impl MountTable {
    pub(crate) fn new(mounts: Vec<MountRecord>) -> Arc<Self> {
        let mounts = ordered(mounts);
        let points = MountRecord::points(&mounts);
        Arc::new(Self {
            mounts: RwLock::new(mounts),
            is_nested: points.is_nested().into(),
            points: RwLock::new(points.into()),
            discoverer: OnceLock::new(),
            queues: KnownQueues::default(),
            revision: AtomicU64::new(0),
            listeners: Listeners::default(),
        })
    }

    /// Every mount, ordered by name.
    pub(crate) fn mounts(&self) -> Arc<[MountRecord]> {
        Arc::clone(&self.mounts.read())
    }

    /// Replaces the set of mounts. The new mounts must already be registered with the worker.
    pub(crate) fn set_mounts(&self, mounts: Vec<MountRecord>) {
        let before = self.mounts();
        let after = ordered(mounts);
        let points = Arc::new(MountRecord::points(&after));
        let inside = |points: &MountPoints, it: &MountRecord| points.below(&it.name.directory());
        // Each mount is hidden in the outer one for at least as long as it is listed.
        self.is_nested.fetch_or(points.is_nested(), Ordering::SeqCst);
        let mut mounts = self.mounts.write();
        let former = std::mem::replace(&mut *self.points.write(), Arc::clone(&points));
        *mounts = Arc::clone(&after);
        drop(mounts);
        self.is_nested.store(points.is_nested(), Ordering::SeqCst);
        for old in before.iter() {
            let change = match after.binary_search_by(|new| new.name.cmp(&old.name)) {
                Ok(at) if after[at] == *old && inside(&former, old) == inside(&points, old) => {
                    continue;
                }
                Ok(at) if after[at].location_id() == old.location_id() => MountChange::Settings,
                Ok(_) | Err(_) => MountChange::Location,
            };
            self.revision.fetch_add(1, Ordering::SeqCst);
            self.listeners.for_each(|listener| listener.on_mount_change(&old.name, change));
        }
    }

    pub(crate) fn points(&self) -> Arc<MountPoints> {
        Arc::clone(&self.points.read())
    }

    /// Returns the mount points, unless the first directory of every path is its mount.
    pub(crate) fn nested_points(&self) -> Option<Arc<MountPoints>> {
        self.is_nested.load(Ordering::SeqCst).then(|| self.points())
    }

    /// Mounts the snapshots that the path `text` leads into.
    pub(crate) async fn discover_path(&self, text: &str) -> Result<()> {
        for snapshot in self.points().possible_snapshots(text) {
            self.discover(snapshot.mount_name().as_str()).await?;
        }
        Ok(())
    }

    pub(crate) fn add_listener(&self, listener: &Arc<dyn MountListener>) {
        self.listeners.add(listener);
    }

    /// Returns a number that changes whenever a mount is changed or removed.
    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Ordering::SeqCst)
    }

    /// Returns the mount with this name.
    pub(crate) fn mount(&self, name: &MountName) -> Result<MountRecord> {
        self.with_mount(name, MountRecord::clone)
    }

    /// Returns how long a successful authorization is cached, if the mount delegates authorization
    /// to its store.
    pub(crate) fn delegated_auth_ttl(&self, name: &str) -> Option<Duration> {
        let mounts = self.mounts.read();
        mounts[mounts.binary_search_by(|record| record.name.as_str().cmp(name)).ok()?].store_decides
    }

    /// Calls `inspect` on the mount with this name, without cloning it.
    pub(crate) fn with_mount<T>(
        &self,
        name: &MountName,
        inspect: impl FnOnce(&MountRecord) -> T,
    ) -> Result<T> {
        let mounts = self.mounts.read();
        let found = mounts.binary_search_by(|record| record.name.cmp(name));
        found.map(|at| inspect(&mounts[at])).map_err(|_| {
            let names: Vec<&str> = mounts.iter().map(|record| record.name.as_str()).collect();
            Error::not_found(match names.is_empty() {
                true => format!("there is no mount '{name}'; add one with `larder mount add`"),
                false => format!("there is no mount '{name}'; mounted: {}", names.join(", ")),
            })
        })
    }

    pub(crate) fn file_id(&self, path: &Path) -> Result<FileId> {
        self.with_mount(&path.mount, |mount| mount.file_id(&path.key))
    }

    /// Sets the snapshot discoverer. Only the first call has an effect.
    pub(crate) fn set_discoverer(&self, discoverer: Weak<dyn SnapshotDiscoverer>) {
        self.discoverer.get_or_init(|| discoverer);
    }

    /// Mounts `name` if it is a snapshot that is not mounted yet. Call this before looking up a
    /// mount.
    pub(crate) async fn discover(&self, name: &str) -> Result<()> {
        if SnapshotName::origin_in(name).is_some()
            && let Ok(name) = MountName::new(name)
            && self.with_mount(&name, |_| ()).is_err()
            && let Ok(name) = SnapshotName::parse(&name)
            && let Some(discoverer) = self.discoverer.get().and_then(Weak::upgrade)
        {
            discoverer.discover(name).await?;
        }
        Ok(())
    }
}

/// Sorts mounts by name, keeping the last of any duplicates.
fn ordered(mut mounts: Vec<MountRecord>) -> Arc<[MountRecord]> {
    // The sort is stable, so reversing first makes the last duplicate win.
    mounts.reverse();
    mounts.sort_by(|one, other| one.name.cmp(&other.name));
    mounts.dedup_by(|later, kept| later.name == kept.name);
    mounts.into()
}
