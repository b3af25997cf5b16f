// SPDX-License-Identifier: Apache-2.0
//! Reads arbitrary byte ranges from a run of pages, verifying every byte before it is used.
//!
//! Complete pages are read directly into the destination and verified against the page checksum.
//! The first partial read of a page also verifies the entire page, and derives a checksum for each
//! of its blocks. Those checksums come from the verified bytes, so they are as trustworthy as the
//! page checksum. Later partial reads then read and verify only the blocks they touch.

use std::{
    fs::File,
    io::IoSliceMut,
    sync::{Arc, OnceLock},
};

use larder_core::{
    ByteRange, Extent, MemoryBudget, MemoryLease, PAGE_SIZE, PageIndex,
    checksum::{BLOCK_SIZE, BlockChecksums, crc32c_of_parts},
    crc32c,
    page::{self, EXTENT_PAGES},
};
use rustix::io::preadv;

use crate::{
    extent::{VerifyResult, read_to_end},
    map::FileMmap,
};

/// Complete pages are read and verified in batches of this many bytes, so that the data is still in
/// the CPU cache when it is verified.
const STEP: u64 = 256 << 10;
/// Fixed memory overhead, in bytes, of a block checksum table and the struct that holds it.
const OVERHEAD: usize = 512;

/// Derived block checksums for the pages of at most one extent. Its memory is covered by a lease.
#[derive(Debug)]
pub(crate) struct BlockChecksumTable {
    pages: Box<[OnceLock<BlockChecksums>]>,
    _lease: MemoryLease,
}

impl BlockChecksumTable {
    /// Returns the memory used by a table for `pages` pages, in bytes.
    pub(crate) fn size(pages: usize) -> u64 {
        (pages * size_of::<OnceLock<BlockChecksums>>() + OVERHEAD) as u64
    }

    /// Creates an empty table for `pages` pages; `None` under memory pressure.
    pub(crate) fn new(pages: usize, budget: &MemoryBudget) -> Option<Arc<Self>> {
        if budget.used() > budget.total() / 2 {
            return None;
        }
        let lease = budget.try_acquire(Self::size(pages))?;
        let pages = (0..pages).map(|_| OnceLock::new()).collect();
        Some(Arc::new(Self { pages, _lease: lease }))
    }

    pub(crate) fn pages(&self) -> usize {
        self.pages.len()
    }

    /// Returns whether the table can be used for `page`: it has either no block checksums for the
    /// page, or ones derived from data with this page checksum.
    pub(crate) fn fits(&self, page: PageIndex, checksum: u32) -> bool {
        let known = self.slot(page).and_then(OnceLock::get);
        known.is_none_or(|checksums| checksums.page() == checksum)
    }

    /// Returns the block checksums of a page, if they were derived from bytes with this checksum.
    fn get(&self, page: PageIndex, checksum: u32) -> Option<&BlockChecksums> {
        self.slot(page)?.get().filter(|checksums| checksums.page() == checksum)
    }

    fn insert(&self, page: PageIndex, checksums: BlockChecksums) {
        if let Some(slot) = self.slot(page) {
            // Ignore the error: it only means that another thread stored the same checksums first.
            let _ = slot.set(checksums);
        }
    }

    fn slot(&self, page: PageIndex) -> Option<&OnceLock<BlockChecksums>> {
        self.pages.get((page.0 % EXTENT_PAGES) as usize)
    }
}

/// Pages stored contiguously in a local file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PageRun<'a> {
    pub(crate) file: &'a File,
    /// The offset of the run's first page in the local cache file.
    pub(crate) offset: u64,
    /// The byte range that the pages cover in the original file.
    pub(crate) range: ByteRange,
    pub(crate) checksums: &'a [u32],
    pub(crate) blocks: Option<&'a BlockChecksumTable>,
    /// A memory mapping of the entire run, which avoids system calls.
    pub(crate) map: Option<&'a FileMmap>,
}

impl<'a> PageRun<'a> {
    pub(crate) fn of(extent: &'a Extent, blocks: Option<&'a BlockChecksumTable>) -> Self {
        let Extent { file, offset, range, checksums, .. } = extent;
        Self { file, offset: *offset, range: *range, checksums, blocks, map: None }
    }

    fn offset_of(&self, position: u64) -> u64 {
        self.offset + (position - self.range.start)
    }

    fn checksum(&self, page: PageIndex) -> Option<u32> {
        let at = page.0.checked_sub(PageIndex::at(self.range.start).0)?;
        self.checksums.get(at as usize).copied()
    }

    /// Reads and verifies `part` of the run. `into` must have the length of `part`.
    pub(crate) fn read(&self, part: ByteRange, into: &mut [u8]) -> VerifyResult {
        let mut at = part.start;
        while at < part.end {
            let page = PageIndex::at(at).range(self.range.end);
            let whole_end =
                if part.end == self.range.end { part.end } else { part.end - part.end % PAGE_SIZE };
            let is_partial = at > page.start || part.end < page.end;
            let end = if is_partial { part.end.min(page.end) } else { whole_end.min(at + STEP) };
            let piece = ByteRange::new(at, end);
            let target =
                &mut into[slice_length(ByteRange::new(part.start, at))..][..slice_length(piece)];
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
        if let Some(map) = self.map {
            let verdict = self.verify_with(pages, |page| {
                let from = slice_length(ByteRange::new(pages.start, page.start));
                map.copy_with_checksum(
                    self.offset_of(page.start),
                    &mut into[from..from + slice_length(page)],
                )
            });
            if let VerifyResult::Good = verdict {
                return VerifyResult::Good;
            }
        }
        // If the mapping failed or returned corrupt bytes, retry from the file.
        let filled = read_to_end(self.file, into, 0, self.offset_of(pages.start));
        self.verify(pages, &into[..filled])
    }

    /// Reads from `position` and returns the number of bytes read.
    fn load(&self, position: u64, into: &mut [u8]) -> usize {
        let offset = self.offset_of(position);
        if self.map.is_some_and(|map| map.copy(offset, into)) {
            return into.len();
        }
        read_to_end(self.file, into, 0, offset)
    }

    /// Verifies each page of `pages`. Pages with missing bytes count as corrupt.
    pub(crate) fn verify(&self, pages: ByteRange, bytes: &[u8]) -> VerifyResult {
        self.verify_with(pages, |page| {
            let from = slice_length(ByteRange::new(pages.start, page.start));
            bytes.get(from..from + slice_length(page)).map(crc32c)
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
        let page = PageIndex::at(part.start);
        let Some(checksum) = self.checksum(page) else { return VerifyResult::Bad(vec![page]) };
        let known = self.blocks.and_then(|blocks| blocks.get(page, checksum));
        if known.is_some_and(|checksums| self.read_blocks(checksums, part, into)) {
            return VerifyResult::Good;
        }
        let whole = page::align(part, self.range.end);
        let mut buffer = vec![0; slice_length(whole)];
        let filled = self.load(whole.start, &mut buffer);
        let is_good = filled == buffer.len()
            && match self.blocks {
                Some(blocks) => {
                    let checksums = BlockChecksums::compute(&buffer);
                    let is_good = checksums.page() == checksum;
                    if is_good {
                        blocks.insert(page, checksums);
                    }
                    is_good
                }
                None => crc32c(&buffer) == checksum,
            };
        if !is_good && self.map.is_some() {
            // If the mapping failed or returned corrupt bytes, retry from the file.
            return PageRun { map: None, ..*self }.read_partial_page(part, into);
        }
        if !is_good {
            return VerifyResult::Bad(vec![page]);
        }
        let from = slice_length(ByteRange::new(whole.start, part.start));
        into.copy_from_slice(&buffer[from..from + into.len()]);
        VerifyResult::Good
    }

    /// Reads the blocks that `part` of a page touches; returns `false` unless all pass
    /// verification.
    fn read_blocks(&self, checksums: &BlockChecksums, part: ByteRange, into: &mut [u8]) -> bool {
        let page = PageIndex::at(part.start).range(self.range.end);
        let start = part.start - part.start % BLOCK_SIZE;
        let end = part.end.next_multiple_of(BLOCK_SIZE).min(page.end);
        let first = slice_length(ByteRange::new(page.start, start)) / BLOCK_SIZE as usize;
        let before = ByteRange::new(start, part.start);
        let after = ByteRange::new(part.end, end);
        if before.is_empty() && after.is_empty() {
            return self.load(start, into) == into.len()
                && verify_blocks(checksums, first, [&[], into, &[]]);
        }
        let mut front = [0; BLOCK_SIZE as usize];
        let mut back = [0; BLOCK_SIZE as usize];
        let front = &mut front[..slice_length(before)];
        let back = &mut back[..slice_length(after)];
        if let Some(map) = self.map {
            let [start, middle, end] = [start, part.start, part.end].map(|at| self.offset_of(at));
            return map.copy(start, front)
                && map.copy(middle, into)
                && map.copy(end, back)
                && verify_blocks(checksums, first, [front, into, back]);
        }
        let mut parts = [IoSliceMut::new(front), IoSliceMut::new(into), IoSliceMut::new(back)];
        let wanted = slice_length(ByteRange::new(start, end));
        preadv(self.file, &mut parts, self.offset_of(start)) == Ok(wanted)
            && verify_blocks(checksums, first, [front, into, back])
    }
}

/// Verifies consecutive blocks of a page, starting at block index `first`. Their data is the
/// concatenation of `front`, `middle` and `back`.
fn verify_blocks(
    checksums: &BlockChecksums,
    first: usize,
    [front, middle, back]: [&[u8]; 3],
) -> bool {
    let mut front = front;
    let mut rest = middle;
    let mut at = first;
    while !(front.is_empty() && rest.is_empty()) {
        let (mine, after) = rest.split_at((BLOCK_SIZE as usize - front.len()).min(rest.len()));
        let end: &[u8] = if after.is_empty() { back } else { &[] };
        let sum = if front.is_empty() && end.is_empty() {
            crc32c(mine)
        } else {
            crc32c_of_parts([front, mine, end])
        };
        if checksums.block(at) != Some(sum) {
            return false;
        }
        (front, rest, at) = (&[], after, at + 1);
    }
    true
}

pub(crate) fn slice_length(range: ByteRange) -> usize {
    usize::try_from(range.length()).expect("no longer than a slice in memory")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use larder_core::OpenFile;

    use super::*;
    use crate::map::LazyMmap;

    #[test]
    fn corrupt_mapping_falls_back_to_the_file() {
        let bytes: Vec<u8> = (0..2 * PAGE_SIZE).map(|at| (at % 251) as u8).collect();
        let good = tempfile::tempfile();
        let wrong = tempfile::tempfile();
        let good = good.expect("a file");
        let wrong = wrong.expect("a file");
        good.write_all_at(&bytes, 0).expect("written");
        wrong.write_all_at(&vec![0; bytes.len()], 0).expect("written");
        let wrong = Arc::new(OpenFile::new(wrong));
        let map = LazyMmap::new(Arc::downgrade(&wrong), 0..2 * PAGE_SIZE).map().expect("mapped");
        let checksums: Vec<u32> = bytes.chunks(PAGE_SIZE as usize).map(crc32c).collect();
        let blocks =
            BlockChecksumTable::new(2, &MemoryBudget::new(1 << 20)).expect("there is memory");
        let run = PageRun {
            file: &good,
            offset: 0,
            range: ByteRange::new(0, 2 * PAGE_SIZE),
            checksums: &checksums,
            blocks: Some(&blocks),
            map: Some(&map),
        };
        // Complete pages; a partial page before and after its block checksums are known; then a
        // mix.
        for (start, end) in [(0, 2 * PAGE_SIZE), (10, 90), (10, 90), (10, 2 * PAGE_SIZE)] {
            let mut into = vec![0; (end - start) as usize];
            let verdict = run.read(ByteRange::new(start, end), &mut into);
            assert!(matches!(verdict, VerifyResult::Good), "{start} to {end}: {verdict:?}");
            assert!(into == bytes[start as usize..end as usize]);
        }
    }
}
