// SPDX-License-Identifier: Apache-2.0
//! What the replicator requires of replicated state.

use std::{collections::BTreeMap, fmt::Debug, time::Duration};

use larder_async_trait::async_trait;
use larder_core::Result;
use serde_json::Value;

/// A key, and all or part of its state. A record is at most 512 KiB as JSON.
pub type Record = (String, Value);

/// For each key, a hash that differs between nodes whose state for that key differs.
pub type Fingerprints = BTreeMap<String, u64>;

/// One node's copy of a replicated map.
#[async_trait]
pub trait Replica: Debug + Send + Sync {
    /// Returns the name that identifies the map on all nodes.
    fn name(&self) -> &'static str;

    /// Returns the interval between anti-entropy rounds.
    fn sync_interval(&self) -> Duration {
        Duration::from_millis(500)
    }

    /// Returns the fingerprints of the keys that every node should have.
    fn fingerprints(&self) -> Fingerprints;

    /// Returns the wrapping sum of all fingerprints.
    fn digest(&self) -> u64 {
        self.fingerprints().values().fold(0, |sum, it| sum.wrapping_add(*it))
    }

    /// Returns the full state of a key, or nothing if it is unknown.
    fn export(&self, key: &str) -> Vec<Record>;

    /// Merges records from a peer, in memory. Their order and repetition must not matter.
    ///
    /// Fails if a record is not understood. The peer then gets no confirmation.
    fn import(&self, records: Vec<Record>) -> Result<()>;

    /// Makes everything that has been merged durable.
    async fn save(&self) -> Result<()>;

    /// Saves and applies everything that has been merged. Success is this node's confirmation. The
    /// replica defines what `receipt` asks for, such as the effect of applying one key.
    async fn commit(&self, _receipt: Option<&str>) -> Result<Value> {
        self.save().await.map(|()| Value::Null)
    }
}
