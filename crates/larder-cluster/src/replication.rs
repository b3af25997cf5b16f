// SPDX-License-Identifier: Apache-2.0
//! The transport of replicated state. Its messages contain secrets, so they are encrypted even if
//! the connection is not.

use std::time::Duration;

use larder_async_trait::async_trait;
use larder_client::rights::{
    self,
    key_store::{ForgottenNode, KeyStoreCluster},
};
use larder_core::{Error, Result};
use larder_protocol::member::WorkerId;
use larder_replication::{Message, Peer, Replicator, Reply, Transport};
use serde::{Serialize, de::DeserializeOwned};

use crate::{nodes::Cluster, wire::REPLICATE};

/// Timeout of the probe that checks whether an unreachable node has come back.
const PROBE_WAIT_MAX: Duration = Duration::from_secs(2);
/// Selects the encryption key that is derived from the cluster key.
const SECRET_PURPOSE: &str = "register";

#[async_trait]
impl Transport for Cluster {
    fn known(&self) -> Vec<Peer> {
        let members = self.members();
        let now = self.settings.clock.elapsed();
        let node = |id: WorkerId, address: &str, is_away| Peer {
            id: id.to_string(),
            address: address.to_owned(),
            is_away,
        };
        let mut all = Vec::from_iter(
            members.current().map(|it| node(it.member.id, &it.member.address, it.is_away)),
        );
        // A twin serves clients too, so the confirmation of its primary does not count for it.
        all.extend(members.running_twins().map(|(address, it)| node(it.id, address, it.is_away)));
        all.extend(members.shared_addresses(now).map(|it| node(it.id, &it.address, true)));
        all.extend(members.absent().map(|record| node(record.id, &record.address, true)));
        all.sort_by_key(|node| node.is_away);
        all
    }

    fn isolation(&self) -> Option<String> {
        self.members().isolation().map(str::to_owned)
    }

    async fn probe(&self, node: &Peer) -> Result<()> {
        let now = self.settings.clock.elapsed();
        if self.members().shared_addresses(now).any(|it| it.address == node.address) {
            return Err(Error::unavailable(
                "a second node has this ID and this address, so it cannot be reached",
            ));
        }
        self.send_hello(&node.address, PROBE_WAIT_MAX).await?;
        let members = self.members();
        let peers = members.peers.values().filter(|peer| !peer.is_away).map(|peer| peer.member.id);
        let twin = members.twins.get(&node.address).map(|twin| twin.id);
        match peers.chain(twin).any(|id| id.to_string() == node.id) {
            true => Ok(()),
            false => Err(Error::unavailable("a different node responds at its address")),
        }
    }

    async fn seeds(&self) -> Vec<String> {
        self.resolve_seeds().await
    }

    async fn exchange(&self, address: &str, message: &Message) -> Result<Reply> {
        let known = self
            .members()
            .peers
            .values()
            .find(|it| it.member.address == address && !it.is_away)
            .map(|it| it.member.id);
        let message = self.seal(message)?;
        let response = self.send::<String>(&self.client, address, REPLICATE, &message);
        let response = match known {
            Some(node) => self.while_alive(&self.peer(node)?, response).await,
            None => response.await,
        };
        self.unseal(&response?)
    }
}

#[async_trait]
impl KeyStoreCluster for Cluster {
    fn has_no_known_peers(&self) -> bool {
        self.settings.join.is_empty() && self.members().has_no_known_peers()
    }

    async fn forget(&self, names: &[String]) -> Result<Vec<ForgottenNode>> {
        let records = self.forget_nodes(names).await?.into_iter();
        Ok(records.map(|it| ForgottenNode { id: it.id.to_string(), address: it.address }).collect())
    }
}

impl Cluster {
    /// Answers a peer's encrypted message.
    pub(crate) async fn answer_sealed(
        &self,
        replicator: &Replicator,
        text: &str,
    ) -> Result<String> {
        self.seal(&replicator.handle(self.unseal(text)?).await)
    }

    fn seal(&self, message: &impl Serialize) -> Result<String> {
        rights::seal(&self.settings.key.derive(SECRET_PURPOSE), message)
    }

    fn unseal<T: DeserializeOwned>(&self, text: &str) -> Result<T> {
        rights::unseal(&self.settings.key.derive(SECRET_PURPOSE), text)
            .ok_or_else(|| Error::unsupported("this version does not support the gossip message"))
    }
}
