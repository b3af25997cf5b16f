// SPDX-License-Identifier: Apache-2.0
//! Page and segment arithmetic. Data is cached and checksummed in pages, and assigned to nodes in
//! segments.

use serde::{Deserialize, Serialize};

use crate::ByteRange;

/// The page size: 32 KiB. See `docs/development/design.md` for the rationale.
pub const PAGE_SIZE: u64 = 32 << 10;
/// The maximum size of a *small* file: two pages. A small file is fetched entirely on first access,
/// because the extra page costs less than a second request.
pub const SMALL_FILE_MAX: u64 = 2 * PAGE_SIZE;
/// The segment size: 16 MiB.
pub const SEGMENT_SIZE: u64 = 16 << 20;
/// The number of pages in a segment.
pub const SEGMENT_PAGES: u32 = (SEGMENT_SIZE / PAGE_SIZE) as u32;

/// Extents never cross a multiple of this many pages (4 MiB), counted from the start of the file.
pub const EXTENT_PAGES: u32 = 128;
/// The maximum supported file size, limited by 32-bit page indexes.
pub const FILE_LENGTH_MAX: u64 = PAGE_SIZE * u32::MAX as u64;

/// The index of a page within its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PageIndex(pub u32);

/// The index of a segment within its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SegmentIndex(pub u32);

impl PageIndex {
    /// Returns the page that contains `offset`, which must be less than [`FILE_LENGTH_MAX`].
    pub fn at(offset: u64) -> Self {
        Self(u32::try_from(offset / PAGE_SIZE).expect("offsets are below FILE_LENGTH_MAX"))
    }

    /// Returns the file offset at which the page starts.
    #[must_use]
    pub fn start(self) -> u64 {
        u64::from(self.0) * PAGE_SIZE
    }

    /// Returns the page's byte range in a file of `length` bytes; empty if the page is past the
    /// end.
    pub fn range(self, length: u64) -> ByteRange {
        let start = self.start().min(length);
        ByteRange { start, end: (self.start() + PAGE_SIZE).min(length) }
    }

    /// Returns the segment that contains this page.
    pub fn segment(self) -> SegmentIndex {
        SegmentIndex(self.0 / SEGMENT_PAGES)
    }

    /// Returns the index of this page within its segment.
    pub fn in_segment(self) -> u32 {
        self.0 % SEGMENT_PAGES
    }
}

impl SegmentIndex {
    /// Returns the first page of the segment.
    pub fn first_page(self) -> PageIndex {
        PageIndex(self.0 * SEGMENT_PAGES)
    }
}

/// Returns the half-open range of page indexes that `range` overlaps; empty if `range` is empty.
pub fn pages_of(range: ByteRange) -> std::ops::Range<u32> {
    if range.is_empty() {
        return 0..0;
    }
    PageIndex::at(range.start).0..PageIndex::at(range.end - 1).0 + 1
}

/// Expands `range` to page boundaries within a file of `length` bytes.
pub fn align(range: ByteRange, length: u64) -> ByteRange {
    let pages = pages_of(range);
    if pages.is_empty() {
        return ByteRange { start: range.start, end: range.start };
    }
    let end = (u64::from(pages.end) * PAGE_SIZE).min(length);
    ByteRange { start: u64::from(pages.start) * PAGE_SIZE, end: end.max(range.end) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_cover_their_range() {
        let range = |start, end| ByteRange { start, end };
        assert_eq!(pages_of(range(0, 0)), 0..0);
        assert_eq!(pages_of(range(0, 1)), 0..1);
        assert_eq!(pages_of(range(PAGE_SIZE - 1, PAGE_SIZE + 1)), 0..2);
        assert_eq!(align(range(1, 2), 10), range(0, 10));
        assert_eq!(
            align(range(PAGE_SIZE, PAGE_SIZE + 1), 1 << 20),
            range(PAGE_SIZE, 2 * PAGE_SIZE)
        );
        assert_eq!(PageIndex(512).segment(), SegmentIndex(1));
        assert_eq!(PageIndex(513).in_segment(), 1);
        assert_eq!(PageIndex(1).range(PAGE_SIZE + 5).length(), 5);
        assert!(PageIndex(2).range(PAGE_SIZE + 5).is_empty());
    }
}
