// SPDX-License-Identifier: Apache-2.0
//! Gives the shared mounts of this node's configuration to the cluster.
//!
//! Only a *change* of the configuration changes the cluster's mounts, so a node that returns undoes
//! no command:
//!
//! | the configuration | the cluster's mount |
//! |---|---|
//! | gains a mount | is added, unless the cluster has it, or has removed it and the node is new |
//! | changes a mount | changes too, if the two agreed before |
//! | loses a mount | is removed, if the two agreed and no other node agrees with it |
//!
//! A change waits while it would strand another node's job or upload.
//!
//! Locking: `publishing` is held while other nodes apply a change, so never under `changing`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use larder_control::MountOrigin;
use larder_core::Result;
use larder_replication::{Replica, ReplicatedMap};

use crate::{
    MountRegistry,
    definition::OpenedDefinition,
    questions::{PeerQuestion, TestDepth},
    saved::{MAP, SavedMount, first_entry, mount_key, next_entry},
};

/// The local field of the map with the shared mounts that the configuration had when it was last
/// compared with the cluster's.
const COMPARED: &str = "compared";
/// The pause before a change that had to wait is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The settings of mounts, by name.
type Tables = BTreeMap<String, toml::Table>;

impl MountRegistry {
    /// Publishes the configuration of a node that has started. A start that fails changes nothing
    /// in the cluster.
    pub async fn start_publishing(&self) {
        // What has to wait is repeated and reported later.
        self.publish_changes().await;
        self.state.lock().has_started = true;
    }

    /// Applies the changes of the configuration to the cluster's mounts. Returns those that have to
    /// wait, each as `mount NAME: WHY`.
    pub(crate) async fn publish(&self) -> Vec<String> {
        let has_started = self.state.lock().has_started;
        if has_started { self.publish_changes().await } else { Vec::new() }
    }

    async fn publish_changes(&self) -> Vec<String> {
        if self.nodes.get().is_none() {
            return Vec::new();
        }
        let _publishing = self.publishing.lock().await;
        let before: Tables = self.map.local(COMPARED);
        let now = self.shared_configuration();
        let mut compared = before.clone();
        let mut keys = Vec::new();
        let mut waiting = Vec::new();
        for name in BTreeSet::from_iter(before.keys().chain(now.keys())) {
            if before.get(name) == now.get(name) {
                continue;
            }
            if let Err(error) = self.publish_one(name, before.get(name), now.get(name)).await {
                waiting.push(format!("mount {name}: {error}"));
                continue;
            }
            compared.remove(name);
            compared.extend(now.get(name).map(|it| (name.clone(), it.clone())));
            keys.push(mount_key(name));
        }
        if !keys.is_empty() {
            self.map.set_local(COMPARED, serde_json::json!(compared));
            // Nodes that do not confirm get the entries by anti-entropy, which also saves the map.
            let confirmed = self.replicator.confirm(MAP, &keys, None).await.local;
            waiting.extend(confirmed.err().map(|error| format!("mounts: {error}")));
        }
        waiting
    }

    /// Edits the cluster's mount for a configuration whose settings were `before`.
    async fn publish_one(
        &self,
        name: &str,
        before: Option<&toml::Table>,
        now: Option<&toml::Table>,
    ) -> Result<()> {
        let key = mount_key(name);
        let saved = now.map(|it| SavedMount { values: it.clone(), origin: MountOrigin::Cluster });
        let is_changed = match before {
            Some(before) => {
                self.is_published(name, before) && self.affects_others(name, now.cloned()).await?
            }
            None => false,
        };
        let is_new_node =
            !self.state.lock().has_started && self.map.local::<Tables>(COMPARED).is_empty();
        let entry = match (before, self.map.snapshot().get(&key), &saved) {
            (None, None, Some(saved)) => first_entry(saved, self.filesystem().clock().now()),
            (None, Some(base), _) if base.value.is_none() && !is_new_node => {
                next_entry(base, saved.as_ref())
            }
            (Some(before), Some(base), _) if is_changed && self.is_published(name, before) => {
                next_entry(base, saved.as_ref())
            }
            _ => return Ok(()),
        };
        self.map.merge(vec![(key, entry)]);
        Ok(())
    }

    /// Repeats the changes that have to wait. In a cluster, never returns.
    pub async fn keep_publishing(self: Arc<Self>) {
        let mut reported = Vec::new();
        while self.nodes.get().is_some() {
            self.filesystem().clock().sleep(RETRY_INTERVAL).await;
            let waiting = self.publish().await;
            for why in waiting.iter().filter(|it| !reported.contains(*it)) {
                tracing::warn!(why, "the cluster does not have this node's configuration yet");
            }
            reported = waiting;
        }
    }

    /// Ends this node's say in the cluster's mounts, which it would otherwise use when it returns
    /// with another configuration.
    ///
    /// Fails if that can't be saved.
    pub async fn release_configured(&self) -> Result<()> {
        let _publishing = self.publishing.lock().await;
        release(&self.map);
        self.map.save().await
    }

    /// Returns whether the cluster's mount is to get `values`, or to be removed: another node's
    /// configuration may keep it.
    ///
    /// Fails if that would strand another node's work.
    async fn affects_others(&self, name: &str, values: Option<toml::Table>) -> Result<bool> {
        let is_removal = values.is_none();
        let question = PeerQuestion::Test { name: name.to_owned(), values, depth: TestDepth::Work };
        let answers = self.ask_peers(&question).await;
        if is_removal && answers.iter().any(|(_, it)| it.is_source) {
            return Ok(false);
        }
        for (node, answer) in answers {
            answer.result().map_err(|error| error.context(format!("node {node}")))?;
        }
        Ok(true)
    }

    /// Returns whether this node's configuration has `name` as the cluster has it.
    pub(crate) fn is_source(&self, name: &str) -> bool {
        self.sources().contains(name)
    }

    /// Returns the mounts that this node's configuration has as the cluster has them.
    pub(crate) fn sources(&self) -> BTreeSet<String> {
        let mut own = self.shared_configuration();
        own.retain(|name, values| self.is_published(name, values));
        own.into_keys().collect()
    }

    /// Returns whether the cluster has `name` from a configuration with these `values`.
    fn is_published(&self, name: &str, values: &toml::Table) -> bool {
        self.saved(name).is_some_and(|it| it.origin == MountOrigin::Cluster && it.values == *values)
    }

    /// Fails if a reload that makes the definition of `name` `after` would strand another node's
    /// work.
    pub(crate) async fn check_other_nodes(
        &self,
        name: &str,
        after: Option<&OpenedDefinition>,
    ) -> Result<()> {
        if !self.is_source(name) {
            return Ok(());
        }
        let values = after.filter(|it| it.is_shared()).map(OpenedDefinition::advertised);
        self.affects_others(name, values).await.map(drop)
    }

    fn shared_configuration(&self) -> Tables {
        let state = self.state.lock();
        let own = state.active.iter().filter(|(_, it)| it.definition.is_configured());
        let shared = own.filter(|(_, it)| it.is_shared());
        shared.map(|(name, it)| (name.clone(), it.advertised())).collect()
    }
}

/// Forgets which mounts of the cluster came from this node's configuration.
pub(crate) fn release(map: &ReplicatedMap) {
    if !map.local::<Tables>(COMPARED).is_empty() {
        map.set_local(COMPARED, serde_json::json!({}));
    }
}
