// SPDX-License-Identifier: Apache-2.0
//! The queues of one lane: an admission window, and a main area that is a segmented LRU with a
//! probation list and a protected list. What a user has loaded is in a list of its own, which is
//! evicted last. It stays there until the lane has admitted its capacity since the last use.

use std::ops::Range;

use super::{
    frequency::Frequency,
    ghost::{EvictionHistory, GhostTable},
    nodes::{NodeId, QueueNodes},
    rule::{EvictionRule, Promotion},
};

pub(super) const NONE: u32 = u32::MAX;
/// Resolution of the lane's logical clock: it advances by this many steps while data equal to the
/// lane's capacity is admitted.
const STEPS_PER_CAPACITY: u64 = 256;
/// Number of clock steps per tick.
const STEPS_PER_TICK: u16 = 2;
/// Length of an epoch, as a multiple of the lane's capacity. All read counts are halved each time
/// this much data has been read.
const EPOCH: u64 = 40;
/// Maximum number of entries that one read demotes from the protected list when that list is over
/// its size limit.
const DEMOTED_MAX: usize = 4;
/// The main area is refilled from the window when it is at least `1 / REFILL_DIVISOR` below its
/// target size.
const REFILL_DIVISOR: u64 = 16;
/// After this many iterations, victim selection ignores the promotion rule and takes the oldest
/// unpinned entry. This bounds the time spent under the catalogue lock.
const STEPS_FAIR: usize = 512;
/// Victim selection gives up after this many steps if every entry seen is pinned.
const STEPS_MAX: usize = 4096;
/// The largest share of loaded data in a full lane. Read-ahead needs the rest.
const LOADED_PERCENT_MAX: u64 = 95;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum QueueKind {
    #[default]
    Outside,
    Window,
    Probation,
    Protected,
    Loaded,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct QueueNode {
    newer: u32,
    older: u32,
    weight: u16,
    count: Frequency,
    tick: u8,
    /// Number of logical clock ticks in which the entry was read since its admission or promotion
    /// (saturating).
    touches: u8,
    queue: QueueKind,
}

impl QueueNode {
    pub(super) const OUTSIDE: Self = Self {
        newer: NONE,
        older: NONE,
        weight: 0,
        count: Frequency { reads: 0, epoch: 0 },
        tick: 0,
        touches: 0,
        queue: QueueKind::Outside,
    };

    pub(super) fn weight(self) -> u16 {
        self.weight
    }

    pub(super) fn is_outside(self) -> bool {
        self.queue == QueueKind::Outside
    }
}

/// A doubly linked list through the nodes, with its weight.
#[derive(Debug, Clone, Copy)]
struct QueueList {
    newest: u32,
    oldest: u32,
    weight: u64,
    count: usize,
}

impl QueueList {
    const EMPTY: Self = Self { newest: NONE, oldest: NONE, weight: 0, count: 0 };
}

/// The eviction queues of one lane. All weights are in units of `WEIGHT_UNIT`.
#[derive(Debug)]
pub(super) struct LaneQueues {
    window: QueueList,
    probation: QueueList,
    protected: QueueList,
    loaded: QueueList,
    ghost: GhostTable,
    rule: EvictionRule,
    capacity: u64,
    clock: u16,
    /// Weight admitted since the last clock step.
    admitted: u64,
    /// Weight read in the current epoch.
    read: u64,
    epoch: u8,
    /// True until the first eviction.
    filling: bool,
}

impl LaneQueues {
    pub(super) fn new(rule: EvictionRule, capacity: u64, ghost_entries: usize) -> Self {
        Self {
            window: QueueList::EMPTY,
            probation: QueueList::EMPTY,
            protected: QueueList::EMPTY,
            loaded: QueueList::EMPTY,
            ghost: GhostTable::new(ghost_entries),
            rule,
            capacity: capacity.max(1),
            clock: 0,
            admitted: 0,
            read: 0,
            epoch: 0,
            filling: true,
        }
    }

    /// Switches to another rule.
    pub(super) fn set_rule(&mut self, rule: EvictionRule) {
        self.rule = rule;
    }

    pub(super) fn is_filling(&self) -> bool {
        self.filling
    }

    /// Returns the total weight of all queues.
    pub(super) fn weight(&self) -> u64 {
        self.window.weight + self.probation.weight + self.protected.weight + self.loaded.weight
    }

    pub(super) fn count(&self) -> usize {
        self.window.count + self.probation.count + self.protected.count + self.loaded.count
    }

    /// Changes the lane's capacity. The `admitted` and `read` counters are scaled by the same
    /// factor, so the elapsed fraction of the current logical clock step and of the current epoch
    /// is unchanged.
    pub(super) fn rescale(&mut self, capacity: u64) {
        let before = self.capacity;
        self.capacity = capacity.max(1);
        let scaled = |units: u64| {
            u64::try_from(u128::from(units) * u128::from(capacity) / u128::from(before))
                .unwrap_or(u64::MAX)
        };
        (self.admitted, self.read) = (scaled(self.admitted), scaled(self.read));
    }

    pub(super) fn admit(&mut self, nodes: &mut QueueNodes, slot: NodeId, hash: u64, weight: u16) {
        self.advance_clock(u64::from(weight));
        let history = self.ghost.take(hash);
        let count = history.map_or(Frequency::default(), |history| history.count);
        let is_recent_ghost = history.is_some_and(|history| {
            let age = self.clock.wrapping_sub(history.evicted_at);
            history.from_window && u64::from(age) <= STEPS_PER_CAPACITY
        });
        // Until the first eviction, admit to the main area once the window is full. Otherwise the
        // main area would start empty, and a looping scan larger than the cache would get no hits.
        let overflows = self.filling && self.window.weight >= self.window_target(self.capacity);
        let queue = match self.rule.readmits_to_main && is_recent_ghost || overflows {
            true => QueueKind::Probation,
            false => QueueKind::Window,
        };
        let count = count.incremented(self.epoch);
        let node = QueueNode { queue, weight, count, ..QueueNode::OUTSIDE };
        self.insert(nodes, slot, node);
    }

    /// Adds a previously cached section, without counting it as an admission or a hit.
    pub(super) fn restore(&mut self, nodes: &mut QueueNodes, slot: NodeId, weight: u16) {
        let count = Frequency::default().incremented(self.epoch);
        let node = QueueNode { queue: QueueKind::Probation, weight, count, ..QueueNode::OUTSIDE };
        self.insert(nodes, slot, node);
    }

    fn insert(&mut self, nodes: &mut QueueNodes, slot: NodeId, node: QueueNode) {
        nodes.ensure_allocated(slot);
        nodes[slot.0] = QueueNode { tick: self.tick(), ..node };
        self.push(nodes, slot.0);
    }

    /// Returns whether the node has not been read yet in the current tick of the logical clock.
    pub(super) fn is_untouched(&self, nodes: &QueueNodes, slot: NodeId) -> bool {
        nodes[slot.0].tick != self.tick()
    }

    /// Records a read of the node. Call this at most once per node and logical clock tick.
    pub(super) fn touch(&mut self, nodes: &mut QueueNodes, slot: NodeId) {
        let node = &mut nodes[slot.0];
        node.tick = self.tick();
        node.touches = node.touches.saturating_add(1);
        node.count = node.count.incremented(self.epoch);
        let queue = match node.queue {
            QueueKind::Outside => return,
            QueueKind::Window | QueueKind::Loaded => node.queue,
            _ if self.rule.promotion == Promotion::Never => QueueKind::Window,
            _ => QueueKind::Protected,
        };
        self.advance_epoch(u64::from(node.weight));
        self.requeue(nodes, slot.0, queue);
        let held = self.weight();
        let share = (held - self.window_target(held)) * self.rule.protected_percent / 100;
        for _ in 0..DEMOTED_MAX {
            if self.protected.weight <= share {
                break;
            }
            self.requeue(nodes, self.protected.oldest, QueueKind::Probation);
        }
    }

    pub(super) fn mark_loaded(&mut self, nodes: &mut QueueNodes, slot: NodeId) {
        nodes[slot.0].tick = self.tick();
        self.requeue(nodes, slot.0, QueueKind::Loaded);
    }

    pub(super) fn resize(&mut self, nodes: &mut QueueNodes, slot: NodeId, weight: u16) {
        let node = &mut nodes[slot.0];
        let old = std::mem::replace(&mut node.weight, weight);
        let queue = node.queue;
        self.advance_clock(u64::from(weight.saturating_sub(old)));
        let list = self.list(queue);
        list.weight = list.weight + u64::from(weight) - u64::from(old);
    }

    pub(super) fn remove(&mut self, nodes: &mut QueueNodes, slot: NodeId) {
        self.unlink(nodes, slot.0);
        nodes[slot.0] = QueueNode::OUTSIDE;
    }

    pub(super) fn evicted(&mut self, nodes: &mut QueueNodes, slot: NodeId, hash: u64) {
        let QueueNode { queue, count, .. } = nodes[slot.0];
        self.remove(nodes, slot);
        let from_window = queue == QueueKind::Window;
        self.ghost.insert(hash, EvictionHistory { count, evicted_at: self.clock, from_window });
        self.ghost.grow_for(self.count());
    }

    /// Selects the next victim. The nodes in `growing` belong to the segment being filled. They are
    /// chosen last, since evicting them would only replace that segment's old pages with its new
    /// ones.
    pub(super) fn victim(
        &mut self,
        nodes: &mut QueueNodes,
        is_pinned: impl Fn(NodeId) -> bool,
        growing: &Range<u32>,
    ) -> Option<NodeId> {
        self.filling = false;
        let held = self.weight();
        for _ in 0..STEPS_FAIR.min(self.loaded.count) {
            let age = self.tick().wrapping_sub(nodes[self.loaded.oldest].tick);
            let is_old = u64::from(age) * u64::from(STEPS_PER_TICK) >= STEPS_PER_CAPACITY;
            if !is_old && self.loaded.weight * 100 <= held * LOADED_PERCENT_MAX {
                break;
            }
            self.requeue(nodes, self.loaded.oldest, QueueKind::Probation);
        }
        let target = self.window_target(held);
        // Estimate the incoming entry's weight as the average, so that it can be counted towards
        // the window's size.
        let next = held / self.count().max(1) as u64;
        // Counts pinned entries seen in the main area. If all are pinned, evict from the window.
        let mut pinned = 0;
        let grows = |at: u32| growing.contains(&at).then_some(NodeId(at));
        let mut spared = None;
        for step in 0..STEPS_MAX {
            let all_pinned = pinned >= self.probation.count + self.protected.count;
            let resident = if all_pinned { NONE } else { self.oldest_of_main() };
            let mut candidate = self.window.oldest;
            while let Some(slot) = grows(candidate) {
                spared = Some(slot);
                candidate = nodes[candidate].newer;
            }
            if candidate == NONE && resident == NONE {
                match self.loaded.oldest {
                    NONE => break,
                    oldest => self.requeue(nodes, oldest, QueueKind::Probation),
                }
                continue;
            }
            let from_main =
                candidate == NONE || resident != NONE && self.window.weight + next <= target;
            let oldest = if from_main { resident } else { candidate };
            if is_pinned(NodeId(oldest)) || grows(oldest).is_some() {
                spared = spared.or(grows(oldest));
                // The entry is in use. Requeue it so that it does not block the entries after it.
                let queue = if from_main { QueueKind::Protected } else { QueueKind::Probation };
                self.requeue(nodes, oldest, queue);
                pinned += usize::from(from_main);
            } else if from_main || step >= STEPS_FAIR {
                return Some(NodeId(oldest));
            } else {
                match self.verdict(nodes, candidate, resident, held - target) {
                    WindowVerdict::Evict(slot) => return Some(NodeId(slot)),
                    WindowVerdict::Promote => self.promote(nodes, candidate),
                    WindowVerdict::Displace
                        if is_pinned(NodeId(resident)) || grows(resident).is_some() =>
                    {
                        spared = spared.or(grows(resident));
                        self.requeue(nodes, resident, QueueKind::Protected);
                        pinned += 1;
                    }
                    WindowVerdict::Displace => {
                        self.promote(nodes, candidate);
                        return Some(NodeId(resident));
                    }
                }
            }
        }
        spared.filter(|spared| !is_pinned(*spared))
    }

    /// Decides whether to evict or promote `candidate`, the oldest entry of the window. `resident`
    /// is the oldest entry of the main area, and `main_target` is that area's target size.
    fn verdict(
        &self,
        nodes: &QueueNodes,
        candidate: u32,
        resident: u32,
        main_target: u64,
    ) -> WindowVerdict {
        let node = nodes[candidate];
        let main = self.weight() - self.window.weight + u64::from(node.weight);
        match self.rule.promotion {
            Promotion::Never => WindowVerdict::Evict(candidate),
            // Promote regardless of hits while the main area is far below its target size, as after
            // a rule change.
            Promotion::AfterHits(_) if main + main_target / REFILL_DIVISOR <= main_target => {
                WindowVerdict::Promote
            }
            Promotion::AfterHits(times) if node.touches >= times => WindowVerdict::Promote,
            Promotion::ByFrequency if main <= main_target => WindowVerdict::Promote,
            Promotion::ByFrequency if resident != NONE && self.beats(node, nodes[resident]) => {
                WindowVerdict::Displace
            }
            Promotion::AfterHits(_) | Promotion::ByFrequency => WindowVerdict::Evict(candidate),
        }
    }

    /// Returns whether `candidate` is worth more than the `resident` entry that it would displace.
    /// Refetching an entry costs one request regardless of its size, plus time or money per byte.
    /// As a compromise between the two costs, an entry four times as large must be read twice as
    /// often.
    fn beats(&self, candidate: QueueNode, resident: QueueNode) -> bool {
        let reads = |node: QueueNode| u64::from(node.count.at(self.epoch)).pow(2);
        let weight = |node: QueueNode| u64::from(node.weight.max(1));
        let max_weight = weight(candidate).max(weight(resident));
        reads(candidate) * weight(resident) > reads(resident) * max_weight
    }

    fn promote(&mut self, nodes: &mut QueueNodes, candidate: u32) {
        nodes[candidate].touches = 0;
        self.requeue(nodes, candidate, QueueKind::Probation);
    }

    fn oldest_of_main(&self) -> u32 {
        if self.probation.oldest == NONE { self.protected.oldest } else { self.probation.oldest }
    }

    fn window_target(&self, of: u64) -> u64 {
        of * self.rule.window_percent / 100
    }

    fn tick(&self) -> u8 {
        (self.clock / STEPS_PER_TICK) as u8
    }

    /// Advances the logical clock and the epoch counter after an entry of `weight` was admitted.
    fn advance_clock(&mut self, weight: u64) {
        let step = (self.capacity / STEPS_PER_CAPACITY).max(1);
        self.admitted += weight;
        self.clock = self.clock.wrapping_add((self.admitted / step) as u16);
        self.admitted %= step;
        self.advance_epoch(weight);
    }

    fn advance_epoch(&mut self, weight: u64) {
        self.read += weight;
        if self.read >= self.capacity.saturating_mul(EPOCH) {
            self.read = 0;
            self.epoch = self.epoch.wrapping_add(1);
        }
    }

    fn list(&mut self, queue: QueueKind) -> &mut QueueList {
        match queue {
            QueueKind::Window => &mut self.window,
            QueueKind::Protected => &mut self.protected,
            QueueKind::Loaded => &mut self.loaded,
            QueueKind::Probation | QueueKind::Outside => &mut self.probation,
        }
    }

    fn requeue(&mut self, nodes: &mut QueueNodes, at: u32, queue: QueueKind) {
        self.unlink(nodes, at);
        nodes[at].queue = queue;
        self.push(nodes, at);
    }

    fn push(&mut self, nodes: &mut QueueNodes, at: u32) {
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

    fn unlink(&mut self, nodes: &mut QueueNodes, at: u32) {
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
}

/// The decision about the oldest entry of the window.
enum WindowVerdict {
    /// Evict this node.
    Evict(u32),
    /// Promote the entry to the main area and keep looking for a victim.
    Promote,
    /// Promote the entry and evict the oldest entry of the main area.
    Displace,
}
