// SPDX-License-Identifier: Apache-2.0
//! Reads arbitrary byte ranges from a run of pages, verifying every byte before it is used.
//!
//! Complete pages are read directly into the destination and verified against the page checksum.
//! A part of a page is copied out of the whole, verified page.

use larder_core::{
    ByteRange, Extent, PAGE_SIZE, PageIndex, crc32c,
    page::{self},
};

use crate::{
    extent::{VerifyResult, read_to_end},
    map::FileMmap,
};

/// Complete pages are read and verified in batches of this many bytes, so that the data is still in
/// the CPU cache when it is verified.
const STEP: u64 = 256 << 10;

/// Pages stored contiguously in a local file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PageRun<'a>(pub(crate) &'a Extent);

impl PageRun<'_> {
    fn offset_of(&self, position: u64) -> u64 {
        self.0.offset + (position - self.0.range.start)
    }

    fn checksum(&self, page: PageIndex) -> Option<u32> {
        let at = page.0.checked_sub(PageIndex::at(self.0.range.start).0)?;
        self.0.checksums.get(at as usize).copied()
    }

    /// Reads and verifies `part` of the run. `into` must have the length of `part`.
    pub(crate) fn read(&self, part: ByteRange, into: &mut [u8]) -> VerifyResult {
        let mut at = part.start;
        while at < part.end {
            let page = PageIndex::at(at).range(self.0.range.end);
            let whole_end = if part.end == self.0.range.end {
                part.end
            } else {
                part.end - part.end % PAGE_SIZE
            };
            let is_partial = at > page.start || part.end < page.end;
            let end = if is_partial { part.end.min(page.end) } else { whole_end.min(at + STEP) };
            let piece = ByteRange::new(at, end);
            let target = &mut into[length(ByteRange::new(part.start, at))..][..length(piece)];
            let verdict = if is_partial {
                self.read_partial_page(piece, target)
            } else {
                self.read_pages(piece, target)
            };
            if let bad @ VerifyResult::Bad(_) = verdict {
                return bad;
            }
            at = end;
        }
        VerifyResult::Good
    }

    fn read_pages(&self, pages: ByteRange, into: &mut [u8]) -> VerifyResult {
        let filled = read_to_end(&self.0.file, into, 0, self.offset_of(pages.start));
        self.verify(pages, &into[..filled])
    }

    /// Verifies each page of `pages`. Pages with missing bytes count as corrupt.
    pub(crate) fn verify(&self, pages: ByteRange, bytes: &[u8]) -> VerifyResult {
        self.verify_with(pages, |page| {
            let from = length(ByteRange::new(pages.start, page.start));
            bytes.get(from..from + length(page)).map(crc32c)
        })
    }

    /// Verifies memory-mapped pages without copying them. The caller must hold the pages' extent,
    /// so that they are not overwritten meanwhile.
    pub(crate) fn verify_mapped(&self, pages: ByteRange, map: &FileMmap) -> VerifyResult {
        self.verify_with(pages, |page| {
            map.checksum(self.offset_of(page.start)..self.offset_of(page.end))
        })
    }

    fn verify_with(
        &self,
        pages: ByteRange,
        mut sum: impl FnMut(ByteRange) -> Option<u32>,
    ) -> VerifyResult {
        let mut bad = Vec::new();
        let mut start = pages.start;
        while start < pages.end {
            let page = PageIndex::at(start);
            let end = (start + PAGE_SIZE).min(pages.end);
            let actual = sum(ByteRange::new(start, end));
            if actual.is_none() || actual != self.checksum(page) {
                bad.push(page);
            }
            start = end;
        }
        if bad.is_empty() { VerifyResult::Good } else { VerifyResult::Bad(bad) }
    }

    /// Reads part of a single page.
    fn read_partial_page(&self, part: ByteRange, into: &mut [u8]) -> VerifyResult {
        let whole = page::align(part, self.0.range.end);
        let mut buffer = vec![0; length(whole)];
        let verdict = self.read_pages(whole, &mut buffer);
        into.copy_from_slice(
            &buffer[length(ByteRange::new(whole.start, part.start))..][..into.len()],
        );
        verdict
    }
}

fn length(range: ByteRange) -> usize {
    usize::try_from(range.length()).expect("no longer than a slice in memory")
}
