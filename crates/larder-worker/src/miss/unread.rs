// SPDX-License-Identifier: Apache-2.0
//! Tracks bytes that were fetched from a store but have not been read yet, so that hit ratios are
//! not overstated.
//!
//! Read-ahead and page alignment put bytes in the cache before they are read. The first read of
//! such a byte saves no transfer, so it must not count as a hit. The first reader *claims* the byte
//! and counts it as coming from the store; for later readers it is a hit. A `load` request claims
//! the bytes it loads. When unread bytes are sent to a peer, the peer records them as unread in
//! turn.
//!
//! Pages that a predictor asked for are also recorded under its name, and reported to the prefetch
//! scheduler when they arrive and when any of their bytes is first read.
//!
//! Unread ranges are stored in two generations; the older one is dropped when the newer one is
//! full. If a range is dropped this way or lost in a restart, its first read counts as a hit.
//!
//! Locking: one read-write lock guards the maps, and is held only for lookups and updates. A warm
//! read takes only the read lock.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use larder_core::{
    ByteRange, ContentId, FileContent, PAGE_SIZE, Predictor, PrefetchScheduler, TimedLock, page,
};
use larder_pages::AccessKind;
use parking_lot::RwLock;

/// Maximum number of ranges per generation; about one megabyte.
const RANGES_MAX: usize = 16_384;

/// The unread ranges of all contents.
#[derive(Debug, Default)]
pub(crate) struct UnreadBytes {
    ranges: RwLock<UnreadRanges>,
    scheduler: Arc<PrefetchScheduler>,
}

/// The maps that the lock of [`UnreadBytes`] guards.
#[derive(Debug, Default)]
struct UnreadRanges {
    /// All unread bytes.
    bytes: Generations<()>,
    /// The untouched pages of each predictor.
    pages: Generations<Predictor>,
}

/// The predictor of a fetch, and the range in which no reader has asked for its pages.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Prediction {
    pub(crate) predictor: Predictor,
    pub(crate) range: ByteRange,
}

/// Two generations of ranges, the newer one first. No byte is in both.
#[derive(Debug)]
struct Generations<T>([Ranges<T>; 2]);

/// Disjoint ranges, as a map from content id and start offset to end offset and value.
type Ranges<T> = BTreeMap<(ContentId, u64), (u64, T)>;

impl UnreadBytes {
    pub(crate) fn new(scheduler: &Arc<PrefetchScheduler>) -> Self {
        Self { ranges: RwLock::default(), scheduler: Arc::clone(scheduler) }
    }

    /// Records bytes fetched from a store. Call this before they become visible to readers.
    pub(crate) fn add(
        &self,
        content: FileContent,
        range: ByteRange,
        Prediction { predictor, range: predicted }: Prediction,
        now: Duration,
    ) {
        self.scheduler.advance(now);
        let UnreadRanges { bytes, pages } = &mut *TimedLock::UnreadRanges.time(self.ranges.write());
        bytes.insert(content.id, range, ());
        // A page counts with its first byte, because its reader may leave before the rest arrives.
        let up = |offset: u64| offset.next_multiple_of(PAGE_SIZE).min(content.length);
        let begun = ByteRange::new(up(range.start), up(range.end));
        // A page that is fetched again was evicted, so its earlier prefetch stays unread.
        pages.remove(content.id, begun);
        if let Some(begun) = begun.overlap(predicted) {
            pages.insert(content.id, begun, predictor);
            self.scheduler.record_fetch(predictor, begun.length());
        }
    }

    /// Returns whether any byte of a range is unread.
    pub(crate) fn overlaps(&self, content: ContentId, range: ByteRange) -> bool {
        let UnreadRanges { bytes, .. } = &*self.ranges.read();
        bytes.overlaps(content, range)
    }

    /// Returns what a read of a range tells the eviction policy.
    pub(crate) fn access_to(&self, content: ContentId, range: ByteRange) -> AccessKind {
        if self.overlaps(content, range) { AccessKind::FirstRead } else { AccessKind::Read }
    }

    /// Returns the predictor that has fetched unread pages of a range, if any.
    pub(crate) fn predictor(&self, content: ContentId, range: ByteRange) -> Option<Predictor> {
        let UnreadRanges { pages, .. } = &*self.ranges.read();
        let (_, predictor) = pages.0.iter().find_map(|ranges| last_in(ranges, content, range))?;
        Some(predictor)
    }

    /// Marks a range as read and returns its previously unread subranges, in no particular order.
    pub(crate) fn claim(&self, content: ContentId, range: ByteRange) -> Vec<ByteRange> {
        if !self.overlaps(content, range) {
            return Vec::new();
        }
        self.credit_predictors(content, range);
        let UnreadRanges { bytes, .. } = &mut *TimedLock::UnreadRanges.time(self.ranges.write());
        bytes.remove(content, range).into_iter().map(|(range, ())| range).collect()
    }

    /// Marks a range as read and returns how many of its bytes were unread.
    pub(crate) fn claim_bytes(&self, content: ContentId, range: ByteRange) -> u64 {
        self.claim(content, range).into_iter().map(ByteRange::length).sum()
    }

    /// Counts the prefetched pages that `range` touches as read, without claiming any bytes.
    fn credit_predictors(&self, content: ContentId, range: ByteRange) {
        let touched = page::align(range, u64::MAX);
        if self.ranges.read().pages.overlaps(content, touched) {
            let UnreadRanges { pages, .. } =
                &mut *TimedLock::UnreadRanges.time(self.ranges.write());
            for (read, predictor) in pages.remove(content, touched) {
                self.scheduler.record_read(predictor, read.length());
            }
        }
    }
}

impl<T> Default for Generations<T> {
    fn default() -> Self {
        Self(Default::default())
    }
}

impl<T: Copy + PartialEq> Generations<T> {
    fn overlaps(&self, content: ContentId, range: ByteRange) -> bool {
        self.0.iter().any(|ranges| last_in(ranges, content, range).is_some())
    }

    fn insert(&mut self, content: ContentId, range: ByteRange, value: T) {
        if range.is_empty() {
            return;
        }
        self.remove(content, range);
        // A body's chunks arrive in order, so merge them into one range.
        match self.0[0].range_mut((content, 0)..(content, range.start)).next_back() {
            Some((_, (end, known))) if *end == range.start && *known == value => *end = range.end,
            _ => drop(self.0[0].insert((content, range.start), (range.end, value))),
        }
    }

    /// Removes `range` and returns the parts of it that were present.
    fn remove(&mut self, content: ContentId, range: ByteRange) -> Vec<(ByteRange, T)> {
        let mut removed = Vec::new();
        for ranges in &mut self.0 {
            while let Some((found, value)) = last_in(ranges, content, range) {
                ranges.remove(&(content, found.start));
                if found.start < range.start {
                    ranges.insert((content, found.start), (range.start, value));
                }
                if range.end < found.end {
                    ranges.insert((content, range.end), (found.end, value));
                }
                removed.extend(found.overlap(range).map(|part| (part, value)));
            }
        }
        // The older generation can grow too, because removing the middle of a range splits it.
        let [newer, older] = &mut self.0;
        if newer.len() > RANGES_MAX || older.len() > 2 * RANGES_MAX {
            *older = std::mem::take(newer);
        }
        removed
    }
}

/// Returns the last stored range that overlaps `range`.
fn last_in<T: Copy>(all: &Ranges<T>, id: ContentId, range: ByteRange) -> Option<(ByteRange, T)> {
    let (&(_, start), &(end, value)) = all.range((id, 0)..(id, range.end)).next_back()?;
    (end > range.start && !range.is_empty()).then(|| (ByteRange::new(start, end), value))
}

#[cfg(test)]
mod tests {
    use larder_core::Random;

    use super::*;

    const LENGTH: u64 = 10 * PAGE_SIZE + 5;

    fn add(unread: &UnreadBytes, id: ContentId, range: ByteRange, predicted_from: u64) {
        let prediction = Prediction {
            predictor: Predictor::Sequential,
            range: ByteRange::new(predicted_from, u64::MAX),
        };
        unread.add(FileContent { id, length: LENGTH }, range, prediction, Duration::ZERO);
    }

    #[test]
    fn a_predicted_page_is_read_with_any_of_its_bytes() {
        let unread = UnreadBytes::default();
        let id = ContentId(1);
        let counts = || unread.scheduler.totals(Predictor::Sequential);
        add(&unread, id, ByteRange::new(0, PAGE_SIZE + 10), PAGE_SIZE);
        assert_eq!(counts(), (PAGE_SIZE, PAGE_SIZE), "the first page was asked for");
        unread.claim(id, ByteRange::new(PAGE_SIZE, PAGE_SIZE + 1));
        add(&unread, id, ByteRange::new(PAGE_SIZE + 10, LENGTH), PAGE_SIZE);
        assert_eq!(counts(), (LENGTH - PAGE_SIZE, LENGTH - 2 * PAGE_SIZE));
        let evicted = ByteRange::new(2 * PAGE_SIZE, 3 * PAGE_SIZE);
        add(&unread, id, evicted, u64::MAX);
        unread.credit_predictors(id, ByteRange::new(0, LENGTH));
        assert_eq!(counts(), (LENGTH - PAGE_SIZE, PAGE_SIZE), "only the evicted page is wasted");
        assert_eq!(unread.claim_bytes(id, ByteRange::new(0, LENGTH)), LENGTH - 1);
    }

    #[test]
    fn each_fetched_byte_is_claimed_once() {
        let unread = UnreadBytes::default();
        let random = Random::seeded(3);
        let mut model = [[false; 300]; 2];
        for _ in 0..5_000 {
            let file = random.below(2);
            let start = random.below(250);
            let content = ContentId(file.into());
            let end = start + random.below(50);
            let bytes = &mut model[file as usize][start as usize..end as usize];
            let is_fetch = random.below(2) == 0;
            if is_fetch {
                add(&unread, content, ByteRange::new(start, end), 0);
            } else {
                let expected = bytes.iter().filter(|is_unread| **is_unread).count() as u64;
                assert_eq!(unread.claim_bytes(content, ByteRange::new(start, end)), expected);
            }
            bytes.fill(is_fetch);
        }
    }

    #[test]
    fn the_oldest_ranges_are_dropped() {
        let unread = UnreadBytes::default();
        let first_byte = ByteRange::new(0, 1);
        let count = 3 * RANGES_MAX as u128;
        (0..count).for_each(|file| add(&unread, ContentId(file), first_byte, 0));
        let is_unread = |file| unread.claim_bytes(ContentId(file), first_byte) == 1;
        assert!(!is_unread(0) && is_unread(count - RANGES_MAX as u128));
    }
}
