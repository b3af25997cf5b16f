// SPDX-License-Identifier: Apache-2.0
//! Tracks which slots of a slab are allocated and which of its blocks use disk space.
//!
//! This module does no I/O, and keeps one bit per slot and one per block. A block is *charged*
//! (counted as used space) from when a slot in it is allocated until the block is hole-punched. A
//! slot being freed stays allocated until its entry is cleared. While blocks are being punched, no
//! slot in them can be allocated, so that no write races with the punch.

use std::ops::Range;

use super::{bits::BitSet, class::SizeClass};

/// The slots and blocks of one slab.
#[derive(Debug)]
pub(super) struct SlotAllocator {
    class: SizeClass,
    /// Slots that are allocated or withheld.
    used: BitSet,
    /// Blocks that may be allocated on disk.
    charged: BitSet,
    free: u32,
    charged_blocks: u32,
    /// Lower bound on the index of the first free slot.
    lowest_free: u32,
}

impl SlotAllocator {
    /// Creates the state of an empty slab, with only its header block charged.
    pub(super) fn new(class: SizeClass) -> Self {
        let mut charged = BitSet::new(class.blocks());
        charged.insert(0);
        let used = BitSet::new(class.slots());
        Self { class, used, charged, free: class.slots(), charged_blocks: 1, lowest_free: 0 }
    }

    pub(super) fn charged_blocks(&self) -> u32 {
        self.charged_blocks
    }

    pub(super) fn is_full(&self) -> bool {
        self.free == 0
    }

    pub(super) fn is_empty(&self) -> bool {
        self.free == self.class.slots()
    }

    pub(super) fn is_free(&self, slot: u32) -> bool {
        !self.used.contains(slot)
    }

    /// Returns the first free slot.
    pub(super) fn first_free(&mut self) -> Option<u32> {
        let found = self.used.first_clear(self.lowest_free);
        self.lowest_free = found.unwrap_or_else(|| self.class.slots());
        found
    }

    /// Returns the number of blocks that allocating `slot` would charge.
    pub(super) fn cost(&self, slot: u32) -> u32 {
        let fresh = self.required_blocks(slot).filter(|block| !self.charged.contains(*block));
        u32::try_from(fresh.count()).expect("a slot has few blocks")
    }

    /// Allocates a free slot and charges its blocks.
    pub(super) fn allocate(&mut self, slot: u32) {
        self.withhold(slot..slot + 1);
        for block in self.required_blocks(slot) {
            self.charged_blocks += u32::from(self.charged.insert(block));
        }
    }

    /// Temporarily marks `slots` as used, so that none of them is allocated while their blocks are
    /// being freed.
    pub(super) fn withhold(&mut self, slots: Range<u32>) {
        for slot in slots {
            self.free -= u32::from(self.used.insert(slot));
        }
    }

    /// Marks `slots` as free. Their blocks still count as used space until they are hole-punched.
    pub(super) fn vacate(&mut self, slots: Range<u32>) {
        self.lowest_free = self.lowest_free.min(slots.start);
        for slot in slots {
            self.free += u32::from(self.used.remove(slot));
        }
    }

    /// Returns the data blocks of the free `slots` that no other slot uses, or `None` if none of
    /// those blocks takes up disk space.
    pub(super) fn idle_blocks(&self, slots: &Range<u32>) -> Option<Range<u32>> {
        let last = slots.end.checked_sub(1)?;
        let mut blocks = self.class.blocks_of(slots.start).start..self.class.blocks_of(last).end;
        while !blocks.is_empty() && self.is_needed(blocks.start) {
            blocks.start += 1;
        }
        while !blocks.is_empty() && self.is_needed(blocks.end - 1) {
            blocks.end -= 1;
        }
        blocks.clone().any(|block| self.charged.contains(block)).then_some(blocks)
    }

    /// Stops counting `blocks` as used space, and returns how many of them were counted.
    pub(super) fn uncharge(&mut self, blocks: Range<u32>) -> u32 {
        let before = self.charged_blocks;
        for block in blocks {
            self.charged_blocks -= u32::from(self.charged.remove(block));
        }
        before - self.charged_blocks
    }

    /// Returns the first run of uncharged blocks at or after `from`.
    pub(super) fn uncharged(&self, from: u32) -> Option<Range<u32>> {
        let start = self.charged.first_clear(from)?;
        Some(start..self.charged.first_set(start).unwrap_or_else(|| self.class.blocks()))
    }

    fn is_needed(&self, block: u32) -> bool {
        self.class.slots_in(&(block..block + 1)).any(|slot| !self.is_free(slot))
    }

    /// Returns the blocks that hold a slot's data and its entry.
    fn required_blocks(&self, slot: u32) -> impl Iterator<Item = u32> + use<> {
        self.class.blocks_of(slot).chain([SizeClass::entry_block(slot)])
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::{
        collection::vec,
        prelude::{any, prop_assert, prop_assert_eq, proptest},
    };

    use super::*;

    fn blocks_of(class: SizeClass, slots: &BTreeSet<u32>) -> BTreeSet<u32> {
        slots.iter().flat_map(|slot| class.blocks_of(*slot)).collect()
    }

    proptest! {
        #[test]
        fn blocks_are_charged_while_a_slot_needs_them(
            number in 0..super::super::class::CLASSES as u8,
            steps in vec((any::<u32>(), 0..3_u8), 1..120),
        ) {
            let class = SizeClass::from_number(number).unwrap();
            let mut slots = SlotAllocator::new(class);
            let (mut used, mut charged) = (BTreeSet::new(), BTreeSet::from([0]));
            for (pick, what) in steps {
                if what < 2 {
                    let some = pick % class.slots().min(200);
                    let slot = if what == 0 { slots.first_free().unwrap() } else { some };
                    if used.insert(slot) {
                        let before = charged.len();
                        let cost = slots.cost(slot);
                        slots.allocate(slot);
                        charged.extend(slots.required_blocks(slot));
                        prop_assert_eq!(charged.len() - before, cost as usize);
                    }
                } else if let Some(slot) = used.iter().nth(pick as usize % used.len().max(1)) {
                    let slot = *slot;
                    used.remove(&slot);
                    slots.vacate(slot..slot + 1);
                    if let Some(idle) = slots.idle_blocks(&(slot..slot + 1)) {
                        let busy = blocks_of(class, &used);
                        prop_assert!(idle.clone().all(|block| !busy.contains(&block)));
                        charged.retain(|block| !idle.contains(block));
                        slots.uncharge(idle);
                    }
                }
                let data = class.data_block();
                let held: BTreeSet<u32> =
                    charged.iter().copied().filter(|block| *block >= data).collect();
                prop_assert_eq!(&held, &blocks_of(class, &used), "wrong blocks are charged");
                prop_assert_eq!(slots.charged_blocks() as usize, charged.len());
                prop_assert_eq!(slots.is_empty(), used.is_empty());
            }
            let mut at = 0;
            while let Some(stray) = slots.uncharged(at) {
                prop_assert!(stray.clone().all(|block| !charged.contains(&block)));
                at = stray.end;
            }
        }
    }

    #[test]
    fn block_is_freed_with_its_last_slot() {
        let mut slots = SlotAllocator::new(SizeClass::for_length(1024).unwrap());
        (0..8).for_each(|slot| slots.allocate(slot));
        slots.vacate(0..3);
        assert_eq!(slots.idle_blocks(&(0..3)), None, "the fourth slot still uses the block");
        slots.vacate(3..4);
        let first = slots.class.data_block();
        assert_eq!(slots.idle_blocks(&(3..4)), Some(first..first + 1));
        slots.withhold(0..4);
        assert_eq!(slots.first_free(), Some(8));
        slots.vacate(0..4);
        assert_eq!((slots.first_free(), slots.uncharge(first..first + 1)), (Some(0), 1));
        assert_eq!(slots.idle_blocks(&(3..4)), None, "the block is no longer charged");
    }
}
