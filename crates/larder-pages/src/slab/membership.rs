// SPDX-License-Identifier: Apache-2.0
//! Class membership and expiry of small files.
//!
//! Most small files have no class, so membership is stored in a separate array that a slab
//! allocates only when one of its files has a class.

use larder_core::ContentId;

use super::{
    resident::{PendingFree, RemovalCause, ResidentSmallPage, hash},
    small_page::SmallPage,
    table::{SlabMembership, SlotId},
};
use crate::{
    ContentClass,
    catalogue::{
        Catalogue,
        class::{AdmissionTime, ClassNumber},
    },
    content::Ownership,
    evict::{Admission, LaneIndex, NodeId},
};

impl Catalogue {
    /// Returns the eviction lane of a small file.
    pub(super) fn small_lane(&self, number: SlotId) -> LaneIndex {
        let directory = self.slab_table.slab(number.slab()).directory;
        let lane = self.classes.lane(self.slab_table.class_of(number).class, directory);
        lane.expect("a class has a lane in every directory where it has a file")
    }

    /// Returns the bytes charged for a small file's slot.
    pub(crate) fn small_weight(&self, number: SlotId) -> u64 {
        self.slab_table.slab(number.slab()).class().slot_bytes()
    }

    /// Returns the class of a small file.
    pub(super) fn class_of_small(&self, number: SlotId) -> ClassNumber {
        self.slab_table.class_of(number).class
    }

    /// Returns the content that a small file's page belongs to.
    pub(crate) fn content_of_small(&self, number: SlotId) -> ContentId {
        self.slab_table.small(number).entry().page.content
    }

    /// Returns whether a small file has outlived its TTL.
    pub(super) fn is_small_expired(&self, found: &ResidentSmallPage) -> bool {
        let SlabMembership { class, admitted } = self.slab_table.class_of(found.number);
        self.classes.is_expired(class, admitted, || self.clock.now())
    }

    /// Returns the admission time for a new page of a small file. This is the admission time of the
    /// file's other page, if that page is cached and unexpired. Otherwise it is the current time.
    pub(crate) fn small_admission_time(&self, page: SmallPage) -> AdmissionTime {
        let other = self.small_page(page.other()).filter(|other| !self.is_small_expired(other));
        let admitted = other.map(|other| self.slab_table.class_of(other.number).admitted);
        let known = admitted.filter(|admitted| *admitted != AdmissionTime::default());
        known.unwrap_or_else(|| AdmissionTime::at(self.clock.now()))
    }

    /// Adds a small file to its class, and returns the parameters for admitting it to the eviction
    /// queues.
    pub(super) fn add_small_to_class(
        &mut self,
        number: SlotId,
        page: SmallPage,
        membership: SlabMembership,
    ) -> Admission {
        let directory = self.slab_table.slab(number.slab()).directory;
        let class = membership.class;
        self.ensure_lane(class, directory);
        self.slab_table.set_class_of(number, membership);
        let weight = self.small_weight(number);
        // Only a file's first page counts towards the file quota.
        if !page.is_second {
            self.classes.add_file(class);
        }
        self.classes.update_bytes(class, 0, weight);
        Admission { lane: self.small_lane(number), hash: hash(page), weight }
    }

    /// Removes a small file from its class's usage.
    pub(super) fn remove_small_from_class(&mut self, number: SlotId) {
        let class = self.slab_table.class_of(number).class;
        let weight = self.small_weight(number);
        self.classes.update_bytes(class, weight, 0);
        if !self.slab_table.small(number).entry().page.is_second {
            self.classes.remove_file(class);
        }
    }

    /// Moves a small file to `class`, without updating its entry on disk. Returns `false` if the
    /// content is not a cached small file.
    pub(crate) fn classify_small(&mut self, content: ContentId, class: ContentClass) -> bool {
        let class = self.classes.number(class);
        let found = SmallPage::both(content).map(|page| self.small_page(page));
        for (page, found) in SmallPage::both(content).into_iter().zip(found) {
            if let Some(ResidentSmallPage { number, .. }) = found {
                self.classify_page(page, number, class);
            }
        }
        found.iter().any(Option::is_some)
    }

    pub(crate) fn small_class(&self, content: ContentId) -> Option<ClassNumber> {
        let page = SmallPage::both(content).into_iter().find_map(|page| self.small_page(page))?;
        Some(self.slab_table.class_of(page.number).class)
    }

    /// Marks a small file as owned or as a replica, unless a rule applies to it.
    pub(crate) fn set_small_ownership(&mut self, content: ContentId, ownership: Ownership) {
        for page in SmallPage::both(content) {
            let Some(ResidentSmallPage { number, .. }) = self.small_page(page) else { continue };
            if matches!(
                self.slab_table.class_of(number).class,
                ClassNumber::NONE | ClassNumber::REPLICA
            ) {
                self.classify_page(page, number, ownership.effective_class(ClassNumber::NONE));
            }
        }
    }

    fn classify_page(&mut self, page: SmallPage, number: SlotId, class: ClassNumber) {
        let SlabMembership { class: before, mut admitted } = self.slab_table.class_of(number);
        if before == class {
            return;
        }
        if admitted == AdmissionTime::default() {
            admitted = AdmissionTime::at(self.clock.now());
        }
        let lane = self.small_lane(number);
        self.policy.remove(NodeId::small(number.0), lane);
        self.remove_small_from_class(number);
        let admission = self.add_small_to_class(number, page, SlabMembership { class, admitted });
        self.policy.restore(NodeId::small(number.0), admission);
    }

    /// Evicts one small file without touching adjacent slots. Returns `None` if it is pinned or
    /// already gone. The caller must free its slot.
    pub(crate) fn evict_single_slot(&mut self, number: SlotId) -> Option<PendingFree> {
        let small = self.slab_table.get(number.slab())?.files.get(number.slot() as usize)?;
        if !small.is_listed() || small.is_pinned() {
            return None;
        }
        self.unlist_small(number, RemovalCause::Evicted);
        Some(self.begin_freeing(number))
    }

    /// Returns the expired pages in the directory's first slab at or after `from`, and the slab
    /// index to continue from.
    pub(crate) fn expired_small(
        &self,
        directory: LaneIndex,
        from: u32,
    ) -> Option<(Vec<SmallPage>, u32)> {
        let at = self.slab_table.next_in_directory(directory, from)?;
        let slab = self.slab_table.slab(at);
        let mut expired = Vec::new();
        if slab.has_classes() {
            let now = self.clock.now();
            for (slot, small) in (0..).zip(&slab.files) {
                let SlabMembership { class, admitted } =
                    self.slab_table.class_of(SlotId::new(at, slot));
                if small.is_listed() && self.classes.is_expired(class, admitted, || now) {
                    expired.push(small.entry().page);
                }
            }
        }
        Some((expired, at + 1))
    }
}
