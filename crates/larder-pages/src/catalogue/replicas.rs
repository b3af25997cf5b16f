// SPDX-License-Identifier: Apache-2.0
//! Replicas: local copies of pages that another node owns, cached because this node reads them.
//!
//! Replicas are evicted before owned pages. The cluster's effective capacity is therefore close to
//! the sum of its caches, while widely read data is cached on every node that has space. In a full
//! directory, a new replica displaces only other replicas, unless replicas hold less than their
//! small guaranteed share.
//!
//! Readers report whether this node owns the data they read. That information is not persisted, so
//! after a restart every segment counts as owned until it is read. Contents covered by a rule or
//! exposed as a whole-file extent always count as owned.

use larder_core::{
    ByteRange, ContentId, FileContent, PAGE_SIZE, SEGMENT_PAGES, SegmentIndex, page::pages_of,
};

use crate::{
    IndexKey,
    catalogue::{Catalogue, class::ClassNumber},
    content::Ownership,
    evict::LaneIndex,
    page_set::PageSet,
    slab::{self, SmallPage},
    state::SharedState,
};

/// Replicas are guaranteed `1 / REPLICA_SHARE_DIVISOR` of a directory's space.
const REPLICA_SHARE_DIVISOR: u64 = 20;

/// The cached prefix of a range and the gap that follows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CachedPrefix {
    /// Number of cached bytes at the start of the range.
    pub cached: u64,
    /// Number of missing bytes directly after the cached ones.
    pub missing: u64,
}

impl Catalogue {
    /// Marks the segment in `slot` as owned or as a replica.
    pub(crate) fn set_ownership(&mut self, slot: u32, ownership: Ownership) {
        let resident = *self.resident_of(slot);
        let is_replica = ownership.effective_class(resident.class) == ClassNumber::REPLICA
            && !resident.is_exposed;
        if self.segments[slot as usize].run.is_replica == is_replica || !self.is_listed(slot) {
            return;
        }
        let member = self.policy_handle(slot);
        let before = self.class_of(slot);
        let weight = self.weight(slot);
        let cost = self.cost_of(slot);
        let pages = self.pages_in(slot);
        self.segments[slot as usize].run.is_replica = is_replica;
        let class = self.class_of(slot);
        self.ensure_lane(class, resident.directory);
        self.classes.update_bytes(before, weight, 0);
        self.classes.update_bytes(class, 0, weight);
        let lane = self.lane_of(slot);
        member.move_to(&mut self.policy, lane, &pages, cost);
    }

    /// Records that a content's file was exposed as a whole-file extent.
    pub(crate) fn mark_exposed(&mut self, content: ContentId) {
        let Some(at) = self.by_content.get(&content).copied() else { return };
        if std::mem::replace(&mut self.residents[at as usize].is_exposed, true) {
            return;
        }
        for (segment, _) in self.segments(content) {
            if let Some(slot) = self.slot_of(IndexKey { content, segment }) {
                self.set_ownership(slot, Ownership::Owned);
            }
        }
    }

    /// Returns whether replicas hold at least their guaranteed share of a directory.
    pub(crate) fn replicas_have_min_share(&mut self, directory: LaneIndex) -> bool {
        let replicas = self.classes.lane(ClassNumber::REPLICA, directory);
        let held = replicas.map_or(0, |lane| self.policy.weight(lane));
        held >= self.directory_mut(directory).quota.limit() / REPLICA_SHARE_DIVISOR
    }
}

/// Marks the resident segments in `range` as owned or as replicas.
pub(crate) fn set_ownership(
    shared: &SharedState,
    content: FileContent,
    range: ByteRange,
    ownership: Ownership,
) {
    let Some(range) = range.overlap(ByteRange::new(0, content.length)) else { return };
    let mut catalogue = shared.catalogue();
    if slab::is_small(content.length) {
        return catalogue.set_small_ownership(content.id, ownership);
    }
    let pages = pages_of(range);
    for segment in pages.start / SEGMENT_PAGES..pages.end.div_ceil(SEGMENT_PAGES) {
        let key = IndexKey { content: content.id, segment: SegmentIndex(segment) };
        if let Some(slot) = catalogue.slot_of(key) {
            catalogue.set_ownership(slot, ownership);
        }
    }
}

/// See [`crate::PageStore::cached_prefix`].
pub(crate) fn cached_prefix(
    shared: &SharedState,
    content: FileContent,
    range: ByteRange,
) -> CachedPrefix {
    let Some(range) = range.overlap(ByteRange::new(0, content.length)) else {
        return CachedPrefix::default();
    };
    let catalogue = shared.catalogue();
    let is_small = slab::is_small(content.length);
    let is_readable = !is_small && catalogue.find_readable(content.id, content.length).is_some();
    let mut known_segment = u32::MAX;
    let mut known_pages = PageSet::default();
    let mut is_cached = |page: u32| {
        if is_small {
            let page = larder_core::PageIndex(page);
            let small = SmallPage::new(content.id, page);
            return catalogue.small_readable(small, page.range(content.length).length()).is_some();
        }
        let segment = page / SEGMENT_PAGES;
        if known_segment != segment {
            let key = IndexKey { content: content.id, segment: SegmentIndex(segment) };
            known_segment = segment;
            known_pages = catalogue.pages(key);
        }
        is_readable && known_pages.contains(page % SEGMENT_PAGES)
    };
    let pages = pages_of(range);
    let end_of = |page: u32| (u64::from(page) * PAGE_SIZE).clamp(range.start, range.end);
    let cached_end = pages.clone().find(|page| !is_cached(*page)).map_or(range.end, end_of);
    let remaining = pages_of(ByteRange::new(cached_end, range.end));
    let missing = remaining.into_iter().find(|page| is_cached(*page)).map_or(range.end, end_of);
    CachedPrefix { cached: cached_end - range.start, missing: missing - cached_end }
}
