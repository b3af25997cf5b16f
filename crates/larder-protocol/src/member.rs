// SPDX-License-Identifier: Apache-2.0
//! Cluster members.

use serde::{Deserialize, Serialize};

/// A worker's persistent id, independent of its address.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, derive_more::Display,
)]
#[display("{:016x}", self.0)]
#[derive(Serialize, Deserialize)]
pub struct WorkerId(pub u64);

/// A cluster node and its worker.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Member {
    /// The node's id, stable across restarts and address changes.
    pub id: WorkerId,
    /// The node's relative share of the data: its capacity in GiB, at least 1. Zero marks a
    /// cache-only node.
    pub weight: u32,
    /// The node's address; empty for the worker in this process.
    pub address: String,
    /// The node's zone. Nodes in different zones do not read data from each other.
    pub zone: String,
    /// Whether the node is handing over its data before it leaves the cluster. A leaving node owns
    /// no ring slots.
    pub leaves: bool,
}

/// Whether another member can be asked for its claims on names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// It answers.
    Responding,
    /// It has stopped answering within the last seconds.
    Silent,
    /// It has not answered for longer, or not since this process began.
    Absent,
}

impl Member {
    /// Returns whether the node owns no share of the data while its zone has other nodes that do.
    pub fn is_cache_only(&self) -> bool {
        self.weight == 0
    }
}
