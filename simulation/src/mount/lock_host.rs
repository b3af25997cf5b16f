// SPDX-License-Identifier: Apache-2.0
//! Gives the file locks of a node their register and their peers.

use std::collections::BTreeMap;

use bytes::Bytes;
use larder_async_trait::async_trait;
use larder_coordination::{Domain, LockHost, Roster, StoredObject};
use larder_core::{Result, Version};
use larder_protocol::{
    member::{Presence, WorkerId},
    wire::peer::Peers,
};

use crate::peers::{Link, id};

#[async_trait]
impl LockHost for Link {
    fn node(&self) -> u64 {
        id(self.connection.node).0
    }

    /// As in a new cluster, a node's first process meets its peers only after it has started.
    fn roster(&self) -> Roster {
        let has_met_peers =
            self.own_endpoint().is_some() || self.connection.store.lock().schedule.has_crashed;
        let nodes = self.others().into_iter().filter(|_| has_met_peers);
        Roster { nodes: nodes.map(|WorkerId(id)| id).collect(), is_isolated: false }
    }

    fn presences(&self) -> BTreeMap<u64, Presence> {
        let presence = |node| match self.is_silent(node) {
            false => Presence::Responding,
            true if self.reachable().contains(&node) => Presence::Silent,
            true => Presence::Absent,
        };
        self.others().into_iter().map(|node| (node.0, presence(node))).collect()
    }

    fn nodes_behind(&self) -> Vec<u64> {
        let behind = self.own_endpoint().into_iter().flat_map(|own| own.worker.peers_behind());
        behind.map(|WorkerId(id)| id).collect()
    }

    async fn expire_cache(&self) {
        self.connection.store.lock().cache_expiries += 1;
        if let Some(own) = self.own_endpoint() {
            own.worker.distrust_shared_mounts().await;
        }
    }

    async fn obstacle(&self, _domain: &Domain) -> Result<Option<String>> {
        Ok(None)
    }

    async fn read(
        &self,
        _domain: &Domain,
        object: StoredObject,
    ) -> Result<Option<(Bytes, Version)>> {
        let objects = &self.connection.store.lock().lock_objects;
        Ok(objects.get(&object).map(|content| (content.clone(), version_of(content))))
    }

    async fn write(
        &self,
        _domain: &Domain,
        object: StoredObject,
        content: Bytes,
        expected: Option<Version>,
    ) -> Result<bool> {
        let objects = &mut self.connection.store.lock().lock_objects;
        let is_expected = objects.get(&object).map(|it| version_of(it)) == expected;
        if is_expected {
            objects.insert(object, content);
        }
        Ok(is_expected)
    }

    async fn remove(&self, _domain: &Domain, object: StoredObject) -> Result<()> {
        self.connection.store.lock().lock_objects.remove(&object);
        Ok(())
    }

    async fn call(&self, node: u64, message: Bytes) -> Result<Bytes> {
        self.send(WorkerId(node), async |endpoint| Ok(endpoint.locks.serve(message).await)).await
    }
}

fn version_of(content: &[u8]) -> Version {
    Version::new(format!("{:08x}", larder_core::crc32c(content)))
}
