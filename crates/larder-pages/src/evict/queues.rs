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
//! - **What was fetched for later reads stays until then.** Prefetched entries wait in a list of
//!   their own for their first read. What a user has loaded is evicted last. Both lose that place
//!   once the lane has admitted its capacity since their last use.

use std::ops::Range;

use super::{
    frequency::Frequency,
    ghost::{EvictionHistory, GhostTable},
    lists::{Hour, Lists, NONE, QueueKind, QueueNode, Rereads},
    nodes::{NodeId, QueueNodes},
    rule::{EvictionRule, Promotion},
};
use crate::content::LoadKind;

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
/// An entry that was not used for this long is evicted first. A daily job's data stays.
const IDLE_HOURS: u8 = 26;
/// Prefetched entries lose their place once none of them has been read for this long.
const ABANDONED_HOURS: u8 = 2;
/// Maximum number of entries that one read demotes from the protected list when that list is over
/// its size limit.
const DEMOTED_MAX: usize = 4;
/// The main area is refilled from the window when it is at least `1 / REFILL_DIVISOR` below its
/// target size.
const REFILL_DIVISOR: u64 = 16;
/// Under [`Promotion::ByRecency`], each new entry that is reread lets the window displace this
/// multiple of its weight from the protected list, up to the capacity divided by the second number.
const CREDIT_FACTOR: u64 = 4;
const CREDIT_DIVISOR: u64 = 128;
/// After this many iterations, victim selection ignores the promotion rule and takes the oldest
/// unpinned entry. This bounds the time spent under the catalogue lock.
const STEPS_FAIR: usize = 512;
/// Victim selection gives up after this many steps if every entry seen is pinned.
const STEPS_MAX: usize = 4096;
/// The largest share of loaded and prefetched data in a full lane. Read-ahead needs the rest.
const LOADED_PERCENT_MAX: u64 = 95;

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

/// The decision about the oldest entry of the window.
enum WindowVerdict {
    /// Evict the entry.
    Evict,
    /// Promote the entry to the main area and keep looking for a victim.
    Promote,
    /// Promote the entry and evict this one of the main area.
    Displace(u32),
    /// Leave the entry in the window and evict this one of the main area.
    Outlast(u32),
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
                let oldest = self.age_of_oldest(nodes);
                if self.age(node.used_step) >= oldest - oldest / 8 {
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
        self.release_expired_loads(nodes);
        let held = self.weight();
        let target = self.window_target(held);
        // Estimate the incoming entry's weight as the average, so that it can be counted towards
        // the window's size.
        let next = held / self.count().max(1) as u64;
        let is_busy = |at: u32| is_pinned(NodeId(at)) || growing.contains(&at);
        // The entries in use that were passed over. Once that is all of a part, the other one pays.
        let (mut busy_in_main, mut busy_in_window, mut spared) = (0, 0, None);
        for step in 0..STEPS_MAX {
            let Lists { window, probation, protected, .. } = self.lists;
            let candidate = if busy_in_window < window.count { window.oldest } else { NONE };
            let has_resident = busy_in_main < probation.count + protected.count;
            let resident = if has_resident { self.next_of_main() } else { NONE };
            let verdict = match (candidate, resident) {
                (NONE, NONE) if self.release_oldest_load(nodes) => continue,
                (NONE, NONE) => break,
                (NONE, _) => WindowVerdict::Outlast(resident),
                _ if has_resident && window.weight + next <= target => {
                    WindowVerdict::Outlast(self.idle_entry(nodes).unwrap_or(resident))
                }
                _ if step >= STEPS_FAIR => WindowVerdict::Evict,
                _ => self.verdict(nodes, candidate, resident, held - target),
            };
            let victim = match verdict {
                WindowVerdict::Promote => {
                    self.promote(nodes, candidate);
                    continue;
                }
                WindowVerdict::Evict => candidate,
                WindowVerdict::Displace(resident) | WindowVerdict::Outlast(resident) => resident,
            };
            if !is_busy(victim) {
                if let WindowVerdict::Displace(_) = verdict {
                    self.promote(nodes, candidate);
                }
                return Some(NodeId(victim));
            }
            // Requeue the entry, so that it does not block the entries after it.
            spared = spared.or(Some(NodeId(victim)).filter(|it| !is_pinned(*it)));
            if victim == candidate {
                busy_in_window += 1;
                self.mark_used(nodes, NodeId(victim), nodes[victim].queue);
            } else {
                busy_in_main += 1;
                self.mark_used(nodes, NodeId(victim), QueueKind::Protected);
            }
        }
        spared
    }

    /// Decides whether to evict or promote `candidate`, the oldest entry of the window. `resident`
    /// is the next victim of the main area, and `main_target` is that area's target size.
    fn verdict(
        &self,
        nodes: &QueueNodes,
        candidate: u32,
        resident: u32,
        main_target: u64,
    ) -> WindowVerdict {
        let node = nodes[candidate];
        let main = self.weight() - self.lists.window.weight + u64::from(node.weight);
        let idle = self.idle_entry(nodes).filter(|_| resident != NONE && !self.is_idle(node));
        match (self.rule.promotion, idle) {
            (Promotion::ByRecency, Some(idle)) => WindowVerdict::Outlast(idle),
            (_, Some(idle)) => WindowVerdict::Displace(idle),
            (Promotion::ByRecency, _) if resident != NONE => self.verdict_by_recency(nodes, node),
            // Promote regardless of hits while the main area is far below its target size, as after
            // a rule change.
            (Promotion::AfterHits(_), _) if main + main_target / REFILL_DIVISOR <= main_target => {
                WindowVerdict::Promote
            }
            (Promotion::AfterHits(least), _) if Self::rereads(node) >= least => {
                WindowVerdict::Promote
            }
            (Promotion::ByFrequency, _) if main <= main_target => WindowVerdict::Promote,
            (Promotion::ByFrequency, _)
                if resident != NONE && self.beats(node, nodes[resident]) =>
            {
                WindowVerdict::Displace(resident)
            }
            _ => WindowVerdict::Evict,
        }
    }

    /// Evicts the least recently used entry, but a protected one only against credit.
    fn verdict_by_recency(&self, nodes: &QueueNodes, candidate: QueueNode) -> WindowVerdict {
        let Lists { probation, protected, .. } = self.lists;
        let protected = if self.credit > 0 { protected.oldest } else { NONE };
        let residents = [protected, probation.oldest].into_iter().filter(|at| *at != NONE);
        match residents.max_by_key(|at| self.age(nodes[*at].used_step)) {
            Some(at) if self.age(nodes[at].used_step) >= self.age(candidate.used_step) => {
                WindowVerdict::Outlast(at)
            }
            _ => WindowVerdict::Evict,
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

    fn rereads(node: QueueNode) -> Rereads {
        if let QueueKind::Window(rereads) = node.queue { rereads } else { Rereads::None }
    }

    /// Moves an entry from the window to the main area, where its rereads so far protect it.
    fn promote(&mut self, nodes: &mut QueueNodes, candidate: u32) {
        let is_reread = Self::rereads(nodes[candidate]) != Rereads::None;
        let is_protected = is_reread && self.rule.promotion == Promotion::ByFrequency;
        let queue = if is_protected { QueueKind::Protected } else { QueueKind::Probation };
        self.lists.requeue(nodes, candidate, queue);
        self.trim_protected(nodes);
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

    /// Moves the loaded and prefetched entries that have lost their place to the main area.
    fn release_expired_loads(&mut self, nodes: &mut QueueNodes) {
        let most = self.weight() * LOADED_PERCENT_MAX / 100;
        let is_abandoned = self.hour.since(self.prefetch_hour) >= ABANDONED_HOURS;
        for _ in 0..STEPS_FAIR {
            let Lists { prefetched, loaded, .. } = self.lists;
            let is_crowded = prefetched.weight + loaded.weight > most;
            let is_over =
                |at: u32| is_crowded || self.age(nodes[at].used_step) >= STEPS_PER_CAPACITY;
            let expired = match (prefetched.oldest, loaded.oldest) {
                (at, _)
                    if at != NONE && (is_over(at) || is_abandoned || self.is_idle(nodes[at])) =>
                {
                    at
                }
                (_, at) if at != NONE && is_over(at) => at,
                _ => return,
            };
            self.lists.requeue(nodes, expired, QueueKind::Probation);
        }
    }

    /// Moves one prefetched or loaded entry to the main area, and returns whether there was one.
    fn release_oldest_load(&mut self, nodes: &mut QueueNodes) -> bool {
        let oldest = [self.lists.prefetched.oldest, self.lists.loaded.oldest];
        let oldest = oldest.into_iter().find(|at| *at != NONE);
        oldest.inspect(|at| self.lists.requeue(nodes, *at, QueueKind::Probation)).is_some()
    }

    fn next_of_main(&self) -> u32 {
        self.tails().next().unwrap_or(NONE)
    }

    /// Returns the oldest entries of the probation and the protected list.
    fn tails(&self) -> impl Iterator<Item = u32> {
        let Lists { probation, protected, .. } = self.lists;
        [probation.oldest, protected.oldest].into_iter().filter(|at| *at != NONE)
    }

    fn idle_entry(&self, nodes: &QueueNodes) -> Option<u32> {
        self.tails().find(|at| self.is_idle(nodes[*at]))
    }

    fn is_idle(&self, node: QueueNode) -> bool {
        self.hour.since(node.used_hour) >= IDLE_HOURS
    }

    fn age_of_oldest(&self, nodes: &QueueNodes) -> u16 {
        self.tails().map(|at| self.age(nodes[at].used_step)).max().unwrap_or(0)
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
        (nodes[slot.0].used_step, nodes[slot.0].used_hour) = (self.step(), self.hour);
        self.lists.requeue(nodes, slot.0, queue);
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
