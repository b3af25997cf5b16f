// SPDX-License-Identifier: Apache-2.0
//! The nodes of the eviction queues, and the doubly linked lists through them.

use super::{frequency::Frequency, nodes::QueueNodes};

pub(super) const NONE: u32 = u32::MAX;

/// Why data is cached for later reads, which decides what it displaces and for how long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoadKind {
    /// A user has asked for it. It is evicted last.
    Requested,
    /// An epoch is expected to read it. It stays until its first read.
    Predicted,
}

/// The list that a node is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum QueueKind {
    Outside,
    Window(Rereads),
    Probation,
    Protected,
    /// Prefetched for an epoch, and not read yet.
    Prefetched,
    Loaded,
}

/// In how many ticks of the logical clock an entry of the window has been read again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rereads {
    None,
    One,
    Several,
}

/// The hours since the process started, modulo 256.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Hour(pub(super) u8);

#[derive(Debug, Clone, Copy)]
pub(super) struct QueueNode {
    pub(super) newer: u32,
    pub(super) older: u32,
    pub(super) weight: u16,
    pub(super) count: Frequency,
    /// The lane's logical clock, modulo 65,536, and the hour when the entry was last used.
    pub(super) used_step: u16,
    pub(super) used_hour: Hour,
    pub(super) queue: QueueKind,
}

const _: () = assert!(size_of::<QueueNode>() == 16, "the memory for each cached file is published");

/// A doubly linked list through the nodes, with its weight.
#[derive(Debug, Clone, Copy)]
pub(super) struct QueueList {
    newest: u32,
    pub(super) oldest: u32,
    pub(super) weight: u64,
    pub(super) count: usize,
}

/// The lists of one lane.
#[derive(Debug, Default)]
pub(super) struct Lists {
    pub(super) window: QueueList,
    pub(super) probation: QueueList,
    pub(super) protected: QueueList,
    pub(super) prefetched: QueueList,
    pub(super) loaded: QueueList,
}

impl Rereads {
    pub(super) fn incremented(self) -> Self {
        if self == Self::None { Self::One } else { Self::Several }
    }
}

impl Hour {
    pub(super) fn since(self, earlier: Self) -> u8 {
        self.0.wrapping_sub(earlier.0)
    }
}

impl QueueNode {
    pub(super) const OUTSIDE: Self = Self {
        newer: NONE,
        older: NONE,
        weight: 0,
        count: Frequency { reads: 0, epoch: 0 },
        used_step: 0,
        used_hour: Hour(0),
        queue: QueueKind::Outside,
    };

    pub(super) fn is_outside(self) -> bool {
        self.queue == QueueKind::Outside
    }
}

impl Default for QueueList {
    fn default() -> Self {
        Self { newest: NONE, oldest: NONE, weight: 0, count: 0 }
    }
}

impl Lists {
    pub(super) fn weight(&self) -> u64 {
        self.all().iter().map(|list| list.weight).sum()
    }

    pub(super) fn count(&self) -> usize {
        self.all().iter().map(|list| list.count).sum()
    }

    /// Moves a node to the newest end of `queue`.
    pub(super) fn requeue(&mut self, nodes: &mut QueueNodes, at: u32, queue: QueueKind) {
        self.unlink(nodes, at);
        nodes[at].queue = queue;
        self.push(nodes, at);
    }

    pub(super) fn push(&mut self, nodes: &mut QueueNodes, at: u32) {
        let list = self.list(nodes[at].queue);
        let before = std::mem::replace(&mut list.newest, at);
        if before == NONE {
            list.oldest = at;
        } else {
            nodes[before].newer = at;
        }
        let node = &mut nodes[at];
        node.newer = NONE;
        node.older = before;
        list.weight += u64::from(node.weight);
        list.count += 1;
    }

    pub(super) fn unlink(&mut self, nodes: &mut QueueNodes, at: u32) {
        let node = nodes[at];
        let list = self.list(node.queue);
        if node.newer == NONE {
            list.newest = node.older;
        } else {
            nodes[node.newer].older = node.older;
        }
        if node.older == NONE {
            list.oldest = node.newer;
        } else {
            nodes[node.older].newer = node.newer;
        }
        list.weight -= u64::from(node.weight);
        list.count -= 1;
    }

    /// Changes the weight of a node, and returns the previous one.
    pub(super) fn reweigh(&mut self, node: &mut QueueNode, weight: u16) -> u16 {
        let old = std::mem::replace(&mut node.weight, weight);
        let list = self.list(node.queue);
        list.weight = list.weight + u64::from(weight) - u64::from(old);
        old
    }

    fn all(&self) -> [&QueueList; 5] {
        [&self.window, &self.probation, &self.protected, &self.prefetched, &self.loaded]
    }

    fn list(&mut self, queue: QueueKind) -> &mut QueueList {
        match queue {
            QueueKind::Window(_) => &mut self.window,
            QueueKind::Protected => &mut self.protected,
            QueueKind::Prefetched => &mut self.prefetched,
            QueueKind::Loaded => &mut self.loaded,
            QueueKind::Probation | QueueKind::Outside => &mut self.probation,
        }
    }
}
