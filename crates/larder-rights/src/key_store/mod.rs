// SPDX-License-Identifier: Apache-2.0
//! The named keys and purges of a cluster, as one replicated map.
//!
//! A key is an entry under its name (`record`, `keys`). A purge is an entry without a value under
//! its path, which starts with a slash (`purge`). The keys of the mount's users are entries too
//! (`users`). `larder_replication` stores, merges and distributes the entries; this module puts
//! them into effect.
//!
//! Locking: every change to a key is made with `records` locked, so that the two always agree.

mod keys;
mod membership;
mod purge;
mod record;
mod users;

use std::{
    collections::BTreeMap,
    fmt::Debug,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

pub use keys::{KeyChange, KeyChangeResult, KeyOperation, KeyReport};
use larder_async_trait::async_trait;
use larder_core::{Clock, Result};
use larder_replication::{
    Entry, Fingerprints, Record, Replica, ReplicatedMap, Replicator, decode_entries,
};
pub use membership::{ForgottenNode, KeyStoreCluster};
use parking_lot::Mutex;
pub use purge::{NodeReceipt, PurgeReceipt, PurgeResult};
pub(crate) use record::KeyRecord;
use record::KeyRecords;
use serde_json::{Value, json};

use crate::AccessControl;

/// The name under which keys and purges are replicated.
const MAP: &str = "register";
/// The interval between checks for purges that arrived by anti-entropy.
const PURGE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Cache quotas in bytes, by key name.
/// Each says whether it is for the whole cluster.
pub type CacheQuotas = BTreeMap<String, (u64, bool)>;

/// The data cached on this node, to which the key store applies purges and quotas.
#[async_trait]
pub trait PurgeTarget: Debug + Send + Sync {
    /// Durably removes a file and everything below it, so that a crash can't restore it.
    async fn purge(&self, path: &str) -> Result<PurgeResult>;

    /// Finishes all preceding purges with a single cleanup pass, whose cost is proportional to the
    /// cache size. Returns a message for each location that may still hold purged data.
    async fn finish_purges(&self) -> Vec<String>;

    /// Sets the cache quotas of the keys.
    fn set_quotas(&self, quotas: CacheQuotas);
}

/// This node's replica of the named keys and purges.
#[derive(Debug)]
pub struct ReplicatedKeyStore {
    map: Arc<ReplicatedMap>,
    replicator: Arc<Replicator>,
    /// The id of this node.
    node: String,
    clock: Clock,
    rights: Arc<AccessControl>,
    /// The keys in `map`, parsed. Never held across I/O.
    records: Mutex<KeyRecords>,
    purging: tokio::sync::Mutex<purge::RecentPurges>,
    purge_target: OnceLock<Arc<dyn PurgeTarget>>,
    cluster: OnceLock<Arc<dyn KeyStoreCluster>>,
}

impl ReplicatedKeyStore {
    /// Opens the key store, loading `file` if it exists, and registers it with `replicator`.
    ///
    /// Fails if the file exists but can't be read.
    pub fn open(file: PathBuf, node: String, replicator: &Arc<Replicator>) -> Result<Arc<Self>> {
        let clock = replicator.clock().clone();
        let this = Arc::new(Self {
            map: ReplicatedMap::open(MAP, file, clock.clone())?,
            replicator: Arc::clone(replicator),
            node,
            rights: Arc::new(AccessControl::new(clock.clone())),
            clock,
            records: Mutex::default(),
            purging: Default::default(),
            purge_target: OnceLock::new(),
            cluster: OnceLock::new(),
        });
        this.put_into_effect(&mut this.records.lock(), this.map.snapshot().iter());
        replicator.register(&this);
        Ok(this)
    }

    /// Returns the key names in a key store file, without modifying the file. Returns `None` if it
    /// exists but can't be read.
    pub fn key_names(file: &std::path::Path) -> Option<Vec<String>> {
        let map = ReplicatedMap::inspect(file)?;
        let present = map.iter().filter(|(_, entry)| entry.value.is_some());
        Some(present.map(|(name, _)| name.clone()).collect())
    }

    /// Returns the access control state, which reflects every key change.
    pub fn rights(&self) -> &Arc<AccessControl> {
        &self.rights
    }

    /// Returns the cache quotas of the keys.
    pub fn quotas(&self) -> CacheQuotas {
        cache_quotas(&self.records.lock())
    }

    /// Sets the target of purges and quotas. Call it once, before any change.
    pub fn set_purge_target(&self, target: Arc<dyn PurgeTarget>) {
        self.purge_target.get_or_init(|| target);
    }

    /// Fetches and applies the changes that this node missed while it was down.
    ///
    /// Fails if a pending purge fails.
    pub async fn catch_up(&self) -> Result<()> {
        self.fetch_changes().await;
        let users = self.publish_users()?;
        if !users.is_empty() {
            for node in self.replicator.confirm(MAP, &users, None).await.unconfirmed() {
                tracing::warn!(node, "a node has not confirmed the change of fuse.users yet");
            }
        }
        let done = self.run_pending_purges().await;
        if self.pending_purges().is_empty() { Ok(()) } else { done }
    }

    /// Fetches the keys and purges of the other nodes. Returns whether any node has answered.
    pub async fn fetch_changes(&self) -> bool {
        self.replicator.catch_up(MAP, self.saved_peer_addresses()).await
    }

    /// Runs the purges that arrive by anti-entropy, until the future is dropped.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.clock.tick(PURGE_CHECK_INTERVAL).await;
            self.record_peer_addresses();
            if let Err(error) = self.publish_users() {
                tracing::debug!(%error, "failed to share fuse.users");
            }
            if let Err(error) = self.run_pending_purges().await {
                tracing::debug!(%error, "failed to run pending purges or save the key store");
            }
        }
    }

    /// Merges entries into the map, and puts the newer ones into effect.
    fn apply(&self, records: &mut KeyRecords, entries: Vec<(String, Arc<Entry>)>) {
        let merged = self.map.merge(entries);
        if !merged.is_empty() {
            self.put_into_effect(records, merged.iter().map(|(name, entry)| (name, entry)));
        }
    }

    fn put_into_effect<'a>(
        &self,
        records: &mut KeyRecords,
        entries: impl Iterator<Item = (&'a String, &'a Arc<Entry>)>,
    ) {
        let previous = cache_quotas(records);
        for (name, entry) in entries.filter(|(name, _)| !name.starts_with(users::PREFIX)) {
            records.remove(name);
            match entry.parse() {
                Some(key) => drop(records.insert(name.clone(), Arc::new(key))),
                None if entry.value.is_some() => {
                    tracing::warn!(name, "cannot parse a key, so it is refused; upgrade this node");
                }
                None => {}
            }
        }
        let quotas = cache_quotas(records);
        if let Some(target) = self.purge_target.get().filter(|_| quotas != previous) {
            target.set_quotas(quotas);
        }
        let keys = records.iter().map(|(name, key)| (name.as_str(), key));
        self.rights.set(keys);
        self.rights.set_cluster_users(users::assignments(&self.map.snapshot()));
    }
}

#[async_trait]
impl Replica for ReplicatedKeyStore {
    fn name(&self) -> &'static str {
        MAP
    }

    fn fingerprints(&self) -> Fingerprints {
        self.map.fingerprints()
    }

    fn digest(&self) -> u64 {
        self.map.digest()
    }

    fn export(&self, key: &str) -> Vec<Record> {
        self.map.export(key)
    }

    fn import(&self, records: Vec<Record>) -> Result<()> {
        let (mut entries, result) = decode_entries(records);
        let now = self.clock.now();
        entries.retain(|(name, entry)| !purge::has_expired(name, entry, now));
        let mut records = self.records.lock();
        let map = self.map.snapshot();
        for (name, entry) in &mut entries {
            let Some(own) = map.get(name) else { continue };
            if let Some(key) = record::without_revoked(own, entry) {
                let mut merged = (*map).clone();
                merged.merge(name, Arc::clone(entry));
                *entry = record::next_entry(&merged, name, Some(&key), now)?;
            }
        }
        drop(map);
        self.apply(&mut records, entries);
        result
    }

    async fn save(&self) -> Result<()> {
        self.map.save().await
    }

    async fn commit(&self, receipt: Option<&str>) -> Result<Value> {
        self.record_peer_addresses();
        match receipt {
            Some(path) => Ok(json!(self.receipt(path).await?)),
            None => self.map.commit(None).await,
        }
    }
}

fn cache_quotas(records: &KeyRecords) -> CacheQuotas {
    let quota = |name: &String, key: &KeyRecord| {
        Some((name.clone(), (key.limits.cache_bytes?.get(), key.limits.is_share)))
    };
    records.iter().filter_map(|(name, key)| quota(name, key)).collect()
}
