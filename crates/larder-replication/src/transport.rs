// SPDX-License-Identifier: Apache-2.0
//! What the replicator requires of the cluster: its members, and a way to reach them.

use std::fmt::Debug;

use larder_async_trait::async_trait;
use larder_core::Result;

use crate::{Message, Reply};

/// Another node.
#[derive(Debug, Clone, Default)]
pub struct Peer {
    /// The node's id; empty if only its address is known.
    pub id: String,
    /// The node's address.
    pub address: String,
    /// Whether the node has not responded recently.
    pub is_away: bool,
}

/// The cluster's membership and network.
#[async_trait]
pub trait Transport: Debug + Send + Sync {
    /// Returns all peers that must confirm a change, however long they have been unreachable.
    /// Unreachable peers come last.
    fn known(&self) -> Vec<Peer>;

    /// If this node is isolated, returns a message that explains why the cluster may have nodes
    /// that it does not know.
    fn isolation(&self) -> Option<String>;

    /// Checks that a previously unreachable node responds, and that it is still the same node at
    /// that address.
    async fn probe(&self, peer: &Peer) -> Result<()>;

    /// Returns the addresses of the configured seed nodes.
    async fn seeds(&self) -> Vec<String>;

    /// Sends a message to the peer's [`Replicator::handle`](crate::Replicator::handle). Messages
    /// hold secrets, so both directions must be encrypted.
    async fn exchange(&self, address: &str, message: &Message) -> Result<Reply>;
}
