// SPDX-License-Identifier: Apache-2.0
//! Detects reads at a constant stride: backwards, with gaps, or range after range.
//!
//! Reading every tenth record, or reading a file backwards, produces equal steps between read
//! offsets. After a few equal steps the next reads are predictable, and exactly their pages are
//! fetched while the reader is busy. Adjacent ranges are merged into one request. This module does
//! no I/O.

use larder_core::{ByteRange, PAGE_SIZE, page};

use super::AHEAD_MAX;

/// Number of consecutive equal strides required before prefetch starts. Two could be a coincidence.
const STEPS_MIN: u32 = 3;
/// The number of reads prefetched is at most this multiple of the number of equal strides seen so
/// far. This bounds the waste if the reader stops.
const GROWTH: u32 = 2;
/// Maximum fetches ahead of one reader.
const FETCHES_MAX: u64 = 32;
/// The kernel aligns reads to its page size, so a constant stride appears to vary by one page.
const KERNEL_PAGE: u64 = 4096;

/// The origin of the reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum ReadSource {
    /// The kernel, on behalf of a program: reads are page-aligned, and long ones are split.
    /// Contiguous forward reads are handled by [`super::SequentialReads`].
    #[default]
    Kernel,
    /// A client that requests exact ranges.
    Client,
}

/// Detects the stride of one reader.
#[derive(Debug, Default)]
pub(crate) struct StrideDetector {
    source: ReadSource,
    /// The range of the last read. Contiguous requests into which the kernel split one read are
    /// merged.
    last: Option<ByteRange>,
    /// The length of the read before `last`.
    length: u64,
    /// The offset at which the current stride pattern began. `count` is the number of steps since
    /// then, and `step` is the size of the latest one.
    origin: u64,
    count: u32,
    step: i128,
    /// How many predicted reads after the last actual read have been prefetched.
    ahead: u32,
    /// Whether the last read had been prefetched.
    pub(super) is_expected: bool,
}

impl StrideDetector {
    pub(crate) fn of(source: ReadSource) -> Self {
        Self { source, ..Self::default() }
    }

    /// Records a read and returns whether it continues the current pattern.
    pub(crate) fn record(&mut self, range: ByteRange) -> bool {
        let Some(last) = self.last.replace(range) else { return false };
        if self.source == ReadSource::Kernel && range.start == last.end {
            self.last = Some(ByteRange::new(last.start, range.end));
            return true;
        }
        let step = i128::from(range.start) - i128::from(last.start);
        let slack = if self.source == ReadSource::Kernel { KERNEL_PAGE } else { 0 };
        let is_near = (step - self.step).unsigned_abs() <= u128::from(slack);
        let is_same_stride = self.count > 0 && step != 0 && is_near;
        if !is_same_stride {
            (self.origin, self.count, self.ahead) = (last.start, 0, 0);
        }
        self.is_expected = self.ahead > 0;
        self.ahead = self.ahead.saturating_sub(1);
        (self.length, self.step, self.count) = (last.length(), step, self.count + 1);
        is_same_stride
    }

    /// Returns whether the next reads are predictable.
    pub(crate) fn is_regular(&self) -> bool {
        self.count >= STEPS_MIN && self.step != 0
    }

    /// Resets the prefetch position, after the prefetched data turned out to be cached already.
    pub(crate) fn reset_ahead(&mut self) {
        (self.ahead, self.is_expected) = (0, false);
    }

    /// Returns the ranges to prefetch from a file of `length` bytes. They total at most `bytes`,
    /// including prefetches already in flight. If the last read was a cache hit without prefetch,
    /// the next read is assumed to be a hit too.
    pub(crate) fn plan(&mut self, was_resident: bool, bytes: u64, length: u64) -> Vec<ByteRange> {
        let Some(last) = self.last.filter(|_| self.is_regular()) else { return Vec::new() };
        if was_resident && !self.is_expected {
            return Vec::new();
        }
        let read = last.length().max(self.length);
        let bytes = bytes.min(AHEAD_MAX);
        if read > bytes {
            return Vec::new();
        }
        let distance = u64::try_from(self.step.unsigned_abs()).unwrap_or(u64::MAX);
        let is_apart = distance >= read.saturating_add(PAGE_SIZE);
        let fetched = if is_apart { page::align(last, u64::MAX).length() } else { distance };
        let capacity = bytes / fetched.max(1);
        let capacity = if is_apart { capacity.min(FETCHES_MAX) } else { capacity };
        let wanted =
            u32::try_from(capacity).unwrap_or(u32::MAX).min(self.count.saturating_mul(GROWTH));
        // Wait until at most half of the wanted reads remain prefetched. Refilling in batches lets
        // adjacent ranges merge into one request.
        if self.ahead > wanted / 2 {
            return Vec::new();
        }
        let mut ranges: Vec<ByteRange> = Vec::new();
        for step in self.ahead + 1..=wanted {
            let Some(range) = self.predict(last.start, step, read, length) else { break };
            let Some(range) = without(range, page::align(last, length)) else { continue };
            match ranges.last_mut() {
                Some(before) if range.start <= before.end && before.start <= range.end => {
                    let start = before.start.min(range.start);
                    let end = before.end.max(range.end);
                    *before = ByteRange::new(start, end);
                }
                _ => ranges.push(range),
            }
        }
        self.ahead = self.ahead.max(wanted);
        ranges
    }

    /// Returns the pages predicted to be read `steps` steps after `start`, if they are within the
    /// file.
    fn predict(&self, start: u64, steps: u32, read: u64, length: u64) -> Option<ByteRange> {
        // The mean step is more accurate than the latest one.
        let distance = i128::from(start) - i128::from(self.origin);
        let start = i128::from(start) + distance * i128::from(steps) / i128::from(self.count);
        let end = u64::try_from(start + i128::from(read)).ok()?.min(length);
        let start = u64::try_from(start.max(0)).ok()?;
        (start < end).then(|| page::align(ByteRange::new(start, end), length))
    }
}

/// Trims from `range` the pages that are currently being read.
fn without(range: ByteRange, own: ByteRange) -> Option<ByteRange> {
    let rest = if range.overlap(own).is_none() {
        range
    } else if range.start < own.start {
        ByteRange::new(range.start, own.start)
    } else {
        ByteRange::new(own.end.min(range.end), range.end)
    };
    (!rest.is_empty()).then_some(rest)
}

#[cfg(test)]
mod tests {
    use larder_core::{Random, page::FILE_LENGTH_MAX};

    use super::*;

    const KIB: u64 = 1 << 10;
    const MIB: u64 = 1 << 20;

    /// Simulates reads through an empty, unbounded cache. Returns the bytes fetched and the fetch
    /// counts, each as `[on demand, prefetched]`.
    fn read(source: ReadSource, size: u64, reads: &[(u64, u64)]) -> ([u64; 2], [usize; 2]) {
        let mut steps = StrideDetector::of(source);
        let mut cached = vec![false; usize::try_from(size.div_ceil(PAGE_SIZE)).unwrap()];
        let mut bytes = [0; 2];
        let mut fetches = [0; 2];
        let mut fetch = |range: ByteRange, kind: usize| {
            let pages = page::pages_of(range).map(|page| page as usize);
            let new = pages.filter(|page| !std::mem::replace(&mut cached[*page], true)).count();
            bytes[kind] += new as u64 * PAGE_SIZE;
            fetches[kind] += usize::from(new > 0);
            new == 0
        };
        for (start, length) in reads {
            let range = ByteRange::new(*start, start + length);
            steps.record(range);
            let was_resident = fetch(range, 0);
            for range in steps.plan(was_resident, 4 * MIB, size) {
                fetch(range, 1);
            }
        }
        (bytes, fetches)
    }

    #[test]
    fn reverse_reads_are_prefetched_in_large_ranges() {
        let reads: Vec<_> = (0..256).rev().map(|at| (at * 64 * KIB, 64 * KIB)).collect();
        let (bytes, fetches) = read(ReadSource::Kernel, 16 * MIB, &reads);
        assert_eq!(bytes, [4 * 64 * KIB, 252 * 64 * KIB]);
        assert!(fetches[1] <= 12, "{fetches:?}");
    }

    #[test]
    fn strided_reads_do_not_fetch_the_gaps() {
        // Records at arbitrary offsets, aligned as the kernel would request them.
        let record = |at: u64| (at * 1_000_000 / 4096 * 4096, 20 * KIB);
        let reads: Vec<_> = (0..200).map(record).collect();
        let (bytes, fetches) = read(ReadSource::Kernel, 250 * MIB, &reads);
        assert!(fetches[0] < 20, "few fetches should be on demand: {fetches:?}");
        let touched: u64 = reads
            .iter()
            .map(|(start, length)| {
                page::align(ByteRange::new(*start, start + length), u64::MAX).length()
            })
            .sum();
        let most = touched + (GROWTH + 1) as u64 * FETCHES_MAX * PAGE_SIZE;
        assert!(bytes[0] + bytes[1] <= most, "{bytes:?} for {touched}");
    }

    #[test]
    fn consecutive_ranges_miss_only_four_times() {
        let reads: Vec<_> = (0..64).map(|at| (at * 256 * KIB, 256 * KIB)).collect();
        let (bytes, fetches) = read(ReadSource::Client, 16 * MIB, &reads);
        assert_eq!(bytes, [4 * 256 * KIB, 60 * 256 * KIB]);
        assert!(fetches[1] <= 12, "{fetches:?}");
        // From the kernel this is a sequential read, which `SequentialReads` handles.
        assert_eq!(read(ReadSource::Kernel, 16 * MIB, &reads).1, [64, 0]);
    }

    #[test]
    fn long_reads_in_pieces_are_one_step() {
        let piece = |at: u64| (at / 2 * 10 * MIB + at % 2 * MIB, MIB);
        let reads: Vec<_> = (0..40).map(piece).collect();
        let (bytes, fetches) = read(ReadSource::Kernel, 200 * MIB, &reads);
        assert_eq!(bytes[0] + bytes[1], 40 * MIB);
        assert!(fetches[0] < 10, "{fetches:?}");
    }

    #[test]
    fn random_or_cached_reads_are_not_prefetched() {
        let random = Random::seeded(1);
        let reads: Vec<_> =
            (0..2000).map(|_| (random.below(16_384) * 64 * KIB, 64 * KIB)).collect();
        assert_eq!(read(ReadSource::Kernel, 1024 * MIB, &reads).0[1], 0);
        assert_eq!(read(ReadSource::Client, 1024 * MIB, &reads).0[1], 0);
        let same = [(0, 64 * KIB); 20];
        assert_eq!(read(ReadSource::Client, 16 * MIB, &same).0, [64 * KIB, 0]);

        let mut steps = StrideDetector::of(ReadSource::Kernel);
        for at in 0..20 {
            steps.record(ByteRange::new(at * MIB, at * MIB + 64 * KIB));
            assert!(steps.plan(true, MIB, 100 * MIB).is_empty());
        }
        assert!(steps.plan(false, 0, 100 * MIB).is_empty(), "no memory");
        assert!(!steps.plan(false, MIB, 100 * MIB).is_empty());
    }

    #[test]
    fn short_backward_steps_are_prefetched() {
        let reads: Vec<_> = (0..1024).map(|at| (512 * MIB - at * 4 * KIB, 4 * KIB)).collect();
        let (bytes, fetches) = read(ReadSource::Kernel, 1024 * MIB, &reads);
        let touched = reads.len() as u64 * 4 * KIB;
        assert!(bytes[0] + bytes[1] <= 3 * touched, "{bytes:?} for {touched}");
        assert!(fetches[0] <= 3 && fetches[1] <= 16, "{fetches:?}");
    }

    #[test]
    fn fetches_and_bytes_are_bounded() {
        let ahead = |length: u64, step: u64| -> Vec<ByteRange> {
            let mut steps = StrideDetector::of(ReadSource::Client);
            let reads = (0..100).map(|at| ByteRange::new(at * step, at * step + length));
            reads.for_each(|range| _ = steps.record(range));
            steps.plan(false, u64::MAX, 1 << 40)
        };
        // With gaps between the reads, no ranges can be merged.
        assert_eq!(ahead(64 * KIB, 128 * KIB).len() as u64, FETCHES_MAX);
        // Very long reads, each from a different offset.
        assert!(ahead(1 << 30, MIB).is_empty());
        let bytes: u64 = ahead(8 * MIB, MIB).iter().map(|range| range.length()).sum();
        assert!(bytes <= 2 * AHEAD_MAX, "{bytes}");
    }

    #[test]
    fn extreme_ranges_do_not_overflow() {
        for source in [ReadSource::Kernel, ReadSource::Client] {
            for step in [MIB, FILE_LENGTH_MAX / 8] {
                let mut steps = StrideDetector::of(source);
                for at in (0..8).chain((0..8).rev()) {
                    steps.record(ByteRange::new(at * step, FILE_LENGTH_MAX));
                    steps.plan(false, u64::MAX, FILE_LENGTH_MAX);
                }
            }
        }
    }
}
