// SPDX-License-Identifier: Apache-2.0
//! The in-memory table of all slabs and their files: slot allocation and space accounting.
//!
//! A small file is identified by its [`SlotId`], which encodes the slab and the slot. The file's 24
//! bytes of state are stored in a per-slab array. Allocation prefers recently freed slots, then the
//! lowest-numbered slab of the size class. Newer slabs therefore empty first and can be unlinked.

use std::{collections::BTreeSet, ops::Range};

use super::{
    class::{CLASSES, SLOTS_MAX, SizeClass},
    content_map::{ContentMap, PageKey},
    entry::{CompactAdmission, PackedLength, SlabHeader, SlotEntry},
    slots::SlotAllocator,
    small_page::SmallPage,
};
use crate::{
    catalogue::class::{AdmissionTime, ClassNumber},
    content::Incarnation,
    evict::LaneIndex,
    page_set::BLOCK,
};

/// Bytes charged to the quota per slab block: the block itself, plus its worst-case share of the
/// file system's extent tree (one extent per block, tree blocks half full).
pub(super) const BLOCK_CHARGE: u64 = BLOCK + 32;
/// Bytes charged for the first block of the file system's extent tree.
const MAP_CHARGE: u64 = BLOCK;
/// Bytes charged for an empty slab.
pub(super) const EMPTY_CHARGE: u64 = MAP_CHARGE + BLOCK_CHARGE;
/// Maximum length of a size class's free list. Other free slots are found by scanning a slab.
const FREED_MAX: usize = 1024;
/// Maximum number of slabs. Slot ids have 31 bits, and the highest value means "none".
const SLABS_MAX: u32 = (1 << (31 - SLOTS_MAX.ilog2())) - 1;

/// Identifies a small file's page by its slab's index in memory and its slot in that slab.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct SlotId(pub(crate) u32);

impl SlotId {
    pub(super) fn new(slab: u32, slot: u32) -> Self {
        Self(slab * SLOTS_MAX + slot)
    }

    pub(crate) fn slab(self) -> u32 {
        self.0 / SLOTS_MAX
    }

    pub(crate) fn slot(self) -> u32 {
        self.0 % SLOTS_MAX
    }
}

/// The in-memory state of one slot.
#[derive(Debug, Clone, Copy)]
pub(super) struct SlotState {
    name: PageKey,
    checksum: u32,
    shape: PackedLength,
    /// The pin count, plus the `LISTED` and `WAITING` flags.
    pins: u16,
}

/// Set until the file is removed.
const LISTED: u16 = 1 << 15;
/// Flag: the file was removed and its slot entry cleared, but the slot cannot be freed until its
/// readers unpin it.
const WAITING: u16 = 1 << 14;
const PINS_MAX: u16 = WAITING - 1;

impl SlotState {
    const NONE: Self = Self { name: [0; 2], checksum: 0, shape: PackedLength::NONE, pins: 0 };

    pub(super) fn name(&self) -> PageKey {
        self.name
    }

    pub(super) fn entry(&self) -> SlotEntry {
        SlotEntry {
            page: ContentMap::page(self.name, self.shape.is_second()),
            length: self.shape.length(),
            checksum: self.checksum,
            origin: CompactAdmission::default(),
        }
    }

    /// Returns whether the slot holds a file that has not been removed.
    pub(super) fn is_listed(&self) -> bool {
        self.pins & LISTED != 0
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.pins & WAITING != 0
    }

    pub(super) fn is_pinned(&self) -> bool {
        self.pins & PINS_MAX != 0
    }

    /// Adds a pin. Returns `false` if the pin count is at its maximum.
    pub(super) fn pin(&mut self) -> bool {
        let fits = self.pins & PINS_MAX < PINS_MAX;
        self.pins += u16::from(fits);
        fits
    }

    pub(super) fn unpin(&mut self) {
        self.pins -= 1;
    }

    pub(super) fn wait_for_readers(&mut self) {
        self.pins |= WAITING;
    }

    pub(super) fn stop_waiting(&mut self) {
        self.pins &= !WAITING;
    }
}

/// The class of a small file.
#[derive(Debug, Clone, Copy)]
pub(super) struct SlabMembership {
    pub(super) class: ClassNumber,
    /// When the file was cached, if it has a class.
    pub(super) admitted: AdmissionTime,
}

/// The in-memory state of one slab.
#[derive(Debug)]
pub(super) struct Slab {
    pub(super) directory: LaneIndex,
    /// The number in the slab's file name.
    pub(super) name: u64,
    pub(super) header: SlabHeader,
    pub(super) incarnation: Incarnation,
    pub(super) slots: SlotAllocator,
    pub(super) files: Box<[SlotState]>,
    /// The class of each file. Allocated when the first file gets a class.
    classes: Option<Box<[SlabMembership]>>,
    /// Reference count: reader pins, plus threads that are writing or freeing slots.
    pub(super) references: u32,
    /// The slab's file is deleted or about to be, so no slots are allocated from it.
    pub(super) is_removed: bool,
}

impl SlabMembership {
    const NONE: Self = Self { class: ClassNumber::NONE, admitted: AdmissionTime(0) };
}

impl Slab {
    pub(super) fn class(&self) -> SizeClass {
        self.header.class
    }

    /// Returns whether any file in this slab has ever had a class.
    pub(super) fn has_classes(&self) -> bool {
        self.classes.is_some()
    }

    pub(super) fn charge(&self) -> u64 {
        MAP_CHARGE + u64::from(self.slots.charged_blocks()) * BLOCK_CHARGE
    }
}

/// A slab to add to the table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NewSlab {
    pub(crate) directory: LaneIndex,
    pub(crate) name: u64,
    pub(crate) header: SlabHeader,
    pub(crate) incarnation: Incarnation,
}

/// The slabs of one directory.
#[derive(Debug)]
struct DirectorySlabs {
    /// Slabs with a free slot, by class.
    open: [BTreeSet<u32>; CLASSES],
    freed: [Vec<SlotId>; CLASSES],
    /// Total bytes charged for the directory's slabs.
    charged: u64,
    /// The highest number used in a slab file name.
    last_name: u64,
    /// Slots whose last reader has finished and that are ready to be freed.
    vacated: Vec<SlotId>,
}

impl DirectorySlabs {
    fn new() -> Self {
        Self {
            open: std::array::from_fn(|_| BTreeSet::new()),
            freed: std::array::from_fn(|_| Vec::new()),
            charged: 0,
            last_name: 0,
            vacated: Vec::new(),
        }
    }
}

/// The slabs of all directories.
#[derive(Debug, Default)]
pub(crate) struct SlabTable {
    slabs: Vec<Option<Slab>>,
    slabs_free: Vec<u32>,
    /// Number of removed slabs that are still referenced.
    removed: u32,
    directories: Vec<DirectorySlabs>,
    by_content: ContentMap,
}

impl SlabTable {
    /// Appends a directory.
    pub(crate) fn add_directory(&mut self) {
        self.directories.push(DirectorySlabs::new());
    }

    /// Returns a directory's slots that are ready to be freed.
    pub(super) fn vacated(&mut self, directory: LaneIndex) -> &mut Vec<SlotId> {
        &mut self.directories[directory.0 as usize].vacated
    }

    pub(super) fn get(&self, at: u32) -> Option<&Slab> {
        self.slabs.get(at as usize)?.as_ref()
    }

    pub(super) fn slab(&self, at: u32) -> &Slab {
        self.slabs[at as usize].as_ref().expect("a slab exists while it is referenced")
    }

    pub(super) fn slab_mut(&mut self, at: u32) -> &mut Slab {
        self.slabs[at as usize].as_mut().expect("a slab exists while it is referenced")
    }

    pub(super) fn small(&self, number: SlotId) -> &SlotState {
        &self.slab(number.slab()).files[number.slot() as usize]
    }

    pub(super) fn small_mut(&mut self, number: SlotId) -> &mut SlotState {
        &mut self.slab_mut(number.slab()).files[number.slot() as usize]
    }

    /// Returns the class membership of a file.
    pub(super) fn class_of(&self, number: SlotId) -> SlabMembership {
        let classes = self.slab(number.slab()).classes.as_ref();
        classes.map_or(SlabMembership::NONE, |classes| classes[number.slot() as usize])
    }

    pub(super) fn set_class_of(&mut self, number: SlotId, membership: SlabMembership) {
        let slab = self.slab_mut(number.slab());
        if slab.classes.is_none() && membership.class != ClassNumber::NONE {
            slab.classes = Some(vec![SlabMembership::NONE; slab.files.len()].into());
        }
        if let Some(classes) = &mut slab.classes {
            classes[number.slot() as usize] = membership;
        }
    }

    /// Returns whether a reader has pinned the file.
    pub(crate) fn is_pinned(&self, number: SlotId) -> bool {
        self.small(number).is_pinned()
    }

    /// Returns the slot that holds `page`.
    pub(super) fn find(&self, page: SmallPage) -> Option<SlotId> {
        self.by_content
            .find(ContentMap::key(page), |number| self.small(SlotId(number)).name)
            .map(SlotId)
    }

    /// Returns the directory's first slab at or after `from` that is not removed.
    pub(super) fn next_in_directory(&self, directory: LaneIndex, from: u32) -> Option<u32> {
        let here = |slab: &Slab| slab.directory == directory && !slab.is_removed;
        (from..)
            .zip(self.slabs.get(from as usize..)?)
            .find_map(|(at, slab)| slab.as_ref().is_some_and(here).then_some(at))
    }

    /// Returns whether a removed slab with this name is still referenced.
    pub(super) fn is_pending_removal(&self, directory: LaneIndex, name: u64) -> bool {
        let it = |slab: &Slab| slab.is_removed && slab.directory == directory && slab.name == name;
        self.removed > 0 && self.slabs.iter().flatten().any(it)
    }

    /// Returns the bytes charged for a directory's slabs.
    pub(crate) fn charged_bytes(&self, directory: LaneIndex) -> u64 {
        self.directories[directory.0 as usize].charged
    }

    /// Marks a file name as used, so that no new slab gets it.
    pub(super) fn mark_name_used(&mut self, directory: LaneIndex, name: u64) {
        let known = &mut self.directories[directory.0 as usize].last_name;
        *known = (*known).max(name);
    }

    /// Allocates the file name for a new slab.
    pub(super) fn next_name(&mut self, directory: LaneIndex) -> u64 {
        let name = &mut self.directories[directory.0 as usize].last_name;
        *name += 1;
        *name
    }

    /// Adds an empty slab and returns its index, or `None` if there are too many.
    pub(super) fn add(&mut self, new: NewSlab) -> Option<u32> {
        fail::fail_point!("pages::slabs_max", |_| None);
        let at = match self.slabs_free.pop() {
            Some(at) => at,
            None => u32::try_from(self.slabs.len()).ok().filter(|at| *at < SLABS_MAX)?,
        };
        let class = new.header.class;
        let slab = Slab {
            directory: new.directory,
            name: new.name,
            header: new.header,
            incarnation: new.incarnation,
            slots: SlotAllocator::new(class),
            files: vec![SlotState::NONE; class.slots() as usize].into(),
            classes: None,
            references: 0,
            is_removed: false,
        };
        let lane = &mut self.directories[new.directory.0 as usize];
        lane.last_name = lane.last_name.max(new.name);
        lane.charged += slab.charge();
        lane.open[usize::from(class.number())].insert(at);
        match self.slabs.get_mut(at as usize) {
            Some(free) => *free = Some(slab),
            None => self.slabs.push(Some(slab)),
        }
        Some(at)
    }

    /// Returns a free slot of `class` and the bytes that allocating it would charge.
    pub(super) fn find_free(
        &mut self,
        directory: LaneIndex,
        class: SizeClass,
    ) -> Option<(SlotId, u64)> {
        let of = usize::from(class.number());
        while let Some(number) = self.directories[directory.0 as usize].freed[of].pop() {
            // Validate the free list entry: its slab may have been removed, and the slab index
            // reused.
            let slab = self.get(number.slab()).filter(|slab| {
                slab.directory == directory && slab.class() == class && !slab.is_removed
            });
            let is_ready = |slab: &Slab| {
                slab.slots.is_free(number.slot()) && slab.slots.cost(number.slot()) == 0
            };
            if slab.is_some_and(is_ready) {
                return Some((number, 0));
            }
        }
        while let Some(at) = self.directories[directory.0 as usize].open[of].first().copied() {
            let slots = &mut self.slab_mut(at).slots;
            if let Some(slot) = slots.first_free() {
                let cost = u64::from(slots.cost(slot)) * BLOCK_CHARGE;
                return Some((SlotId::new(at, slot), cost));
            }
            self.directories[directory.0 as usize].open[of].remove(&at);
        }
        None
    }

    /// Allocates a slot and returns the bytes newly charged.
    pub(super) fn allocate(&mut self, number: SlotId) -> u64 {
        let before = self.slab(number.slab()).charge();
        self.change(number.slab(), |slots| slots.allocate(number.slot()));
        self.slab(number.slab()).charge() - before
    }

    /// Marks slots as free. Their blocks still count against the quota until they are hole-punched.
    pub(super) fn vacate(&mut self, at: u32, range: Range<u32>) {
        self.change(at, |slots| slots.vacate(range.clone()));
        let slab = self.slab_mut(at);
        let lane = slab.directory.0 as usize;
        let of = usize::from(slab.class().number());
        for slot in range {
            self.slab_mut(at).files[slot as usize] = SlotState::NONE;
            let freed = &mut self.directories[lane].freed[of];
            if freed.len() < FREED_MAX {
                freed.push(SlotId::new(at, slot));
            }
        }
    }

    /// Applies `change` to a slab's slots and updates its directory's totals.
    pub(super) fn change<T>(&mut self, at: u32, change: impl FnOnce(&mut SlotAllocator) -> T) -> T {
        let slab = self.slabs[at as usize].as_mut().expect("a slab exists while it is referenced");
        let before = slab.charge();
        let changed = change(&mut slab.slots);
        let lane = &mut self.directories[slab.directory.0 as usize];
        lane.charged = lane.charged + slab.charge() - before;
        let open = &mut lane.open[usize::from(slab.class().number())];
        if slab.slots.is_full() {
            open.remove(&at);
        } else if !slab.is_removed {
            open.insert(at);
        }
        changed
    }

    /// Stops counting `blocks` against the quota, and returns the bytes released.
    pub(super) fn uncharge(&mut self, at: u32, blocks: Range<u32>) -> u64 {
        u64::from(self.change(at, |slots| slots.uncharge(blocks))) * BLOCK_CHARGE
    }

    /// Stores a file's entry in its slot, without adding it to the content map.
    pub(super) fn set_entry(&mut self, number: SlotId, entry: SlotEntry) {
        *self.small_mut(number) = SlotState {
            name: ContentMap::key(entry.page),
            checksum: entry.checksum,
            shape: PackedLength::of(&entry),
            pins: LISTED,
        };
    }

    /// Adds a file to the content map, which must not contain its key yet.
    pub(super) fn list(&mut self, number: SlotId) {
        self.list_as(self.small(number).name, number);
    }

    /// Adds a file to the content map under a key that the caller already has, which avoids a CPU
    /// cache miss.
    pub(super) fn list_as(&mut self, name: PageKey, number: SlotId) {
        let slabs = &self.slabs;
        self.by_content.insert(name, number.0, |number| name_in(slabs, number));
    }

    /// Reserves capacity in the content map's shards `tables` for their share of `more` files.
    pub(super) fn reserve_names(&mut self, tables: Range<usize>, more: usize) {
        let slabs = &self.slabs;
        self.by_content.reserve(tables, more, |number| name_in(slabs, number));
    }

    /// Removes a slot's file from the content map.
    pub(super) fn unlist(&mut self, number: SlotId) {
        let small = self.small_mut(number);
        small.pins &= !LISTED;
        let name = small.name;
        self.by_content.remove(name, number.0);
    }

    /// Marks a slab as removed, so that no more slots are allocated from it.
    pub(super) fn mark_removed(&mut self, at: u32) {
        let slab = self.slab_mut(at);
        slab.is_removed = true;
        let lane = slab.directory.0 as usize;
        let of = usize::from(slab.class().number());
        self.directories[lane].open[of].remove(&at);
        self.removed += 1;
    }

    /// Frees a removed, unreferenced slab and returns the bytes it was charged.
    pub(super) fn free_slab(&mut self, at: u32) -> u64 {
        let Some(gone) = self.slabs[at as usize].take() else { return 0 };
        let bytes = gone.charge();
        self.slabs_free.push(at);
        self.removed -= u32::from(gone.is_removed);
        self.directories[gone.directory.0 as usize].charged -= bytes;
        bytes
    }
}

fn name_in(slabs: &[Option<Slab>], number: u32) -> PageKey {
    let number = SlotId(number);
    let slab = slabs[number.slab() as usize].as_ref().expect("the slab of a listed file exists");
    slab.files[number.slot() as usize].name
}

#[cfg(test)]
mod tests {
    use larder_core::ContentId;

    use super::*;

    #[test]
    fn a_small_file_takes_24_bytes_in_its_slab() {
        assert_eq!(size_of::<SlotState>(), 24);
    }

    fn table_with_slab(class: SizeClass) -> SlabTable {
        let mut table = SlabTable::default();
        table.add_directory();
        let directory = LaneIndex(0);
        let name = table.next_name(directory);
        let header = SlabHeader { class, random: 1 };
        table.add(NewSlab { directory, name, header, incarnation: Incarnation(1) }).unwrap();
        table
    }

    #[test]
    fn freed_slot_is_reused_first() {
        let class = SizeClass::for_length(1000).unwrap();
        let mut table = table_with_slab(class);
        for slot in 0..6 {
            let (number, cost) = table.find_free(LaneIndex(0), class).unwrap();
            assert_eq!((number.slab(), number.slot()), (0, slot));
            assert_eq!(table.allocate(number), cost);
        }
        assert_eq!(table.charged_bytes(LaneIndex(0)), EMPTY_CHARGE + 2 * BLOCK_CHARGE);
        table.vacate(0, 0..1);
        table.vacate(0, 4..5);
        assert_eq!(table.find_free(LaneIndex(0), class), Some((SlotId::new(0, 4), 0)));
        table.mark_removed(0);
        assert_eq!(table.find_free(LaneIndex(0), class), None);
        assert_eq!(table.free_slab(0), EMPTY_CHARGE + 2 * BLOCK_CHARGE);
        assert_eq!(table.charged_bytes(LaneIndex(0)), 0);
    }

    #[test]
    fn files_are_found_by_content_while_they_are_listed() {
        let class = SizeClass::for_length(600).unwrap();
        let mut table = table_with_slab(class);
        let page = |content| SmallPage { content: ContentId(content), is_second: content % 2 == 0 };
        let entry = |content| SlotEntry {
            page: page(content),
            length: 600,
            checksum: 7,
            origin: CompactAdmission::default(),
        };
        let numbers: Vec<SlotId> = (0..3_000_u32).map(|slot| SlotId::new(0, slot)).collect();
        for (content, number) in (1..).zip(&numbers) {
            table.allocate(*number);
            table.set_entry(*number, entry(content));
            table.list(*number);
        }
        for (content, number) in (1..).zip(&numbers) {
            assert_eq!(table.find(page(content)), Some(*number));
            assert_eq!(table.small(*number).entry(), entry(content));
        }
        table.unlist(numbers[0]);
        assert_eq!(table.find(page(1)), None);
        assert_eq!(table.find(page(2)), Some(numbers[1]));
        let small = table.small_mut(numbers[1]);
        assert!(small.pin() && small.is_pinned() && small.is_listed());
        small.unpin();
        assert!(!small.is_pinned());
    }
}
