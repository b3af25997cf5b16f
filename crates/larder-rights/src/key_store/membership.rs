// SPDX-License-Identifier: Apache-2.0
//! What the key store needs from the cluster besides replication.

use std::{fmt::Debug, sync::Arc};

use larder_async_trait::async_trait;
use larder_core::{Error, Result};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::ReplicatedKeyStore;

/// The local field with the peer addresses to contact at the next start.
const SAVED_PEERS: &str = "nodes";
/// The number of peer addresses saved for the next start, in addition to the configured seeds.
const SAVED_PEERS_MAX: usize = 16;

/// A node that is no longer a member of the cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ForgottenNode {
    /// The node's id.
    pub id: String,
    /// The node's last known address.
    pub address: String,
}

/// The cluster that a key store belongs to.
#[async_trait]
pub trait KeyStoreCluster: Debug + Send + Sync {
    /// Returns whether this node has no address to join and knows of no other node, including nodes
    /// that have left.
    fn has_no_known_peers(&self) -> bool;

    /// Removes dead nodes, given by id or address, from the cluster.
    async fn forget(&self, names: &[String]) -> Result<Vec<ForgottenNode>>;
}

impl ReplicatedKeyStore {
    /// Sets the cluster. Call it once, before any change.
    pub fn set_cluster(&self, cluster: Arc<dyn KeyStoreCluster>) {
        self.cluster.get_or_init(|| cluster);
    }

    /// Returns the peer addresses saved during this node's last run.
    pub fn saved_peer_addresses(&self) -> Vec<String> {
        self.map.local(SAVED_PEERS)
    }

    /// Removes dead nodes from the cluster, so that changes no longer need their confirmation.
    ///
    /// Fails with `NotFound` for an unknown node and `Invalid` for a live one. In both cases no
    /// node is removed.
    pub async fn forget_nodes(&self, names: &[String]) -> Result<Vec<ForgottenNode>> {
        let alone =
            || Error::not_found("this node is not part of a cluster, so it knows no other nodes");
        self.cluster.get().ok_or_else(alone)?.forget(names).await
    }

    /// Records peer addresses to contact at the next start. The cluster's first node needs them,
    /// because it has no seed nodes configured.
    pub(super) fn record_peer_addresses(&self) {
        let reachable = self.replicator.peers().into_iter().filter(|it| !it.is_away);
        let addresses: Vec<_> = reachable.take(SAVED_PEERS_MAX).map(|it| it.address).collect();
        let saved = self.saved_peer_addresses();
        if addresses.iter().any(|it| !saved.contains(it)) {
            self.map.set_local(SAVED_PEERS, json!(addresses));
        }
    }
}
