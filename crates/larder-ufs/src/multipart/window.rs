// SPDX-License-Identifier: Apache-2.0
//! Decides whether an upload has parts, and how many are in flight. This module does no I/O.
//!
//! Each acknowledged part gives two rates: the part's own rate, and the rate of the whole upload
//! while the part was in flight. The best rate of the upload, divided by the best rate of a part,
//! is the effective parallelism. The window is twice that number, so it grows while further streams
//! add throughput, and stays small if they only share a saturated link.
//!
//! Doubling takes several rounds of slow parts. So if the first part is slow, the upload probes
//! with a large window for one round.

use std::{ops::Range, time::Duration};

/// Larger objects use a multipart upload.
const SINGLE_PUT_MAX: u64 = 64 << 20;
/// The initial and smallest window.
pub(super) const WINDOW_MIN: usize = 4;
/// The window while probing.
const WINDOW_PROBE: usize = 32;
/// The largest window, unless the mount's request limit is high or memory is scarce.
const WINDOW_MAX: usize = 48;
/// The memory of the chunks in flight of a part that is streamed.
const STREAM_MEMORY: u64 = 2 << 20;
/// The rates of a stream, in bytes per second, that cause a probe. On a slower link, further
/// streams would time out. Faster parts finish soon enough for doubling.
const PROBED_RATES: Range<u64> = 1 << 20..64 << 20;

/// Returns whether an object of `length` bytes is written with a multipart upload.
pub fn needs_multipart(length: u64) -> bool {
    length > SINGLE_PUT_MAX
}

/// Returns the largest window for a mount's limit of `requests` and a budget of `memory` bytes.
/// Parts may take half of the requests, and the window leaves a quarter of that to read-ahead.
pub(super) fn window_max(requests: u32, memory: u64) -> usize {
    let by_requests = WINDOW_MAX.max(requests as usize / 8 * 3);
    let by_memory = usize::try_from(memory / 2 / STREAM_MEMORY).unwrap_or(usize::MAX);
    by_requests.min(by_memory)
}

/// The number of parts that one upload may have in flight.
#[derive(Debug)]
pub(super) struct PartWindow {
    max: usize,
    /// The bytes that the store has acknowledged.
    delivered: u64,
    /// The highest rate of one part, in bytes per second.
    stream_rate: u64,
    /// The highest rate of all parts together, in bytes per second.
    total_rate: u64,
    /// When the probe began, while it lasts.
    probing_since: Option<Duration>,
}

/// The state of an upload when one of its parts was started.
#[derive(Debug, Clone, Copy)]
pub(super) struct PartStart {
    time: Duration,
    delivered: u64,
}

impl PartWindow {
    pub(super) fn new(max: usize) -> Self {
        let max = max.max(WINDOW_MIN);
        Self { max, delivered: 0, stream_rate: 0, total_rate: 0, probing_since: None }
    }

    pub(super) fn size(&self) -> usize {
        if self.probing_since.is_some() {
            return WINDOW_PROBE.min(self.max);
        }
        if self.stream_rate < PROBED_RATES.start {
            return WINDOW_MIN;
        }
        let streams = usize::try_from(self.total_rate.saturating_mul(2) / self.stream_rate);
        streams.unwrap_or(self.max).clamp(WINDOW_MIN, self.max)
    }

    pub(super) fn start_part(&self, now: Duration) -> PartStart {
        PartStart { time: now, delivered: self.delivered }
    }

    /// Records that the store has acknowledged a part of `length` bytes.
    pub(super) fn record_success(&mut self, start: PartStart, length: u64, now: Duration) {
        let micros = now.saturating_sub(start.time).as_micros().max(1);
        let rate =
            |bytes| u64::try_from(u128::from(bytes) * 1_000_000 / micros).unwrap_or(u64::MAX);
        if self.delivered == 0 && PROBED_RATES.contains(&rate(length)) {
            self.probing_since = Some(now);
        } else if self.probing_since.is_some_and(|since| since <= start.time) {
            self.probing_since = None;
        }
        self.delivered += length;
        self.stream_rate = self.stream_rate.max(rate(length));
        self.total_rate = self.total_rate.max(rate(self.delivered - start.delivered));
    }

    /// Shrinks the window after a failure that too many connections may have caused.
    pub(super) fn record_failure(&mut self) {
        (self.total_rate, self.probing_since) = (0, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PART: u64 = 16 << 20;
    const MB: u64 = 1_000_000;

    /// Simulates an upload of 128 parts in steps of a millisecond. Returns its duration and the
    /// final window.
    fn simulate(stream_rate: u64, link_rate: u64) -> (Duration, usize) {
        let mut window = PartWindow::new(WINDOW_MAX);
        let mut now = Duration::ZERO;
        let mut unsent = 128;
        let mut sending = Vec::new();
        while unsent > 0 || !sending.is_empty() {
            while unsent > 0 && sending.len() < window.size() {
                sending.push((window.start_part(now), 0));
                unsent -= 1;
            }
            now += Duration::from_millis(1);
            let step = stream_rate.min(link_rate / sending.len() as u64) / 1_000;
            sending.retain_mut(|(start, sent)| {
                *sent += step;
                if *sent >= PART {
                    window.record_success(*start, PART, now);
                }
                *sent < PART
            });
        }
        (now, window.size())
    }

    #[test]
    fn slow_streams_get_many_connections() {
        let (time, window) = simulate(10 * MB, 10_000 * MB);
        assert_eq!(window, WINDOW_MAX);
        assert!(time < Duration::from_secs(7), "{time:?}");
    }

    #[test]
    fn a_saturated_link_gets_few_connections() {
        for link_rate in [2 * MB, 100 * MB, 2_000 * MB] {
            let (_, window) = simulate(link_rate, link_rate);
            assert!(window <= 2 * WINDOW_MIN, "{link_rate}: {window}");
        }
    }

    #[test]
    fn fast_streams_grow_until_the_link_is_saturated() {
        let (_, window) = simulate(100 * MB, 1_200 * MB);
        assert!((12..=26).contains(&window), "{window}");
    }

    #[test]
    fn the_largest_window_follows_the_request_limit_and_the_memory() {
        let largest = |requests, memory| {
            let window = PartWindow::new(window_max(requests, memory));
            PartWindow { stream_rate: 10 * MB, total_rate: 10_000 * MB, ..window }.size()
        };
        assert_eq!(largest(128, 4 << 30), 48);
        assert_eq!(largest(512, 4 << 30), 192);
        assert_eq!(largest(512, 64 << 20), 16);
        assert_eq!(largest(1, 0), WINDOW_MIN);
    }

    #[test]
    fn a_failure_ends_the_probe() {
        let mut window = PartWindow::new(WINDOW_MAX);
        window.record_success(window.start_part(Duration::ZERO), PART, Duration::from_secs(2));
        assert_eq!(window.size(), WINDOW_PROBE);
        window.record_failure();
        assert_eq!(window.size(), WINDOW_MIN);
    }
}
