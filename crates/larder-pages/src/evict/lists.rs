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

/// How likely a guess is to be read, which decides what it may displace. No guess displaces loaded
/// or prefetched data, or data that was reread within a day.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Confidence {
    /// It spares all data that was used in the last hour or two.
    Low,
    /// It also displaces such data if that was read only once.
    High,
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
    /// The weight of the protected list, and that of the window and probation together.
    pub(super) reread: WeightByHour,
    pub(super) read_once: WeightByHour,
}

/// The weight of some entries, by the hour of their last use.
#[derive(Debug)]
pub(super) struct WeightByHour(Box<[u64; 256]>);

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

impl Default for WeightByHour {
    fn default() -> Self {
        Self(Box::new([0; 256]))
    }
}

impl WeightByHour {
    /// Returns the weight that was used less than `hours` before `now`.
    pub(super) fn within(&self, hours: u8, now: Hour) -> u64 {
        (0..hours).map(|age| self.0[usize::from(now.0.wrapping_sub(age))]).sum()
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
        list.count += 1;
        self.add_weight(*node, node.weight.into());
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
        list.count -= 1;
        self.add_weight(node, -i64::from(node.weight));
    }

    /// Changes the weight of a node, and returns the previous one.
    pub(super) fn reweigh(&mut self, node: &mut QueueNode, weight: u16) -> u16 {
        let old = std::mem::replace(&mut node.weight, weight);
        self.add_weight(*node, i64::from(weight) - i64::from(old));
        old
    }

    fn add_weight(&mut self, node: QueueNode, weight: i64) {
        let add = |sum: &mut u64| *sum = sum.wrapping_add_signed(weight);
        add(&mut self.list(node.queue).weight);
        let by_hour = match node.queue {
            QueueKind::Prefetched | QueueKind::Loaded => return,
            QueueKind::Protected => &mut self.reread,
            QueueKind::Window(_) | QueueKind::Probation | QueueKind::Outside => &mut self.read_once,
        };
        add(&mut by_hour.0[usize::from(node.used_hour.0)]);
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
