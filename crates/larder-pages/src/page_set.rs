// SPDX-License-Identifier: Apache-2.0
//! A bitmap of the pages of one segment, and the disk space they occupy.

use std::ops::Range;

use larder_core::{PAGE_SIZE, PageIndex, SEGMENT_PAGES, SegmentIndex};

/// The allocation block size of local file systems.
pub(crate) const BLOCK: u64 = 4096;

const WORDS: usize = SEGMENT_PAGES as usize / 64;

/// The front or back half of a page bitmap.
pub(crate) type HalfSet = [u64; WORDS / 2];

/// A set of pages within one segment, numbered as by [`PageIndex::in_segment`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct PageSet([u64; WORDS]);

impl PageSet {
    /// Size of the encoded set in bytes.
    pub(crate) const ENCODED: usize = WORDS * 8;

    /// Returns the set of all pages of a segment.
    pub(crate) fn all() -> Self {
        Self([u64::MAX; WORDS])
    }

    /// Splits the set into its front and back halves.
    pub(crate) fn halves(&self) -> [HalfSet; 2] {
        let (front, back) = self.0.split_at(WORDS / 2);
        [front, back].map(|half| half.try_into().expect("the bitmap splits into equal halves"))
    }

    pub(crate) fn from_halves([front, back]: [HalfSet; 2]) -> Self {
        Self(std::array::from_fn(|word| match word.checked_sub(front.len()) {
            None => front[word],
            Some(word) => back[word],
        }))
    }

    /// Returns the set that contains exactly `pages`.
    pub(crate) fn from_range(pages: Range<u32>) -> Self {
        Self(std::array::from_fn(|word| {
            let first = word as u32 * 64;
            let bit = |page: u32| page.clamp(first, first + 64) - first;
            low_mask(bit(pages.end)) & !low_mask(bit(pages.start))
        }))
    }

    pub(crate) fn contains(&self, page: u32) -> bool {
        self.0[page as usize / 64] & (1 << (page % 64)) != 0
    }

    pub(crate) fn insert(&mut self, page: u32) {
        self.0[page as usize / 64] |= 1 << (page % 64);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }

    pub(crate) fn count(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    /// Returns the number of members below `page`.
    pub(crate) fn rank(&self, page: u32) -> usize {
        let word = page as usize / 64;
        let below: u32 = self.0[..word].iter().map(|word| word.count_ones()).sum();
        let mask = (1_u64 << (page % 64)) - 1;
        (below + (self.0[word] & mask).count_ones()) as usize
    }

    pub(crate) fn and(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|i| self.0[i] & other.0[i]))
    }

    pub(crate) fn minus(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|i| self.0[i] & !other.0[i]))
    }

    pub(crate) fn union(&self, other: &Self) -> Self {
        Self(std::array::from_fn(|i| self.0[i] | other.0[i]))
    }

    /// Returns the members within `window`.
    pub(crate) fn within(&self, window: Range<u32>) -> Self {
        self.and(&Self::from_range(window))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        self.runs(SEGMENT_PAGES).flatten()
    }

    /// Returns the members as ascending runs of consecutive pages, split at multiples of `longest`.
    pub(crate) fn runs(&self, longest: u32) -> impl Iterator<Item = Range<u32>> + '_ {
        let mut at = 0;
        std::iter::from_fn(move || {
            let start = self.next(at, true)?;
            let border = (start / longest + 1) * longest;
            let end = self.next(start, false).unwrap_or(SEGMENT_PAGES).min(border);
            at = end;
            Some(start..end)
        })
    }

    /// Divides the segment into groups of `length` pages and returns the indexes of non-empty
    /// groups.
    pub(crate) fn groups(&self, length: u32) -> impl Iterator<Item = u32> {
        let mut at = 0;
        std::iter::from_fn(move || {
            let group = self.next(at, true)? / length;
            at = (group + 1) * length;
            Some(group)
        })
    }

    /// Returns the first page at or after `from` whose membership equals `is_member`.
    fn next(&self, from: u32, is_member: bool) -> Option<u32> {
        let mut mask = !low_mask(from % 64);
        for (word, &members) in self.0.iter().enumerate().skip(from as usize / 64) {
            let bits = if is_member { members } else { !members } & mask;
            if bits != 0 {
                return Some(word as u32 * 64 + bits.trailing_zeros());
            }
            mask = u64::MAX;
        }
        None
    }

    /// Returns the disk space that these pages occupy, for a content of `length` bytes.
    pub(crate) fn cost(&self, segment: SegmentIndex, length: u64) -> u64 {
        let mut cost = u64::from(self.count()) * PAGE_SIZE;
        if let Some(last) = length.checked_sub(1).map(PageIndex::at)
            && last.segment() == segment
            && self.contains(last.in_segment())
        {
            cost = cost - PAGE_SIZE + last.range(length).length().div_ceil(BLOCK) * BLOCK;
        }
        cost
    }

    /// Returns the pages that exist in `segment` for a content of `length` bytes.
    pub(crate) fn possible(segment: SegmentIndex, length: u64) -> Range<u32> {
        let pages = length.div_ceil(PAGE_SIZE);
        let before = u64::from(segment.0) * u64::from(SEGMENT_PAGES);
        let count = pages.saturating_sub(before).min(u64::from(SEGMENT_PAGES));
        0..u32::try_from(count).expect("count is capped at SEGMENT_PAGES")
    }

    pub(crate) fn to_bytes(self) -> [u8; Self::ENCODED] {
        let mut bytes = [0; Self::ENCODED];
        for (chunk, word) in bytes.as_chunks_mut::<8>().0.iter_mut().zip(self.0) {
            chunk.copy_from_slice(&word.to_le_bytes());
        }
        bytes
    }

    pub(crate) fn from_bytes(bytes: &[u8; Self::ENCODED]) -> Self {
        let mut words = [0; WORDS];
        for (word, chunk) in words.iter_mut().zip(bytes.as_chunks().0) {
            *word = u64::from_le_bytes(*chunk);
        }
        Self(words)
    }
}

/// Returns a mask of the lowest `bits` bits.
fn low_mask(bits: u32) -> u64 {
    1_u64.checked_shl(bits).map_or(u64::MAX, |bit| bit - 1)
}

impl FromIterator<u32> for PageSet {
    fn from_iter<I: IntoIterator<Item = u32>>(pages: I) -> Self {
        let mut set = Self::default();
        for page in pages {
            set.insert(page);
        }
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_and_ranks() {
        let set: PageSet = [0, 1, 2, 3, 63, 64, 511].into_iter().collect();
        let runs = |longest| set.runs(longest).collect::<Vec<_>>();
        assert_eq!(runs(3), [0..3, 3..4, 63..65, 511..512]);
        assert_eq!(runs(64), [0..4, 63..64, 64..65, 511..512]);
        assert_eq!(runs(SEGMENT_PAGES), [0..4, 63..65, 511..512]);
        assert!(PageSet::all().runs(SEGMENT_PAGES).eq(std::iter::once(0..SEGMENT_PAGES)));
        assert_eq!(PageSet::default().runs(1).next(), None);
        assert_eq!(set.groups(16).collect::<Vec<_>>(), [0, 3, 4, 31]);
        assert_eq!(set.rank(0), 0);
        assert_eq!(set.rank(64), 5);
        assert_eq!(set.rank(511), 6);
        assert_eq!(PageSet::from_bytes(&set.to_bytes()), set);
        for pages in [0..0, 0..1, 63..64, 3..65, 64..128, 0..512, 511..512, 7..7] {
            assert_eq!(PageSet::from_range(pages.clone()), pages.collect());
        }
        assert_eq!(set.within(2..64).iter().collect::<Vec<_>>(), [2, 3, 63]);
    }

    #[test]
    fn the_last_page_costs_whole_blocks() {
        let set: PageSet = [0, 1].into_iter().collect();
        let segment = SegmentIndex(0);
        assert_eq!(set.cost(segment, PAGE_SIZE + 1), PAGE_SIZE + BLOCK);
        assert_eq!(set.cost(segment, 2 * PAGE_SIZE), 2 * PAGE_SIZE);
        assert_eq!(set.cost(segment, 1 << 40), 2 * PAGE_SIZE);
        assert_eq!(PageSet::possible(SegmentIndex(1), (16 << 20) + 1), 0..1);
        assert_eq!(PageSet::possible(SegmentIndex(2), (16 << 20) + 1), 0..0);
    }
}
