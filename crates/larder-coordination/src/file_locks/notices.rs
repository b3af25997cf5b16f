// SPDX-License-Identifier: Apache-2.0
//! Tells the next holder of a lock that its cache may lack the work of an earlier holder. No I/O.
//!
//! A lock file guards other files, whose changes reach the other nodes as notifications. A node
//! knows which peers have not acknowledged these notifications. Its session names those peers
//! whenever it gives up tokens: to the arbiter, or in the register when the session leaves. Each of
//! those peers then has a *notice*, which comes with its next grants. An evicted session can't name
//! any peers, so all nodes get a notice.
//!
//! A node expires its cached metadata once for each notice, before its program gets the lock.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

/// With more nodes, one notice for all replaces theirs.
const NODES_MAX: usize = 256;
/// How many notices a node remembers. One that it forgets only expires its cache again.
const HEEDED_MAX: usize = 1_024;

/// A random number that stands for some missed notifications.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Notice(pub(crate) u64);

/// The nodes that may have missed a change made through a session's node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Behind {
    Nodes(Vec<u64>),
    Unknown,
}

/// The latest notices, as an arbiter or a register has them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Notices {
    for_all: Option<Notice>,
    by_node: BTreeMap<u64, Notice>,
}

/// The notices for which this node has expired its cache, the latest first.
#[derive(Debug, Default)]
pub(crate) struct HeededNotices(VecDeque<Notice>);

impl Notices {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn post(&mut self, behind: Behind, notice: Notice) {
        match behind {
            Behind::Nodes(nodes) if self.by_node.len() + nodes.len() <= NODES_MAX => {
                self.by_node.extend(nodes.into_iter().map(|node| (node, notice)));
            }
            _ => *self = Self { for_all: Some(notice), by_node: BTreeMap::new() },
        }
    }

    pub(crate) fn for_node(&self, node: u64) -> Vec<Notice> {
        self.for_all.into_iter().chain(self.by_node.get(&node).copied()).collect()
    }
}

impl HeededNotices {
    pub(crate) fn contains(&self, notice: Notice) -> bool {
        self.0.contains(&notice)
    }

    pub(crate) fn insert(&mut self, notice: Notice) {
        self.0.truncate(HEEDED_MAX - 1);
        self.0.push_front(notice);
    }
}
