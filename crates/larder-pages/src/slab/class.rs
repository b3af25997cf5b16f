// SPDX-License-Identifier: Apache-2.0
//! Size classes and the layout of a slab file.
//!
//! ```text
//! 32-byte header · one 32-byte entry per slot · padding to a block boundary · slots
//! ```
//!
//! Slot sizes grow in steps of 512 bytes up to 4 KiB, then in eighths of the previous power of two.
//! A slot therefore wastes at most an eighth of its data's length (or 511 bytes). Slots need not be
//! block-aligned, so adjacent slots may share a block.

use std::ops::Range;

use larder_core::PAGE_SIZE;

use crate::page_set::BLOCK;

/// Maximum length of a slab file. Blocks are allocated as slots are used.
const SLAB_BYTES_MAX: u64 = 64 << 20;
/// Maximum slots per slab. The per-slot memory is allocated when the slab is created.
pub(crate) const SLOTS_MAX: u32 = crate::evict::GROUP;
/// Size of the slab header.
pub(crate) const HEADER_BYTES: u64 = 32;
/// Size of the entry that describes one slot.
pub(crate) const ENTRY_BYTES: u64 = 32;
/// Number of size classes.
pub(super) const CLASSES: usize = FINE + 3 * STEPS;

/// Number of classes up to [`FINE_MAX`], spaced [`FINE_STEP`] apart.
const FINE: usize = (FINE_MAX / FINE_STEP) as usize;
const FINE_MAX: u64 = 4096;
const FINE_STEP: u64 = 512;
/// Number of classes per doubling above `FINE_MAX`.
const STEPS: usize = 8;

/// A slot size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct SizeClass(u8);

impl SizeClass {
    /// Returns the smallest class that holds `length` bytes, or `None` if `length` is zero or
    /// exceeds a page.
    pub(crate) fn for_length(length: u64) -> Option<Self> {
        if length == 0 || length > PAGE_SIZE {
            return None;
        }
        let at = if length <= FINE_MAX {
            (length - 1) / FINE_STEP
        } else {
            let doubling = (length - 1).ilog2() - FINE_MAX.ilog2();
            let step = (FINE_MAX << doubling) / STEPS as u64;
            let within = (length - 1 - (FINE_MAX << doubling)) / step;
            FINE as u64 + u64::from(doubling) * STEPS as u64 + within
        };
        u8::try_from(at).ok().map(Self)
    }

    /// Returns the class with this number, if there is one.
    pub(crate) fn from_number(number: u8) -> Option<Self> {
        (usize::from(number) < CLASSES).then_some(Self(number))
    }

    pub(crate) fn number(self) -> u8 {
        self.0
    }

    /// Returns the size of one slot.
    pub(crate) fn slot_bytes(self) -> u64 {
        let at = usize::from(self.0);
        if at < FINE {
            return (at as u64 + 1) * FINE_STEP;
        }
        let doubling = (at - FINE) / STEPS;
        let within = (at - FINE) % STEPS;
        let below = FINE_MAX << doubling;
        below + (within as u64 + 1) * below / STEPS as u64
    }

    /// Returns the number of slots in a slab of this class.
    pub(crate) fn slots(self) -> u32 {
        let slots = (SLAB_BYTES_MAX - HEADER_BYTES - BLOCK) / (self.slot_bytes() + ENTRY_BYTES);
        u32::try_from(slots).map_or(SLOTS_MAX, |slots| slots.min(SLOTS_MAX))
    }

    /// Returns the length of a slab file of this class.
    pub(crate) fn file_bytes(self) -> u64 {
        self.slot_offset(self.slots()).next_multiple_of(BLOCK)
    }

    /// Returns the length of a slab file of this class, in blocks.
    pub(crate) fn blocks(self) -> u32 {
        block(self.file_bytes())
    }

    /// Returns the file offset of the first slot.
    fn data_start(self) -> u64 {
        (HEADER_BYTES + u64::from(self.slots()) * ENTRY_BYTES).next_multiple_of(BLOCK)
    }

    /// Returns the file offset of a slot.
    pub(crate) fn slot_offset(self, slot: u32) -> u64 {
        self.data_start() + u64::from(slot) * self.slot_bytes()
    }

    /// Returns the file offset of a slot's entry.
    pub(crate) fn entry_offset(slot: u32) -> u64 {
        HEADER_BYTES + u64::from(slot) * ENTRY_BYTES
    }

    /// Returns the block that holds a slot's entry.
    pub(crate) fn entry_block(slot: u32) -> u32 {
        block(Self::entry_offset(slot))
    }

    /// Returns the first block after the header and entries.
    pub(crate) fn data_block(self) -> u32 {
        block(self.data_start())
    }

    /// Returns the blocks that a slot overlaps.
    pub(crate) fn blocks_of(self, slot: u32) -> Range<u32> {
        let start = self.slot_offset(slot);
        block(start)..block(start + self.slot_bytes() - 1) + 1
    }

    /// Returns the slots whose data or entries overlap `blocks`.
    pub(crate) fn slots_in(self, blocks: &Range<u32>) -> Range<u32> {
        let start = u64::from(blocks.start) * BLOCK;
        let end = u64::from(blocks.end) * BLOCK;
        let (base, each) = if blocks.start < self.data_block() {
            (HEADER_BYTES, ENTRY_BYTES)
        } else {
            (self.data_start(), self.slot_bytes())
        };
        let first = start.saturating_sub(base) / each;
        let last = end.saturating_sub(base).div_ceil(each).min(u64::from(self.slots()));
        let last = u32::try_from(last).expect("clamped to the number of slots");
        u32::try_from(first).map_or(last, |first| first.min(last))..last
    }

    /// Returns the smallest range of slots that must be free before one of the disk blocks of
    /// `slot` can be released. The range includes `slot`.
    pub(crate) fn least_shared(self, slot: u32) -> Range<u32> {
        let sharing = self.blocks_of(slot).map(|block| self.slots_in(&(block..block + 1)));
        sharing.min_by_key(Range::len).unwrap_or(slot..slot + 1)
    }
}

fn block(offset: u64) -> u32 {
    u32::try_from(offset / BLOCK).expect("a slab's block count fits in a u32")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all() -> impl Iterator<Item = SizeClass> {
        (0..CLASSES as u8)
            .map(|number| SizeClass::from_number(number).expect("the class number is valid"))
    }

    #[test]
    fn every_length_has_the_smallest_class_that_holds_it() {
        let mut sizes: Vec<u64> = all().map(SizeClass::slot_bytes).collect();
        assert!(sizes.is_sorted());
        sizes.dedup();
        assert_eq!(
            (sizes.len(), sizes.first(), sizes.last()),
            (CLASSES, Some(&512), Some(&PAGE_SIZE))
        );
        for length in 1..=PAGE_SIZE {
            let class = SizeClass::for_length(length)
                .expect("a class exists for every length up to a page");
            assert!(class.slot_bytes() >= length);
            let below = class.number().checked_sub(1).and_then(SizeClass::from_number);
            assert!(below.is_none_or(|below| below.slot_bytes() < length), "{length}");
            let waste = class.slot_bytes() - length;
            assert!(waste < 512 || waste * 8 < length, "{length} wastes {waste}");
        }
        assert!(
            SizeClass::for_length(0).is_none() && SizeClass::for_length(PAGE_SIZE + 1).is_none()
        );
        assert!(SizeClass::from_number(CLASSES as u8).is_none());
    }

    #[test]
    fn slots_fit_within_the_file() {
        for class in all() {
            let slots = class.slots();
            assert!(class.data_start() >= SizeClass::entry_offset(slots));
            assert!(class.file_bytes() <= SLAB_BYTES_MAX, "{class:?}");
            let fills = SLAB_BYTES_MAX - class.file_bytes() < 3 * BLOCK + class.slot_bytes();
            assert!(fills || slots == SLOTS_MAX, "{class:?}");
            assert!(class.entry_block_of_last() < class.data_block());
        }
    }

    impl SizeClass {
        fn entry_block_of_last(self) -> u32 {
            Self::entry_block(self.slots() - 1)
        }
    }

    #[test]
    fn least_shared_range_is_minimal() {
        let class = |length| SizeClass::for_length(length).unwrap();
        assert_eq!(class(512).least_shared(11), 8..16);
        assert_eq!(class(4096).least_shared(3), 3..4);
        assert_eq!(class(PAGE_SIZE).least_shared(9), 9..10);
        for class in all() {
            for slot in 0..class.slots().min(300) {
                let shared = class.least_shared(slot);
                assert!(shared.contains(&slot) && shared.len() <= 8, "{class:?} {shared:?}");
            }
        }
    }

    #[test]
    fn block_and_slot_mappings_agree() {
        for class in all() {
            for slot in (0..class.slots()).step_by(997).chain([class.slots() - 1]) {
                let blocks = class.blocks_of(slot);
                for block in blocks.clone() {
                    assert!(class.slots_in(&(block..block + 1)).contains(&slot));
                }
                let before = class.slots_in(&(blocks.start - 1..blocks.start));
                assert!(!before.contains(&slot) || blocks.start == class.data_block());
                let entry = SizeClass::entry_block(slot);
                assert!(class.slots_in(&(entry..entry + 1)).contains(&slot));
            }
            let behind = class.blocks();
            assert!(class.slots_in(&(behind..behind + 1)).is_empty());
        }
    }
}
