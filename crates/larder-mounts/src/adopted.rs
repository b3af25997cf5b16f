// SPDX-License-Identifier: Apache-2.0
//! Mount adoption: a node that configures no mounts uses those of another node's configuration.
//!
//! Each node publishes the shared mounts of its configuration in the replicated map. An adopting
//! node follows one publisher for as long as that is a member and has mounts, because nodes
//! disagree during a rolling configuration change.

use std::{fs, sync::Arc, time::Duration};

use larder_atomic_file::write_private;
use larder_cluster::{MountPeers, PeerMounts};
use larder_core::{Error, Result, TaskKind};
use larder_replication::Edit;

use crate::{
    MountRegistry,
    saved::{ADOPTED, MAP, node_key, parse_adopted},
};

/// How long the first start of a node without mounts waits for an answer from another node.
const FIRST_WAIT_MAX: Duration = Duration::from_secs(60);
/// Interval between comparisons of the published and adopted mounts with the map.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

impl MountRegistry {
    /// Connects the registry to the other nodes. Call only once.
    pub fn set_peers(&self, nodes: Arc<dyn MountPeers>) {
        self.nodes.get_or_init(|| nodes);
    }

    /// Returns whether this node joins another one and has no mounts, so that it cannot tell
    /// whether the cluster has any.
    fn is_empty_joiner(&self) -> bool {
        self.nodes.get().is_some_and(|it| it.has_seeds()) && self.state.lock().active.is_empty()
    }

    /// Waits for the mounts of the other nodes, if this node has never had any.
    ///
    /// Fails if no node that knows them answers in time.
    pub async fn wait_for_first(&self) -> Result<()> {
        let is_new = self.adopted().is_none() && self.is_empty_joiner();
        let Some(nodes) = self.nodes.get().filter(|_| is_new) else { return Ok(()) };
        tracing::info!("no mounts are configured; waiting for those of the other nodes");
        let advertised = nodes.wait_for_peer_mounts(FIRST_WAIT_MAX).await?;
        self.adopt(advertised);
        self.catch_up().await;
        if self.state.lock().active.is_empty() {
            tracing::warn!(
                "the other nodes have no shared mounts; a directory or a store on a loopback \
                 address is shared only if its node is started with --shared NAME"
            );
        }
        Ok(())
    }

    /// Applies the changes that this node has missed.
    pub async fn catch_up(&self) {
        let Some(nodes) = self.nodes.get() else { return };
        self.replicator.catch_up(MAP, Vec::new()).await;
        self.refresh(nodes);
        self.reconcile().await;
    }

    /// Publishes this node's mounts, or follows those of another node. In a cluster, never returns.
    pub async fn follow_peers(self: Arc<Self>) {
        let Some(nodes) = self.nodes.get() else { return };
        loop {
            self.filesystem().clock().sleep(REFRESH_INTERVAL).await;
            let before = self.adopted();
            self.refresh(nodes);
            if self.adopted() != before {
                self.reconcile().await;
            }
        }
    }

    /// Returns the shared mounts of the configuration as JSON, or an empty text if there are none.
    pub fn advertised(&self) -> String {
        let state = self.state.lock();
        let own = state.active.iter().filter(|(name, _)| state.configured.contains_key(*name));
        let shared = own.filter(|(_, it)| it.is_shared()).map(|(_, it)| it.advertised());
        match &shared.collect::<Vec<_>>()[..] {
            [] => String::new(),
            tables => serde_json::to_string(tables).expect("plain values always serialize"),
        }
    }

    /// Returns the adopted mounts as [`Self::advertised`] gave them, for a node that joins.
    ///
    /// Fails with `Unavailable` if this node depends on others for its mounts and has none.
    pub fn relayed(&self) -> Result<Option<String>> {
        if self.is_empty_joiner() {
            return Err(Error::unavailable("it has not received any mounts either"));
        }
        Ok(self.adopted().map(|adopted| adopted.mounts))
    }

    pub(crate) fn adopted(&self) -> Option<PeerMounts> {
        self.state.lock().adopted.as_ref().map(|(advertised, _)| advertised.clone())
    }

    /// Publishes this node's mounts, and adopts published ones if it has none.
    fn refresh(&self, nodes: &Arc<dyn MountPeers>) {
        self.publish(nodes.address());
        if !self.state.lock().configured.is_empty() {
            if self.state.lock().adopted.take().is_some() {
                // A leftover copy has no effect while the configuration has mounts.
                let _ = fs::remove_file(self.node().state.join(ADOPTED));
            }
            return;
        }
        let map = self.map.snapshot();
        let published = |by: &String| {
            let mounts = map.get(&node_key(by))?.parse().unwrap_or_default();
            Some(PeerMounts { by: by.clone(), mounts })
        };
        let members = nodes.member_addresses();
        let followed = self.adopted().map(|it| it.by).filter(|by| members.contains(by));
        let current = followed.as_ref().and_then(published);
        if followed.is_some() && current.is_none() {
            // Its entry has not arrived yet.
            return;
        }
        let reachable = nodes.reachable_addresses();
        let mut candidates =
            current.clone().into_iter().chain(reachable.iter().filter_map(published));
        if let Some(next) = candidates.find(|it| !it.mounts.is_empty()).or(current) {
            self.adopt(next);
        }
    }

    fn publish(&self, address: &str) {
        let key = node_key(address);
        let mounts = self.advertised();
        let published = self.map.snapshot().get(&key).and_then(|entry| entry.parse::<String>());
        if published.unwrap_or_default() == mounts {
            return;
        }
        let edit = if mounts.is_empty() { Edit::Remove } else { Edit::Put(mounts.into()) };
        if let Err(error) = self.map.edit(&key, edit) {
            return tracing::debug!(%error, "failed to publish this node's mounts");
        }
        // Nodes that do not confirm get the entry by anti-entropy.
        let replicator = Arc::clone(&self.replicator);
        TaskKind::Notification.spawn(async move { replicator.confirm(MAP, &[key], None).await });
    }

    /// Records and saves the mounts of another node. They apply from the next reconciliation.
    fn adopt(&self, advertised: PeerMounts) {
        if self.adopted().as_ref() == Some(&advertised) {
            return;
        }
        let text = serde_json::to_string(&advertised).expect("two strings always serialize");
        match parse_adopted(&advertised.mounts) {
            Ok(definitions) => self.state.lock().adopted = Some((advertised, definitions)),
            Err(error) => {
                let by = &advertised.by;
                tracing::warn!(%error, by, "cannot adopt another node's mounts; keeping these");
                // Remember the text, so that it is rejected only once.
                let mut state = self.state.lock();
                let kept = state.adopted.take().map(|(_, kept)| kept).unwrap_or_default();
                state.adopted = Some((advertised, kept));
                return;
            }
        }
        if let Err(error) = write_private(&self.node().state.join(ADOPTED), &text) {
            tracing::warn!(%error, "failed to save the cluster's mounts for the next start");
        }
    }
}
