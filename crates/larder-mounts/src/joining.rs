// SPDX-License-Identifier: Apache-2.0
//! Connects the registry to the cluster, and fetches the mounts that this node has missed.

use std::{sync::Arc, time::Duration};

use larder_cluster::MountPeers;
use larder_core::{Clock, Error, Result};
use larder_replication::Replica;
use serde::Deserialize;

use crate::{
    MountRegistry,
    questions::{PeerAnswer, PeerQuestion},
    saved::MAP,
};

/// How long the first start of a node without mounts waits for an answer from another node.
const FIRST_WAIT_MAX: Duration = Duration::from_secs(60);
/// The pause between its questions.
const QUESTION_PAUSE: Duration = Duration::from_millis(250);
/// The local field of the map which says that a node with the cluster's mounts has once answered.
const HAS_JOINED: &str = "has_joined";

impl MountRegistry {
    /// Connects the registry to the other nodes. Call only once.
    pub fn set_peers(&self, nodes: Arc<dyn MountPeers>) {
        self.nodes.get_or_init(|| nodes);
    }

    /// Returns whether this node joins another one and has no mounts, so that it cannot tell
    /// whether the cluster has any.
    fn is_empty_joiner(&self) -> bool {
        self.nodes.get().is_some_and(|it| !it.seeds().is_empty())
            && self.state.lock().active.is_empty()
            && !self.map.local::<bool>(HAS_JOINED)
    }

    /// Waits for the cluster's mounts, if this node has never had any.
    ///
    /// Fails if no node that knows them answers in time.
    pub async fn wait_for_first(&self) -> Result<()> {
        let Some(nodes) = self.nodes.get().filter(|_| self.is_empty_joiner()) else {
            return Ok(());
        };
        tracing::info!("no mounts are configured; waiting for those of the other nodes");
        wait_for_informed_node(&**nodes, self.filesystem().clock(), FIRST_WAIT_MAX).await?;
        if !self.replicator.catch_up(MAP, Vec::new()).await {
            return Err(Error::unavailable("no node has sent the cluster's mounts; start again"));
        }
        self.map.set_local(HAS_JOINED, true.into());
        self.map.save().await?;
        self.reconcile().await;
        if self.state.lock().active.is_empty() {
            tracing::warn!(
                "the other nodes have no shared mounts; a directory or a store on a loopback \
                 address is shared only if its node is started with --shared NAME"
            );
        }
        Ok(())
    }

    /// Fails with `Unavailable` unless a joining node can get the cluster's mounts from this one.
    pub(crate) fn check_informed(&self) -> Result<()> {
        match self.state.lock().has_started {
            true => Ok(()),
            false => {
                Err(Error::unavailable("it is starting, or has not received any mounts either"))
            }
        }
    }

    /// Applies the changes that this node has missed.
    pub async fn catch_up(&self) {
        if self.nodes.get().is_some() {
            self.replicator.catch_up(MAP, Vec::new()).await;
            self.reconcile().await;
        }
    }
}

/// Waits until a seed or a member has the cluster's mounts.
///
/// Fails with `Unavailable` if no such node answers within `wait`.
pub async fn wait_for_informed_node(
    nodes: &dyn MountPeers,
    clock: &Clock,
    wait: Duration,
) -> Result<()> {
    let question = serde_json::json!(PeerQuestion::Informed);
    let is_informed = |answer| PeerAnswer::deserialize(answer).is_ok_and(|it| it.result().is_ok());
    let asking = async {
        while !nodes
            .ask_seeds_about_mounts(&question)
            .await
            .into_iter()
            .any(|(_, it)| is_informed(it))
        {
            clock.sleep(QUESTION_PAUSE).await;
        }
    };
    clock.timeout(wait, asking).await.ok_or_else(|| {
        Error::unavailable(format!(
            "no node at {} reported the cluster's mounts within {} s; name the mounts with \
             --mount, or start a node that has mounts or no --join",
            nodes.seeds().join(", "),
            wait.as_secs()
        ))
    })
}
