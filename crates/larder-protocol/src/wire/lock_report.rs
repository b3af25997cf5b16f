// SPDX-License-Identifier: Apache-2.0
//! What `larder locks` shows.

use serde::{Deserialize, Serialize};

/// The response of `GET /v1/locks`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterLocks {
    /// By URI, and each holder before those that wait for it.
    pub locks: Vec<LockReport>,
    /// The nodes that did not answer.
    pub unanswered: Vec<String>,
    /// The nodes that have more locks than are listed.
    pub truncated: Vec<String>,
}

/// A program's file lock, or the claim of a change on a name.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LockReport {
    /// The file or directory in its store.
    pub uri: String,
    /// Whether it is awaited instead of held.
    #[serde(rename = "waiting")]
    pub is_waiting: bool,
    /// The id of the node, unless that is on its own.
    pub node: Option<String>,
    /// The mode and range of a lock, or the change that needs the claim.
    pub kind: String,
    /// The program that has asked for a lock.
    pub pid: Option<u32>,
}
