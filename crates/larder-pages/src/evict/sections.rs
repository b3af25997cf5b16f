// SPDX-License-Identifier: Apache-2.0
//! Maps segments to queue nodes: each 1 MiB *section* is admitted and evicted independently.
//!
//! Hot data is often adjacent to cold data, so a segment is too coarse a unit for eviction. Each
//! segment has a range of nodes, one per section. A section enters the eviction queues when its
//! first page is cached, and leaves when it is evicted or its segment is removed. Its weight is the
//! size of its pages plus one block, so that the weight is never zero.

use std::ops::Range;

use larder_core::SEGMENT_PAGES;

use super::{Admission, EvictionPolicy, LaneIndex, NodeId, lists::LoadKind};
use crate::page_set::{BLOCK, PageSet};

/// Number of pages per section.
pub(crate) const SECTION_PAGES: u32 = 32;
const SECTIONS_MAX: usize = (SEGMENT_PAGES / SECTION_PAGES) as usize;

/// The nodes of one segment.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct NodeRange {
    first: u32,
    sections: u16,
    /// Whether the nodes are in the replica lane.
    pub(crate) is_replica: bool,
}

impl NodeRange {
    /// Returns the index of the section whose node is `slot`.
    pub(crate) fn section(self, slot: NodeId) -> u32 {
        slot.0 - self.first
    }
}

/// Allocates node ranges and maps each node back to its segment, at four bytes per node.
#[derive(Debug, Default)]
pub(crate) struct NodeRanges {
    segments: Vec<u32>,
    /// The first nodes of free ranges, indexed by range length.
    free: [Vec<u32>; SECTIONS_MAX + 1],
}

impl NodeRanges {
    /// Allocates the nodes for a segment of `pages` pages.
    pub(crate) fn allocate(&mut self, segment: u32, pages: u32) -> NodeRange {
        let sections = pages.div_ceil(SECTION_PAGES);
        let first = self.free[sections as usize].pop().unwrap_or_else(|| {
            let first = self.segments.len();
            self.segments.resize(first + sections as usize, segment);
            u32::try_from(first).expect("fewer than four billion sections fit in memory")
        });
        let sections = sections as u16;
        let run = NodeRange { first, sections, is_replica: false };
        self.segments[first as usize..][..usize::from(sections)].fill(segment);
        run
    }

    /// Frees the nodes of a removed segment. None of them may be in a queue.
    pub(crate) fn release(&mut self, run: NodeRange) {
        self.free[usize::from(run.sections)].push(run.first);
    }

    /// Returns the segment that the node `slot` belongs to.
    pub(crate) fn segment(&self, slot: NodeId) -> u32 {
        self.segments[slot.0 as usize]
    }
}

/// A handle for updating the sections of one segment in the eviction policy.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SegmentHandle {
    pub(crate) run: NodeRange,
    pub(crate) lane: LaneIndex,
    /// A hash of the segment's key.
    pub(crate) name: u64,
}

impl SegmentHandle {
    /// Admits the sections of `pages`, which are about to be written.
    pub(crate) fn admit(&self, policy: &mut EvictionPolicy, pages: &PageSet) {
        for section in pages.groups(SECTION_PAGES) {
            if !policy.is_queued(self.slot(section)) {
                policy.admit(self.slot(section), self.admission(section, BLOCK));
            }
        }
    }

    /// Queues the sections of `pages`, which were cached before startup.
    pub(crate) fn restore(
        &self,
        policy: &mut EvictionPolicy,
        pages: &PageSet,
        cost: impl Fn(&PageSet) -> u64,
    ) {
        for section in pages.groups(SECTION_PAGES) {
            let weight = cost(&pages.within(pages_of(section))) + BLOCK;
            policy.restore(self.slot(section), self.admission(section, weight));
        }
    }

    /// Moves the segment's sections to `lane`, without counting an admission or a hit. `pages` are
    /// its resident pages.
    pub(crate) fn move_to(
        &self,
        policy: &mut EvictionPolicy,
        lane: LaneIndex,
        pages: &PageSet,
        cost: impl Fn(&PageSet) -> u64,
    ) {
        let moved = Self { lane, ..*self };
        for section in 0..u32::from(self.run.sections) {
            if policy.is_queued(self.slot(section)) {
                policy.remove(self.slot(section), self.lane);
                let weight = cost(&pages.within(pages_of(section))) + BLOCK;
                policy.restore(self.slot(section), moved.admission(section, weight));
            }
        }
    }

    /// Records a read of `pages`, all of which must be resident.
    pub(crate) fn touch(&self, policy: &mut EvictionPolicy, pages: &PageSet) {
        for section in pages.groups(SECTION_PAGES) {
            policy.touch(self.slot(section), self.lane, || self.section_hash(section));
        }
    }

    /// Records the first read of resident `pages` that were fetched ahead of it.
    pub(crate) fn touch_first(&self, policy: &mut EvictionPolicy, pages: &PageSet) {
        pages.groups(SECTION_PAGES).for_each(|it| policy.touch_first(self.slot(it), self.lane));
    }

    /// Records that `pages`, whose sections must be queued, were cached for later reads.
    pub(crate) fn mark_loaded(&self, policy: &mut EvictionPolicy, pages: &PageSet, kind: LoadKind) {
        for section in pages.groups(SECTION_PAGES) {
            policy.mark_loaded(self.slot(section), self.lane, kind);
        }
    }

    /// Updates the section weights to match the resident `pages`.
    pub(crate) fn resize(
        &self,
        policy: &mut EvictionPolicy,
        pages: &PageSet,
        cost: impl Fn(&PageSet) -> u64,
    ) {
        for section in 0..u32::from(self.run.sections) {
            if policy.is_queued(self.slot(section)) {
                let weight = cost(&pages.within(pages_of(section))) + BLOCK;
                policy.resize(self.slot(section), self.lane, self.section_hash(section), weight);
            }
        }
    }

    /// Removes an evicted section and returns its page range, or `None` if it was not queued.
    pub(crate) fn evicted(&self, policy: &mut EvictionPolicy, section: u32) -> Option<Range<u32>> {
        let slot = self.slot(section);
        if !policy.is_queued(slot) {
            return None;
        }
        policy.evicted(slot, self.lane, self.section_hash(section));
        Some(pages_of(section))
    }

    /// Removes all of the segment's sections for a reason other than eviction.
    pub(crate) fn remove(&self, policy: &mut EvictionPolicy) {
        for section in 0..u32::from(self.run.sections) {
            if policy.is_queued(self.slot(section)) {
                policy.remove(self.slot(section), self.lane);
            }
        }
    }

    /// Returns the node ids of all sections, queued or not.
    pub(crate) fn slots(&self) -> Range<u32> {
        self.run.first..self.run.first + u32::from(self.run.sections)
    }

    fn slot(&self, section: u32) -> NodeId {
        NodeId(self.run.first + section)
    }

    fn admission(&self, section: u32, weight: u64) -> Admission {
        Admission { lane: self.lane, hash: self.section_hash(section), weight }
    }

    fn section_hash(&self, section: u32) -> u64 {
        self.name ^ u64::from(section).wrapping_mul(0xd6e8_feb8_6659_fd93)
    }
}

fn pages_of(section: u32) -> Range<u32> {
    section * SECTION_PAGES..(section + 1) * SECTION_PAGES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_ranges_are_reused_for_equal_lengths() {
        let mut runs = NodeRanges::default();
        let [long, short] =
            [(7, 512), (8, 1)].map(|(segment, pages)| runs.allocate(segment, pages));
        assert_eq!((long.sections, short.sections), (16, 1));
        assert_eq!([15, 16].map(|slot| runs.segment(NodeId(slot))), [7, 8]);
        runs.release(long);
        assert_eq!(runs.allocate(9, 33).first, 17, "a free range of 16 nodes should not be split");
        assert_eq!(runs.allocate(10, 481).first, long.first);
        assert_eq!([0, 15, 16].map(|slot| runs.segment(NodeId(slot))), [10, 10, 8]);
    }

    #[test]
    fn section_is_queued_from_its_first_page() {
        let mut policy = EvictionPolicy::new(&[1 << 30]);
        let lane = LaneIndex(0);
        let mut runs = NodeRanges::default();
        let handle = SegmentHandle { run: runs.allocate(0, 512), lane, name: 77 };
        let cost = |pages: &PageSet| u64::from(pages.count()) << 16;
        let pages: PageSet = [1, 2, 80].into_iter().collect();
        handle.admit(&mut policy, &pages);
        handle.admit(&mut policy, &pages);
        assert_eq!(policy.weight(lane), 2 * BLOCK);
        assert_eq!(handle.slots(), 0..16);
        handle.resize(&mut policy, &PageSet::from_range(0..81), cost);
        assert_eq!(
            policy.weight(lane),
            (49 << 16) + 2 * BLOCK,
            "the second section was never admitted"
        );
        assert_eq!(handle.evicted(&mut policy, 1), None);
        assert_eq!(handle.evicted(&mut policy, 2), Some(64..96));
        assert_eq!(policy.weight(lane), (32 << 16) + BLOCK);
        let other = policy.add_class_lane(1 << 30);
        handle.admit(&mut policy, &[500].into_iter().collect());
        handle.move_to(&mut policy, other, &PageSet::from_range(0..32), cost);
        assert_eq!([lane, other].map(|lane| policy.weight(lane)), [0, (32 << 16) + 2 * BLOCK]);
        let handle = SegmentHandle { lane: other, ..handle };
        handle.remove(&mut policy);
        assert_eq!(policy.victim(other, |_| false, &(0..0)), None);
    }
}
