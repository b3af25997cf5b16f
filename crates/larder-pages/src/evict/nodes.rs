// SPDX-License-Identifier: Apache-2.0
//! Storage for eviction queue nodes.
//!
//! One vector holds the nodes of all sections. Each slab has its own vector for the nodes of its
//! small files, which is freed with the slab. All vectors share one index space, so a queue can
//! contain both kinds of node.

use std::ops::{Index, IndexMut};

use super::lists::QueueNode;

/// Size of the index range reserved for each slab's small files.
pub(crate) const GROUP: u32 = 1 << 13;
/// Flag bit that marks a node id as belonging to a small file.
const SMALL: u32 = 1 << 31;
/// A slab's node vector grows in steps of this many nodes.
const STEP: usize = 512;

/// Identifies an evictable entry: a section of a segment, or a small file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct NodeId(pub(crate) u32);

impl NodeId {
    /// Returns the node id of the small file `number`.
    pub(crate) fn small(number: u32) -> Self {
        Self(number | SMALL)
    }

    /// Returns the small file's number, or `None` for a section.
    pub(crate) fn as_small(self) -> Option<u32> {
        (self.0 & SMALL != 0).then_some(self.0 & !SMALL)
    }
}

#[derive(Debug, Default)]
pub(super) struct QueueNodes {
    sections: Vec<QueueNode>,
    groups: Vec<Vec<QueueNode>>,
}

impl QueueNodes {
    /// Grows the storage so that the node `slot` exists.
    pub(super) fn ensure_allocated(&mut self, slot: NodeId) {
        let Some(number) = slot.as_small() else {
            let at = slot.0 as usize;
            if self.sections.len() <= at {
                self.sections.resize(at + 1, QueueNode::OUTSIDE);
            }
            return;
        };
        let group = (number / GROUP) as usize;
        let at = (number % GROUP) as usize;
        if self.groups.len() <= group {
            self.groups.resize(group + 1, Vec::new());
        }
        let nodes = &mut self.groups[group];
        if nodes.len() <= at {
            let length = (at + 1).next_multiple_of(STEP);
            nodes.reserve_exact(length - nodes.len());
            nodes.resize(length, QueueNode::OUTSIDE);
        }
    }

    /// Returns whether the section `slot` is in a queue.
    pub(super) fn is_queued(&self, slot: NodeId) -> bool {
        self.sections.get(slot.0 as usize).is_some_and(|node| !node.is_outside())
    }

    /// Frees the nodes of a slab. None of them may be in a queue.
    pub(super) fn drop_group(&mut self, group: u32) {
        if let Some(nodes) = self.groups.get_mut(group as usize) {
            *nodes = Vec::new();
        }
    }
}

impl Index<u32> for QueueNodes {
    type Output = QueueNode;

    fn index(&self, at: u32) -> &QueueNode {
        match NodeId(at).as_small() {
            Some(number) => &self.groups[(number / GROUP) as usize][(number % GROUP) as usize],
            None => &self.sections[at as usize],
        }
    }
}

impl IndexMut<u32> for QueueNodes {
    fn index_mut(&mut self, at: u32) -> &mut QueueNode {
        match NodeId(at).as_small() {
            Some(number) => &mut self.groups[(number / GROUP) as usize][(number % GROUP) as usize],
            None => &mut self.sections[at as usize],
        }
    }
}
