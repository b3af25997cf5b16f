// SPDX-License-Identifier: Apache-2.0
//! The pinned tables, as a replicated map.
//!
//! An entry only names a snapshot. Each node resolves it to files by itself, from metadata that the
//! cluster has cached, and has its worker pin those that it owns. A released table keeps its entry,
//! so that a restarting node knows where to look for pages that are still marked as pinned.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::FutureExt;
use larder_client::{Caller, Filesystem, FrontEndKind, Grant, Principal};
use larder_core::{Error, Key, Path, Result};
use larder_protocol::{
    member::WorkerId,
    wire::table::{PinnedTables, TableFile},
};
use larder_replication::{Edit, Replica, ReplicatedMap, Replicator};
use larder_tables::{Snapshot, SnapshotRef, TableReader};
use serde::{Deserialize, Serialize};
use serde_json::json;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

/// The name of the map, and of its file in the state directory.
const MAP: &str = "pins";
/// How often to check whether the members of the cluster, and so the owners of files, have changed.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long to wait before a table that could not be read is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The value of an entry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct TablePin {
    directory: Path,
    /// The location id of the directory's mount.
    location: String,
    /// The only node that the pin applies to, if the mount is not shared.
    node: Option<WorkerId>,
    /// `None` if the table was released.
    snapshot: Option<SnapshotRef>,
    /// A hash of the snapshot's files. A table that is created again repeats its versions.
    digest: u64,
}

/// The pins that this node has applied.
#[derive(Debug, Default)]
struct AppliedPins {
    tables: BTreeMap<String, AppliedPin>,
    /// The directories that the worker has yet to reclassify.
    changed: BTreeSet<Path>,
}

#[derive(Debug)]
struct AppliedPin {
    pin: TablePin,
    files: Arc<[TableFile]>,
    /// When to resolve the snapshot again, after a failure.
    retry_at: Option<Duration>,
}

/// This node's copy of the pinned tables.
#[derive(Debug)]
pub(crate) struct TablePins {
    id: WorkerId,
    map: Arc<ReplicatedMap>,
    filesystem: Arc<Filesystem>,
    replicator: OnceLock<Arc<Replicator>>,
    applied: tokio::sync::Mutex<AppliedPins>,
}

impl TablePins {
    pub(crate) fn open(
        id: WorkerId,
        state: &std::path::Path,
        filesystem: &Arc<Filesystem>,
    ) -> Result<Arc<Self>> {
        let map = ReplicatedMap::open(MAP, state.join(MAP), filesystem.clock().clone())?;
        let (filesystem, replicator) = (Arc::clone(filesystem), OnceLock::new());
        let this = Arc::new(Self { id, map, filesystem, replicator, applied: Default::default() });
        let weak = Arc::downgrade(&this);
        this.map.set_applier(move || {
            let this = weak.upgrade();
            let stopping = || Error::unavailable("the node is stopping");
            async move { this.ok_or_else(stopping)?.apply().await }.boxed()
        });
        Ok(this)
    }

    pub(crate) fn replicate(&self, replicator: &Arc<Replicator>) {
        self.replicator.get_or_init(|| Arc::clone(replicator));
        replicator.register(&self.map);
    }

    /// Pins the files of a snapshot, in place of those of an earlier one.
    pub(crate) async fn pin(&self, snapshot: &Snapshot) -> Result<()> {
        let mount = self.filesystem.mount(&snapshot.directory.mount)?;
        let files = files_of(snapshot);
        let mut digest = Xxh3::new();
        files.iter().for_each(|file| digest.update(file.path.key.as_str().as_bytes()));
        let pin = TablePin {
            directory: snapshot.directory.clone(),
            location: mount.location_id(),
            node: (!mount.is_shared).then_some(self.id),
            snapshot: Some(snapshot.reference.clone()),
            digest: digest.digest(),
        };
        // The key is a hash, so that a tombstone holds no name.
        let key = json!([pin.directory, pin.location, pin.node]).to_string();
        let key = format!("{:032x}", xxh3_128(key.as_bytes()));
        {
            let mut applied = self.applied.lock().await;
            if self.pins().get(&key) == Some(&pin) {
                return Ok(());
            }
            self.map.edit(&key, Edit::Put(json!(pin)))?;
            applied.insert(key.clone(), AppliedPin { pin, files, retry_at: None });
        }
        self.confirm(&[key]).await
    }

    /// Releases the tables whose directories match. Their files stay cached until they are evicted.
    pub(crate) async fn release(&self, is_match: impl Fn(&Path) -> bool) -> Result<()> {
        let mut keys = Vec::new();
        for (key, pin) in self.pins() {
            if pin.snapshot.is_some() && is_match(&pin.directory) {
                self.map.edit(&key, Edit::Put(json!(TablePin { snapshot: None, ..pin })))?;
                keys.push(key);
            }
        }
        if keys.is_empty() { Ok(()) } else { self.confirm(&keys).await }
    }

    /// Removes the entries that name anything at or below `path`.
    pub(crate) async fn purge(&self, path: &Path) -> Result<()> {
        for (key, pin) in self.pins() {
            if path.covers(&pin.directory) || pin.snapshot.is_some_and(|it| path.covers(&it.path)) {
                self.map.edit(&key, Edit::Remove)?;
            }
        }
        self.map.save().await
    }

    /// Keeps the worker's pins in line with the map and with `peers`, until the future is dropped.
    pub(crate) async fn run(&self, peers: impl Fn() -> Vec<WorkerId>) {
        let (mut changes, mut applied_with) = (self.map.changes(), None);
        loop {
            if let Err(error) = self.apply().await {
                tracing::warn!(%error, "failed to apply the pins of tables");
            }
            // Wait after reading the members, so that the ring has followed them.
            let members = Some(peers());
            if self.filesystem.clock().timeout(POLL_INTERVAL, changes.changed()).await.is_some() {
                continue;
            }
            if std::mem::replace(&mut applied_with, members) != applied_with {
                let AppliedPins { tables, changed } = &mut *self.applied.lock().await;
                changed.extend(tables.values().flat_map(AppliedPin::directories));
            }
        }
    }

    /// Saves and applies entries here and on the reachable peers. The others catch up later.
    async fn confirm(&self, keys: &[String]) -> Result<()> {
        match self.replicator.get() {
            Some(replicator) => replicator.confirm(MAP, keys, None).await.local.map(drop),
            None => self.map.commit(None).await.map(drop),
        }
    }

    /// Returns the entries that apply to this node.
    fn pins(&self) -> BTreeMap<String, TablePin> {
        let applies = |pin: &TablePin| {
            let mount = self.filesystem.mount(&pin.directory.mount);
            pin.node.is_none_or(|node| node == self.id)
                && mount.is_ok_and(|mount| mount.location_id() == pin.location)
        };
        let entries = self.map.snapshot();
        let pins = entries.iter().filter_map(|(key, entry)| Some((key.clone(), entry.parse()?)));
        pins.filter(|(_, pin)| applies(pin)).collect()
    }

    async fn apply(&self) -> Result<()> {
        let mut applied = self.applied.lock().await;
        let (pins, now) = (self.pins(), self.filesystem.clock().elapsed());
        let AppliedPins { tables, changed } = &mut *applied;
        let removed = tables.extract_if(.., |key, _| !pins.contains_key(key));
        changed.extend(removed.flat_map(|(_, it)| it.directories()));
        for (key, pin) in pins {
            let known = applied.tables.get(&key);
            if known.is_some_and(|it| it.pin == pin && it.retry_at.is_none_or(|at| now < at)) {
                continue;
            }
            let before = known.map(|it| Arc::clone(&it.files)).unwrap_or_default();
            match self.resolve(&pin).await {
                Ok(files) => applied.insert(key, AppliedPin { pin, files, retry_at: None }),
                Err(error) => {
                    tracing::warn!(table = %pin.directory, %error, "failed to read a pinned table");
                    let retry_at = Some(now + RETRY_DELAY);
                    applied.tables.insert(key, AppliedPin { pin, files: before, retry_at });
                }
            }
        }
        if applied.changed.is_empty() {
            return Ok(());
        }
        let pinned = applied.tables.values().filter(|it| it.pin.snapshot.is_some());
        let tables = pinned.map(|it| (it.pin.directory.clone(), Arc::clone(&it.files))).collect();
        let pinned = PinnedTables { tables, changed: applied.changed.iter().cloned().collect() };
        let filesystem = Arc::clone(&self.filesystem);
        let set = tokio::task::spawn_blocking(move || filesystem.set_pinned_tables(pinned)).await;
        set.map_err(|error| Error::internal("pinning tables panicked").with_source(error))??;
        applied.changed.clear();
        Ok(())
    }

    /// Returns the files of a pin's snapshot, or of the table's latest if that one has expired.
    async fn resolve(&self, pin: &TablePin) -> Result<Arc<[TableFile]>> {
        let Some(wanted) = &pin.snapshot else { return Ok(Arc::default()) };
        let caller = Caller::new(FrontEndKind::Control, Principal::User(u32::MAX));
        let reader = TableReader::new(Arc::clone(&self.filesystem), Grant::deferred(caller));
        let latest = SnapshotRef { path: pin.directory.clone(), delta_version: None, ..*wanted };
        match reader.snapshot(wanted).await {
            Err(error) if !error.is_transient() => Ok(files_of(&reader.snapshot(&latest).await?)),
            found => Ok(files_of(&found?)),
        }
    }
}

impl AppliedPins {
    fn insert(&mut self, key: String, applied: AppliedPin) {
        self.changed.extend(applied.directories());
        let before = self.tables.insert(key, applied);
        self.changed.extend(before.iter().flat_map(AppliedPin::directories));
    }
}

impl AppliedPin {
    /// Returns the table's directory, and those of its files that are elsewhere.
    fn directories(&self) -> BTreeSet<Path> {
        let outside = self.files.iter().filter(|file| !self.pin.directory.covers(&file.path));
        let parents = outside.filter_map(|TableFile { path, .. }| {
            let parent = path.key.as_str().rsplit_once('/').map_or("", |(parent, _)| parent);
            Some(Path::new(path.mount.clone(), Key::new(parent).ok()?))
        });
        parents.chain([self.pin.directory.clone()]).collect()
    }
}

fn files_of(snapshot: &Snapshot) -> Arc<[TableFile]> {
    snapshot.whole_files.iter().chain(&snapshot.parquet_files).cloned().collect()
}
