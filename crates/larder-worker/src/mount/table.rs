// SPDX-License-Identifier: Apache-2.0
//! The worker's mount table.
//!
//! Cached metadata is bound to a store location, so a mount name that is pointed elsewhere does not
//! inherit the metadata.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU32, Ordering},
    },
};

use larder_core::{
    Clock, Error, FileContent, Metrics, MountName, Path, Result, SnapshotName, Timestamp,
};
use larder_protocol::wire::peer::PieceRequest;
use parking_lot::{Mutex, RwLock};

use super::{
    freshness_rules::FreshnessRules,
    state::{Mount, MountHistory, OpenedMount},
    streams::StreamController,
};

/// The worker's mounts by name. The set changes at run time.
#[derive(Debug)]
pub(crate) struct WorkerMounts {
    by_name: RwLock<BTreeMap<MountName, Arc<Mount>>>,
    /// Parallelism estimates by store address.
    streams: Mutex<HashMap<String, Arc<StreamController>>>,
    /// Number of mount histories begun so far, including removed ones.
    count: AtomicU32,
    /// When a peer last reported a change to a mount that this node did not share, as a
    /// [`Timestamp`]. The node may still have metadata of it, and may get the mount later.
    foreign_change: AtomicI64,
    pub(crate) freshness: Arc<FreshnessRules>,
    clock: Clock,
}

impl WorkerMounts {
    pub(crate) fn new(stores: Vec<OpenedMount>, metrics: &Metrics, clock: Clock) -> Self {
        let (by_name, streams, count, foreign_change, freshness) = Default::default();
        let mounts = Self { by_name, streams, count, foreign_change, freshness, clock };
        stores.into_iter().for_each(|store| mounts.add(store, usize::MAX, metrics));
        mounts
    }

    /// Adds a mount, replacing any mount with the same name. The new mount continues the history
    /// and the statistics of the old mount, unless the old mount is retired.
    ///
    /// The cache size advisor keeps read statistics in a fixed number of slots, given by
    /// `accounts`. Each added mount gets the next free slot, or shares the last slot if none is
    /// free.
    pub(crate) fn add(&self, store: OpenedMount, accounts: usize, metrics: &Metrics) {
        let name = store.record.name.clone();
        let streams = match store.storage.address() {
            Some(address) => {
                let mut streams = self.streams.lock();
                Arc::clone(streams.entry(address.to_owned()).or_default())
            }
            None => Arc::default(),
        };
        let (account, history) = match self.get(&name) {
            Ok(before) if !before.is_retired() => (before.account, Arc::clone(&before.history)),
            _ => {
                let number = self.count.fetch_add(1, Ordering::Relaxed);
                ((number as usize).min(accounts - 1), Arc::new(MountHistory::new(number)))
            }
        };
        let mount = Arc::new(Mount::new(
            store,
            account,
            history,
            streams,
            Arc::clone(&self.freshness),
            metrics,
            self.clock.clone(),
        ));
        self.by_name.write().insert(name, mount);
    }

    /// Removes a mount. Requests that already hold it finish.
    pub(crate) fn remove(&self, name: &MountName) {
        let removed = self.by_name.write().remove(name);
        if let Some(mount) = removed {
            mount.retire();
        }
    }

    pub(crate) fn get(&self, name: &MountName) -> Result<Arc<Mount>> {
        let mounts = self.by_name.read();
        let mount = mounts.get(name).cloned();
        mount.ok_or_else(|| Error::not_found(format!("mount '{name}' does not exist")))
    }

    pub(crate) fn record_foreign_change(&self, now: Timestamp) {
        self.foreign_change.fetch_max(now.0, Ordering::SeqCst);
    }

    pub(crate) fn last_foreign_change(&self) -> Timestamp {
        Timestamp(self.foreign_change.load(Ordering::SeqCst))
    }

    /// Returns a snapshot of all mounts.
    pub(crate) fn all(&self) -> impl Iterator<Item = Arc<Mount>> + use<> {
        self.by_name.read().values().cloned().collect::<Vec<_>>().into_iter()
    }

    /// Returns the named mount, or an error if it is read-only.
    pub(crate) fn writable_mount(&self, name: &MountName) -> Result<Arc<Mount>> {
        let mount = self.get(name)?;
        mount.record.check_writable()?;
        Ok(mount)
    }

    /// Returns the source mount of the snapshot called `name`, if `name` is a snapshot name.
    pub(crate) fn snapshot_source(&self, name: &MountName) -> Option<Arc<Mount>> {
        self.get(&MountName::new(SnapshotName::origin_in(name.as_str())?).ok()?).ok()
    }

    /// Returns `path` and its aliases: the paths in this node's other mounts that refer to data at
    /// or below it.
    pub(crate) fn aliases(&self, path: &Path) -> Vec<Path> {
        let Ok(own) = self.get(&path.mount) else { return vec![path.clone()] };
        let alias = |mount: Arc<Mount>| {
            Some(Path::new(mount.record.name.clone(), own.record.alias(&path.key, &mount.record)?))
        };
        self.all().filter_map(alias).collect()
    }

    /// Returns the content id and length of the file that a peer requests, after checking that the
    /// path refers to the same file on this node.
    pub(crate) fn content_of(&self, request: &PieceRequest) -> Result<FileContent> {
        let PieceRequest { path, file, version, length, range, .. } = request;
        let mount = self.get(&path.mount)?;
        if !mount.record.is_shared || mount.file_id(&path.key).to_string() != *file {
            return Err(Error::invalid(format!("{path} refers to a different file on this node")));
        }
        if range.is_empty() || range.end > *length {
            return Err(Error::invalid(format!(
                "range {range} of {path} is empty or out of bounds"
            )));
        }
        Ok(FileContent { id: mount.content_id(&path.key, version), length: *length })
    }
}
