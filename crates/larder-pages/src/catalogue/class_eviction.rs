// SPDX-License-Identifier: Apache-2.0
//! Class-aware catalogue operations: lane assignment, victim selection for a full directory or
//! class, expiry, and reclassification.

use std::ops::Range;

use larder_core::{ContentId, Priority, SegmentIndex};

use crate::{
    ClassRule, ContentClass, IndexKey,
    catalogue::{
        Catalogue, ContentEntry, SEGMENT_OVERHEAD, SegmentEntry,
        class::{AdmissionInfo, AdmissionTime, ClassNumber},
        directory::DrainState,
        segment::{EvictionCandidate, NewSegment, ResidentContent},
    },
    content::{IncomingData, Ownership},
    evict::{Confidence, LaneIndex, LoadKind, NodeId, SegmentHandle},
    page_set::{BLOCK, PageSet},
    record::SegmentRecord,
    slab::SlotId,
};

impl Catalogue {
    /// Returns the eviction lane of the segment in `slot`.
    pub(crate) fn lane_of(&self, slot: u32) -> LaneIndex {
        let lane = self.classes.lane(self.class_of(slot), self.resident_of(slot).directory);
        lane.expect("a class has a lane in every directory where it has a segment")
    }

    /// Returns the class that the segment in `slot` is accounted to.
    pub(crate) fn class_of(&self, slot: u32) -> ClassNumber {
        let is_guest = self.segments[slot as usize].run.is_replica;
        if is_guest { ClassNumber::REPLICA } else { self.resident_of(slot).class }
    }

    /// Returns the rule of a cached content's class.
    pub(crate) fn rule_of(&self, content: ContentId) -> Option<ClassRule> {
        let large = || Some(self.residents[*self.by_content.get(&content)? as usize].class);
        Some(*self.classes.rule(self.small_class(content).or_else(large)?))
    }

    /// Returns the bytes charged for the segment in `slot`.
    pub(crate) fn weight(&self, slot: u32) -> u64 {
        self.cost_of(slot)(&self.pages_in(slot)) + SEGMENT_OVERHEAD
    }

    /// Returns a function that computes the disk space of pages of the segment in `slot`.
    pub(crate) fn cost_of(&self, slot: u32) -> impl Fn(&PageSet) -> u64 + use<> {
        let SegmentEntry { index, resident, .. } = self.segments[slot as usize];
        let length = self.residents[resident as usize].length;
        move |pages| pages.cost(SegmentIndex(index), length)
    }

    /// Returns the eviction policy's handle for the segment in `slot`.
    pub(crate) fn policy_handle(&self, slot: u32) -> SegmentHandle {
        let run = self.segments[slot as usize].run;
        let name = hash(self.key_of(slot));
        SegmentHandle { run, lane: self.lane_of(slot), name }
    }

    /// Creates the eviction lane of a class in a directory, if it does not exist.
    pub(crate) fn ensure_lane(&mut self, class: ClassNumber, directory: LaneIndex) {
        if self.classes.lane(class, directory).is_none() {
            let capacity = self.directory_mut(directory).quota.capacity();
            let limit = self.classes.rule(class).quota_bytes.unwrap_or(capacity).min(capacity);
            let lane = self.policy.add_class_lane(limit);
            self.classes.set_lane(class, directory, lane);
        }
    }

    /// Returns the class and admission time to store in a content's records.
    pub(crate) fn origin(&self, resident: &ContentEntry) -> AdmissionInfo {
        let class = self.classes.rule(resident.class).class;
        AdmissionInfo { class, admitted: resident.admitted }
    }

    /// Returns whether a content has outlived its TTL.
    pub(crate) fn is_expired(&self, found: &ResidentContent) -> bool {
        self.classes.is_expired(found.class, found.origin.admitted, || self.clock.now())
    }

    /// Inserts a segment from a record loaded at startup; see [`Catalogue::restore`]. A content's
    /// admission time is the earliest among its segments.
    pub(crate) fn restore_record(
        &mut self,
        key: IndexKey,
        directory: LaneIndex,
        record: &SegmentRecord,
    ) -> bool {
        let mut origin = record.origin;
        if origin.admitted == AdmissionTime::default() {
            origin.admitted = AdmissionTime::at(self.clock.now());
        }
        let new = NewSegment { key, length: record.length, directory, origin, is_replica: false };
        let restored = self.restore(new, record.pages());
        if let Some(at) = self.by_content.get(&key.content).filter(|_| restored) {
            let resident = &mut self.residents[*at as usize];
            resident.admitted = resident.admitted.min(origin.admitted);
        }
        restored
    }

    /// Moves a content to `class`. Its stored segment records get the new class only when they are
    /// next written.
    pub(crate) fn classify(&mut self, content: ContentId, class: ContentClass) {
        self.invalidate_readers(content);
        if self.classify_small(content, class) {
            return;
        }
        let number = self.classes.number(class);
        let Some(at) = self.by_content.get(&content).copied() else { return };
        let ContentEntry { class: before, directory, .. } = self.residents[at as usize];
        if before == number {
            return;
        }
        self.ensure_lane(number, directory);
        let segments = self.segments(content);
        let slots: Vec<u32> = segments
            .iter()
            .filter_map(|(segment, _)| self.slot_of(IndexKey { content, segment: *segment }))
            .collect();
        self.classes.remove_file(before);
        self.classes.add_file(number);
        let lane = self.classes.lane(number, directory).expect("the lane was created above");
        for slot in slots {
            let weight = self.weight(slot);
            let cost = self.cost_of(slot);
            self.classes.update_bytes(self.class_of(slot), weight, 0);
            self.classes.update_bytes(number, 0, weight);
            let pages = self.pages_in(slot);
            self.policy_handle(slot).move_to(&mut self.policy, lane, &pages, cost);
            self.segments[slot as usize].run.is_replica = false;
        }
        self.residents[at as usize].class = number;
    }

    /// Selects the next victim in `directory` without removing it; see [`Catalogue::evict`]. The
    /// segment being filled is chosen last.
    pub(crate) fn candidate(
        &mut self,
        directory: LaneIndex,
        incoming: IncomingData,
    ) -> Option<EvictionCandidate> {
        let growing = self.slots_of(incoming.growing);
        let mut lanes = self.classes.eviction_order(directory, |lane| self.policy.weight(lane));
        if incoming.ownership == Ownership::Replica {
            let replicas_at_minimum = self.replicas_have_min_share(directory);
            lanes.retain(|(class, _)| (*class == ClassNumber::REPLICA) == replicas_at_minimum);
        }
        if let Some(own) = incoming.guess {
            lanes.retain(|(class, lane)| self.expendable(*class, *lane, own, Confidence::High) > 0);
        }
        let mut pinned_victim = None;
        for (class, lane) in lanes {
            if !self.classes.can_evict(class, 1) && !self.ignores_pin_rules(directory) {
                continue;
            }
            let Some(slot) = self.victim(lane, &growing) else { continue };
            let is_spared = class != ClassNumber::REPLICA && self.policy.is_hot(slot, lane);
            if is_spared && incoming.guess.is_some() {
                continue;
            }
            if self.classes.can_evict(class, self.max_evicted_bytes(slot)) {
                return Some(self.as_candidate(slot));
            }
            pinned_victim.get_or_insert(slot);
        }
        let slot = pinned_victim.filter(|_| self.ignores_pin_rules(directory))?;
        Some(self.as_candidate(slot))
    }

    /// Returns the number of `class`, if `content` is being prefetched on a guess.
    pub(crate) fn class_if_guessed(
        &self,
        content: ContentId,
        class: ContentClass,
    ) -> Option<ClassNumber> {
        (self.load_of(content) == Some(LoadKind::Predicted)).then(|| self.classes.number(class))
    }

    /// Returns how many bytes of `class` fit into the free space and what a guess may displace.
    pub(crate) fn room_for_guess(&mut self, class: ContentClass, confidence: Confidence) -> u64 {
        self.update_time();
        let own = self.classes.number(class);
        let mut room = 0;
        for (directory, state) in (0..).map(LaneIndex).zip(&self.directories) {
            if state.fault.is_none() && state.drain_state == DrainState::Serving {
                room += state.quota.limit().saturating_sub(state.quota.used());
                for class in self.classes.numbers() {
                    let lane = self.classes.lane(class, directory);
                    room += lane.map_or(0, |lane| self.expendable(class, lane, own, confidence));
                }
            }
        }
        let Some(unused) = self.classes.unused_quota(own) else { return room };
        let lanes = self.classes.lanes(own);
        room.min(unused + lanes.map(|(_, it)| self.policy.expendable(it, confidence)).sum::<u64>())
    }

    /// Returns how many bytes in the `lane` of `class` may give way to a guess of the class `own`.
    fn expendable(
        &self,
        class: ClassNumber,
        lane: LaneIndex,
        own: ClassNumber,
        confidence: Confidence,
    ) -> u64 {
        let rule = self.classes.rule(class);
        match class {
            ClassNumber::REPLICA => self.policy.weight(lane),
            _ if class != own && rule.priority == Priority::High => 0,
            _ => self.policy.expendable(lane, confidence).min(self.classes.unpinned_bytes(class)),
        }
    }

    /// Returns whether pin rules are overridden, because the directory is draining or over its
    /// limit.
    fn ignores_pin_rules(&mut self, directory: LaneIndex) -> bool {
        let lane = self.directory_mut(directory);
        lane.drain_state != DrainState::Serving || lane.quota.is_over()
    }

    /// Returns the eviction queue node ids of `growing`, the segment being filled.
    fn slots_of(&self, growing: Option<IndexKey>) -> Range<u32> {
        let here = growing.and_then(|key| self.slot_of(key));
        here.map_or(0..0, |slot| self.policy_handle(slot).slots())
    }

    /// Selects the next victim in `lane`.
    fn victim(&mut self, lane: LaneIndex, growing: &Range<u32>) -> Option<NodeId> {
        self.update_time();
        let segments = &self.segments;
        let runs = &self.runs;
        let smalls = &self.slab_table;
        let is_pinned = |slot: NodeId| match slot.as_small() {
            Some(number) => smalls.is_pinned(SlotId(number)),
            None => segments[runs.segment(slot) as usize].pins > 0,
        };
        self.policy.victim(lane, is_pinned, growing)
    }

    /// Returns the most bytes that a class can lose by evicting `slot`. Evicting a small file may
    /// also evict files of its class that share a block with it.
    fn max_evicted_bytes(&self, slot: NodeId) -> u64 {
        match slot.as_small() {
            Some(number) => self.small_weight(SlotId(number)) + 2 * BLOCK,
            None => self.weight(self.runs.segment(slot)),
        }
    }

    fn as_candidate(&self, slot: NodeId) -> EvictionCandidate {
        match slot.as_small() {
            Some(number) => EvictionCandidate::Small(SlotId(number)),
            None => {
                let segment = self.runs.segment(slot);
                let section = self.segments[segment as usize].run.section(slot);
                EvictionCandidate::Section(self.key_of(segment), section)
            }
        }
    }

    /// Selects the next victim when a class's own quota is full, starting with the directory that
    /// holds most of the class's data. Skips directories whose slabs are still loading, since their
    /// contents are not fully known. The segment `growing` is chosen last.
    pub(crate) fn class_candidate(
        &mut self,
        class: ClassNumber,
        growing: Option<IndexKey>,
    ) -> Option<EvictionCandidate> {
        let growing = self.slots_of(growing);
        let is_ready = |directory: LaneIndex| !self.directories[usize::from(directory.0)].loading;
        let lanes = self.classes.lanes(class).filter(|(directory, _)| is_ready(*directory));
        let mut lanes: Vec<LaneIndex> = lanes.map(|(_, lane)| lane).collect();
        lanes.sort_by_key(|lane| std::cmp::Reverse(self.policy.weight(*lane)));
        let slot = lanes.into_iter().find_map(|lane| self.victim(lane, &growing))?;
        Some(self.as_candidate(slot))
    }

    /// Replaces all class rules.
    pub(crate) fn set_classes(&mut self, rules: &[ClassRule]) -> larder_core::Result<()> {
        self.generations.invalidate_all();
        self.classes.set(rules)
    }
}

/// Hashes a segment key. Content ids are already hashes, so only the segment index needs mixing in.
pub(crate) fn hash(key: IndexKey) -> u64 {
    let content = (key.content.0 >> 64) as u64 ^ key.content.0 as u64;
    content ^ u64::from(key.segment.0).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
