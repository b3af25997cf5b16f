// SPDX-License-Identifier: Apache-2.0
//! A cache of recently returned extents: the fast path that lets repeated reads bypass the worker.
//!
//! A *window* records where up to 4 MiB of a file version was stored on disk when the worker last
//! returned it. A window does not pin the data. A read takes the bytes from that location and
//! verifies them, then checks the page store's [`GenerationStamp`] to confirm that they have not
//! moved. If they have moved, or anything else fails, the read falls back to asking the worker.
//!
//! Reads through a window bypass the worker, but the worker needs to know which data is in use. It
//! therefore invalidates all windows once a second, even if nothing changed. After that, each 64
//! KiB part of a window must be requested from the worker once before the window serves it again.
//!
//! A window does not keep its file open, so an evicted file frees its blocks immediately. Reads
//! through a window copy from a memory mapping (`map`).
//!
//! Without windows, a read on the mount takes 1.5 times the CPU time for 1 MiB, and twice for 4 KiB
//! (`bench baseline`).
//!
//! Block checksums (see `page_run`) are kept when a window is replaced, since the contents of a
//! file version never change. Windows and checksums use a bounded share of the memory budget.

use std::sync::{
    Arc, Weak,
    atomic::{AtomicU64, Ordering},
};

use larder_core::{
    ByteRange, ContentId, Extent, FileContent, GenerationStamp, MemoryBudget, OpenFile, PAGE_SIZE,
    PageIndex,
    page::{self, EXTENT_PAGES, SMALL_FILE_MAX},
};
use quick_cache::{Weighter, sync::Cache};

use crate::{
    extent::VerifyResult,
    map::{FileMmap, LazyMmap},
    page_run::{BlockChecksumTable, PageRun},
};

/// The size of a window in bytes.
const WINDOW: u64 = EXTENT_PAGES as u64 * PAGE_SIZE;
/// Size of a window part, in bytes. A window has 64 parts, and tracks which of them were requested
/// from the worker.
const PART: u64 = WINDOW / 64;
/// Windows use at most 1/`SHARE` of the memory budget. A window for 4 MiB of data takes 8 KiB.
const SHARE: u64 = 32;
/// A file up to this length gets no window from a read of all of it.
const SHORT_FILE_MAX: u64 = 256 << 10;

/// Returns the window size for a file of `length` bytes. For a small file (at most two pages) this
/// is one page, because its pages are not stored contiguously.
pub(crate) fn size(length: u64) -> u64 {
    if length <= SMALL_FILE_MAX { PAGE_SIZE } else { WINDOW }
}

/// Returns whether `part` is all of a single-page extent or of a short file. That is unlikely to be
/// read in smaller parts later, and mapping it costs more than reading it.
pub(crate) fn is_needless(content: FileContent, extent: &Extent, part: ByteRange) -> bool {
    let is_short_file = part.length() == content.length && content.length <= SHORT_FILE_MAX;
    part == extent.range && (part.length() <= PAGE_SIZE || is_short_file)
}

/// Identifies a window by content and index.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct WindowId {
    content: ContentId,
    window: u64,
}

/// The cached on-disk location of a run of pages, with the block checksums computed for those pages
/// so far.
#[derive(Debug)]
pub(crate) struct ExtentWindow {
    /// The window's index in the file: its start offset divided by the window size.
    pub(crate) number: u64,
    file: Weak<OpenFile>,
    offset: u64,
    range: ByteRange,
    checksums: Box<[u32]>,
    validity: Option<GenerationStamp>,
    /// A bitmap with one bit per 64 KiB part, set if the part was requested from the worker since
    /// the window was last invalidated.
    requested: Arc<AtomicU64>,
    mappable: Arc<LazyMmap>,
    pub(crate) blocks: Arc<BlockChecksumTable>,
}

/// Returns a bit mask with one bit for each 64 KiB part of a window that the byte range `part`
/// overlaps.
fn bits(part: ByteRange) -> u64 {
    let first = part.start % WINDOW / PART;
    let count = (part.end - 1) / PART - part.start / PART + 1;
    (u64::MAX >> (64 - count.min(64))) << first
}

impl ExtentWindow {
    /// Returns the memory mapping from which to read `part`, a range that the worker has just
    /// returned. Returns `None` unless an earlier read has mapped this window and the pages
    /// containing `part` are in the kernel's page cache.
    pub(crate) fn map(&self, part: ByteRange) -> Option<Arc<FileMmap>> {
        if !self.range.contains(part) || !self.mappable.is_mapped() {
            return None;
        }
        let map = self.mappable.map()?;
        let pages = page::align(part, self.range.end);
        let start = self.offset + (pages.start - self.range.start);
        map.is_in_memory(&(start..start + pages.length())).then_some(map)
    }

    /// Reads `part` without contacting the worker. Returns `false` on failure, leaving `into`
    /// unspecified.
    pub(crate) fn read(&self, part: ByteRange, into: &mut [u8]) -> bool {
        let Some(validity) = self.validity.as_ref().filter(|validity| validity.is_current()) else {
            return false;
        };
        let wanted = if self.range.contains(part) { bits(part) } else { return false };
        if self.requested.load(Ordering::Relaxed) & wanted != wanted {
            return false;
        }
        let Some(file) = self.file.upgrade() else { return false };
        let map = self.mappable.map();
        let run = PageRun {
            file: &file,
            offset: self.offset,
            range: self.range,
            checksums: &self.checksums,
            blocks: Some(&self.blocks),
            map: map.as_deref(),
        };
        matches!(run.read(part, into), VerifyResult::Good) && validity.is_current()
    }
}

/// Weighs windows by the memory they take.
#[derive(Debug, Clone)]
struct ByMemory;

impl Weighter<WindowId, Arc<ExtentWindow>> for ByMemory {
    fn weight(&self, _id: &WindowId, window: &Arc<ExtentWindow>) -> u64 {
        BlockChecksumTable::size(window.blocks.pages())
    }
}

/// The window cache for all contents.
#[derive(Debug)]
pub(crate) struct WindowCache {
    cache: Cache<WindowId, Arc<ExtentWindow>, ByMemory>,
    budget: MemoryBudget,
}

impl WindowCache {
    pub(crate) fn new(budget: &MemoryBudget) -> Self {
        let bytes = budget.total() / SHARE;
        let windows = bytes / BlockChecksumTable::size(EXTENT_PAGES as usize);
        let windows = usize::try_from(windows).unwrap_or(usize::MAX).max(1);
        Self { cache: Cache::with_weighter(windows, bytes, ByMemory), budget: budget.clone() }
    }

    /// Returns the cached window that contains offset `position` of the file content, if any.
    pub(crate) fn get(&self, content: FileContent, position: u64) -> Option<Arc<ExtentWindow>> {
        self.cache.get(&WindowId { content: content.id, window: position / size(content.length) })
    }

    /// Caches an extent for later reads. Returns `None` if it is not worth caching, or under memory
    /// pressure.
    pub(crate) fn insert(
        &self,
        content: FileContent,
        extent: &Extent,
        part: ByteRange,
    ) -> Option<Arc<ExtentWindow>> {
        let range = extent.range;
        let window = range.start / size(content.length);
        if range.is_empty()
            || (range.end - 1) / size(content.length) != window
            || is_needless(content, extent, part)
        {
            return None;
        }
        let id = WindowId { content: content.id, window };
        let previous = self.cache.get(&id);
        let valid = previous
            .as_ref()
            .filter(|it| it.validity.as_ref().is_some_and(GenerationStamp::is_current));
        let wanted = bits(part);
        let is_repeat = previous
            .as_ref()
            .is_some_and(|previous| previous.requested.load(Ordering::Relaxed) & wanted == wanted);
        let requested = valid.map_or_else(Arc::default, |previous| Arc::clone(&previous.requested));
        requested.fetch_or(wanted, Ordering::Relaxed);
        let file = Arc::downgrade(&extent.file);
        let offset = extent.offset;
        let bytes = offset..offset + range.length();
        let mappable = previous.as_ref().map(|previous| Arc::clone(&previous.mappable));
        let mappable = mappable.filter(|mappable| mappable.covers(&file, &bytes));
        if let Some(mappable) = mappable.as_ref().filter(|_| is_repeat) {
            mappable.map();
        }
        let mappable = mappable.unwrap_or_else(|| Arc::new(LazyMmap::new(file.clone(), bytes)));
        let known = previous.map(|window| Arc::clone(&window.blocks)).filter(|blocks| {
            let mut pages = (PageIndex::at(range.start).0..).zip(&extent.checksums);
            pages.all(|(page, checksum)| blocks.fits(PageIndex(page), *checksum))
        });
        let blocks = match known {
            Some(blocks) => blocks,
            None => {
                let bytes =
                    content.length.saturating_sub(range.start / WINDOW * WINDOW).min(WINDOW);
                let pages = usize::try_from(bytes.div_ceil(PAGE_SIZE)).ok()?;
                BlockChecksumTable::new(pages, &self.budget)?
            }
        };
        let window = Arc::new(ExtentWindow {
            number: window,
            file,
            offset,
            range,
            checksums: extent.checksums.clone(),
            validity: extent.validity.clone(),
            requested,
            mappable,
            blocks,
        });
        self.cache.insert(id, Arc::clone(&window));
        Some(window)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use larder_core::{FileId, Generations, Version, crc32c};

    use super::*;

    const LENGTH: u64 = 3 * PART;

    /// Test fixture: a file of three window parts, whose extents stay valid until they are
    /// invalidated through `generations`.
    struct Content {
        bytes: Vec<u8>,
        file: Arc<OpenFile>,
        generations: Arc<Generations>,
        windows: WindowCache,
        content: ContentId,
    }

    impl Content {
        fn new() -> Self {
            let bytes: Vec<u8> = (0..LENGTH).map(|at| (at % 251) as u8).collect();
            let file = Arc::new(OpenFile::new(tempfile::tempfile().expect("a file")));
            file.write_all_at(&bytes, 0).expect("written");
            Self {
                bytes,
                file,
                generations: Arc::new(Generations::new(1)),
                windows: WindowCache::new(&MemoryBudget::new(64 << 20)),
                content: ContentId::new(FileId::of_uri("file:///a"), &Version::from_etag("v")),
            }
        }

        /// Simulates a 10-byte read of one part through the worker, with all parts in one extent.
        fn request(&self, part: u64) -> Arc<ExtentWindow> {
            self.request_in_run(0..3, part)
        }

        /// Simulates a 10-byte read of one part through the worker, with only `parts` in the
        /// extent.
        fn request_in_run(&self, parts: std::ops::Range<u64>, part: u64) -> Arc<ExtentWindow> {
            let range = ByteRange::new(parts.start * PART, parts.end * PART);
            let part = ByteRange::new(part * PART, part * PART + 10);
            self.keep(LENGTH, range, part)
        }

        fn keep(&self, length: u64, range: ByteRange, part: ByteRange) -> Arc<ExtentWindow> {
            let bytes = &self.bytes[range.start as usize..range.end as usize];
            let extent = Extent {
                file: Arc::clone(&self.file),
                offset: range.start,
                range,
                checksums: bytes.chunks(PAGE_SIZE as usize).map(crc32c).collect(),
                hold: None,
                validity: Some(self.generations.current(0)),
            };
            self.windows
                .insert(FileContent { id: self.content, length }, &extent, part)
                .expect("kept")
        }

        /// Returns which parts can be read without the worker.
        fn readable(&self) -> [bool; 3] {
            [0, 1, 2].map(|part| {
                let from = part * PART as usize + 5;
                let part = ByteRange::new(from as u64, from as u64 + 100);
                let mut into = [0; 100];
                let window = self.windows.get(FileContent { id: self.content, length: LENGTH }, 0);
                let read = window.is_some_and(|window| window.read(part, &mut into));
                assert!(!read || into == self.bytes[from..from + 100]);
                read
            })
        }
    }

    #[test]
    fn part_is_served_after_it_was_requested() {
        let content = Content::new();
        content.request(0);
        assert_eq!(content.readable(), [true, false, false]);
        content.request(2);
        assert_eq!(content.readable(), [true, false, true], "earlier parts stay readable");
        content.generations.invalidate_all();
        assert_eq!(content.readable(), [false; 3]);
        content.request(1);
        assert_eq!(
            content.readable(),
            [false, true, false],
            "invalidation resets the requested parts"
        );
    }

    #[test]
    fn repeated_read_maps_the_window() {
        let content = Content::new();
        let all = ByteRange::new(0, LENGTH);
        for part in [0, 2] {
            assert!(content.request(part).map(all).is_none(), "read once");
        }
        content.generations.invalidate_all();
        assert!(content.request(1).map(all).is_none(), "not read before");
        assert!(content.request(1).map(all).is_some());
        content.generations.invalidate_all();
        let window = content.request(0);
        assert!(window.map(all).is_some(), "the mapping survives invalidation");
        assert!(window.map(ByteRange::new(0, LENGTH + 1)).is_none());
    }

    #[test]
    fn alternating_runs_are_not_mapped() {
        let content = Content::new();
        for _ in 0..3 {
            for part in [0, 2] {
                let window = content.request_in_run(part..part + 1, part);
                assert!(!window.mappable.is_mapped(), "the other run replaces it immediately");
            }
        }
    }

    #[test]
    fn each_page_of_a_small_file_has_a_window() {
        let content = Content::new();
        let starts = [0, PAGE_SIZE];
        for start in starts {
            let range = ByteRange::new(start, start + PAGE_SIZE);
            content.keep(SMALL_FILE_MAX, range, ByteRange::new(start, start + 10));
        }
        for start in starts {
            let small = FileContent { id: content.content, length: SMALL_FILE_MAX };
            let window = content.windows.get(small, start + 5);
            let mut into = [0; 3];
            assert!(window.unwrap().read(ByteRange::new(start + 5, start + 8), &mut into));
            assert!(into == content.bytes[start as usize + 5..][..3]);
        }
    }

    #[test]
    fn a_bit_for_each_part() {
        let range = |start, end| ByteRange::new(WINDOW + start, WINDOW + end);
        assert_eq!(bits(range(0, 1)), 1);
        assert_eq!(bits(range(PART - 1, PART + 1)), 3);
        assert_eq!(bits(range(2 * PART, 3 * PART)), 4);
        assert_eq!(bits(range(WINDOW - 1, WINDOW)), 1 << 63);
        assert_eq!(bits(range(0, WINDOW)), u64::MAX);
    }
}
