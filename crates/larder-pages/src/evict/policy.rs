// SPDX-License-Identifier: Apache-2.0
//! The eviction policy for all lanes. The caller assigns node ids, and nodes are linked by index,
//! at 16 bytes per section or small file.

use std::{ops::Range, time::Duration};

use super::{
    lists::{Confidence, Hour, LoadKind},
    nodes::{NodeId, QueueNodes},
    queues::LaneQueues,
    rule::RULES,
    selector::RuleSelector,
};
use crate::disks::DIRECTORIES_MAX;

/// Identifies a lane (one set of eviction queues). An index below `DIRECTORIES_MAX` also identifies
/// a cache directory; higher indexes are the per-class lanes within a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct LaneIndex(pub(crate) u16);

impl LaneIndex {
    fn is_class_lane(self) -> bool {
        usize::from(self.0) >= DIRECTORIES_MAX
    }
}

/// A section to add to the queues.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Admission {
    pub(crate) lane: LaneIndex,
    /// A hash of the section's key, for the ghost table and the rule selector.
    pub(crate) hash: u64,
    pub(crate) weight: u64,
}

/// Entry weights are measured in units of one disk sector, which represents the size of small files
/// exactly. A 16-bit weight then covers up to 32 MiB. That is more than a section needs, but
/// simulated traces may contain larger entries.
const WEIGHT_UNIT: u64 = 512;
/// Bounds on the initial size of a ghost table. It grows if small files need more.
const GHOST_ENTRIES: std::ops::RangeInclusive<u64> = 1 << 10..=1 << 20;
/// Class lanes start with a smaller ghost table (at most 512 KiB), because there may be many.
const CLASS_GHOST_ENTRIES_MAX: u64 = 1 << 16;

#[derive(Debug)]
struct Lane {
    queues: LaneQueues,
    capacity: u64,
    /// The lane's rule selector. It is created on the first read, because most lanes are never
    /// used. Class lanes have none; adding one would cut their misses by 5% on average over the
    /// traces of `bench policy`.
    selector: Option<Box<RuleSelector>>,
}

impl Lane {
    fn new(capacity: u64, ghost_entries: u64, hour: Hour) -> Self {
        let units = capacity / WEIGHT_UNIT;
        let mut queues = LaneQueues::new(RULES[0], units, ghost_entries as usize);
        queues.set_hour(hour);
        Self { queues, capacity: units, selector: None }
    }
}

/// The queues of all lanes.
#[derive(Debug, Default)]
pub(crate) struct EvictionPolicy {
    nodes: QueueNodes,
    lanes: Vec<Lane>,
    /// Number of directory lanes in use.
    directories: usize,
    hour: Hour,
}

impl EvictionPolicy {
    /// Creates one empty lane for each of `capacities`, given in bytes.
    pub(crate) fn new(capacities: &[u64]) -> Self {
        let mut policy = Self::default();
        capacities.iter().for_each(|capacity| policy.add_lane(*capacity));
        policy
    }

    /// Sets the monotonic time. Call this before reads, admissions and evictions.
    pub(crate) fn set_time(&mut self, now: Duration) {
        let hour = Hour((now.as_secs() / 3_600) as u8);
        if std::mem::replace(&mut self.hour, hour) != hour {
            self.lanes.iter_mut().for_each(|lane| lane.queues.set_hour(hour));
        }
    }

    /// Adds the lane for a new directory.
    pub(crate) fn add_lane(&mut self, capacity: u64) {
        if self.lanes.len() < DIRECTORIES_MAX {
            // Reserve all directory indexes, so that class lanes come after them.
            self.lanes.resize_with(DIRECTORIES_MAX, || Lane::new(0, 0, self.hour));
        }
        let entries = (capacity >> 20).clamp(*GHOST_ENTRIES.start(), *GHOST_ENTRIES.end());
        self.lanes[self.directories] = Lane::new(capacity, entries, self.hour);
        self.directories += 1;
    }

    /// Changes the capacity of a directory's lane. Its selector follows by itself.
    pub(crate) fn resize_lane(&mut self, lane: LaneIndex, capacity: u64) {
        let lane = &mut self.lanes[lane.0 as usize];
        lane.capacity = capacity / WEIGHT_UNIT;
        lane.queues.rescale(lane.capacity);
    }

    /// Adds a lane of `capacity` bytes for one class in one directory.
    pub(crate) fn add_class_lane(&mut self, capacity: u64) -> LaneIndex {
        let entries = (capacity >> 20).clamp(*GHOST_ENTRIES.start(), CLASS_GHOST_ENTRIES_MAX);
        self.lanes.push(Lane::new(capacity, entries, self.hour));
        LaneIndex(
            u16::try_from(self.lanes.len() - 1).expect("directories times classes fits in a u16"),
        )
    }

    /// Returns the total weight of a lane in bytes.
    pub(crate) fn weight(&self, lane: LaneIndex) -> u64 {
        self.lanes[lane.0 as usize].queues.weight() * WEIGHT_UNIT
    }

    /// Returns how many bytes of a lane a guess may displace.
    pub(crate) fn expendable(&self, lane: LaneIndex, confidence: Confidence) -> u64 {
        self.lanes[lane.0 as usize].queues.expendable(confidence) * WEIGHT_UNIT
    }

    /// Returns whether a section was reread, and used within a day.
    pub(crate) fn is_hot(&self, slot: NodeId, lane: LaneIndex) -> bool {
        self.lanes[lane.0 as usize].queues.is_hot(self.nodes[slot.0])
    }

    /// Rescales a simulated lane to `capacity` bytes after the sampling rate was halved. `keep`
    /// returns whether a segment is still sampled. The lane's logical clock is preserved.
    pub(crate) fn halve(&mut self, lane: LaneIndex, keep: impl Fn(u64) -> bool, capacity: u64) {
        let lane = &mut self.lanes[lane.0 as usize];
        let units = capacity / WEIGHT_UNIT;
        lane.queues.rescale(units);
        lane.capacity = units;
        if let Some(selector) = &mut lane.selector {
            // `keep` expects segment hashes, so it is exact only for a segment's first section, and
            // keeps an arbitrary half of the other sections. This is harmless: sections that are no
            // longer sampled get no reads and age out.
            selector.halve(keep, units);
        }
    }

    /// Admits a new section.
    pub(crate) fn admit(&mut self, slot: NodeId, admission: Admission) {
        let weight = units(admission.weight);
        let lane = &mut self.lanes[admission.lane.0 as usize];
        lane.queues.admit(&mut self.nodes, slot, admission.hash, weight);
        self.update_rule(admission.lane, admission.hash, weight);
    }

    /// Adds a section that was cached before startup, without counting it as an admission or a hit.
    pub(crate) fn restore(&mut self, slot: NodeId, admission: Admission) {
        let lane = &mut self.lanes[admission.lane.0 as usize];
        lane.queues.restore(&mut self.nodes, slot, units(admission.weight));
    }

    /// Records a read of a section. `hash` computes the hash of its key.
    pub(crate) fn touch(&mut self, slot: NodeId, lane: LaneIndex, hash: impl FnOnce() -> u64) {
        if self.lanes[lane.0 as usize].queues.touch(&mut self.nodes, slot) {
            self.update_rule(lane, hash(), self.nodes[slot.0].weight);
        }
    }

    /// Records the first read of bytes of a section that were fetched ahead of it.
    pub(crate) fn touch_first(&mut self, slot: NodeId, lane: LaneIndex) {
        self.lanes[lane.0 as usize].queues.touch_first(&mut self.nodes, slot);
    }

    /// Records that a queued section was cached for later reads.
    pub(crate) fn mark_loaded(&mut self, slot: NodeId, lane: LaneIndex, kind: LoadKind) {
        self.lanes[lane.0 as usize].queues.mark_loaded(&mut self.nodes, slot, kind);
    }

    /// Feeds a sampled read to the directory's rule selector and applies the selected rule.
    fn update_rule(&mut self, at: LaneIndex, hash: u64, weight: u16) {
        if at.is_class_lane() {
            return;
        }
        let lane = &mut self.lanes[at.0 as usize];
        let capacity = lane.capacity;
        let selector = lane.selector.get_or_insert_with(|| Box::new(RuleSelector::new(capacity)));
        if selector.samples(hash) {
            lane.queues.set_rule(selector.read(hash, weight, self.hour));
        }
    }

    /// Updates the weight of a section.
    pub(crate) fn resize(&mut self, slot: NodeId, lane: LaneIndex, hash: u64, weight: u64) {
        let lane = &mut self.lanes[lane.0 as usize];
        let weight = units(weight);
        lane.queues.resize(&mut self.nodes, slot, weight);
        if let Some(selector) = &mut lane.selector
            && selector.samples(hash)
        {
            selector.resize(hash, weight);
        }
    }

    /// Removes a section for a reason other than eviction.
    pub(crate) fn remove(&mut self, slot: NodeId, lane: LaneIndex) {
        self.lanes[lane.0 as usize].queues.remove(&mut self.nodes, slot);
    }

    /// Returns whether the section is in a queue.
    pub(crate) fn is_queued(&self, slot: NodeId) -> bool {
        self.nodes.is_queued(slot)
    }

    /// Removes an evicted section and records it in the ghost table.
    pub(crate) fn evicted(&mut self, slot: NodeId, lane: LaneIndex, hash: u64) {
        self.lanes[lane.0 as usize].queues.evicted(&mut self.nodes, slot, hash);
    }

    /// Frees the nodes of a slab. None of them may be in a queue.
    pub(crate) fn drop_group(&mut self, group: u32) {
        self.nodes.drop_group(group);
    }

    /// Selects the next victim in `lane`. It stays queued until [`EvictionPolicy::evicted`] or
    /// [`EvictionPolicy::remove`] is called, so repeated calls may return the same one. The nodes
    /// in `growing` belong to the segment being filled and are chosen last.
    pub(crate) fn victim(
        &mut self,
        lane: LaneIndex,
        is_pinned: impl Fn(NodeId) -> bool,
        growing: &Range<u32>,
    ) -> Option<NodeId> {
        let lane = &mut self.lanes[lane.0 as usize];
        if let Some(selector) = &mut lane.selector {
            selector.track_size(lane.queues.weight(), lane.queues.count());
        }
        lane.queues.victim(&mut self.nodes, is_pinned, growing)
    }
}

fn units(weight: u64) -> u16 {
    u16::try_from(weight.div_ceil(WEIGHT_UNIT)).expect("a section weighs less than 32 MiB")
}
