// SPDX-License-Identifier: Apache-2.0
//! The thread-safe sampler: a lock-free sampling check and exact read totals.

use std::{
    f64::consts::LN_2,
    ops::Range,
    sync::atomic::{AtomicU64, Ordering},
};

use larder_core::{
    ByteRange, FileContent, PageIndex, SEGMENT_PAGES, SegmentIndex,
    page::{self, pages_of},
};
use parking_lot::Mutex;

use super::{
    HALVES,
    sample::{CurveSample, sampling_hash},
    strata::Strata,
};
use crate::{
    IndexKey,
    catalogue::{SEGMENT_OVERHEAD, class_eviction},
    page_set::PageSet,
    slab,
};

/// Maximum number of segments per simulated cache. A segment costs a few hundred bytes in each of
/// the four simulations.
const SEGMENTS_MAX: usize = 8192;

/// One read of one segment, or of a small file in a slab.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentRead {
    /// A hash that identifies the segment.
    pub(super) name: u64,
    /// The pages read, relative to the segment.
    pub(super) pages: Range<u32>,
    /// The page at which read-ahead would stop; at least `pages.end`.
    pub(super) ahead: u32,
    /// The segment's length in pages.
    pub(super) possible: u32,
    /// Bytes per page.
    pub(super) page_bytes: u64,
    /// Disk space used in addition to the page data.
    pub(super) overhead: u64,
}

impl SegmentRead {
    /// Describes a read of `range`, which must be non-empty and within one segment. On a miss,
    /// `ahead` more bytes would be fetched.
    pub fn new(content: FileContent, range: ByteRange, ahead: u64) -> Self {
        let FileContent { id, length } = content;
        let pages = pages_of(range);
        let segment = SegmentIndex(pages.start / SEGMENT_PAGES);
        let first = segment.first_page().0;
        let count = pages.end - pages.start;
        let bytes = page::align(range, length).length();
        let end = range.end.saturating_add(ahead).min(length).max(range.end);
        Self {
            name: class_eviction::hash(IndexKey { content: id, segment }),
            pages: pages.start - first..pages.end - first,
            ahead: (PageIndex::at(end - 1).0 + 1 - first).min(SEGMENT_PAGES),
            possible: PageSet::possible(segment, length).end,
            page_bytes: bytes / u64::from(count.max(1)),
            overhead: slab::slot_bytes(length).map_or(SEGMENT_OVERHEAD, |slot| slot - length),
        }
    }

    /// Describes a read of `pages`, of `page_bytes` each, in the segment with the hash `name`.
    pub fn of_pages(name: u64, pages: Range<u32>, page_bytes: u64) -> Self {
        Self {
            name,
            ahead: pages.end,
            pages,
            possible: SEGMENT_PAGES,
            page_bytes,
            overhead: SEGMENT_OVERHEAD,
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        u64::from(self.pages.end - self.pages.start) * self.page_bytes
    }
}

/// Exact read totals of one account (a group of reads, such as one mount's), including unsampled
/// reads.
#[derive(Debug, Default)]
struct ReadTotals {
    reads: AtomicU64,
    bytes: AtomicU64,
}

/// Samples the reads of a page store to estimate its miss-ratio curve.
#[derive(Debug)]
pub struct MissRatioSampler {
    segments_max: usize,
    threshold: AtomicU64,
    totals: Box<[ReadTotals]>,
    sample: Mutex<CurveSample>,
}

/// Observed reads, and the estimated misses at other cache capacities.
#[derive(Debug, Clone)]
pub struct MissRatioCurve {
    /// The current capacity in bytes.
    pub capacity: u64,
    /// The fraction of segments that is sampled.
    pub rate: f64,
    /// Number of sampled reads.
    pub sampled_reads: u64,
    /// Number of sampled segments in the largest simulated cache.
    pub sampled_segments: usize,
    /// Whether the simulated cache at each of [`SCALES`](super::SCALES) has ever been full. If not,
    /// it has had only cold misses.
    pub full: [bool; HALVES.len()],
    /// The curve of each account.
    pub accounts: Vec<AccountCurve>,
}

/// The part of a [`MissRatioCurve`] for one account (a group of reads, such as one mount's).
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct AccountCurve {
    /// Exact number of segment reads.
    pub reads: u64,
    /// Exact number of bytes in the pages read.
    pub bytes: u64,
    /// Estimated reads with at least one missing page, at each of [`SCALES`](super::SCALES).
    pub missed_reads: [f64; HALVES.len()],
    /// The standard errors of `missed_reads`.
    pub missed_reads_error: [f64; HALVES.len()],
    /// Estimated bytes fetched, at each of [`SCALES`](super::SCALES).
    pub missed_bytes: [f64; HALVES.len()],
}

impl MissRatioSampler {
    /// Creates a sampler for a page store of `capacity` bytes. An *account* is a group of reads,
    /// such as those of one mount, that gets its own curve. `accounts` is the number of such
    /// groups.
    pub fn new(capacity: u64, accounts: usize) -> Self {
        Self::with_segments_max(capacity, accounts, SEGMENTS_MAX)
    }

    /// Creates a sampler with a custom sample size. More segments are more accurate but use more
    /// memory.
    pub fn with_segments_max(capacity: u64, accounts: usize, segments_max: usize) -> Self {
        let sample = CurveSample::new(capacity, accounts, segments_max);
        Self {
            segments_max,
            threshold: AtomicU64::new(sample.threshold()),
            totals: (0..accounts).map(|_| ReadTotals::default()).collect(),
            sample: Mutex::new(sample),
        }
    }

    /// Updates the page store's capacity. If it changed, resets all statistics and returns `true`.
    pub fn set_capacity(&self, capacity: u64) -> bool {
        let mut sample = self.sample.lock();
        if sample.capacity() == capacity {
            return false;
        }
        *sample = CurveSample::new(capacity, self.totals.len(), self.segments_max);
        self.threshold.store(sample.threshold(), Ordering::Relaxed);
        for total in &self.totals {
            total.reads.store(0, Ordering::Relaxed);
            total.bytes.store(0, Ordering::Relaxed);
        }
        true
    }

    /// Records a read for `account`. Accounts out of range are ignored.
    pub fn read(&self, account: usize, access: &SegmentRead) {
        let Some(total) = self.totals.get(account) else { return };
        total.reads.fetch_add(1, Ordering::Relaxed);
        total.bytes.fetch_add(access.bytes(), Ordering::Relaxed);
        let hash = sampling_hash(access.name);
        if hash > self.threshold.load(Ordering::Relaxed) {
            return;
        }
        let mut sample = self.sample.lock();
        // Check the threshold again under the lock: another thread may have halved the sampling
        // rate.
        if hash <= sample.threshold() && sample.read(account, access) {
            self.threshold.store(sample.threshold(), Ordering::Relaxed);
        }
    }

    /// Returns the curve for all reads so far.
    pub fn curve(&self) -> MissRatioCurve {
        let sample = self.sample.lock();
        let accounts = self.totals.iter().zip(&sample.strata);
        let rate = sample.rate();
        let sizes = sample.sizes_error();
        MissRatioCurve {
            capacity: sample.capacity(),
            rate,
            sampled_reads: sample.reads,
            sampled_segments: sample.segments(),
            full: sample.full(),
            accounts: accounts.map(|(total, strata)| total.curve(strata, rate, sizes)).collect(),
        }
    }
}

impl ReadTotals {
    /// Estimates the curve of one account (a group of reads). `sizes_error` is the relative error
    /// of each simulated cache's size compared with its sampled workload.
    fn curve(&self, strata: &Strata, rate: f64, sizes_error: [f64; HALVES.len()]) -> AccountCurve {
        let reads = self.reads.load(Ordering::Relaxed);
        let bytes = self.bytes.load(Ordering::Relaxed);
        // Skip the regression for the many accounts that are reserved for future mounts.
        if reads == 0 {
            return AccountCurve::default();
        }
        let by_reads = |at: usize| {
            strata.estimate(reads as f64, rate, |stratum| (stratum.reads, stratum.missed_reads[at]))
        };
        let by_bytes = |at: usize| {
            strata.estimate(bytes as f64, rate, |stratum| (stratum.bytes, stratum.missed_bytes[at]))
        };
        let missed_reads = std::array::from_fn(|at| by_reads(at).value.min(reads as f64));
        AccountCurve {
            reads,
            bytes,
            missed_reads,
            missed_reads_error: std::array::from_fn(|at| {
                // `hypot` would need glibc 2.35.
                (by_reads(at).error.powi(2) + (slope(&missed_reads, at) * sizes_error[at]).powi(2))
                    .sqrt()
            }),
            missed_bytes: std::array::from_fn(|at| by_bytes(at).value),
        }
    }
}

/// Returns the slope of the miss curve at index `at`, as the drop in misses when the capacity grows
/// by a factor of e. Uses the steeper of the two adjacent intervals.
fn slope(missed: &[f64; HALVES.len()], at: usize) -> f64 {
    let falls = missed.windows(2).map(|pair| (pair[0] - pair[1]).abs() / LN_2);
    let beside = at.saturating_sub(1)..=at;
    let nearby = falls.enumerate().filter(|(side, _)| beside.contains(side));
    nearby.map(|(_, fall)| fall).fold(0.0, f64::max)
}
