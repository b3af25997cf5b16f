// SPDX-License-Identifier: Apache-2.0
//! Cluster-wide purges. Each node runs a purge once, as soon as it learns of the purge, and reports
//! what it removed.

use std::collections::{BTreeMap, VecDeque};

use larder_core::{Error, Path, Result, UnixMillis};
use larder_replication::{Edit, Entry, Peer, Replica};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{MAP, ReplicatedKeyStore};

/// How long a purge is retained for unreachable nodes, in milliseconds.
const PURGE_RETENTION_MS: i64 = 400 * 86_400_000;
/// The local field with the ids of the purges completed on this node, by path.
const PURGED: &str = "purged";

/// The results of recent purges on this node. They are retained because this node may run a purge
/// before another node asks for the result.
pub(super) type RecentPurges = VecDeque<(String, PurgeResult)>;
const RECENT_PURGES_MAX: usize = 1_024;
const NO_PEERS_MESSAGE: &str = "this node listens for peers but has never seen one; start the \
    other nodes, or set `join` to this node's own address if it is the only one";

/// What one node removed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PurgeResult {
    /// When the purge completed, by the node's clock.
    pub time: UnixMillis,
    /// The number of file versions removed.
    pub files: u64,
    /// Bytes removed from the cache and from copies made for readers.
    pub bytes: u64,
    /// Written files that were retained because they have not been uploaded or are still open.
    pub unsaved: Vec<String>,
    /// One message for each other location that may still hold data or names.
    #[serde(default)]
    pub remaining: Vec<String>,
}

/// The results of a purge on all nodes.
#[derive(Debug, Serialize, Deserialize)]
pub struct PurgeReceipt {
    /// The purged path.
    pub path: String,
    /// When the purge was requested.
    pub time: UnixMillis,
    /// The result for each node, starting with the node that received the request.
    pub nodes: Vec<NodeReceipt>,
    /// A message for each snapshot that still holds the data in the store, or may do so.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// The result of a purge on one node.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeReceipt {
    /// The node's id.
    pub node: String,
    /// The node's peer address; empty for the node that received the request.
    pub address: String,
    /// What the node removed, if it confirmed the purge.
    pub purged: Option<PurgeResult>,
    /// Why the node did not confirm the purge.
    pub error: Option<String>,
}

impl PurgeReceipt {
    /// Returns whether every node confirmed the purge, and no node or snapshot retains data.
    pub fn is_complete(&self) -> bool {
        let is_clean = |it: &PurgeResult| it.unsaved.is_empty() && it.remaining.is_empty();
        self.warnings.is_empty()
            && self.nodes.iter().all(|node| node.purged.as_ref().is_some_and(is_clean))
    }
}

impl ReplicatedKeyStore {
    /// Purges a file and everything below it on all nodes. Unreachable nodes run the purge when
    /// they return.
    ///
    /// Fails if too many different paths have been purged.
    pub async fn purge(&self, path: &Path) -> Result<PurgeReceipt> {
        let path = path.to_string();
        let time = self.clock.now();
        self.map.edit(&path, Edit::Remove)?;
        let mut confirmation =
            self.replicator.confirm(MAP, std::slice::from_ref(&path), Some(&path)).await;
        // A node that knows no peers may be a seed node that lost its state, rather than the first
        // node of a new cluster. So report the purge as unconfirmed.
        let has_no_known_peers = self.cluster.get().is_some_and(|it| it.has_no_known_peers());
        if has_no_known_peers && confirmation.peers.is_empty() {
            confirmation.add_unknown_nodes(NO_PEERS_MESSAGE.to_owned());
        }
        let own = (Peer { id: self.node.clone(), ..Peer::default() }, confirmation.local);
        let nodes = [own].into_iter().chain(confirmation.peers).map(|(node, result)| {
            let error = result.as_ref().err().map(|error| error.message().to_owned());
            let purged = result.ok().and_then(|it| serde_json::from_value(it).ok());
            NodeReceipt { node: node.id, address: node.address, purged, error }
        });
        Ok(PurgeReceipt { path, time, nodes: nodes.collect(), warnings: Vec::new() })
    }

    /// Returns the result of the latest purge of `path` on this node.
    pub(super) async fn receipt(&self, path: &str) -> Result<PurgeResult> {
        self.run_pending_purges().await?;
        let recent = self.purging.lock().await;
        let found =
            recent.iter().find(|(known, _)| known == path).map(|(_, purged)| purged.clone());
        found.ok_or_else(|| {
            Error::unavailable("the node has no receipt for this purge; run the purge again")
        })
    }

    /// Returns the paths and ids of the purges that this node has not completed.
    pub(super) fn pending_purges(&self) -> Vec<(String, u64)> {
        let map = self.map.snapshot();
        let purged = self.map.local::<BTreeMap<String, u64>>(PURGED);
        let pending = map
            .iter()
            .filter(|(path, entry)| path.starts_with('/') && purged.get(*path) != Some(&entry.id));
        pending.map(|(path, entry)| (path.clone(), entry.id)).collect()
    }

    /// Drops the purges that are past their retention, and the record that they were completed.
    fn expire_purges(&self) {
        let now = self.clock.now();
        self.map.discard(|name, entry| has_expired(name, entry, now));
        let map = self.map.snapshot();
        let mut purged = self.map.local::<BTreeMap<String, u64>>(PURGED);
        let count = purged.len();
        purged.retain(|path, _| map.get(path).is_some());
        if purged.len() != count {
            self.map.set_local(PURGED, json!(purged));
        }
    }

    /// Runs this node's pending purges and saves the state.
    pub(super) async fn run_pending_purges(&self) -> Result<()> {
        let mut recent = self.purging.lock().await;
        let pending = self.pending_purges();
        // Save first, so that a purge interrupted by a crash is resumed. The later save reports any
        // error.
        let _ = self.save().await;
        if pending.is_empty() {
            self.expire_purges();
            return self.save().await;
        }
        let target = self
            .purge_target
            .get()
            .ok_or_else(|| Error::unavailable("the node is still starting"))?;
        let mut done = Vec::new();
        for (path, id) in pending {
            done.push((target.purge(&path).await?, path, id));
        }
        let remaining = target.finish_purges().await;
        let mut completed: BTreeMap<String, u64> = self.map.local(PURGED);
        for (mut purged, path, id) in done {
            purged.remaining.extend(remaining.iter().cloned());
            tracing::info!(path, files = purged.files, bytes = purged.bytes, "purged");
            for why in &purged.remaining {
                tracing::warn!(path, why, "purge incomplete; run it again");
            }
            completed.insert(path.clone(), id);
            recent.truncate(RECENT_PURGES_MAX - 1);
            recent.push_front((path, PurgeResult { time: self.clock.now(), ..purged }));
        }
        self.map.set_local(PURGED, json!(completed));
        self.save().await
    }
}

/// Returns whether an entry is a purge that is past its retention.
pub(super) fn has_expired(name: &str, entry: &Entry, now: UnixMillis) -> bool {
    name.starts_with('/') && now.0.saturating_sub(entry.epoch) >= PURGE_RETENTION_MS
}
