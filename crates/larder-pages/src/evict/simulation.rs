// SPDX-License-Identifier: Apache-2.0
//! A simulated page store: the eviction policy without a disk.
//!
//! It admits, grows and evicts like the real store, so its hit ratio matches that of a page store
//! with the same capacity. It is used by the simulator in `bench` and by the miss-ratio curve
//! (`crate::curve`), which runs a sample of the segments in a proportionally smaller cache.

use std::{collections::HashMap, ops::Range};

use larder_core::SEGMENT_PAGES;

use super::{EvictionPolicy, LaneIndex, NameHasher, NodeRange, NodeRanges, SegmentHandle};
use crate::{catalogue::SEGMENT_OVERHEAD, page_set::PageSet};

const LANE: LaneIndex = LaneIndex(0);

/// A simulated segment with at least one page.
#[derive(Debug, Clone, Copy)]
struct SimulatedSegment {
    name: u64,
    run: NodeRange,
    pages: PageSet,
    page_bytes: u64,
    overhead: u64,
}

impl SimulatedSegment {
    fn policy_handle(&self) -> SegmentHandle {
        SegmentHandle { run: self.run, lane: LANE, name: self.name }
    }

    fn cost(&self) -> impl Fn(&PageSet) -> u64 + use<> {
        let page_bytes = self.page_bytes;
        move |pages| u64::from(pages.count()) * page_bytes
    }

    fn weight(&self) -> u64 {
        self.cost()(&self.pages) + self.overhead
    }
}

/// A simulated read of one segment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SimulatedRead {
    pages: PageSet,
    /// The pages read, plus those that read-ahead would fetch on a miss.
    ahead: PageSet,
    /// The segment's length in pages.
    possible: u32,
    page_bytes: u64,
    /// Disk space that the segment uses in addition to its pages.
    overhead: u64,
}

impl SimulatedRead {
    /// Describes a read of `pages`, with read-ahead up to page `ahead`. The segment has `possible`
    /// pages of `page_bytes` each, plus `overhead` bytes.
    pub(crate) fn new(
        pages: Range<u32>,
        ahead: u32,
        possible: u32,
        page_bytes: u64,
        overhead: u64,
    ) -> Self {
        let only = PageSet::from_range(pages.clone());
        let ahead = if ahead > pages.end { PageSet::from_range(pages.start..ahead) } else { only };
        Self { pages: only, ahead, possible, page_bytes, overhead }
    }
}

/// A simulated page store with one directory.
#[derive(Debug)]
pub struct CacheSimulation {
    policy: EvictionPolicy,
    runs: NodeRanges,
    capacity: u64,
    used: u64,
    by_name: HashMap<u64, u32, NameHasher>,
    entries: Vec<SimulatedSegment>,
    free: Vec<u32>,
    evicted: bool,
}

impl CacheSimulation {
    /// Creates an empty store of `capacity` bytes.
    pub fn new(capacity: u64) -> Self {
        Self {
            policy: EvictionPolicy::new(&[capacity]),
            runs: NodeRanges::default(),
            capacity,
            used: 0,
            by_name: HashMap::default(),
            entries: Vec::new(),
            free: Vec::new(),
            evicted: false,
        }
    }

    /// Reads `pages`, of `page_bytes` each, from the segment with the hash `name`. Fills the
    /// missing pages and returns their number.
    pub fn read(&mut self, name: u64, pages: Range<u32>, page_bytes: u64) -> u32 {
        let ahead = pages.end;
        let request = SimulatedRead::new(pages, ahead, SEGMENT_PAGES, page_bytes, SEGMENT_OVERHEAD);
        self.fetch(name, &request)
    }

    /// Simulates a read with read-ahead: on a miss, all missing pages up to the read-ahead limit
    /// are filled and counted.
    pub(crate) fn fetch(&mut self, name: u64, request: &SimulatedRead) -> u32 {
        let mut resident = PageSet::default();
        if let Some(at) = self.by_name.get(&name) {
            let entry = &self.entries[*at as usize];
            resident = entry.pages;
            entry.policy_handle().touch(&mut self.policy, &request.pages.and(&resident));
        }
        if request.pages.minus(&resident).is_empty() {
            return 0;
        }
        let missing = request.ahead.minus(&resident);
        self.fill(name, request, &missing);
        missing.count()
    }

    /// Adapts to a halved sampling rate: keeps only the segments that `keep` accepts, and shrinks
    /// to `capacity`. The result behaves like a simulation that had this capacity from the start.
    pub(crate) fn halve(&mut self, keep: impl Fn(u64) -> bool, capacity: u64) {
        let names: Vec<u64> = self.by_name.keys().copied().filter(|name| !keep(*name)).collect();
        names.into_iter().for_each(|name| self.remove(name));
        self.policy.halve(LANE, keep, capacity);
        self.capacity = capacity;
        while self.used > self.capacity {
            if !self.evict_one(&(0..0)) {
                return;
            }
        }
    }

    /// Returns the number of resident segments.
    pub fn segments(&self) -> usize {
        self.by_name.len()
    }

    /// Returns whether anything has ever been evicted.
    pub(crate) fn was_full(&self) -> bool {
        self.evicted
    }

    fn fill(&mut self, name: u64, request: &SimulatedRead, missing: &PageSet) {
        let cost = u64::from(missing.count()) * request.page_bytes + request.overhead;
        while self.used + cost > self.capacity {
            let growing = self
                .by_name
                .get(&name)
                .map_or(0..0, |at| self.entries[*at as usize].policy_handle().slots());
            if !self.evict_one(&growing) {
                return;
            }
        }
        // Look the segment up again: the loop above may have evicted it, if there was no other
        // victim.
        let at = match self.by_name.get(&name) {
            Some(at) => *at,
            None => self.insert(name, request),
        };
        let entry = &mut self.entries[at as usize];
        self.used -= entry.weight();
        // The last page of a file may be shorter.
        entry.page_bytes = entry.page_bytes.max(request.page_bytes);
        entry.pages = entry.pages.union(missing);
        self.used += entry.weight();
        let handle = entry.policy_handle();
        handle.admit(&mut self.policy, missing);
        handle.resize(&mut self.policy, &entry.pages, entry.cost());
    }

    fn insert(&mut self, name: u64, request: &SimulatedRead) -> u32 {
        let at = self.free.pop().unwrap_or_else(|| {
            u32::try_from(self.entries.len()).expect("fewer than four billion fit in memory")
        });
        let entry = SimulatedSegment {
            name,
            run: self.runs.allocate(at, request.possible),
            pages: PageSet::default(),
            page_bytes: request.page_bytes,
            overhead: request.overhead,
        };
        match self.entries.get_mut(at as usize) {
            Some(free) => *free = entry,
            None => self.entries.push(entry),
        }
        self.by_name.insert(name, at);
        self.used += request.overhead;
        at
    }

    fn remove(&mut self, name: u64) {
        let Some(at) = self.by_name.remove(&name) else { return };
        let entry = self.entries[at as usize];
        entry.policy_handle().remove(&mut self.policy);
        self.runs.release(entry.run);
        self.used -= entry.weight();
        self.free.push(at);
    }

    fn evict_one(&mut self, growing: &Range<u32>) -> bool {
        let Some(slot) = self.policy.victim(LANE, |_| false, growing) else { return false };
        let entry = &mut self.entries[self.runs.segment(slot) as usize];
        let handle = entry.policy_handle();
        let section = entry.run.section(slot);
        let pages = handle.evicted(&mut self.policy, section).expect("the victim was queued");
        self.used -= entry.weight();
        entry.pages = entry.pages.minus(&PageSet::from_range(pages));
        self.used += entry.weight();
        if entry.pages.is_empty() {
            let name = entry.name;
            self.remove(name);
        }
        self.evicted = true;
        true
    }
}
