// SPDX-License-Identifier: Apache-2.0
//! Exchanges keys and purges with nodes whose release has no replicator. They store the same
//! entries and order them in the same way, so only the messages differ.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use larder_async_trait::async_trait;
use larder_core::{Error, Result};
use larder_replication::{LegacyProtocol, Peer, Record, Replica, next_batch};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::ReplicatedKeyStore;

const PULL_TIMEOUT: Duration = Duration::from_secs(2);

type Entries = BTreeMap<String, Value>;

#[derive(Serialize, Deserialize)]
enum LegacyMessage {
    /// Requests the entries after the name `after`. The response is empty if the digests match.
    #[serde(rename = "ask")]
    Pull { digest: u64, after: String },
    /// Sends entries. If `receipt` is set, the response is the result of purging that path.
    #[serde(rename = "tell")]
    Push { entries: Entries, receipt: Option<String> },
}

impl ReplicatedKeyStore {
    /// Answers a message from a node whose release has no replicator.
    ///
    /// Fails if the message can't be decoded or applied.
    pub async fn handle_legacy(self: Arc<Self>, message: Value) -> Result<Value> {
        match serde_json::from_value(message).map_err(|_| unsupported_message())? {
            LegacyMessage::Pull { digest, .. } if digest == self.legacy_digest() => Ok(json!({})),
            LegacyMessage::Pull { after, .. } => {
                let map = self.map.snapshot();
                let mut rest = map.iter().filter(|(name, _)| **name > after).peekable();
                Ok(json!(BTreeMap::from_iter(next_batch(&mut rest))))
            }
            LegacyMessage::Push { entries, receipt } => {
                self.import(entries.into_iter().collect())?;
                self.commit(receipt.as_deref()).await
            }
        }
    }

    fn legacy_digest(&self) -> u64 {
        self.map.snapshot().iter().fold(0, |sum, (_, entry)| sum ^ entry.id)
    }

    async fn send_legacy(&self, peer: &Peer, message: LegacyMessage) -> Result<Value> {
        let cluster = self.cluster.get().ok_or_else(unsupported_message)?;
        cluster.exchange_legacy(&peer.address, json!(message)).await
    }
}

#[async_trait]
impl LegacyProtocol for ReplicatedKeyStore {
    /// Only pulls, because the peer pulls on its own.
    async fn sync(&self, peer: &Peer, _keys: Option<&[String]>) -> Result<()> {
        let mut after = String::new();
        loop {
            let request = LegacyMessage::Pull { digest: self.legacy_digest(), after };
            let reply = tokio::time::timeout(PULL_TIMEOUT, self.send_legacy(peer, request)).await;
            let reply = reply.map_err(|_| Error::unavailable("request timed out"))??;
            let entries: Entries =
                serde_json::from_value(reply).map_err(|_| unsupported_message())?;
            let Some(last) = entries.keys().next_back() else { return Ok(()) };
            after = last.clone();
            self.import(entries.into_iter().collect())?;
        }
    }

    async fn push(&self, peer: &Peer, records: &[Record], receipt: Option<&str>) -> Result<Value> {
        let entries = records.iter().cloned().collect();
        let receipt = receipt.map(str::to_owned);
        self.send_legacy(peer, LegacyMessage::Push { entries, receipt }).await
    }
}

fn unsupported_message() -> Error {
    Error::unsupported("this version does not support the gossip message")
}
