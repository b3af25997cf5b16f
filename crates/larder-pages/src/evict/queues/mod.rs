// SPDX-License-Identifier: Apache-2.0
//! The queues of one lane: an admission window, and a main area that is a segmented LRU with a
//! probation list and a protected list. The lane's rule decides what moves from one to the other.
//!
//! Under every rule:
//! - **What was reread survives a scan.** Data that is read or written once displaces only other
//!   such data, and what nobody has read for a day.
//! - **A working set gets in on its second pass.** An entry that returns while nothing as old as
//!   the main area's oldest entry has been read is protected at once, whatever the read counts say.
//!   In epochs over more than the cache holds, old entries are read all the time, and so stay.
//! - **Last night's scan keeps nothing out.** An entry that is reread in the window displaces one
//!   that was read less often and has been on probation for hours.
//! - **What was fetched for later reads stays until then.** Prefetched entries wait in a list of
//!   their own for their first read. What a user has loaded is evicted last. Both lose that place
//!   once the lane has admitted its capacity since their last use.

mod victim;

use super::{
    frequency::Frequency,
    ghost::{EvictionHistory, GhostTable},
    lists::{Hour, Lists, LoadKind, NONE, QueueKind, QueueNode, Rereads},
    nodes::{NodeId, QueueNodes},
    rule::{EvictionRule, Promotion},
};

/// Resolution of the lane's logical clock: it advances by this many steps while data equal to the
/// lane's capacity is admitted.
const STEPS_PER_CAPACITY: u16 = 256;
/// Number of clock steps per tick.
const STEPS_PER_TICK: u16 = 2;
/// Length of an epoch, as a multiple of the lane's capacity. All read counts are halved each time
/// this much data has been read.
const EPOCH: u64 = 40;
/// The ghost table must remember a working set that fills the lane, despite its collisions.
const GHOSTS_PER_ENTRY: usize = 2;
/// Up to this count, reads in the same tick count too. A small hot set never makes the clock tick.
const HOT_READS: u8 = 3;
/// Maximum number of entries that one read demotes from the protected list when that list is over
/// its size limit.
const DEMOTED_MAX: usize = 4;
/// Under [`Promotion::ByRecency`], each new entry that is reread lets the window displace this
/// multiple of its weight from the protected list, up to the capacity divided by the second number.
const CREDIT_FACTOR: u64 = 4;
const CREDIT_DIVISOR: u64 = 128;
/// The eviction queues of one lane. All weights are in units of `WEIGHT_UNIT`.
#[derive(Debug)]
pub(super) struct LaneQueues {
    lists: Lists,
    ghost: GhostTable,
    rule: EvictionRule,
    capacity: u64,
    /// The logical clock, in steps.
    clock: u64,
    hour: Hour,
    /// Weight admitted since the last clock step.
    admitted: u64,
    /// Weight read in the current epoch.
    read: u64,
    epoch: u8,
    /// The step in which an entry about as old as the main area's oldest was last read.
    oldest_read_step: u64,
    /// When an entry last entered the list of prefetched ones, or was read there.
    prefetch_hour: Hour,
    /// The protected weight that the window may displace; see [`CREDIT_FACTOR`].
    credit: u64,
    /// True until the first eviction.
    filling: bool,
}

impl LaneQueues {
    pub(super) fn new(rule: EvictionRule, capacity: u64, ghost_entries: usize) -> Self {
        Self {
            lists: Lists::default(),
            ghost: GhostTable::new(ghost_entries),
            rule,
            capacity: capacity.max(1),
            clock: 0,
            hour: Hour::default(),
            admitted: 0,
            read: 0,
            epoch: 0,
            oldest_read_step: 0,
            prefetch_hour: Hour::default(),
            credit: 0,
            filling: true,
        }
    }

    /// Switches to another rule.
    pub(super) fn set_rule(&mut self, rule: EvictionRule) {
        self.rule = rule;
    }

    pub(super) fn set_hour(&mut self, hour: Hour) {
        self.hour = hour;
    }

    pub(super) fn is_filling(&self) -> bool {
        self.filling
    }

    /// Returns the total weight of all queues.
    pub(super) fn weight(&self) -> u64 {
        self.lists.weight()
    }

    pub(super) fn count(&self) -> usize {
        self.lists.count()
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
        let history = self.ghost.take(hash);
        let count = history.map_or(Frequency::default(), |history| history.count);
        let absence = history.filter(|it| it.from_window).map(|it| self.age(it.evicted_at));
        let absence = absence.filter(|steps| *steps <= STEPS_PER_CAPACITY);
        // Until the first eviction, admit to the main area once the window is full. Otherwise the
        // main area would start empty, and a looping scan larger than the cache would get no hits.
        let overflows =
            self.filling && self.lists.window.weight >= self.window_target(self.capacity);
        let queue = match absence {
            Some(steps) if self.is_oldest_unread_for(nodes, steps) => QueueKind::Protected,
            Some(_) if self.rule.readmits_to_main => QueueKind::Probation,
            _ if overflows => QueueKind::Probation,
            _ => QueueKind::Window(Rereads::None),
        };
        if absence.is_some() {
            self.add_credit(weight);
        }
        // The second pass of a working set must not make its own first pass look long ago.
        if queue != QueueKind::Protected {
            self.advance_clock(u64::from(weight));
        }
        let count = count.incremented(self.epoch);
        self.insert(nodes, slot, QueueNode { queue, weight, count, ..QueueNode::OUTSIDE });
        if queue == QueueKind::Protected {
            self.trim_protected(nodes);
        }
    }

    /// Adds a previously cached section, without counting it as an admission or a hit.
    pub(super) fn restore(&mut self, nodes: &mut QueueNodes, slot: NodeId, weight: u16) {
        let count = Frequency::default().incremented(self.epoch);
        let node = QueueNode { queue: QueueKind::Probation, weight, count, ..QueueNode::OUTSIDE };
        self.insert(nodes, slot, node);
    }

    /// Records that bytes of the node are read again. Returns whether that is its first use in the
    /// current tick of the logical clock.
    pub(super) fn touch(&mut self, nodes: &mut QueueNodes, slot: NodeId) -> bool {
        let node = nodes[slot.0];
        if node.queue == QueueKind::Prefetched {
            self.touch_first(nodes, slot);
            return false;
        }
        let is_new_tick = node.used_step / STEPS_PER_TICK != self.step() / STEPS_PER_TICK
            || node.used_hour != self.hour;
        if node.is_outside() || !is_new_tick && node.count.at(self.epoch) >= HOT_READS {
            return false;
        }
        let count = node.count.incremented(self.epoch);
        let is_reuse = is_new_tick || count.reads >= HOT_READS;
        let queue = match node.queue {
            QueueKind::Window(_) | QueueKind::Probation if !is_reuse => node.queue,
            QueueKind::Window(_) if self.rule.promotion == Promotion::ByRecency => {
                self.add_credit(node.weight);
                QueueKind::Protected
            }
            QueueKind::Window(rereads) => QueueKind::Window(rereads.incremented()),
            QueueKind::Probation | QueueKind::Protected => {
                if self.is_like_oldest(nodes, node) {
                    self.oldest_read_step = self.clock;
                }
                QueueKind::Protected
            }
            queue => queue,
        };
        nodes[slot.0].count = count;
        self.advance_epoch(u64::from(node.weight));
        self.mark_used(nodes, slot, queue);
        self.trim_protected(nodes);
        is_new_tick
    }

    /// Records the first read of bytes that were fetched ahead of it, which is no sign of reuse.
    pub(super) fn touch_first(&mut self, nodes: &mut QueueNodes, slot: NodeId) {
        match nodes[slot.0].queue {
            QueueKind::Outside => {}
            QueueKind::Prefetched => {
                self.prefetch_hour = self.hour;
                self.mark_used(nodes, slot, QueueKind::Probation);
            }
            queue => self.mark_used(nodes, slot, queue),
        }
    }

    /// Gives a queued node the place of data that was fetched for later reads.
    pub(super) fn mark_loaded(&mut self, nodes: &mut QueueNodes, slot: NodeId, kind: LoadKind) {
        match (kind, nodes[slot.0].queue) {
            (LoadKind::Requested, _) => self.mark_used(nodes, slot, QueueKind::Loaded),
            (LoadKind::Predicted, QueueKind::Window(_) | QueueKind::Probation) => {
                self.prefetch_hour = self.hour;
                self.mark_used(nodes, slot, QueueKind::Prefetched);
            }
            (LoadKind::Predicted, _) => {}
        }
    }

    pub(super) fn resize(&mut self, nodes: &mut QueueNodes, slot: NodeId, weight: u16) {
        let old = self.lists.reweigh(&mut nodes[slot.0], weight);
        self.advance_clock(u64::from(weight.saturating_sub(old)));
    }

    pub(super) fn remove(&mut self, nodes: &mut QueueNodes, slot: NodeId) {
        self.lists.unlink(nodes, slot.0);
        nodes[slot.0] = QueueNode::OUTSIDE;
    }

    pub(super) fn evicted(&mut self, nodes: &mut QueueNodes, slot: NodeId, hash: u64) {
        let QueueNode { queue, count, weight, .. } = nodes[slot.0];
        self.remove(nodes, slot);
        if queue == QueueKind::Protected {
            self.credit = self.credit.saturating_sub(u64::from(weight));
        }
        let from_window = matches!(queue, QueueKind::Window(_));
        self.ghost.insert(hash, EvictionHistory { count, evicted_at: self.step(), from_window });
        self.ghost.grow_for(GHOSTS_PER_ENTRY * self.count());
    }

    /// Demotes the oldest protected entries while their list exceeds its share.
    fn trim_protected(&mut self, nodes: &mut QueueNodes) {
        let held = if self.filling { self.capacity.max(self.weight()) } else { self.weight() };
        let share = (held - self.window_target(held)) * self.rule.protected_percent / 100;
        for _ in 0..DEMOTED_MAX {
            if self.lists.protected.weight <= share {
                break;
            }
            self.lists.requeue(nodes, self.lists.protected.oldest, QueueKind::Probation);
        }
    }

    /// Returns the oldest entries of the probation and the protected list.
    fn tails(&self) -> impl Iterator<Item = u32> {
        let Lists { probation, protected, .. } = self.lists;
        [probation.oldest, protected.oldest].into_iter().filter(|at| *at != NONE)
    }

    fn age_of_oldest(&self, nodes: &QueueNodes) -> u16 {
        self.tails().map(|at| self.age(nodes[at].used_step)).max().unwrap_or(0)
    }

    /// Returns whether a read of `node` shows that the main area's oldest entries are still in use.
    /// The start of a new working set is as old as the end of the previous one, but was not reread.
    fn is_like_oldest(&self, nodes: &QueueNodes, node: QueueNode) -> bool {
        let was_reread = |it: QueueNode| it.count.at(self.epoch) > 1;
        let age = self.age_of_oldest(nodes);
        let is_old = |it: QueueNode| self.age(it.used_step) >= age - age / 8;
        let has_reread_oldest =
            || self.tails().any(|at| is_old(nodes[at]) && was_reread(nodes[at]));
        is_old(node) && (was_reread(node) || !has_reread_oldest())
    }

    /// Returns whether, for more than `steps`, nobody has read the main area's oldest entry or one
    /// that was as old.
    fn is_oldest_unread_for(&self, nodes: &QueueNodes, steps: u16) -> bool {
        self.age_of_oldest(nodes) > steps && self.clock - self.oldest_read_step > u64::from(steps)
    }

    fn add_credit(&mut self, weight: u16) {
        let earned = CREDIT_FACTOR * u64::from(weight);
        self.credit = (self.credit + earned).min(earned.max(self.capacity / CREDIT_DIVISOR));
    }

    fn insert(&mut self, nodes: &mut QueueNodes, slot: NodeId, node: QueueNode) {
        nodes.ensure_allocated(slot);
        nodes[slot.0] = node;
        (nodes[slot.0].used_step, nodes[slot.0].used_hour) = (self.step(), self.hour);
        self.lists.push(nodes, slot.0);
    }

    /// Stamps a node with the current time, and moves it to the newest end of `queue`.
    fn mark_used(&mut self, nodes: &mut QueueNodes, slot: NodeId, queue: QueueKind) {
        self.lists.unlink(nodes, slot.0);
        self.insert(nodes, slot, QueueNode { queue, ..nodes[slot.0] });
    }

    fn window_target(&self, of: u64) -> u64 {
        of * self.rule.window_percent / 100
    }

    /// Returns the logical clock as nodes store it.
    fn step(&self) -> u16 {
        self.clock as u16
    }

    /// Returns the steps since `step`. After 256 capacities of admissions it wraps, which at worst
    /// makes an entry look newer than it is.
    fn age(&self, step: u16) -> u16 {
        self.step().wrapping_sub(step)
    }

    /// Advances the logical clock and the epoch counter after an entry of `weight` was admitted.
    fn advance_clock(&mut self, weight: u64) {
        let step = (self.capacity / u64::from(STEPS_PER_CAPACITY)).max(1);
        self.admitted += weight;
        self.clock += self.admitted / step;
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
}
