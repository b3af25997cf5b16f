// SPDX-License-Identifier: Apache-2.0
//! Fetches what readers will need next. Eleven predictors say what that is:
//!
//! | predictor | evidence | where |
//! |---|---|---|
//! | sequential | forward reads of an open file; extends the read's own fetch | `sequential` |
//! | stride | reads at a constant stride, backwards or with gaps | `stride` |
//! | ranges | a stride in requests for ranges of a file that is not open | `ranges` |
//! | siblings | files read in order; in no order | `siblings`; the worker's `trees/` |
//! | model | reads of the tensors of a model file | `model` |
//! | announced | the caller's own list | `batch/announcer.rs` |
//! | completion | a partly cached file that is read again and again | `handle/completion.rs` |
//! | footer | a first read at the end; extends its fetch | `larder-worker/src/miss/tail.rs` |
//! | head, lookup | reads that follow stats | `larder-core/src/prefetch/stats.rs` |
//! | metadata | stats in name order; a walk | `larder-vfs/src/store/prefetch.rs` |
//!
//! A predictor sizes the window of one reader. The [`larder_core::PrefetchScheduler`], which the
//! client shares with the worker, decides how much of it is fetched:
//! - **Budget.** A prefetch that does not extend a read's fetch needs a permit. A predictor gets
//!   at most as many as it leaves free, so none starves another.
//! - **Waste.** The worker reports each prefetched page when it arrives and when it is first read
//!   (`larder-worker/src/miss/unread.rs`). A predictor whose pages mostly stay unread backs off to
//!   a small *allowance*, which grows as they are read again. Announcements and siblings
//!   never back off.

mod model;
mod prefetcher;
mod ranges;
mod sequential;
mod siblings;
mod stride;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use larder_core::{ByteRange, Result};
use larder_protocol::wire::message::{CacheOutcome, LoadReply};

use self::stride::{ReadSource, StrideDetector};
pub(crate) use self::{
    model::{HeaderParser, OpenModel, OpenModels},
    prefetcher::{FileRead, Prefetcher},
    ranges::{ActiveRead, RangeReadTracker},
    sequential::SequentialReads,
    siblings::SiblingPrefetcher,
};

/// Maximum bytes prefetched for one reader.
const AHEAD_MAX: u64 = 16 << 20;

/// Maximum loads in flight for one reader.
const LOADS_MAX: usize = 64;
/// Stride prefetch stops once the reads that missed their prefetched data exceed this number plus a
/// quarter of the reads that hit it.
const MISSES_MAX: u32 = 2;

/// Plans prefetches for a reader with a constant stride, and stops if the prefetched data does not
/// produce cache hits.
#[derive(Debug, Default)]
pub(crate) struct StridePrefetcher {
    detector: StrideDetector,
    /// The outcomes of the prefetch loads for the current stride; `None` until the first prefetch
    /// is planned.
    outcomes: Option<Arc<LoadOutcomes>>,
    /// The number of reads that found their prefetched data in the cache. `misses` counts the reads
    /// that did not, because the data was evicted or mispredicted.
    hits: u32,
    misses: u32,
}

/// The outcomes of prefetch loads. Each load in flight holds a reference.
#[derive(Debug, Default)]
pub(crate) struct LoadOutcomes {
    /// Set if prefetched pages could not be cached. Prefetching then stops, since the pages would
    /// be fetched twice.
    is_futile: AtomicBool,
    /// Set if a load fetched nothing. Either the store failed, or the pages were already cached and
    /// the next ones may be too.
    is_needless: AtomicBool,
}

/// The ranges to prefetch for a reader.
pub(crate) struct PrefetchPlan {
    pub(crate) ranges: Vec<ByteRange>,
    pub(crate) outcomes: Arc<LoadOutcomes>,
}

impl LoadOutcomes {
    /// Records the result of a load.
    pub(crate) fn record(&self, reply: &Result<LoadReply>) {
        match reply {
            Ok(LoadReply { not_kept_bytes: 1.., .. }) => {
                self.is_futile.store(true, Ordering::Relaxed);
            }
            // The load fetched nothing. An error can be ignored here: the read of that range will
            // report it.
            Ok(LoadReply { fetched_bytes: 0, .. }) | Err(_) => {
                self.is_needless.store(true, Ordering::Relaxed);
            }
            Ok(_) => {}
        }
    }
}

impl StridePrefetcher {
    pub(crate) fn of(source: ReadSource) -> Self {
        Self { detector: StrideDetector::of(source), ..Self::default() }
    }

    /// Records a read.
    pub(crate) fn record(&mut self, range: ByteRange) {
        if !self.detector.record(range) {
            (self.outcomes, self.hits, self.misses) = (None, 0, 0);
        }
    }

    /// Returns the ranges to prefetch, at most `bytes` in total, from a file of `length` bytes.
    /// `outcome` is the cache outcome of the last recorded read.
    pub(crate) fn plan(
        &mut self,
        outcome: CacheOutcome,
        bytes: u64,
        length: u64,
    ) -> Option<PrefetchPlan> {
        if !self.detector.is_regular() {
            return None;
        }
        let was_resident = matches!(outcome, CacheOutcome::Hit | CacheOutcome::Revalidated);
        if !self.is_effective(was_resident) {
            return None;
        }
        let ranges = self.detector.plan(was_resident, bytes, length);
        let outcomes = Arc::clone(self.outcomes.get_or_insert_default());
        (!ranges.is_empty()).then_some(PrefetchPlan { ranges, outcomes })
    }

    /// Updates the hit statistics and returns whether prefetching is still effective.
    fn is_effective(&mut self, was_resident: bool) -> bool {
        let Some(outcomes) = &self.outcomes else { return true };
        let in_flight = Arc::strong_count(outcomes) - 1;
        if self.detector.is_expected {
            self.hits += u32::from(was_resident);
            self.misses += u32::from(!was_resident && in_flight == 0);
        }
        if outcomes.is_needless.swap(false, Ordering::Relaxed) {
            self.detector.reset_ahead();
        }
        let is_futile = outcomes.is_futile.load(Ordering::Relaxed);
        !is_futile && self.misses <= MISSES_MAX + self.hits / 4 && in_flight < LOADS_MAX
    }
}

#[cfg(test)]
mod tests {
    use larder_core::PAGE_SIZE;

    use super::*;

    /// Performs the next strided read; returns the number of fetches it triggers, and the plan.
    fn read(
        prefetcher: &mut StridePrefetcher,
        at: &mut u64,
        outcome: CacheOutcome,
    ) -> (usize, Option<PrefetchPlan>) {
        *at += 1;
        let start = *at * 4 * PAGE_SIZE;
        prefetcher.record(ByteRange::new(start, start + PAGE_SIZE));
        let next = prefetcher.plan(outcome, 1 << 30, 1 << 40);
        (next.as_ref().map_or(0, |next| next.ranges.len()), next)
    }

    /// Returns a prefetcher that has just detected a stride over uncached data.
    fn primed() -> (StridePrefetcher, u64) {
        let mut prefetcher = StridePrefetcher::of(ReadSource::Client);
        let mut at = 0;
        let fetches = [(); 4].map(|()| read(&mut prefetcher, &mut at, CacheOutcome::Miss).0);
        assert_eq!(fetches, [0, 0, 0, 6]);
        (prefetcher, at)
    }

    #[test]
    fn prefetch_stops_if_pages_are_evicted_unread() {
        let (mut prefetcher, mut at) = primed();
        let fetches: usize =
            (0..50).map(|_| read(&mut prefetcher, &mut at, CacheOutcome::Miss).0).sum();
        assert!(fetches < 10, "{fetches}");
        let (mut prefetcher, mut at) = primed();
        let fetches: usize =
            (0..50).map(|_| read(&mut prefetcher, &mut at, CacheOutcome::Hit).0).sum();
        assert!(fetches >= 50, "{fetches}");
    }

    #[test]
    fn prefetch_pauses_on_cached_pages() {
        let (mut prefetcher, mut at) = primed();
        prefetcher.outcomes.as_ref().unwrap().is_needless.store(true, Ordering::Relaxed);
        assert!((0..50).all(|_| read(&mut prefetcher, &mut at, CacheOutcome::Hit).0 == 0));
        assert!(read(&mut prefetcher, &mut at, CacheOutcome::Miss).0 > 0);
    }

    #[test]
    fn loads_that_take_long_do_not_pile_up() {
        let (mut prefetcher, mut at) = primed();
        let in_flight: Vec<_> = (0..1000)
            .filter_map(|_| read(&mut prefetcher, &mut at, CacheOutcome::Miss).1)
            .flat_map(|next| next.ranges.clone().into_iter().map(move |_| next.outcomes.clone()))
            .collect();
        assert!((LOADS_MAX..=LOADS_MAX + 32).contains(&in_flight.len()), "{}", in_flight.len());
    }

    #[test]
    fn new_stride_resets_outcomes() {
        let (mut prefetcher, mut at) = primed();
        prefetcher.outcomes.as_ref().unwrap().is_futile.store(true, Ordering::Relaxed);
        assert_eq!(read(&mut prefetcher, &mut at, CacheOutcome::Miss).0, 0);
        at += 100;
        let fetches: usize =
            (0..5).map(|_| read(&mut prefetcher, &mut at, CacheOutcome::Miss).0).sum();
        assert!(fetches > 0);
    }
}
