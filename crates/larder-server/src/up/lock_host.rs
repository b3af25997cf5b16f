// SPDX-License-Identifier: Apache-2.0
//! Gives `larder-coordination` its stores and peers. The register bypasses all caches.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures::TryStreamExt;
use larder_async_trait::async_trait;
use larder_client::{
    ConditionalWrite, Filesystem, MountRecord, Presence, WriteCondition, WriteMethod,
};
use larder_cluster::{Cluster, ClusterKey};
use larder_coordination::{Domain, LockHost, LockService, Roster, StoredObject};
use larder_core::{
    Cause, Error, ErrorKind, Key, Random, RangeSpec, Result, RetryPolicy, StoreKind, Version,
    path::SNAPSHOTS,
};
use larder_protocol::{member::WorkerId, wire::peer::Peers};
use larder_ufs::{
    Condition, ReadOutcome,
    mount::{MountedStore, PreconditionKind},
};
use larder_worker::Worker;
use parking_lot::Mutex;

use super::components::ServerComponents;

const TEST_RETRIES: RetryPolicy =
    RetryPolicy::exponential(Duration::from_millis(200), Duration::from_secs(2))
        .with_retries_max(4);
/// How many of the most recently used registers stay reachable without a mount.
const REACHED_MAX: usize = 1_000;

#[derive(Debug)]
struct NodeLockHost {
    cluster: Arc<Cluster>,
    worker: Arc<Worker>,
    filesystem: Arc<Filesystem>,
    service: Weak<LockService>,
    /// The file name of this cluster's registers.
    register: String,
    /// Where each register was last reached, so that its locks outlive the removal of that mount.
    last_reached: Mutex<Vec<(Domain, LockDirectory)>>,
    /// The endpoints and roots that have passed the test of conditional writes. Held during a test,
    /// because all of a node's tests use one scratch name.
    tested: tokio::sync::Mutex<BTreeSet<(Option<String>, String)>>,
}

/// The directory of a store that holds a register.
#[derive(Debug, Clone)]
struct LockDirectory {
    store: MountedStore,
    kind: StoreKind,
    prefix: String,
}

impl LockDirectory {
    fn key(&self, name: &str) -> Result<Key> {
        Key::new(&format!("{}{name}", self.prefix))
    }
}

/// Shares the node's locks with its cluster. Clusters that use one bucket can't reach each other,
/// so each key has its own register.
pub(super) fn connect(
    components: &ServerComponents,
    cluster: &Arc<Cluster>,
    key: Option<&ClusterKey>,
) {
    let ServerComponents { worker, filesystem, locks, .. } = components.clone();
    let name = key.map_or_else(|| "keyless".to_owned(), |it| hex::encode(&it.derive("locks")[..8]));
    let clock = filesystem.clock().clone();
    let host = NodeLockHost {
        cluster: Arc::clone(cluster),
        worker,
        filesystem,
        service: Arc::downgrade(&locks),
        register: name,
        last_reached: Mutex::default(),
        tested: tokio::sync::Mutex::default(),
    };
    locks.connect(Arc::new(host), clock, Random::new());
}

impl NodeLockHost {
    fn key_of(&self, directory: &LockDirectory, object: StoredObject) -> Result<Key> {
        match object {
            StoredObject::Register => directory.key(&self.register),
            StoredObject::Witness => directory.key(&format!("{}-witness", self.register)),
        }
    }

    /// Tests whether an object store enforces conditional writes, and leaves no object behind.
    async fn can_swap(&self, domain: &Domain, directory: &LockDirectory) -> Result<bool> {
        let place = (domain.endpoint.clone(), domain.root.clone());
        let mut tested = self.tested.lock().await;
        let clock = self.filesystem.clock();
        // A register shows that another node has tested the store.
        let register = || self.read(domain, StoredObject::Register);
        if tested.contains(&place) || TEST_RETRIES.retry(clock, register).await?.is_some() {
            return Ok(true);
        }
        let scratch = directory.key(&format!("{:016x}-probe", self.node()))?;
        let test = || Cause::Lock.scope(directory.store.can_swap(&scratch));
        // One test can fail by chance, for example if a tool deletes the scratch object meanwhile.
        let can_swap = match TEST_RETRIES.retry(clock, test).await {
            Ok(false) => TEST_RETRIES.retry(clock, test).await,
            decided => decided,
        };
        if let Err(error) = Cause::Lock.scope(directory.store.foreground().delete(&scratch)).await {
            tracing::debug!(%error, %scratch, "cannot remove a scratch object");
        }
        if matches!(can_swap, Ok(true)) && tested.len() < REACHED_MAX {
            tested.insert(place);
        }
        can_swap
    }

    fn directory(&self, domain: &Domain) -> Result<LockDirectory> {
        let mounts = self.filesystem.mounts();
        let mut candidates =
            mounts.iter().filter(|it| it.name == domain.mount.name).chain(mounts.iter());
        let mut last_reached = self.last_reached.lock();
        if let Some(directory) = candidates.find_map(|it| self.directory_in(it, domain)) {
            last_reached.retain(|(known, _)| known != domain);
            last_reached.truncate(REACHED_MAX);
            last_reached.insert(0, (domain.clone(), directory));
        }
        let found = last_reached.iter().find(|(known, _)| known == domain);
        found.map(|(_, directory)| directory.clone()).ok_or_else(|| {
            let mount = &domain.mount.name;
            Error::stale(format!("mount {mount} was removed or points to another store"))
        })
    }

    fn directory_in(&self, mount: &MountRecord, domain: &Domain) -> Option<LockDirectory> {
        if !mount.is_writable || mount.endpoint != domain.endpoint {
            return None;
        }
        let below = domain.root.strip_prefix(&Domain::root_of(&mount.uri))?;
        let store = self.worker.storage(&mount.name).ok()?;
        Some(LockDirectory { store, kind: mount.kind, prefix: format!("{below}{SNAPSHOTS}locks/") })
    }
}

#[async_trait]
impl LockHost for NodeLockHost {
    fn node(&self) -> u64 {
        self.cluster.local_node().0
    }

    fn roster(&self) -> Roster {
        let is_isolated = self.cluster.is_isolated();
        let members = self.cluster.others().into_iter().chain(self.cluster.absent());
        Roster { nodes: members.map(|WorkerId(id)| id).collect(), is_isolated }
    }

    fn presences(&self) -> BTreeMap<u64, Presence> {
        self.cluster
            .presences()
            .into_iter()
            .map(|(WorkerId(id), presence)| (id, presence))
            .collect()
    }

    fn nodes_behind(&self) -> Vec<u64> {
        self.worker.peers_behind().into_iter().map(|WorkerId(id)| id).collect()
    }

    async fn expire_cache(&self) {
        self.worker.distrust_shared_mounts().await;
    }

    async fn obstacle(&self, domain: &Domain) -> Result<Option<String>> {
        let directory = self.directory(domain)?;
        let can_share =
            directory.kind == StoreKind::Objects && self.can_swap(domain, &directory).await?;
        let obstacle = "its store is not an object store that enforces conditional writes";
        Ok((!can_share).then(|| obstacle.to_owned()))
    }

    async fn read(
        &self,
        domain: &Domain,
        object: StoredObject,
    ) -> Result<Option<(Bytes, Version)>> {
        let directory = self.directory(domain)?;
        let key = self.key_of(&directory, object)?;
        let store = directory.store.foreground();
        match Cause::Lock.scope(store.read(&key, RangeSpec::All, &Condition::None)).await {
            Ok(ReadOutcome::Content(found)) => {
                let chunks: Vec<Bytes> = found.body.try_collect().await?;
                Ok(Some((chunks.concat().into(), found.status.version)))
            }
            Ok(_) => Err(Error::corrupt(format!("{key} is empty; remove it"))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn write(
        &self,
        domain: &Domain,
        object: StoredObject,
        content: Bytes,
        expected: Option<Version>,
    ) -> Result<bool> {
        let directory = self.directory(domain)?;
        let key = self.key_of(&directory, object)?;
        Cause::Lock.scope(directory.store.swap(&key, content, expected.as_ref())).await
    }

    async fn remove(&self, domain: &Domain, object: StoredObject) -> Result<()> {
        let directory = self.directory(domain)?;
        let key = self.key_of(&directory, object)?;
        Cause::Lock.scope(directory.store.foreground().delete(&key)).await
    }

    async fn enforces(&self, write: ConditionalWrite<'_>) -> bool {
        let ConditionalWrite { path, method, condition } = write;
        let Ok(store) = self.worker.storage(&path.mount) else { return true };
        if self.filesystem.kind(&path.mount) != StoreKind::Objects {
            // A file system creates a name atomically, but can't compare a version.
            return condition == WriteCondition::Absent;
        }
        let kind = match (method, condition) {
            (WriteMethod::Upload, WriteCondition::Absent) => {
                PreconditionKind::for_create(path.key.as_str(), 0)
            }
            (WriteMethod::Upload, WriteCondition::Version) => PreconditionKind::PutVersion,
            (WriteMethod::Copy, WriteCondition::Absent) => PreconditionKind::CopyAbsent,
            (WriteMethod::Copy, WriteCondition::Version) => PreconditionKind::CopyVersion,
            (WriteMethod::Completion, WriteCondition::Absent) => PreconditionKind::CompleteAbsent,
            (WriteMethod::Completion, WriteCondition::Version) => PreconditionKind::CompleteVersion,
        };
        store.enforces(kind).await == Some(true)
    }

    async fn call(&self, node: u64, message: Bytes) -> Result<Bytes> {
        match self.service.upgrade().filter(|_| node == self.node()) {
            Some(service) => Ok(service.serve(message).await),
            None => self.cluster.send_lock_message(WorkerId(node), message).await,
        }
    }
}
