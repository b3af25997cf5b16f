// SPDX-License-Identifier: Apache-2.0
//! The table of drafts, indexed by path.
//!
//! Locking: each lock is held only for a single lookup or update, that of the map first.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use larder_core::Path;
use parking_lot::{Mutex, RwLock};

use crate::{
    draft::Draft,
    mount_journal::Slot,
    phase::{Event, Phase},
    staging::Staging,
};

/// All drafts of a FUSE mount.
#[derive(Debug)]
pub struct Drafts {
    /// The directory that holds their data.
    pub staging: Arc<Staging>,
    by_path: RwLock<BTreeMap<Path, Arc<Draft>>>,
    /// The drafts whose name resolves to something else, but which are still uploaded to it.
    displaced: Mutex<Vec<Arc<Draft>>>,
}

impl Drafts {
    /// Returns whether no file is being written or waits for its upload. Blocks on the disk.
    pub fn is_idle(&self) -> bool {
        self.all().iter().all(|draft| !draft.is_active())
            && !self.has_unsaved_metadata()
            && self.staging.names.is_empty()
            && crate::staging::records_in(&self.staging.directory).next().is_none()
    }

    /// Returns whether a store lacks a change that has been acknowledged.
    pub fn has_acknowledged_changes(&self) -> bool {
        !self.staging.queues.with_acknowledged_changes().is_empty()
    }

    /// Creates an empty table.
    pub fn new(staging: Staging) -> Self {
        Self { staging: Arc::new(staging), by_path: RwLock::default(), displaced: Mutex::default() }
    }

    /// Returns the draft at `path`, unless it is retired.
    pub fn get(&self, path: &Path) -> Option<Arc<Draft>> {
        self.by_path.read().get(path).filter(|draft| !draft.is_retired()).cloned()
    }

    /// Returns the draft at `path` if it is retired but not yet removed.
    pub fn get_retired(&self, path: &Path) -> Option<Arc<Draft>> {
        self.by_path.read().get(path).filter(|draft| draft.is_retired()).cloned()
    }

    /// Inserts `draft` unless its path already has a live draft. Returns the draft now at that
    /// path, and `draft` itself if it was not inserted.
    pub fn get_or_insert(&self, draft: Draft) -> (Arc<Draft>, Option<Draft>) {
        let mut by_path = self.by_path.write();
        match by_path.entry(draft.path()) {
            Entry::Occupied(known) if !known.get().is_retired() => {
                (Arc::clone(known.get()), Some(draft))
            }
            Entry::Occupied(mut old) => {
                old.insert(journaled(draft));
                (Arc::clone(old.get()), None)
            }
            Entry::Vacant(vacant) => (Arc::clone(vacant.insert(journaled(draft))), None),
        }
    }

    /// Removes `draft` from the table, if it is still the one at its path.
    pub fn remove(&self, draft: &Arc<Draft>) {
        let mut by_path = self.by_path.write();
        let path = draft.path();
        if by_path.get(&path).is_some_and(|known| Arc::ptr_eq(known, draft)) {
            by_path.remove(&path);
        }
        self.displaced.lock().retain(|known| !Arc::ptr_eq(known, draft));
    }

    /// Frees the path of `draft` for another version or draft.
    pub fn displace(&self, draft: &Arc<Draft>) {
        let mut by_path = self.by_path.write();
        if let Entry::Occupied(known) = by_path.entry(draft.path())
            && Arc::ptr_eq(known.get(), draft)
        {
            draft.lock().phase.apply(Event::Displace);
            self.displaced.lock().push(known.remove());
        }
    }

    /// Gives a displaced draft that has just been saved its path back, unless another has it.
    pub fn reinstate(&self, draft: &Arc<Draft>) {
        let mut by_path = self.by_path.write();
        if draft.lock().phase == Phase::Displaced
            && let Entry::Vacant(vacant) = by_path.entry(draft.path())
        {
            draft.lock().phase.apply(Event::Reinstate);
            self.displaced.lock().retain(|known| !Arc::ptr_eq(known, draft));
            vacant.insert(Arc::clone(draft));
        }
    }

    /// Inserts a draft of a previous process. Of several with one path, an unsaved one gets it.
    pub(crate) fn restore_linked(&self, draft: &Arc<Draft>) {
        self.discard_superseded(draft);
        if !draft.is_linked() {
            return;
        }
        let known = self.get(&draft.path());
        if draft.lock().phase == Phase::Displaced || (known.is_some() && draft.is_saved()) {
            draft.lock().phase.apply(Event::Displace);
            return self.displaced.lock().push(Arc::clone(draft));
        }
        if let Some(known) = known {
            self.displace(&known);
        }
        self.insert(draft);
    }

    /// Of `draft` and the draft that has its path, discards the one that the other was being
    /// renamed over when a previous process ended.
    pub(crate) fn discard_superseded(&self, draft: &Draft) {
        match self.get(&draft.path()) {
            Some(known) if known.supersedes(draft) => draft.detach(),
            Some(known) if draft.supersedes(&known) => {
                self.remove(&known);
                known.detach();
            }
            _ => {}
        }
    }

    /// Moves `draft` from its `old` path to its current one, in one step for barriers.
    pub fn on_renamed(&self, draft: &Arc<Draft>, old: &Path) {
        let mut by_path = self.by_path.write();
        if by_path.get(old).is_some_and(|known| Arc::ptr_eq(known, draft)) {
            by_path.remove(old);
        }
        self.displaced.lock().retain(|known| !Arc::ptr_eq(known, draft));
        by_path.insert(draft.path(), Arc::clone(draft));
    }

    /// Inserts `draft` under its current path.
    pub fn insert(&self, draft: &Arc<Draft>) {
        self.by_path.write().insert(draft.path(), Arc::clone(draft));
    }

    /// Returns the drafts at any depth below `directory`, whose key is empty or ends with a slash.
    pub fn below(&self, directory: &Path) -> Vec<(Path, Arc<Draft>)> {
        let by_path = self.by_path.read();
        let following = by_path.range(directory..);
        let below = following.take_while(|(path, _)| {
            path.mount == directory.mount && path.key.as_str().starts_with(directory.key.as_str())
        });
        let below = below.filter(|(_, draft)| !draft.is_retired());
        below.map(|(path, draft)| (path.clone(), Arc::clone(draft))).collect()
    }

    /// Returns whether any draft without a writer still has permissions or times to save.
    pub fn has_unsaved_metadata(&self) -> bool {
        self.all().iter().any(|draft| draft.has_no_writer() && draft.has_only_metadata_changes())
    }

    /// Returns all drafts, including the displaced ones.
    pub fn all(&self) -> Vec<Arc<Draft>> {
        self.by_path.read().values().chain(&*self.displaced.lock()).cloned().collect()
    }
}

/// Starts to record `draft` in the mount journal.
fn journaled(draft: Draft) -> Arc<Draft> {
    draft.lock().slot = Some(Slot::default());
    Arc::new(draft)
}
