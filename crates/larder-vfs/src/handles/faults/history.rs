// SPDX-License-Identifier: Apache-2.0
//! Follows the page-by-page reads that replace declined read-around. Does no I/O.
//!
//! These reads show exactly what a program touches. Consecutive pages form a *run*, such as a row
//! or a slice of a tensor. A run is expected to be as long as the previous ones. A long run means
//! that read-around is useful after all, so declining pauses, for longer each time.

use larder_core::ByteRange;

/// Maximum number of runs that are followed, about one per thread.
const RUNS_MAX: usize = 64;
/// A run of unknown length quadruples with each fetch until this read-ahead, and then doubles.
const RAMP_END: u64 = 384 << 10;
/// A run that is longer than usual is expected to match the longest of this many recent ones, up
/// to a multiple of its length.
const RECENT_RUNS: usize = 8;
const LEAP_MAX: u64 = 32;
/// The number of requests in the first and in the longest pause.
const PAUSE_MIN: u32 = 16;
const PAUSE_MAX: u32 = 4096;
/// A page fault requests at most two windows, the read-around and one read-ahead, before it
/// requests its page. A longer burst is a prefetch that the program has asked for.
const BURST_MAX: u64 = 8 << 20;
/// The requests of a burst may arrive out of order by this much.
const BURST_GAP_MAX: u64 = 2 << 20;

#[derive(Debug, Default)]
pub(super) struct FaultHistory {
    is_declining: bool,
    /// Ordered from least to most recently used.
    runs: Vec<ByteRange>,
    /// The number of requests in the last pause, and how many of them remain.
    pause: u32,
    pause_remaining: u32,
    /// The range of the latest long requests that are close together, with no page read between.
    burst: Option<ByteRange>,
}

impl FaultHistory {
    pub(super) fn is_declining(&self) -> bool {
        self.is_declining
    }

    /// Records a request that may be declined, and pauses if it is part of a long burst.
    pub(super) fn record_long_request(&mut self, range: ByteRange) {
        let near = self.burst.filter(|burst| {
            range.start.max(burst.start).saturating_sub(range.end.min(burst.end)) <= BURST_GAP_MAX
        });
        let burst = near.unwrap_or(range);
        let burst = ByteRange::new(burst.start.min(range.start), burst.end.max(range.end));
        self.burst = Some(burst);
        if burst.length() > BURST_MAX {
            self.pause();
        }
    }

    /// Starts or continues the declining, unless a pause has begun. Returns whether it did.
    pub(super) fn try_decline(&mut self) -> bool {
        self.is_declining = self.pause_remaining == 0 && !self.is_in_long_burst();
        self.is_declining
    }

    fn is_in_long_burst(&self) -> bool {
        self.burst.is_some_and(|burst| burst.length() > BURST_MAX)
    }

    /// Records a short read, and returns how many bytes after it to fetch. A run of `run_max` bytes
    /// pauses the declining.
    pub(super) fn record_page_read(&mut self, range: ByteRange, run_max: u64) -> u64 {
        self.burst = None;
        let continued = self.runs.iter().rposition(|run| run.end == range.start);
        let start = continued.map_or(range.start, |at| self.runs.remove(at).start);
        let read = range.start - start;
        let usual = match self.runs[..] {
            [.., before, last] => before.length().min(last.length()),
            _ => 0,
        };
        if self.runs.len() == RUNS_MAX {
            self.runs.remove(0);
        }
        self.runs.push(ByteRange::new(start, range.end));
        if read >= run_max {
            self.pause();
        }
        // This includes one more page, by which runs of equal length differ if unaligned.
        if read <= usual {
            return usual - read;
        }
        let recent = self.runs.iter().rev().take(RECENT_RUNS).map(|run| run.length());
        let to_longest = recent.max().unwrap_or(0).saturating_sub(read).min(LEAP_MAX * read);
        read.max(RAMP_END.min(3 * read)).max(to_longest)
    }

    /// Stops declining for a number of requests.
    pub(super) fn pause(&mut self) {
        if self.pause_remaining == 0 {
            self.pause = (4 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX);
            self.pause_remaining = self.pause;
        }
        self.is_declining = false;
        self.runs.clear();
    }

    /// Returns whether a pause is in effect, and counts a request towards its end.
    pub(super) fn skips_request(&mut self) -> bool {
        let is_paused = self.pause_remaining > 0;
        self.pause_remaining -= u32::from(is_paused);
        is_paused
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: u64 = 4096;
    const RUN_LENGTH_MAX: u64 = 3 << 20;

    /// Reads a run page by page. Returns the number of fetches, and the bytes that they cover.
    fn run(history: &mut FaultHistory, start: u64, length: u64) -> (u32, u64) {
        let mut fetches = 0;
        let mut fetched_to = start;
        for at in (start..start + length).step_by(PAGE as usize) {
            let ahead = history.record_page_read(ByteRange::new(at, at + PAGE), RUN_LENGTH_MAX);
            if at >= fetched_to {
                (fetches, fetched_to) = (fetches + 1, at + PAGE + ahead);
            }
        }
        (fetches, fetched_to - start)
    }

    #[test]
    fn a_run_of_the_usual_length_takes_one_fetch() {
        for length in [PAGE, 25 * PAGE, 2 << 20] {
            let mut history = FaultHistory::default();
            for at in 0..100 {
                let (fetches, bytes) = run(&mut history, at << 30, length);
                assert!(fetches <= 8 && bytes <= 4 * length, "{fetches} fetches, {bytes} bytes");
                assert!(at < 2 || (fetches, bytes) == (1, length + PAGE));
            }
        }
    }

    #[test]
    fn adjacent_windows_are_declined_only_if_page_reads_separate_them() {
        for are_faults in [true, false] {
            let mut history = FaultHistory::default();
            for window in (0..3).map(|at| PAGE + (at << 22)) {
                for start in [1, 0, 3, 2].map(|at| window + (at << 20)) {
                    history.record_long_request(ByteRange::new(start, start + (1 << 20)));
                }
                if are_faults {
                    run(&mut history, window + (2 << 20), PAGE);
                }
            }
            assert_eq!(history.try_decline(), are_faults);
        }
    }

    #[test]
    fn long_runs_pause_the_declining_for_longer_each_time() {
        let mut history = FaultHistory::default();
        for pause in [16, 64, 256, 1024, 4096, 4096] {
            assert!(history.try_decline());
            run(&mut history, 0, RUN_LENGTH_MAX);
            assert!(history.is_declining());
            run(&mut history, RUN_LENGTH_MAX, PAGE);
            assert!(!history.is_declining());
            assert_eq!((0..).take_while(|_| history.skips_request()).count(), pause);
        }
    }
}
