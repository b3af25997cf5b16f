// SPDX-License-Identifier: Apache-2.0
//! The mount table: the only writer of the worker's and the client's mounts.
//!
//! Each source edits its own part under one lock, and the table is derived from all parts. A
//! defined mount hides a bucket of the same name, and both hide a snapshot. A snapshot follows the
//! settings of its origin, and is unmounted when the origin is removed or points elsewhere.

use std::{collections::BTreeMap, sync::Arc};

use larder_client::{Filesystem, MountRecord};
use larder_core::{Freshness, MountName, SnapshotName, StoreKind};
use larder_ufs::mount::StoreView;
use larder_worker::{OpenedMount, Worker};
use parking_lot::Mutex;

/// Open stores by mount name. A store that is reopened is a new `Arc`.
pub(crate) type Stores = BTreeMap<MountName, Arc<OpenedMount>>;

/// Is called with the mounts after each change. Returns a warning if the FUSE mount cannot be
/// written to although a mount is writable.
pub type TableObserver = Box<dyn FnMut(&[MountRecord]) -> Option<String> + Send>;

/// The mounts that this node serves.
pub(crate) struct MountTable {
    pub(crate) worker: Arc<Worker>,
    pub(crate) filesystem: Arc<Filesystem>,
    parts: Mutex<Parts>,
}

#[derive(Default)]
struct Parts {
    defined: Stores,
    buckets: Stores,
    snapshots: BTreeMap<MountName, SnapshotMount>,
    /// What the worker and the client have.
    installed: Stores,
    /// Whether shared mounts revalidate on every open, whatever their settings say.
    always_revalidates: bool,
    observer: Option<TableObserver>,
    /// What the observer last returned.
    write_warning: Option<String>,
}

struct SnapshotMount {
    origin: Arc<OpenedMount>,
    view: StoreView,
    mount: Arc<OpenedMount>,
}

impl MountTable {
    /// Takes over the mounts `defined`, with which the worker and the client were opened.
    pub(crate) fn new(worker: Arc<Worker>, filesystem: Arc<Filesystem>, defined: Stores) -> Self {
        let parts = Parts { installed: defined.clone(), defined, ..Parts::default() };
        Self { worker, filesystem, parts: Mutex::new(parts) }
    }

    /// Replaces the mounts that have a definition of their own. Blocks on the disk.
    pub(crate) fn set_defined(&self, defined: Stores) {
        self.update(|parts| parts.defined = defined);
    }

    /// Replaces the mounts of `*`. Blocks on the disk.
    pub(crate) fn set_buckets(&self, buckets: Stores) {
        self.update(|parts| parts.buckets = buckets);
    }

    /// Overrides the freshness of all shared mounts with `always`, or ends that. Blocks.
    pub(crate) fn set_always_revalidates(&self, is_on: bool) {
        self.update(|parts| parts.always_revalidates = is_on);
    }

    /// Mounts a snapshot as `view` of the store of `origin`, or unmounts it.
    pub(crate) fn set_snapshot(
        &self,
        name: &SnapshotName,
        origin: &MountRecord,
        view: Option<StoreView>,
    ) {
        self.update(|parts| {
            let name = name.mount_name();
            let current = parts.installed.get(&origin.name);
            let current = current.filter(|it| it.record.location_id() == origin.location_id());
            match current.zip(view) {
                Some((origin, view)) => {
                    parts.snapshots.insert(name.clone(), SnapshotMount::new(name, origin, view))
                }
                None => parts.snapshots.remove(name),
            };
        });
    }

    /// Returns whether `name` has a definition of its own.
    pub(crate) fn is_defined(&self, name: &MountName) -> bool {
        self.parts.lock().defined.contains_key(name)
    }

    /// Sets the observer, and calls it for the current mounts. Blocks.
    pub(crate) fn set_observer(&self, observer: TableObserver) {
        let mut parts = self.parts.lock();
        parts.observer = Some(observer);
        parts.notify(&self.filesystem.mounts());
    }

    /// Returns why programs cannot write through the FUSE mount, if they should be able to.
    pub(crate) fn write_warning(&self) -> Option<String> {
        self.parts.lock().write_warning.clone()
    }

    fn update(&self, edit: impl FnOnce(&mut Parts)) {
        let mut parts = self.parts.lock();
        edit(&mut parts);
        let wanted = parts.resolve();
        let is_installed = |store: &Arc<OpenedMount>| {
            parts.installed.get(&store.record.name).is_some_and(|it| Arc::ptr_eq(it, store))
        };
        let new = wanted.values().filter(|store| !is_installed(store));
        // The worker has a mount for at least as long as the client lists it.
        self.worker.mount(new.map(|store| OpenedMount::clone(store)).collect());
        self.filesystem.set_mounts(wanted.values().map(|store| store.record.clone()).collect());
        for gone in parts.installed.keys().filter(|name| !wanted.contains_key(*name)) {
            self.worker.unmount(gone);
        }
        parts.installed = wanted;
        parts.notify(&self.filesystem.mounts());
    }
}

impl Parts {
    fn notify(&mut self, mounts: &[MountRecord]) {
        let warning = self.observer.as_mut().and_then(|observer| observer(mounts));
        if let Some(warning) = warning.as_ref().filter(|_| self.write_warning.is_none()) {
            tracing::warn!("{warning}");
        }
        self.write_warning = warning;
    }

    /// Brings the snapshots up to date with their origins, and returns all mounts.
    fn resolve(&mut self) -> Stores {
        let mut all = self.buckets.clone();
        all.extend(self.defined.clone());
        self.snapshots.retain(|name, snapshot| {
            let before = &snapshot.origin.record;
            let origin = all.get(&before.name).filter(|_| !all.contains_key(name));
            match origin.filter(|it| it.record.location_id() == before.location_id()) {
                Some(origin) if Arc::ptr_eq(origin, &snapshot.origin) => {}
                Some(origin) => {
                    *snapshot = SnapshotMount::new(name, origin, Arc::clone(&snapshot.view));
                }
                None => return false,
            }
            true
        });
        for store in all.values_mut().filter(|it| self.always_revalidates && it.record.is_shared) {
            Arc::make_mut(store).record.freshness = Freshness::Always;
        }
        all.extend(self.snapshots.iter().map(|(name, it)| (name.clone(), Arc::clone(&it.mount))));
        all
    }
}

impl SnapshotMount {
    /// The snapshot's mount has the same location as `origin`, so the two share cached pages.
    fn new(name: &MountName, origin: &Arc<OpenedMount>, view: StoreView) -> Self {
        let record = MountRecord {
            name: name.clone(),
            kind: StoreKind::Snapshot,
            bucket: None,
            freshness: Freshness::Immutable,
            is_freshness_chosen: true,
            is_writable: false,
            store_decides: None,
            ..origin.record.clone()
        };
        let storage = origin.storage.with_view(Arc::clone(&view));
        Self { origin: Arc::clone(origin), view, mount: Arc::new(OpenedMount { record, storage }) }
    }
}
