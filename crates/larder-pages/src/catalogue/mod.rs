// SPDX-License-Identifier: Apache-2.0
//! The in-memory catalogue of resident contents, their segments and pins, and each directory's
//! usage.
//!
//! The catalogue does no I/O. One mutex guards it, and is held only for a single lookup or update,
//! never across a system call.
//!
//! Memory use: a resident segment costs 64 bytes, a 12-byte map entry, and 20 bytes of eviction
//! queue state per MiB of its length. It costs 32 bytes more if it has pages in its second half
//! ([`back_halves`]). A content costs 48 bytes plus a 32-byte map entry. Checksums are stored in
//! the segment's record.
//!
//! A *pin* ([`crate::pin`]) protects a segment from eviction while a reader holds one of its
//! extents or a fill writes to it. Removing a content does not wait for pins: the backing file is
//! unlinked immediately. The content's quota is released only when the last pin is dropped, because
//! the blocks stay allocated until then.

pub(crate) mod accounting;
pub(crate) mod accounts;
pub(crate) mod back_halves;
pub(crate) mod class;
pub(crate) mod class_eviction;
pub(crate) mod directory;
mod entry;
pub(crate) mod quota;
pub(crate) mod replicas;
pub(crate) mod segment;

use std::{collections::HashMap, ops::Range, sync::Arc};

use larder_core::{Clock, ContentId, Generations, Metrics, SegmentIndex};

pub(crate) use self::entry::{ContentEntry, RemovedContent, SegmentEntry};
use crate::{
    IndexKey, LoadKind,
    catalogue::{
        back_halves::{BackHalfId, BackHalves, insert_pooled},
        class::{ClassNumber, ClassTable},
        directory::DirectoryState,
        segment::{
            BeginFillOutcome, EvictedSection, FillResult, NewSegment, PendingDeletion, PinTarget,
            PinnedSegment, ResidentContent,
        },
    },
    content::{Incarnation, Ownership},
    evict::{EvictionPolicy, LaneIndex, NodeRange, NodeRanges},
    page_set::{BLOCK, HalfSet, PageSet},
    slab::SlabTable,
};

/// One extra block charged per segment for the file system's extent tree. A fragmented file needs
/// at most one such block per segment (ext4 fits 340 extents in a block).
pub(crate) const SEGMENT_OVERHEAD: u64 = BLOCK;

/// Number of generation counters. Contents are hashed onto them, and an eviction invalidates the
/// `GenerationStamp` tokens of all contents that share a counter.
const GENERATIONS: usize = 256;

const NONE: u32 = u32::MAX;

/// The in-memory state of everything that is resident.
#[derive(Debug)]
pub(crate) struct Catalogue {
    pub(crate) directories: Vec<DirectoryState>,
    /// Set while segment records are loading. A segment that is not in the catalogue may then still
    /// be in the index.
    pub(crate) loading: bool,
    /// Set while slabs are loading. A small file that is not in the catalogue may then still be on
    /// disk.
    pub(crate) loading_slabs: bool,
    pub(crate) classes: ClassTable,
    pub(crate) residents: Vec<ContentEntry>,
    residents_free: Vec<u32>,
    pub(crate) by_content: HashMap<ContentId, u32>,
    pub(crate) segments: Vec<SegmentEntry>,
    pub(crate) segments_free: Vec<u32>,
    pub(crate) back_halves: BackHalves,
    by_segment: HashMap<(u32, u32), u32>,
    pub(crate) pending_removals: HashMap<u32, RemovedContent>,
    pub(crate) policy: EvictionPolicy,
    /// The contents that are being loaded, once for each load.
    pub(crate) loads: Vec<(ContentId, LoadKind)>,
    pub(crate) runs: NodeRanges,
    pub(crate) slab_table: SlabTable,
    /// Memory limit for the catalogue, in bytes.
    pub(crate) memory_max: u64,
    incarnations: u64,
    /// Total number of segment reads.
    pub(crate) reads: u64,
    /// Lets readers without a pin detect removals. Every removal first advances the content's
    /// generation.
    pub(crate) generations: Arc<Generations>,
    /// Set when the store is closing. The generation counters then stop advancing, so no new stamps
    /// are issued.
    pub(crate) closing: bool,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) clock: Clock,
}

impl Catalogue {
    pub(crate) fn new(metrics: Arc<Metrics>, clock: Clock) -> Self {
        let mut policy = EvictionPolicy::new(&[]);
        policy.set_time(clock.elapsed());
        Self {
            directories: Vec::new(),
            loading: true,
            loading_slabs: true,
            classes: ClassTable::new(),
            residents: Vec::new(),
            residents_free: Vec::new(),
            by_content: HashMap::new(),
            segments: Vec::new(),
            segments_free: Vec::new(),
            back_halves: BackHalves::default(),
            by_segment: HashMap::new(),
            pending_removals: HashMap::new(),
            policy,
            loads: Vec::new(),
            runs: NodeRanges::default(),
            slab_table: SlabTable::default(),
            memory_max: u64::MAX,
            incarnations: 0,
            reads: 0,
            generations: Arc::new(Generations::new(GENERATIONS)),
            closing: false,
            metrics,
            clock,
        }
    }

    /// Appends a directory.
    pub(crate) fn add_directory(&mut self, lane: DirectoryState) {
        self.policy.add_lane(lane.quota.capacity());
        self.slab_table.add_directory();
        self.directories.push(lane);
    }

    /// Changes the capacity of a directory, without evicting anything.
    pub(crate) fn resize_directory(&mut self, directory: LaneIndex, capacity: u64) {
        self.policy.resize_lane(directory, capacity);
        self.directory_mut(directory).quota.resize(capacity);
    }

    pub(crate) fn directory_mut(&mut self, directory: LaneIndex) -> &mut DirectoryState {
        &mut self.directories[directory.0 as usize]
    }

    /// Looks up a content, even in a failed directory.
    pub(crate) fn find(&self, content: ContentId) -> Option<ResidentContent> {
        let resident = self.residents[*self.by_content.get(&content)? as usize];
        Some(ResidentContent {
            directory: resident.directory,
            incarnation: resident.incarnation,
            length: resident.length,
            segments: resident.segments,
            class: resident.class,
            origin: self.origin(&resident),
        })
    }

    /// Looks up a content that is in a healthy directory, has this length and has not expired.
    pub(crate) fn find_readable(&self, content: ContentId, length: u64) -> Option<ResidentContent> {
        let found = self.find(content)?;
        let healthy = self.directories[found.directory.0 as usize].fault.is_none();
        (healthy && found.length == length && !self.is_expired(&found)).then_some(found)
    }

    /// Returns the resident pages of a segment, without pinning it.
    pub(crate) fn pages(&self, key: IndexKey) -> PageSet {
        self.slot_of(key).map_or(PageSet::default(), |slot| self.pages_in(slot))
    }

    /// Returns the segments of a content, in arbitrary order.
    pub(crate) fn segments(&self, content: ContentId) -> Vec<(SegmentIndex, PageSet)> {
        let Some(resident) = self.by_content.get(&content) else { return Vec::new() };
        let mut found = Vec::new();
        let mut at = self.residents[*resident as usize].first;
        while at != NONE {
            let segment = &self.segments[at as usize];
            found.push((SegmentIndex(segment.index), self.pages_in(at)));
            at = segment.next;
        }
        found
    }

    /// Returns the contents of `directory` within the index range `window` of the content table,
    /// and whether the table continues past that range. Lets callers iterate in batches without
    /// holding the lock throughout.
    pub(crate) fn contents(
        &self,
        directory: LaneIndex,
        window: Range<usize>,
    ) -> (Vec<ContentId>, bool) {
        let end = window.end.min(self.residents.len());
        let slots = &self.residents[window.start.min(end)..end];
        let here = slots
            .iter()
            .filter(|resident| resident.segments > 0 && resident.directory == directory);
        (here.map(|resident| resident.content).collect(), end < self.residents.len())
    }

    /// Returns whether `incarnation` is still the content's backing file.
    pub(crate) fn is_current(&self, content: ContentId, incarnation: Incarnation) -> bool {
        self.find(content).is_some_and(|found| found.incarnation == incarnation)
    }

    /// Inserts a segment from a record loaded at startup. Returns `false` if the content is already
    /// resident in another directory or with another length.
    pub(crate) fn restore(&mut self, new: NewSegment, pages: PageSet) -> bool {
        let key = new.key;
        if let Some(found) = self.find(key.content)
            && (found.directory != new.directory || found.length != new.length)
        {
            return false;
        }
        if self.slot_of(key).is_some() {
            return true;
        }
        let slot = self.insert(new, pages);
        let weight = self.weight(slot);
        let cost = self.cost_of(slot);
        self.policy_handle(slot).restore(&mut self.policy, &pages, cost);
        self.charge(new.directory, weight);
        true
    }

    /// Finds or creates the segment for a fill of the pages `incoming`, and pins it.
    pub(crate) fn begin_fill(&mut self, new: NewSegment, incoming: &PageSet) -> BeginFillOutcome {
        if self.small(new.key.content).is_some() {
            return BeginFillOutcome::OtherLength;
        }
        if let Some(found) = self.find(new.key.content) {
            if found.length != new.length {
                return BeginFillOutcome::OtherLength;
            }
            if found.directory != new.directory {
                return BeginFillOutcome::OtherDirectory;
            }
            // The most recently supplied class wins.
            self.classify(new.key.content, new.origin.class);
        } else {
            let class = self.classes.number(new.origin.class);
            if !self.classes.can_add_file(class) {
                return BeginFillOutcome::FileQuotaFull(class);
            }
        }
        let known = self.slot_of(new.key);
        let slot = known.unwrap_or_else(|| self.insert(new, PageSet::default()));
        if !new.is_replica {
            self.set_ownership(slot, Ownership::Owned);
        }
        self.update_time();
        self.policy_handle(slot).admit(&mut self.policy, incoming);

        self.segments[slot as usize].pins += 1;
        let pages = self.pages_in(slot);
        let pinned = PinnedSegment { slot, directory: new.directory, pages };
        BeginFillOutcome::Ready { pinned, fresh: known.is_none() }
    }

    /// Completes a fill: adds the written pages and releases the unused part of its reservation.
    pub(crate) fn finish_fill(&mut self, filled: FillResult) {
        let slot = filled.slot;
        let weighed = self.weight(slot);
        let before = if filled.fresh { 0 } else { weighed };
        let pages = self.pages_in(slot).union(&filled.added);
        self.set_pages(slot, &pages);
        let directory = self.resident_of(slot).directory;
        let class = self.class_of(slot);
        let weight = self.weight(slot);
        if self.is_listed(slot) {
            let cost = self.cost_of(slot);
            self.policy_handle(slot).resize(&mut self.policy, &pages, cost);
            self.mark_if_loading(slot, &filled.added);
            self.classes.update_bytes(class, weighed, weight);
        }
        self.classes.unreserve(filled.class, filled.reserved);
        self.release(directory, (filled.reserved + before).saturating_sub(weight));
        self.unpin(PinTarget::Segment(slot));
    }

    /// Evicts one section unless it is pinned or already gone, and removes the segment if that
    /// empties it. The bytes stay charged until the caller frees them on disk and calls
    /// [`Catalogue::release`].
    pub(crate) fn evict(&mut self, key: IndexKey, section: u32) -> Option<EvictedSection> {
        let slot = self.slot_of(key)?;
        if self.segments[slot as usize].pins > 0 {
            return None;
        }
        self.invalidate_readers(key.content);
        let before = self.weight(slot);
        let evicted = self.policy_handle(slot).evicted(&mut self.policy, section)?;
        let here = self.pages_in(slot);
        let pages = here.within(evicted);
        let rest = here.minus(&pages);
        self.set_pages(slot, &rest);
        let at = self.segments[slot as usize].resident;
        let ContentEntry { directory, incarnation, class, segments, .. } =
            self.residents[at as usize];
        let after = self.weight(slot);
        self.classes.update_bytes(self.class_of(slot), before, after);
        let bytes = before - after;
        let mut evicted =
            EvictedSection { key, directory, incarnation, pages, rest, bytes, last: false };
        if rest.is_empty() {
            evicted.bytes = before;
            evicted.last = segments == 1;
            self.unlist(slot);
            self.free_segment(slot);
        }
        if evicted.last {
            self.by_content.remove(&key.content);
            self.residents_free.push(at);
            self.classes.remove_file(class);
        }
        Some(evicted)
    }

    /// Removes a content, even if it is pinned. Its bytes stay charged until the caller has
    /// unlinked the file and called [`Catalogue::unlinked`], and the last pin is released.
    pub(crate) fn remove(&mut self, content: ContentId) -> Option<PendingDeletion> {
        let at = self.by_content.remove(&content)?;
        self.invalidate_readers(content);
        let resident = self.residents[at as usize];
        let mut removed = PendingDeletion {
            directory: resident.directory,
            incarnation: resident.incarnation,
            segments: Vec::new(),
            bytes: 0,
            resident: at,
        };
        let mut references = 1;
        self.classes.remove_file(resident.class);
        while self.residents[at as usize].first != NONE {
            let slot = self.residents[at as usize].first;
            let segment = self.segments[slot as usize];
            removed.segments.push(SegmentIndex(segment.index));
            removed.bytes += self.weight(slot);
            self.unlist(slot);
            if segment.pins > 0 {
                references += 1;
            } else {
                self.free_segment(slot);
            }
        }
        let directory = resident.directory;
        self.pending_removals
            .insert(at, RemovedContent { directory, bytes: removed.bytes, references });
        Some(removed)
    }

    /// Records that the file of a removed content has been unlinked.
    pub(crate) fn unlinked(&mut self, removed: &PendingDeletion) {
        self.release_removed(removed.resident);
    }

    /// Removes individual pages and returns their size on disk. The caller must free them on disk
    /// and then release that many bytes.
    pub(crate) fn drop_pages(&mut self, key: IndexKey, pages: &PageSet) -> u64 {
        let Some(slot) = self.slot_of(key) else { return 0 };
        self.invalidate_readers(key.content);
        let before = self.weight(slot);
        let kept = self.pages_in(slot).minus(pages);
        let class = self.class_of(slot);
        self.set_pages(slot, &kept);
        let after = self.weight(slot);
        let cost = self.cost_of(slot);
        self.policy_handle(slot).resize(&mut self.policy, &kept, cost);
        self.classes.update_bytes(class, before, after);
        before - after
    }

    fn insert(&mut self, new: NewSegment, pages: PageSet) -> u32 {
        let resident = match self.by_content.get(&new.key.content) {
            Some(resident) => *resident,
            None => self.insert_resident(new),
        };
        let owner = &mut self.residents[resident as usize];
        let next = std::mem::replace(&mut owner.first, NONE);
        owner.segments += 1;
        let index = new.key.segment.0;
        let segment = SegmentEntry {
            resident,
            index,
            front: HalfSet::default(),
            back: BackHalfId::NONE,
            next,
            previous: NONE,
            pins: 0,
            run: NodeRange::default(),
        };
        let slot = insert_pooled(&mut self.segments, &mut self.segments_free, segment);
        self.set_pages(slot, &pages);
        let possible = PageSet::possible(new.key.segment, new.length).end;
        self.segments[slot as usize].run = self.runs.allocate(slot, possible);
        self.residents[resident as usize].first = slot;
        if next != NONE {
            self.segments[next as usize].previous = slot;
        }
        self.by_segment.insert((resident, index), slot);
        self.directory_mut(new.directory).segments += 1;
        let has_rule = self.residents[resident as usize].class != ClassNumber::NONE;
        self.segments[slot as usize].run.is_replica = new.is_replica && !has_rule;
        let class = self.class_of(slot);
        let weight = self.weight(slot);
        self.classes.update_bytes(class, 0, weight);
        self.ensure_lane(class, new.directory);
        slot
    }

    /// Allocates a unique incarnation for a new file.
    pub(crate) fn next_incarnation(&mut self) -> Incarnation {
        self.incarnations += 1;
        Incarnation(self.incarnations)
    }

    fn insert_resident(&mut self, new: NewSegment) -> u32 {
        let incarnation = self.next_incarnation();
        let class = self.classes.number(new.origin.class);
        self.classes.add_file(class);
        let resident = ContentEntry {
            content: new.key.content,
            length: new.length,
            incarnation,
            first: NONE,
            segments: 0,
            admitted: new.origin.admitted,
            directory: new.directory,
            class,
            is_exposed: false,
        };
        let at = insert_pooled(&mut self.residents, &mut self.residents_free, resident);
        self.by_content.insert(new.key.content, at);
        at
    }

    /// Removes a segment from the eviction queues, the lookup map and its content's segment list.
    /// The segment's table slot is not freed.
    fn unlist(&mut self, slot: u32) {
        self.policy_handle(slot).remove(&mut self.policy);
        self.runs.release(self.segments[slot as usize].run);
        let SegmentEntry { resident, index, next, previous, .. } = self.segments[slot as usize];
        let class = self.class_of(slot);
        let weight = self.weight(slot);
        self.classes.update_bytes(class, weight, 0);
        self.by_segment.remove(&(resident, index));
        if previous == NONE {
            self.residents[resident as usize].first = next;
        } else {
            self.segments[previous as usize].next = next;
        }
        if next != NONE {
            self.segments[next as usize].previous = previous;
        }
        self.residents[resident as usize].segments -= 1;
        let directory = self.residents[resident as usize].directory;
        self.directory_mut(directory).segments -= 1;
    }

    pub(crate) fn is_listed(&self, slot: u32) -> bool {
        let segment = &self.segments[slot as usize];
        self.by_segment.get(&(segment.resident, segment.index)) == Some(&slot)
    }

    pub(crate) fn release_removed(&mut self, resident: u32) {
        let Some(removed) = self.pending_removals.get_mut(&resident) else { return };
        removed.references -= 1;
        if removed.references == 0 {
            let directory = removed.directory;
            let bytes = removed.bytes;
            self.pending_removals.remove(&resident);
            self.residents_free.push(resident);
            self.release(directory, bytes);
        }
    }

    pub(crate) fn resident_of(&self, slot: u32) -> &ContentEntry {
        &self.residents[self.segments[slot as usize].resident as usize]
    }

    pub(crate) fn slot_of(&self, key: IndexKey) -> Option<u32> {
        let resident = self.by_content.get(&key.content)?;
        self.by_segment.get(&(*resident, key.segment.0)).copied()
    }

    pub(crate) fn key_of(&self, slot: u32) -> IndexKey {
        let segment = &self.segments[slot as usize];
        let content = self.residents[segment.resident as usize].content;
        IndexKey { content, segment: SegmentIndex(segment.index) }
    }
}

#[cfg(test)]
mod tests {
    use super::{ContentEntry, SegmentEntry};

    #[test]
    fn memory_per_segment_stays_small() {
        assert!(size_of::<SegmentEntry>() <= 64, "{}", size_of::<SegmentEntry>());
        assert!(size_of::<ContentEntry>() <= 48, "{}", size_of::<ContentEntry>());
    }
}
