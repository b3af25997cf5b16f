// SPDX-License-Identifier: Apache-2.0
//! Divides a file into the parts of a multipart upload, of which a store accepts 10,000.

use std::ops::Range;

/// The usual size of a part.
pub(super) const PART_SIZE: u64 = 16 << 20;
/// Shorter files are not uploaded in parts.
pub(crate) const MULTIPART_LENGTH_MIN: u64 = 2 * PART_SIZE;
/// Maximum number of parts.
const PARTS_MAX: u32 = 10_000;
/// The count and size of the parts of a file whose length is unknown. They are equal for the first
/// 109 GiB, because some stores accept nothing else, and end at 1.39 TiB.
const GROWING: [(u32, u64); 4] =
    [(7_000, PART_SIZE), (1_000, 64 << 20), (1_000, 256 << 20), (1_000, 1 << 30)];

/// The boundaries of a file's parts, which are indexed from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Layout {
    /// For a file that is still being written.
    Growing,
    /// Parts of this size.
    Equal(u64),
}

impl Layout {
    /// Returns the layout for a file whose length is final.
    pub(super) fn for_length(length: u64) -> Self {
        Self::Equal(part_size_min(length))
    }

    /// Like [`Self::for_length`], but a part ends just before `base_length`, so that an append
    /// sends few of the stored bytes. The parts stay equal, because R2 accepts nothing else.
    pub(super) fn for_append(base_length: u64, length: u64) -> Self {
        let base_parts = base_length / part_size_min(length);
        base_length.checked_div(base_parts).map_or_else(|| Self::for_length(length), Self::Equal)
    }

    /// Returns the number of bytes that all parts hold together.
    pub(super) fn capacity(self) -> u64 {
        self.start(PARTS_MAX)
    }

    /// Returns the bytes of a full part.
    pub(super) fn range(self, index: u32) -> Range<u64> {
        self.start(index)..self.start(index + 1)
    }

    /// Returns the parts that overlap `bytes`.
    pub(super) fn overlapping(self, bytes: &Range<u64>) -> Range<u32> {
        if bytes.is_empty() {
            return 0..0;
        }
        self.index(bytes.start)..PARTS_MAX.min(self.index(bytes.end - 1) + 1)
    }

    fn start(self, mut index: u32) -> u64 {
        let mut start = 0_u64;
        for (count, size) in self.tiers() {
            start = start.saturating_add(size.saturating_mul(index.min(count).into()));
            index = index.saturating_sub(count);
        }
        start
    }

    /// Returns the part that holds `offset`, or `PARTS_MAX` beyond the last one.
    fn index(self, mut offset: u64) -> u32 {
        let mut first = 0;
        for (count, size) in self.tiers() {
            match u32::try_from(offset / size) {
                Ok(index) if index < count => return first + index,
                _ => (first, offset) = (first + count, offset - u64::from(count) * size),
            }
        }
        PARTS_MAX
    }

    fn tiers(self) -> [(u32, u64); 4] {
        match self {
            Self::Growing => GROWING,
            Self::Equal(size) => [(PARTS_MAX, size), (0, size), (0, size), (0, size)],
        }
    }
}

fn part_size_min(length: u64) -> u64 {
    PART_SIZE.max(length.div_ceil(PARTS_MAX.into()).next_multiple_of(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_belongs_to_one_part() {
        for layout in [Layout::Growing, Layout::for_length(1), Layout::for_length(5 << 40)] {
            let mut end = 0;
            for index in 0..PARTS_MAX {
                let range = layout.range(index);
                assert_eq!(range.start, end);
                assert_eq!(layout.overlapping(&range), index..index + 1);
                assert!((5 << 20..=5 << 30).contains(&(range.end - range.start)));
                end = range.end;
            }
            assert_eq!(layout.capacity(), end);
            assert!(layout.overlapping(&(end..u64::MAX)).is_empty());
            assert_eq!(layout.overlapping(&(0..u64::MAX)), 0..PARTS_MAX);
        }
    }

    #[test]
    fn a_known_length_always_fits() {
        for length in [1, 10_000 * PART_SIZE, 10_000 * PART_SIZE + 1, 5 << 40, u64::MAX / 2] {
            assert!(Layout::for_length(length).capacity() >= length, "{length}");
        }
    }
}
