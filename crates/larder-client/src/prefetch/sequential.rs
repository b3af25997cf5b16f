// SPDX-License-Identifier: Apache-2.0
//! Sizes the readahead window of an open file from its reads so far.
//!
//! This module does no I/O. Each handle tracks a few *streams*, each a run of forward reads, so
//! several sequential readers can share a handle. A read joins the stream it continues, even if it
//! is slightly out of order, since kernel readahead arrives on several threads. A stream's window
//! grows with the bytes read. A reader that jumps, goes backwards or leaves gaps gets no readahead,
//! so random reads fetch only their own pages.
//!
//! Long reads at random offsets each look sequential for a while. So when a stream ends without
//! using its readahead, later streams get smaller windows. This lasts until some stream grows as
//! long as the maximum window.
//!
//! Small reads, below the cache's page size, never lose their readahead: the window is at least as
//! large as what the stream has read. Without it, every page would take its own store request.

use larder_core::{ByteRange, PAGE_SIZE};

use super::AHEAD_MAX;

/// Maximum streams per handle; a new one replaces the least recently used.
const STREAMS_MAX: usize = 4;
/// The readahead window is this multiple of the bytes that the stream has read so far, up to
/// `AHEAD_MAX`.
const GROWTH: u64 = 4;
/// A longer stream's window is as long as what it has read, up to this size. The worker uses that
/// much only for a reader that waits, from a store that needs many connections.
const FAR_AHEAD_MAX: u64 = 2 << 30;
/// A read still continues a stream if it starts within this multiple of its own length from the
/// stream's position.
const REORDER_FACTOR: u64 = 2;
/// Maximum distance in bytes between a stream's position and the start of a read that still
/// continues the stream.
const REORDER_MAX: u64 = 2 << 20;
/// Maximum distance between the requests into which the kernel splits one readahead window.
const KERNEL_REORDER_MAX: u64 = 3 << 20;
/// A read of at least this length at the start of a file indicates a sequential reader, because it
/// comes from the kernel's own readahead. Random access produces shorter reads.
const LONG_READ: u64 = 512 << 10;
/// Bytes that must be read before long reads in the middle of a file trigger readahead. One long
/// read is not enough, because the kernel also issues several for a single large `read` call or a
/// page fault in a mapped file.
const MID_FILE_THRESHOLD: u64 = 4 << 20;

/// The streams of one handle.
#[derive(Debug, Default)]
pub(crate) struct SequentialReads {
    /// Ordered from least to most recently used.
    streams: Vec<SequentialRead>,
    /// Consecutive streams that ended before using their readahead.
    wasted_streams: u32,
}

/// A run of reads.
#[derive(Debug, Clone, Copy)]
struct SequentialRead {
    begin: u64,
    /// The end of the furthest read.
    front: u64,
    /// Total bytes read.
    read: u64,
    reads: u32,
    /// The end of its furthest window.
    ahead_to: u64,
}

impl SequentialReads {
    /// Records a read and returns how many bytes past its end to fetch.
    pub(crate) fn record(&mut self, range: ByteRange) -> u64 {
        let length = range.length();
        let tolerance = (length * REORDER_FACTOR).min(REORDER_MAX);
        let found = self.streams.iter().rposition(|stream| stream.continued_by(range, tolerance));
        let Some(at) = found else {
            if self.streams.last().is_some_and(SequentialRead::ended_early) {
                self.wasted_streams = self.wasted_streams.saturating_add(1);
            }
            let confident = length >= LONG_READ && range.start <= REORDER_MAX;
            let window = if confident { self.window(length, length) } else { 0 };
            self.push(SequentialRead {
                begin: range.start,
                front: range.end,
                read: length,
                reads: 1,
                ahead_to: range.end + window,
            });
            return window;
        };
        let mut stream = self.streams.remove(at);
        let forward = range.end > stream.front;
        stream.begin = stream.begin.min(range.start);
        stream.front = stream.front.max(range.end);
        // Bytes that were read twice count once.
        stream.read = (stream.read + length).min(stream.front - stream.begin);
        stream.reads += 1;
        if stream.read >= AHEAD_MAX {
            self.wasted_streams = 0;
        }
        // Only forward reads get readahead. The data that follows a late, out-of-order read is
        // already being fetched.
        let is_sequential = forward && stream.is_sequential(length);
        let window = if is_sequential { self.window(stream.read, length) } else { 0 };
        stream.ahead_to = stream.ahead_to.max(range.end + window);
        self.push(stream);
        window
    }

    /// Returns the bytes read by the longest stream that `range` may be the kernel's readahead for.
    pub(crate) fn stream_length_near(&self, range: ByteRange) -> u64 {
        let near = self.streams.iter().filter(|it| it.continued_by(range, KERNEL_REORDER_MAX));
        near.map(|stream| stream.read).max().unwrap_or(0)
    }

    /// Returns the readahead size for a stream that has read `read` bytes in total.
    fn window(&self, read: u64, last_read_length: u64) -> u64 {
        let growth_min = if last_read_length < PAGE_SIZE { 1 } else { 0 };
        let growth = GROWTH.checked_shr(self.wasted_streams).unwrap_or(0).max(growth_min);
        let far = if self.wasted_streams == 0 { read.min(FAR_AHEAD_MAX) } else { 0 };
        read.saturating_mul(growth).min(AHEAD_MAX).max(far)
    }

    fn push(&mut self, stream: SequentialRead) {
        if self.streams.len() == STREAMS_MAX {
            self.streams.remove(0);
        }
        self.streams.push(stream);
    }
}

impl SequentialRead {
    fn continued_by(&self, range: ByteRange, tolerance: u64) -> bool {
        range.start <= self.front.saturating_add(tolerance)
            && range.start.saturating_add(tolerance) >= self.front
    }

    /// Returns whether the stream wasted its readahead: the prefetched bytes it has not read are at
    /// least as many as the bytes it has covered.
    fn ended_early(&self) -> bool {
        self.ahead_to - self.front >= self.front - self.begin
    }

    fn is_sequential(&self, length: u64) -> bool {
        // To count as sequential, a stream must have read at least three quarters of the range it
        // spans.
        let dense = self.read >= (self.front - self.begin) / 4 * 3;
        // Require three reads if they are short, since two consecutive short reads may be a
        // coincidence.
        let confident = match length >= LONG_READ {
            true => self.begin <= REORDER_MAX || self.read > MID_FILE_THRESHOLD,
            false => self.reads > 2,
        };
        dense && confident
    }
}

#[cfg(test)]
mod tests {
    use larder_core::Random;

    use super::*;

    const KIB: u64 = 1 << 10;
    const MIB: u64 = 1 << 20;

    fn record(streams: &mut SequentialReads, start: u64, length: u64) -> u64 {
        streams.record(ByteRange::new(start, start + length))
    }

    /// Counts the fetches of a simulated worker that ends each fetch where an earlier one starts.
    fn fetches(reads: &[(u64, u64)], size: u64) -> usize {
        let mut streams = SequentialReads::default();
        let mut fetched = Vec::<ByteRange>::new();
        for (start, length) in reads {
            let ahead = record(&mut streams, *start, *length);
            let mut at = *start;
            while at < start + length {
                if let Some(over) = fetched.iter().find(|range| range.contains_offset(at)) {
                    at = over.end;
                    continue;
                }
                let wanted = (start + length + ahead).min(size);
                let next = fetched.iter().map(|range| range.start).filter(|start| *start > at);
                let end = next.min().unwrap_or(wanted).min(wanted);
                fetched.push(ByteRange::new(at, end));
                at = end;
            }
        }
        fetched.len()
    }

    trait ContainsOffset {
        fn contains_offset(&self, at: u64) -> bool;
    }

    impl ContainsOffset for ByteRange {
        fn contains_offset(&self, at: u64) -> bool {
            self.start <= at && at < self.end
        }
    }

    #[test]
    fn a_sequential_reader_needs_two_fetches_for_16_mib() {
        let reads: Vec<_> = (0..16).map(|at| (at * MIB, MIB)).collect();
        assert_eq!(fetches(&reads, 16 * MIB), 2);
        let reads: Vec<_> = (0..32).map(|at| (at * MIB / 2, MIB / 2)).collect();
        assert!(fetches(&reads, 16 * MIB) <= 3);
    }

    #[test]
    fn reads_a_little_out_of_order_are_sequential_too() {
        let mut reads: Vec<_> = (0..16).map(|at| (at * MIB, MIB)).collect();
        reads.chunks_mut(2).for_each(<[_]>::reverse);
        // At the end of a window, the out-of-order read needs its own fetch.
        assert!(fetches(&reads, 16 * MIB) <= 4, "{}", fetches(&reads, 16 * MIB));
    }

    #[test]
    fn window_grows_up_to_the_maximum() {
        let mut streams = SequentialReads::default();
        let windows: Vec<u64> =
            (0..80).map(|at| record(&mut streams, at * 128 * KIB, 128 * KIB)).collect();
        assert_eq!(windows[..3], [0, 0, 3 * 128 * KIB * GROWTH]);
        assert!(windows.is_sorted());
        assert_eq!(windows.last(), Some(&AHEAD_MAX));
        assert_eq!(record(&mut streams, 1 << 40, 128 * KIB), 0, "a jump");
    }

    #[test]
    fn random_reads_fetch_their_own_pages() {
        let random = Random::seeded(1);
        let mut streams = SequentialReads::default();
        let mut requested = 0;
        let mut ahead = 0;
        for _ in 0..2000 {
            let page = random.below(16_384);
            requested += 64 * KIB;
            ahead += record(&mut streams, page * 64 * KIB, 64 * KIB);
        }
        assert!(ahead * 100 <= requested * 5, "{ahead} ahead of {requested}");
    }

    #[test]
    fn long_reads_anywhere_fetch_their_own_pages() {
        for length in [2, 4] {
            let mut streams = SequentialReads::default();
            for at in 0..200 {
                let start = (4 + at * 7_919 % 1_000 * 16) * MIB;
                let ahead = (0..length).map(|at| record(&mut streams, start + at * MIB, MIB));
                assert_eq!(ahead.sum::<u64>(), 0, "{length} MiB at {start}");
            }
        }
    }

    #[test]
    fn long_random_reads_waste_little_readahead() {
        let random = Random::seeded(9);
        for length in [6, 8, 12] {
            let mut streams = SequentialReads::default();
            let mut fetched = 0;
            for _ in 0..20 {
                let start = (4 + random.below(10_000)) * 32 * MIB;
                let ends = (0..length).map(|at| {
                    let end = start + (at + 1) * MIB;
                    end + record(&mut streams, start + at * MIB, MIB)
                });
                fetched += ends.max().unwrap_or(start) - start;
            }
            let requested = 20 * length * MIB;
            assert!(fetched <= requested / 4 * 6, "{} MiB for {}", fetched / MIB, requested / MIB);
            let ahead: Vec<u64> = (0..40).map(|at| record(&mut streams, at * MIB, MIB)).collect();
            assert_eq!(
                ahead.last(),
                Some(&(40 * MIB)),
                "a sequential reader regains the full window"
            );
        }
    }

    #[test]
    fn short_reads_keep_a_window_after_wasted_streams() {
        const RUNS: u64 = 20;
        for (length, run) in [(4 * KIB, MIB), (16 * KIB, 8 * MIB)] {
            let starts = (0..RUNS).map(|number| number * 64 * MIB);
            let offsets = starts.flat_map(|start| (start..start + run).step_by(length as usize));
            let reads: Vec<_> = offsets.map(|offset| (offset, length)).collect();
            let count = fetches(&reads, u64::MAX) as u64;
            assert!(count <= 10 * RUNS, "{count} fetches for {RUNS} runs of {run} bytes");

            let mut streams = SequentialReads::default();
            let mut last_window = 0;
            for (offset, _) in reads {
                last_window = record(&mut streams, offset, length);
            }
            assert_eq!(last_window, run);
        }
    }

    #[test]
    fn a_long_stream_is_at_most_as_far_ahead_as_it_has_read() {
        let mut streams = SequentialReads::default();
        for read in 1..4_096 {
            let window = record(&mut streams, (read - 1) * MIB, MIB);
            assert!(read < 16 || window == FAR_AHEAD_MAX.min(read * MIB), "{window} at {read}");
        }
    }

    #[test]
    fn a_reverse_or_strided_reader_has_no_window() {
        let mut streams = SequentialReads::default();
        assert!((1..200).rev().all(|at| record(&mut streams, at * 64 * KIB, 64 * KIB) == 0));
        for stride in [2, 3, 10] {
            let mut streams = SequentialReads::default();
            for at in 1..200 {
                assert_eq!(record(&mut streams, at * stride * 64 * KIB, 64 * KIB), 0, "{stride}");
            }
        }
    }

    #[test]
    fn interleaved_sequential_readers_are_streams_of_their_own() {
        let mut streams = SequentialReads::default();
        let mut last = [0; 3];
        for at in 0..64 {
            for (reader, last) in (0..).zip(&mut last) {
                *last = record(&mut streams, reader * 1024 * MIB + at * 256 * KIB, 256 * KIB);
            }
        }
        assert_eq!(last, [AHEAD_MAX; 3]);
    }
}
