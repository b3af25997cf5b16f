// SPDX-License-Identifier: Apache-2.0
//! Decides which definition of each mount applies, and keeps the mount table in step with the
//! decision.
//!
//! A node serves the cluster's mounts and those of its own configuration. If both have a name, the
//! configuration wins.
//!
//! A source records its definitions and calls [`MountRegistry::reconcile`], which is idempotent. A
//! definition that cannot be applied is reported as a problem, and tried again.
//!
//! Locking: `changing` serializes changes and is held across awaits. `state` is held only briefly,
//! so that listing the mounts never waits for a store.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::FutureExt;
use larder_client::{Filesystem, MountRecord, directory};
use larder_cluster::MountPeers;
use larder_core::{Error, Key, MountName, Path, Result, TaskKind};
use larder_replication::{ReplicatedMap, Replicator};
use larder_ufs::mount::StoreContext;
use larder_worker::{OpenedMount, Worker};
use parking_lot::Mutex;
use tokio::task::block_in_place;

use crate::{
    NodeSettings, ProbeResult, Rejection,
    buckets::{AllBuckets, FirstListing},
    definition::{Definition, Definitions, OpenedDefinition, StoreOpener},
    saved::{self, SavedMount, mount_key},
    table::{MountTable, Stores, TableObserver},
};

/// Interval between attempts to apply a definition that has a problem.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The mounts with which the worker and the client are opened.
pub struct InitialMounts {
    opener: Arc<StoreOpener>,
    map: Arc<ReplicatedMap>,
    state: RegistryState,
}

/// The components that serve mounts. The registry becomes the only writer of their mounts.
pub struct MountUsers {
    /// The worker, opened with [`InitialMounts::stores`].
    pub worker: Arc<Worker>,
    /// The client, opened with the records of those stores.
    pub filesystem: Arc<Filesystem>,
    /// What a change must not strand.
    pub work: Arc<dyn UnfinishedWork>,
}

/// The work that keeps a mount from being removed or pointed elsewhere.
pub trait UnfinishedWork: Send + Sync {
    /// Returns the id of a job that has not ended and works in `mount`.
    fn job_in(&self, mount: &MountRecord) -> Option<String>;

    /// Returns a file of the directory's own mount in `directory` that is being written or waits
    /// for its upload. Blocks.
    fn pending_file(&self, directory: &Path) -> Option<Path>;
}

/// The definitions of this node's mounts, from all sources.
#[derive(derive_more::Debug)]
#[debug("MountRegistry")]
pub struct MountRegistry {
    pub(crate) table: Arc<MountTable>,
    pub(crate) opener: Arc<StoreOpener>,
    pub(crate) map: Arc<ReplicatedMap>,
    pub(crate) replicator: Arc<Replicator>,
    /// The other nodes, once this one has joined a cluster.
    pub(crate) nodes: OnceLock<Arc<dyn MountPeers>>,
    pub(crate) changing: tokio::sync::Mutex<()>,
    pub(crate) publishing: tokio::sync::Mutex<()>,
    work: Arc<dyn UnfinishedWork>,
    buckets: Arc<AllBuckets>,
    pub(crate) state: Mutex<RegistryState>,
}

#[derive(Default)]
pub(crate) struct RegistryState {
    /// The mounts of the file and the flags.
    pub(crate) configured: Definitions,
    /// Whether the node has started, and has published its configuration for the first time.
    pub(crate) has_started: bool,
    /// The definitions in effect.
    pub(crate) active: BTreeMap<String, OpenedDefinition>,
    /// Why the definition that should apply to a name is not in effect.
    pub(crate) problems: BTreeMap<String, String>,
}

impl InitialMounts {
    /// Opens the stores of the configuration and of the saved mounts, without waiting for a store
    /// or another node.
    ///
    /// Fails if a configured mount is invalid, or the saved mounts are unreadable.
    pub fn open(
        node: NodeSettings,
        configured: Vec<Definition>,
        seams: StoreContext,
    ) -> Result<Self> {
        let map = saved::open(&node.state, seams.clock.clone())?;
        // A node without mounts only joins, and one outside of a cluster changes nothing in it.
        if configured.is_empty() || !node.is_clustered {
            crate::publish::release(&map);
        }
        let opener = Arc::new(StoreOpener { node, seams });
        let configured = Definition::by_name(configured);
        let mut state = RegistryState { configured, ..RegistryState::default() };
        for (name, definition) in state.wanted(&map, &opener.node) {
            // `MountRegistry::start` begins to follow the buckets of `*`.
            match definition.and_then(|it| opener.open(&it)) {
                Ok(opened) if opened.store.is_some() => drop(state.active.insert(name, opened)),
                Err(error) if state.configured.contains_key(&name) => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        Ok(Self { opener, map, state })
    }

    /// Returns all stores.
    pub fn stores(&self) -> Vec<OpenedMount> {
        stores_of(&self.state.active).values().map(|store| OpenedMount::clone(store)).collect()
    }

    /// Returns the stores of the file and the flags. Only they can make startup fail, because the
    /// others can be repaired only while the node runs.
    pub fn configured_stores(&self) -> Vec<OpenedMount> {
        let mut stores = self.stores();
        stores.retain(|store| self.state.configured.contains_key(store.record.name.as_str()));
        stores
    }
}

impl MountRegistry {
    /// Takes over the mounts, and has `replicator` keep them in step with the other nodes.
    pub fn new(
        initial: InitialMounts,
        users: MountUsers,
        replicator: &Arc<Replicator>,
    ) -> Arc<Self> {
        let InitialMounts { opener, map, state } = initial;
        let MountUsers { worker, filesystem, work } = users;
        let table = Arc::new(MountTable::new(worker, filesystem, stores_of(&state.active)));
        let registry = Arc::new(Self {
            buckets: AllBuckets::new(&table, &opener),
            table,
            opener,
            map,
            replicator: Arc::clone(replicator),
            nodes: OnceLock::new(),
            changing: tokio::sync::Mutex::default(),
            publishing: tokio::sync::Mutex::default(),
            work,
            state: Mutex::new(state),
        });
        let weak = Arc::downgrade(&registry);
        registry.map.set_applier(move || {
            let registry = weak.upgrade();
            Box::pin(async move {
                let registry = registry.ok_or_else(|| Error::unavailable("shutting down"))?;
                // The sender asks for the problems of the one mount that it changed.
                registry.reconcile().await;
                Ok(())
            })
        });
        replicator.register(&registry.map);
        registry
    }

    /// Mounts the buckets of `*`, and probes the stores that the configuration does not name.
    ///
    /// Fails if the configuration has a `*` whose buckets cannot be listed, and `rejection` is
    /// fatal.
    pub async fn start(&self, rejection: Rejection) -> Result<()> {
        let _changing = self.changing.lock().await;
        let all = self.state.lock().wanted(&self.map, self.node()).remove("*");
        if let Some(Ok(opened)) = all.map(|it| self.opener.open(&it?)) {
            let listed = self.buckets.follow(&opened.definition.mount, FirstListing::AtStart).await;
            if rejection == Rejection::Fatal && self.state.lock().configured.contains_key("*") {
                listed?;
            } else if let Err(error) = listed {
                tracing::warn!(%error, "ListBuckets failed; using the cached list");
            }
            self.state.lock().active.insert("*".to_owned(), opened);
        }
        for opened in self.state.lock().active.values() {
            self.probe_in_background(opened);
        }
        Ok(())
    }

    /// Calls `observer` now and after each change of the mount table. Blocks.
    pub fn set_observer(&self, observer: TableObserver) {
        self.table.set_observer(observer);
    }

    /// Applies the changes of other nodes and retries problems. Never returns.
    pub async fn run(self: Arc<Self>) {
        let mut changes = self.map.changes();
        loop {
            changes.borrow_and_update();
            self.reconcile().await;
            loop {
                if self
                    .filesystem()
                    .clock()
                    .timeout(RETRY_INTERVAL, changes.changed())
                    .await
                    .is_some()
                {
                    break;
                }
                if !self.state.lock().problems.is_empty() {
                    break;
                }
            }
        }
    }

    /// Makes the mount table match the definitions.
    pub(crate) async fn reconcile(&self) {
        let _changing = self.changing.lock().await;
        self.reconcile_locked().boxed().await;
    }

    /// Like [`Self::reconcile`], for a caller that holds `changing`. Describes each change.
    pub(crate) async fn reconcile_locked(&self) -> Vec<String> {
        let mut wanted = self.state.lock().wanted(&self.map, self.node());
        let mut active = self.state.lock().active.clone();
        let names: BTreeSet<String> = wanted.keys().chain(active.keys()).cloned().collect();
        let mut problems = BTreeMap::new();
        let mut changes = Vec::new();
        let mut changed = Vec::new();
        for name in names {
            let (after, problem) = self.next(&name, active.get(&name), wanted.remove(&name));
            problems.extend(problem.map(|error| (name.clone(), error.to_string())));
            if let Some(change) = describe_change(active.get(&name), after.as_ref()) {
                changes.push(format!("mount {name}: {change}"));
                changed.push(name.clone());
            }
            match after {
                Some(after) => active.insert(name, after),
                None => active.remove(&name),
            };
        }
        if !changed.is_empty() {
            block_in_place(|| self.table.set_defined(stores_of(&active)));
        }
        if changed.iter().any(|name| name == "*") {
            self.follow_buckets(active.get("*")).await;
        }
        changed.iter().filter_map(|it| active.get(it)).for_each(|it| self.probe_in_background(it));
        changes.iter().for_each(|change| tracing::info!("{change}"));
        if changed.iter().filter_map(|it| active.get(it)).any(|it| it.definition.mount.writable) {
            changes.extend(self.table.write_warning());
        }
        let mut state = self.state.lock();
        for (mount, why) in
            problems.iter().filter(|(mount, why)| state.problems.get(*mount) != Some(*why))
        {
            tracing::warn!(mount, why, "cannot apply a mount's definition; will retry");
        }
        (state.active, state.problems) = (active, problems);
        changes
    }

    /// Returns the definition that is in effect next, and why it is not the `wanted` one.
    fn next(
        &self,
        name: &str,
        before: Option<&OpenedDefinition>,
        wanted: Option<Result<Definition>>,
    ) -> (Option<OpenedDefinition>, Option<Error>) {
        let wanted = match wanted.transpose() {
            Ok(wanted) => wanted,
            Err(error) => return (None, Some(error)),
        };
        if let Some((before, definition)) = before.zip(wanted.clone())
            && before.definition.values == definition.values
        {
            return (Some(OpenedDefinition { definition, store: before.store.clone() }), None);
        }
        // A job would go on in the other store, where it might remove files.
        let tested = wanted.as_ref().and_then(|it| self.opener.open_for_test(it).ok());
        if let Err(job) = self.check_no_job(&self.moves(name, tested.as_ref())) {
            return (before.cloned(), Some(job));
        }
        if let Err(upload) = self.check_no_upload(wanted.as_ref().and(self.hidden_by(name))) {
            return (before.cloned(), Some(upload));
        }
        match wanted.as_ref().map(|it| self.opener.open(it)).transpose() {
            Ok(after) => (after, None),
            Err(error) => {
                // Keep serving the previous definition only if it shows the same files.
                let differs = before.zip(wanted).map(|(it, new)| it.definition.differences(&new));
                let moves = differs.iter().flatten().any(|it| it == "uri" || it == "endpoint");
                (before.filter(|_| !moves).cloned(), Some(error))
            }
        }
    }

    /// Fails if replacing the definition of `name` with `after` would strand a job or an upload.
    pub(crate) fn check_unused(&self, name: &str, after: Option<&OpenedDefinition>) -> Result<()> {
        let moves = self.moves(name, after);
        self.check_no_job(&moves)?;
        let stays_writable = after.is_some_and(|it| it.definition.mount.writable);
        let mounts = if stays_writable { moves } else { self.mounts_of(name) };
        self.check_no_upload(mounts.into_iter().map(|it| directory::root(it.name)))?;
        self.check_no_upload(after.and_then(|_| self.hidden_by(name)))
    }

    /// Returns the name in an outer mount that a new mount called `name` would hide.
    fn hidden_by(&self, name: &str) -> Option<Path> {
        let points = self.filesystem().mount_points();
        let path = points.resolve(&MountName::new(name).ok()?.directory()).ok()?;
        let key = Key::new(path.key.as_str().strip_suffix('/')?).ok()?;
        Some(Path::new(path.mount, key))
    }

    fn check_no_upload(&self, directories: impl IntoIterator<Item = Path>) -> Result<()> {
        let pending = |it: Path| block_in_place(|| self.work.pending_file(&it));
        match directories.into_iter().find_map(pending) {
            Some(path) => Err(Error::not_empty(format!(
                "{path} is being written or waits for its upload; let that finish (see `larder \
                 status --verbose`)"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the mounts that lose their files if the definition of `name` becomes `after`.
    fn moves(&self, name: &str, after: Option<&OpenedDefinition>) -> Vec<MountRecord> {
        let mut mounts = self.mounts_of(name);
        let all = self.state.lock().active.get("*").filter(|_| name == "*").map(|it| it.location());
        let after = after.map(OpenedDefinition::location);
        mounts.retain(|it| after != Some(all.clone().unwrap_or_else(|| it.location_id())));
        mounts
    }

    /// Returns the mount called `name`, or the buckets if that is `*`.
    pub(crate) fn mounts_of(&self, name: &str) -> Vec<MountRecord> {
        let mounts = self.filesystem().mounts();
        let state = self.state.lock();
        let is_meant = |it: &&MountRecord| match name {
            "*" => it.snapshot_name().is_none() && !state.active.contains_key(it.name.as_str()),
            name => it.name.as_str() == name,
        };
        mounts.iter().filter(is_meant).cloned().collect()
    }

    fn check_no_job(&self, mounts: &[MountRecord]) -> Result<()> {
        match mounts.iter().find_map(|it| Some((self.work.job_in(it)?, &it.name))) {
            Some((id, name)) => Err(Error::not_empty(format!(
                "job {id} works in {name}; wait for it, or run `larder jobs stop {id}`"
            ))),
            None => Ok(()),
        }
    }

    async fn follow_buckets(&self, all: Option<&OpenedDefinition>) {
        let Some(all) = all else { return self.buckets.unmount().await };
        if let Err(error) = self.buckets.follow(&all.definition.mount, FirstListing::OnChange).await
        {
            tracing::warn!(%error, "ListBuckets failed");
        }
    }

    /// Shows in the log and the status if a store does not work with this node's credentials.
    /// Configured stores are probed at startup and on reload.
    fn probe_in_background(&self, opened: &OpenedDefinition) {
        let Some(store) = opened.store.as_ref().filter(|_| !opened.definition.is_configured())
        else {
            return;
        };
        let opened = opened.clone();
        let mount = store.record.name.clone();
        let worker = Arc::downgrade(&self.table.worker);
        TaskKind::Probe.spawn(async move {
            if let ProbeResult::Unavailable(why) | ProbeResult::Rejected(why) = opened.probe().await
                && let Some(worker) = worker.upgrade()
            {
                tracing::warn!(%mount, %why, "cannot list the store; cached data remains readable");
                worker.record_store_error(&mount, &Error::unavailable(why.to_string()));
            }
        });
    }

    /// Returns why each definition that should apply is not in effect, by mount name.
    pub fn problems(&self) -> BTreeMap<String, String> {
        self.state.lock().problems.clone()
    }

    /// Returns why programs cannot write through the FUSE mount, if they should be able to. Blocks.
    pub fn write_warning(&self) -> Option<String> {
        self.table.write_warning()
    }

    /// Returns the cluster's definition of `name`.
    pub(crate) fn saved(&self, name: &str) -> Option<SavedMount> {
        SavedMount::of(self.map.snapshot().get(&mount_key(name))?, self.node().is_clustered)
    }

    /// Returns all of the cluster's definitions.
    pub(crate) fn all_saved(&self) -> BTreeMap<String, SavedMount> {
        saved::mounts_in(&self.map.snapshot(), self.node().is_clustered)
    }

    pub(crate) fn node(&self) -> &NodeSettings {
        &self.opener.node
    }

    pub(crate) fn filesystem(&self) -> &Filesystem {
        &self.table.filesystem
    }
}

impl RegistryState {
    /// Returns the definition that should apply to each name.
    fn wanted(
        &self,
        map: &ReplicatedMap,
        node: &NodeSettings,
    ) -> BTreeMap<String, Result<Definition>> {
        let saved = saved::mounts_in(&map.snapshot(), node.is_clustered).into_iter();
        let saved = saved.map(|(name, it)| (name, Definition::parse(it.values, it.origin)));
        let configured = self.configured.iter().map(|(name, it)| (name.clone(), Ok(it.clone())));
        saved.chain(configured).collect()
    }
}

fn stores_of(active: &BTreeMap<String, OpenedDefinition>) -> Stores {
    let stores = active.values().filter_map(|opened| opened.store.clone());
    stores.map(|store| (store.record.name.clone(), store)).collect()
}

fn describe_change(
    before: Option<&OpenedDefinition>,
    after: Option<&OpenedDefinition>,
) -> Option<String> {
    match (before, after) {
        (None, None) => None,
        (None, Some(_)) => Some("added".to_owned()),
        (Some(_), None) => Some("removed".to_owned()),
        (Some(before), Some(after)) => {
            let settings = before.definition.differences(&after.definition);
            (!settings.is_empty()).then(|| format!("changed ({})", settings.join(", ")))
        }
    }
}
