// SPDX-License-Identifier: Apache-2.0
//! Catalogue operations on small files: lookup, pinning, insertion and removal. Each page occupies
//! one slot and one node in the same eviction queues as segments. No I/O.
//!
//! The life cycle of a slot: a fill reserves the slot, writes the data and then the entry, and
//! publishes the file. Readers pin the slot. Removal clears the entry, and only then releases the
//! slot. The slot stays allocated through all these steps, so two threads never write to it at
//! once.

use std::ops::Range;

use larder_core::ContentId;

use super::{
    class::SizeClass,
    content_map::ContentMap,
    entry::{SlabHeader, SlotEntry},
    small_page::SmallPage,
    table::{BLOCK_CHARGE, EMPTY_CHARGE, NewSlab, SlabMembership, SlotId},
};
use crate::{
    ContentClass,
    catalogue::Catalogue,
    content::{AccessKind, Incarnation, Ownership},
    evict::{LaneIndex, NodeId},
};

/// A summary of a resident page of a small file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResidentSmallPage {
    pub(crate) number: SlotId,
    pub(crate) directory: LaneIndex,
    pub(crate) length: u64,
}

/// The information needed to do I/O on a slab.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SlabFile {
    pub(crate) at: u32,
    pub(crate) directory: LaneIndex,
    pub(crate) name: u64,
    pub(crate) header: SlabHeader,
    pub(crate) incarnation: Incarnation,
}

/// A pinned page of a small file. The caller must call [`Catalogue::unpin`] once.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PinnedSlot {
    pub(crate) number: SlotId,
    pub(crate) entry: SlotEntry,
    pub(crate) file: SlabFile,
    /// The page's offset in the slab file.
    pub(crate) offset: u64,
}

/// The result of trying to reserve a slot for a new small file.
#[derive(Debug)]
pub(crate) enum SlotAllocation {
    Slot(SlotId),
    /// No slab of the class has a free slot.
    NoSlab,
    /// This many bytes must be freed first.
    NoSpace(u64),
}

/// The result of publishing a small file in the catalogue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PublishOutcome {
    Published,
    /// The content is already cached.
    Duplicate,
    /// The slot's slab was removed.
    SlabRemoved,
}

/// Slots being freed, and the next step to perform on disk. They stay reserved until
/// [`Catalogue::finish_free_step`].
#[derive(Debug)]
pub(crate) struct PendingFree {
    pub(crate) file: SlabFile,
    pub(super) slots: Range<u32>,
    pub(crate) step: FreeStep,
}

#[derive(Debug, Clone)]
pub(crate) enum FreeStep {
    /// Clear the entries of these slots.
    Clear(Range<u32>),
    /// Zero the slot's data, because its blocks may stay allocated for other slots.
    Wipe,
    /// Punch a hole over these blocks.
    Punch(Range<u32>),
    /// Unlink the slab file.
    Unlink,
}

/// The reason why a small file is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RemovalCause {
    Evicted,
    Removed,
}

impl Catalogue {
    /// Looks up either page of a small file, even in a failed directory.
    pub(crate) fn small(&self, content: ContentId) -> Option<ResidentSmallPage> {
        SmallPage::both(content).into_iter().find_map(|page| self.small_page(page))
    }

    /// Looks up one page of a small file.
    pub(crate) fn small_page(&self, page: SmallPage) -> Option<ResidentSmallPage> {
        let number = self.slab_table.find(page)?;
        let length = u64::from(self.slab_table.small(number).entry().length);
        let directory = self.slab_table.slab(number.slab()).directory;
        Some(ResidentSmallPage { number, directory, length })
    }

    /// Looks up a page of a small file that is in a healthy directory, has this length and has not
    /// expired.
    pub(crate) fn small_readable(&self, page: SmallPage, length: u64) -> Option<ResidentSmallPage> {
        let found = self.small_page(page)?;
        let healthy = self.directories[found.directory.0 as usize].fault.is_none();
        (healthy && found.length == length && !self.is_small_expired(&found)).then_some(found)
    }

    /// Pins a page of a small file if it is readable and has this length, and records the access if
    /// it is a read.
    pub(crate) fn pin_small(
        &mut self,
        page: SmallPage,
        length: u64,
        access: AccessKind,
    ) -> Option<PinnedSlot> {
        let ResidentSmallPage { number, .. } = self.small_readable(page, length)?;
        let small = self.slab_table.small_mut(number);
        if !small.pin() {
            return None;
        }
        let entry = small.entry();
        self.slab_table.slab_mut(number.slab()).references += 1;
        if access != AccessKind::Peek {
            self.reads += 1;
            self.update_time();
            let node = NodeId::small(number.0);
            let lane = self.small_lane(number);
            match access {
                AccessKind::Read => self.policy.touch(node, lane, || hash(page)),
                _ => self.policy.touch_first(node, lane),
            }
            if let Some(kind) = self.load_of(page.content) {
                self.policy.mark_loaded(node, lane, kind);
            }
        }
        let file = self.slab_file(number.slab());
        let offset = file.header.class.slot_offset(number.slot());
        Some(PinnedSlot { number, entry, file, offset })
    }

    /// Releases one pin. If that leaves the slot ready to be freed, returns its directory.
    pub(crate) fn unpin_small(&mut self, number: SlotId) -> Option<LaneIndex> {
        let small = self.slab_table.small_mut(number);
        small.unpin();
        let is_last = !small.is_pinned() && small.is_waiting();
        self.release_slab(number.slab());
        let slab = self.slab_table.get(number.slab()).filter(|slab| is_last && !slab.is_removed)?;
        let directory = slab.directory;
        self.slab_table.vacated(directory).push(number);
        Some(directory)
    }

    /// Returns the I/O information for the slab at index `at`.
    pub(crate) fn slab_file(&self, at: u32) -> SlabFile {
        let slab = self.slab_table.slab(at);
        SlabFile {
            at,
            directory: slab.directory,
            name: slab.name,
            header: slab.header,
            incarnation: slab.incarnation,
        }
    }

    /// Returns whether `file` still describes the slab at its index, and that slab is not being
    /// removed.
    pub(crate) fn is_slab_current(&self, file: &SlabFile) -> bool {
        self.slab_table
            .get(file.at)
            .is_some_and(|slab| slab.incarnation == file.incarnation && !slab.is_removed)
    }

    /// Reserves a free slot of `class`, if there is one and the quota covers its cost.
    pub(crate) fn allocate_slot(
        &mut self,
        directory: LaneIndex,
        class: SizeClass,
    ) -> SlotAllocation {
        let Some((number, cost)) = self.slab_table.find_free(directory, class) else {
            return SlotAllocation::NoSlab;
        };
        if cost > 0 && !self.try_reserve(directory, cost) {
            return SlotAllocation::NoSpace(cost);
        }
        self.slab_table.allocate(number);
        self.slab_table.slab_mut(number.slab()).references += 1;
        SlotAllocation::Slot(number)
    }

    /// Reserves a name and quota for a new slab, whose first slot goes to the caller.
    pub(crate) fn begin_slab(
        &mut self,
        directory: LaneIndex,
        header: SlabHeader,
    ) -> SlabAllocation {
        let cost = new_slab_cost(header.class);
        if !self.try_reserve(directory, cost) {
            return SlabAllocation::NoSpace(cost);
        }
        let name = self.slab_table.next_name(directory);
        let incarnation = self.next_incarnation();
        SlabAllocation::New(NewSlab { directory, name, header, incarnation })
    }

    /// Registers a new slab and returns its first slot. If the file was not created or there are
    /// too many slabs, releases the reservation instead.
    pub(crate) fn finish_slab(&mut self, new: NewSlab, created: bool) -> Option<SlotId> {
        let cost = new_slab_cost(new.header.class);
        let at = if created { self.slab_table.add(new) } else { None };
        let Some(at) = at else {
            self.release(new.directory, cost);
            return None;
        };
        let number = SlotId::new(at, 0);
        let taken = EMPTY_CHARGE + self.slab_table.allocate(number);
        self.slab_table.slab_mut(at).references += 1;
        self.release(new.directory, cost - taken);
        Some(number)
    }

    /// Makes a small file visible to readers, after its data and slot entry are written. If the
    /// file is not published, the caller must release the slot.
    pub(crate) fn publish_small(
        &mut self,
        number: SlotId,
        entry: SlotEntry,
        class: ContentClass,
        ownership: Ownership,
    ) -> PublishOutcome {
        let slab = self.slab_table.slab(number.slab());
        if slab.is_removed {
            return PublishOutcome::SlabRemoved;
        }
        if self.small_page(entry.page).is_some() || self.find(entry.page.content).is_some() {
            return PublishOutcome::Duplicate;
        }
        let directory = slab.directory;
        self.slab_table.set_entry(number, entry);
        self.slab_table.list(number);
        let class = ownership.effective_class(self.classes.number(class));
        let membership = SlabMembership { class, admitted: entry.origin.admitted };
        let admission = self.add_small_to_class(number, entry.page, membership);
        self.update_time();
        self.policy.admit(NodeId::small(number.0), admission);
        if let Some(kind) = self.load_of(entry.page.content) {
            self.policy.mark_loaded(NodeId::small(number.0), admission.lane, kind);
        }
        self.directory_mut(directory).small_files += 1;
        self.release_slab(number.slab());
        PublishOutcome::Published
    }

    /// Removes a page of a small file. The caller must free its slot.
    pub(crate) fn remove_small(&mut self, page: SmallPage) -> Option<PendingFree> {
        let number = self.slab_table.find(page)?;
        self.unlist_small(number, RemovalCause::Removed);
        Some(self.begin_freeing(number))
    }

    /// Evicts a small file and transfers its slot to the caller.
    pub(crate) fn reuse_small(&mut self, number: SlotId) {
        self.unlist_small(number, RemovalCause::Evicted);
        self.slab_table.slab_mut(number.slab()).references += 1;
    }

    /// Evicts a small file together with the files of its class that share its block, since
    /// otherwise no block would be freed. Returns the slots to free and the number evicted, or
    /// `None` if the file is pinned or already gone.
    pub(crate) fn evict_small(&mut self, number: SlotId) -> Option<(PendingFree, u64)> {
        let slab = self.slab_table.get(number.slab())?;
        let small = slab.files.get(number.slot() as usize)?;
        if !small.is_listed() || small.is_pinned() {
            return None;
        }
        let mut slots = slab.class().least_shared(number.slot());
        let class = self.slab_table.class_of(number).class;
        let is_evictable = |slot: u32| {
            let small = &slab.files[slot as usize];
            let is_same_class =
                self.slab_table.class_of(SlotId::new(number.slab(), slot)).class == class;
            slab.slots.is_free(slot) || (small.is_listed() && !small.is_pinned() && is_same_class)
        };
        if !slots.clone().all(is_evictable) {
            slots = number.slot()..number.slot() + 1;
        }
        let mut evicted = 0;
        for slot in slots.clone() {
            let number = SlotId::new(number.slab(), slot);
            if self.slab_table.small(number).is_listed() {
                self.unlist_small(number, RemovalCause::Evicted);
                evicted += 1;
            }
        }
        self.slab_table.change(number.slab(), |all| all.withhold(slots.clone()));
        self.slab_table.slab_mut(number.slab()).references += 1;
        let file = self.slab_file(number.slab());
        Some((PendingFree { file, step: FreeStep::Clear(slots.clone()), slots }, evicted))
    }

    /// Starts freeing a slot that the caller has reserved, and returns the first step to perform on
    /// disk.
    pub(crate) fn release_slot(&self, number: SlotId) -> PendingFree {
        let slots = number.slot()..number.slot() + 1;
        let file = self.slab_file(number.slab());
        PendingFree { file, step: FreeStep::Clear(slots.clone()), slots }
    }

    /// Records that one step of freeing slots was performed on disk, and returns the next step, if
    /// any.
    pub(crate) fn finish_free_step(&mut self, freeing: PendingFree) -> Option<PendingFree> {
        let PendingFree { file, slots, step } = freeing;
        let at = file.at;
        if self.slab_table.slab(at).is_removed {
            self.release_slab(at);
            return None;
        }
        match &step {
            FreeStep::Clear(_) => {
                let number = SlotId::new(at, slots.start);
                let small = self.slab_table.small_mut(number);
                if slots.len() == 1 && small.is_pinned() {
                    // The last reader will free the slot.
                    small.wait_for_readers();
                    self.release_slab(at);
                    return None;
                }
                if slots.len() == 1 {
                    return Some(PendingFree { file, slots, step: FreeStep::Wipe });
                }
            }
            FreeStep::Punch(blocks) => {
                let bytes = self.slab_table.uncharge(at, blocks.clone());
                self.release(file.directory, bytes);
            }
            FreeStep::Wipe | FreeStep::Unlink => {}
        }
        self.slab_table.vacate(at, slots.clone());
        let slab = self.slab_table.slab(at);
        if slab.slots.is_empty() {
            self.slab_table.mark_removed(at);
            return Some(PendingFree { file, slots, step: FreeStep::Unlink });
        }
        let Some(idle) = slab.slots.idle_blocks(&slots) else {
            self.release_slab(at);
            return None;
        };
        let slots = slab.class().slots_in(&idle);
        self.slab_table.change(at, |all| all.withhold(slots.clone()));
        Some(PendingFree { file, slots, step: FreeStep::Punch(idle) })
    }

    /// Starts freeing the next slot in `directory` whose last reader has finished.
    pub(crate) fn next_vacated(&mut self, directory: LaneIndex) -> Option<PendingFree> {
        while let Some(number) = self.slab_table.vacated(directory).pop() {
            let slab = self.slab_table.get(number.slab()).filter(|slab| !slab.is_removed);
            let small = slab.and_then(|slab| slab.files.get(number.slot() as usize));
            if small.is_some_and(|small| small.is_waiting() && !small.is_pinned()) {
                self.slab_table.small_mut(number).stop_waiting();
                return Some(self.begin_freeing(number));
            }
        }
        None
    }

    /// Removes all files of a slab. The caller must unlink it, unless its disk failed, and pass the
    /// result to [`Catalogue::finish_free_step`].
    pub(crate) fn remove_slab(&mut self, at: u32) -> Option<PendingFree> {
        if self.slab_table.get(at).is_none_or(|slab| slab.is_removed) {
            return None;
        }
        let slots = self.slab_table.slab(at).class().slots();
        for slot in 0..slots {
            let number = SlotId::new(at, slot);
            if self.slab_table.small(number).is_listed() {
                self.unlist_small(number, RemovalCause::Removed);
            }
        }
        self.slab_table.mark_removed(at);
        self.slab_table.slab_mut(at).references += 1;
        Some(PendingFree { file: self.slab_file(at), slots: 0..0, step: FreeStep::Unlink })
    }

    pub(super) fn begin_freeing(&mut self, number: SlotId) -> PendingFree {
        self.slab_table.slab_mut(number.slab()).references += 1;
        self.release_slot(number)
    }

    pub(super) fn unlist_small(&mut self, number: SlotId, why: RemovalCause) {
        let page = self.slab_table.small(number).entry().page;
        self.invalidate_readers(page.content);
        let directory = self.slab_table.slab(number.slab()).directory;
        let slot = NodeId::small(number.0);
        let lane = self.small_lane(number);
        match why {
            RemovalCause::Evicted => self.policy.evicted(slot, lane, hash(page)),
            RemovalCause::Removed => self.policy.remove(slot, lane),
        }
        self.remove_small_from_class(number);
        self.slab_table.unlist(number);
        self.directory_mut(directory).small_files -= 1;
    }

    /// Drops one reference to a slab. The last reference to a removed slab frees it.
    pub(super) fn release_slab(&mut self, at: u32) {
        let slab = self.slab_table.slab_mut(at);
        slab.references -= 1;
        if slab.is_removed && slab.references == 0 {
            let directory = slab.directory;
            let bytes = self.slab_table.free_slab(at);
            self.policy.drop_group(at);
            self.release(directory, bytes);
        }
    }
}

/// The result of reserving quota for a new slab.
#[derive(Debug)]
pub(crate) enum SlabAllocation {
    New(NewSlab),
    NoSpace(u64),
}

/// Returns the bytes charged for a slab that holds one file.
fn new_slab_cost(class: SizeClass) -> u64 {
    EMPTY_CHARGE + class.blocks_of(0).len() as u64 * BLOCK_CHARGE
}

/// Hashes a page's key by folding it; content ids are already hashes.
pub(super) fn hash(page: SmallPage) -> u64 {
    let [low, high] = ContentMap::key(page);
    high ^ low
}
