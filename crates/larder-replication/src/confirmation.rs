// SPDX-License-Identifier: Apache-2.0
//! Which nodes have confirmed a change.

use larder_core::{Error, Result};
use serde_json::Value;

use crate::Peer;

/// The suggested fix for unreachable nodes.
const REMEDY: &str =
    "start the missing nodes, or run `larder forget NODE` for any that is permanently gone";
/// Maximum number of nodes listed in one message.
const NAMED_MAX: usize = 10;

/// Each node's receipt for a change, or the reason why it has not confirmed the change.
#[derive(Debug)]
#[must_use]
pub struct Confirmation {
    /// The result on this node.
    pub local: Result<Value>,
    /// The result on every other member, reachable or not.
    pub peers: Vec<(Peer, Result<Value>)>,
}

impl Confirmation {
    /// Returns one message for each node that has not confirmed the change.
    pub fn unconfirmed(&self) -> Vec<String> {
        let peers = self.peers.iter().filter_map(|(peer, result)| {
            let id = if peer.id.is_empty() { String::new() } else { format!(" ({})", peer.id) };
            Some(format!("{}{id}: {}", peer.address, result.as_ref().err()?.message()))
        });
        peers.chain(self.local.as_ref().err().map(|error| format!("this node: {error}"))).collect()
    }

    /// Records that the cluster may have members that this node does not know.
    pub fn add_unknown_nodes(&mut self, why: String) {
        let unknown = Peer { address: "unknown nodes".to_owned(), ..Peer::default() };
        self.peers.push((unknown, Err(Error::unavailable(why))));
    }
}

/// Formats the nodes that have not confirmed a change, followed by the suggested fix.
pub fn describe_unconfirmed(nodes: &[String]) -> String {
    let named = nodes[..nodes.len().min(NAMED_MAX)].join("; ");
    let more = match nodes.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!("; and {more} more, see `larder status --verbose`"),
    };
    format!("not confirmed by {named}{more}; {REMEDY}")
}
