// SPDX-License-Identifier: Apache-2.0
//! Chooses the entry that a lane evicts next.

use std::ops::Range;

use super::{LaneQueues, STEPS_PER_CAPACITY};
use crate::evict::{
    lists::{Confidence, Lists, NONE, QueueKind, QueueNode, Rereads},
    nodes::{NodeId, QueueNodes},
    rule::Promotion,
};

/// An entry that was not used for this long is evicted first. A daily job's data stays.
const IDLE_HOURS: u8 = 26;
/// Prefetched entries lose their place once none of them has been read for this long.
const ABANDONED_HOURS: u8 = 2;
/// An entry that was read once is unlikely to be read again after this long.
const RECENT_HOURS: u8 = 2;
/// The main area is refilled from the window when it is at least `1 / REFILL_DIVISOR` below its
/// target size.
const REFILL_DIVISOR: u64 = 16;
/// After this many iterations, victim selection ignores the promotion rule and takes the oldest
/// unpinned entry. This bounds the time spent under the catalogue lock.
const STEPS_FAIR: usize = 512;
/// Victim selection gives up after this many steps if every entry seen is pinned.
const STEPS_MAX: usize = 4096;
/// The largest share of loaded and prefetched data in a full lane. Read-ahead needs the rest.
const LOADED_PERCENT_MAX: u64 = 95;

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
    /// Returns the weight that a guess may displace.
    pub(in crate::evict) fn expendable(&self, confidence: Confidence) -> u64 {
        let Lists { window, probation, protected, reread, read_once, .. } = &self.lists;
        let recent = match confidence {
            Confidence::Low => read_once.within(RECENT_HOURS, self.hour),
            Confidence::High => 0,
        };
        let hot = reread.within(IDLE_HOURS, self.hour);
        window.weight + probation.weight + protected.weight - hot - recent
    }

    pub(in crate::evict) fn is_hot(&self, node: QueueNode) -> bool {
        node.queue == QueueKind::Protected && !self.is_idle(node)
    }

    /// Selects the next victim. The nodes in `growing` belong to the segment being filled. They are
    /// chosen last, since evicting them would only replace that segment's old pages with its new
    /// ones.
    pub(in crate::evict) fn victim(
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
        let mut busy_in_main = 0;
        let mut busy_in_window = 0;
        let mut spared = None;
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
        let idle = idle.or_else(|| self.outdated_by(nodes, node).filter(|_| resident != NONE));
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
        let Some(oldest) = oldest.into_iter().find(|at| *at != NONE) else { return false };
        self.lists.requeue(nodes, oldest, QueueKind::Probation);
        true
    }

    fn next_of_main(&self) -> u32 {
        self.tails().next().unwrap_or(NONE)
    }

    fn idle_entry(&self, nodes: &QueueNodes) -> Option<u32> {
        self.tails().find(|at| self.is_idle(nodes[*at]))
    }

    /// Returns the oldest entry on probation if it has lain there for hours, while `candidate` has
    /// just been reread and was read more often.
    fn outdated_by(&self, nodes: &QueueNodes, candidate: QueueNode) -> Option<u32> {
        let at = Some(self.lists.probation.oldest).filter(|at| *at != NONE)?;
        let is_recent = |node: QueueNode| self.hour.since(node.used_hour) < RECENT_HOURS;
        let is_outdated = Self::rereads(candidate) != Rereads::None
            && is_recent(candidate)
            && !is_recent(nodes[at])
            && candidate.count.at(self.epoch) > nodes[at].count.at(self.epoch);
        is_outdated.then_some(at)
    }

    fn is_idle(&self, node: QueueNode) -> bool {
        self.hour.since(node.used_hour) >= IDLE_HOURS
    }
}
