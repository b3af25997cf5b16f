// SPDX-License-Identifier: Apache-2.0
//! What a store delivers with 1, 2, 4 and more streams, and how many are worth using.
//!
//! A *level* is a power of two of bodies that are arriving at once. It is worthwhile if its
//! throughput exceeds that of a lower one by a quarter for each doubling. If nothing is known above
//! the best level, a higher one is probed. Measurements expire, because stores and networks change.
//!
//! A sample can be an outlier, and many readers keep a low level from being measured again. So
//! recent samples of higher levels override a stale sample of a lower one.

use std::time::Duration;

use crate::open::PART_SIZE;

/// The highest level has 512 streams, which fill 400 Gbit/s at Amazon.
const LEVELS: usize = 10;
/// Bytes per stream in one sample of a level, and the least of any sample.
const SAMPLE_BYTES: u64 = 512 << 10;
const SAMPLE_BYTES_MIN: u64 = 1 << 20;
/// The weights of a new sample in the moving averages. Latencies have a long tail.
const RATE_WEIGHT: f64 = 0.5;
const LATENCY_WEIGHT: f64 = 0.125;
/// The least gain from twice the streams that justifies their requests.
const GAIN_MIN: f64 = 1.25;
/// After this gain for each doubling, the probe skips a level.
const GAIN_LINEAR: f64 = 1.8;
/// Parts wait for their first byte, so it takes more of them than the streams that should be
/// arriving: at most this multiple.
const OVERLAP_MAX: f64 = 4.0;
/// Bodies are not split if each reaches this many bytes a second. The reader or the disk is then
/// the likelier limit.
const SUFFICIENT_RATE: f64 = 1e9;
/// Above this rate, a probe costs more requests than a file is worth, unless the file is large.
const FAST_RATE: f64 = 125e6;
/// How long a measurement remains valid.
pub(super) const MEASUREMENT_TTL: Duration = Duration::from_secs(600);
/// While bodies are split anyway, a failed probe is repeated after this time.
const PROBE_INTERVAL: Duration = Duration::from_secs(20);

/// The measurements of one store.
#[derive(Debug, Default)]
pub(super) struct Levels([Level; LEVELS]);

#[derive(Debug, Default)]
struct Level {
    /// The bytes received and the time waited since the last rate sample, over all streams.
    bytes: u64,
    waited: Duration,
    /// Bytes a second of each stream.
    rate: Average,
    /// Seconds until the first byte of any response.
    latency: Average,
}

/// A moving average, with the time of its last sample.
#[derive(Debug, Default)]
struct Average(Option<(f64, Duration)>);

/// What a level has delivered.
#[derive(Debug, Clone, Copy)]
struct Measured {
    level: usize,
    rate: f64,
    /// The bytes a second of all its streams, less what a rise of the latency costs each part.
    throughput: f64,
    /// Whether the level has a sample from the last [`PROBE_INTERVAL`].
    is_recent: bool,
}

impl Levels {
    /// Records that one of `streams` has `waited` for some `bytes`. Returns whether these bytes
    /// complete a sample.
    pub(super) fn record_bytes(
        &mut self,
        streams: usize,
        bytes: u64,
        waited: Duration,
        now: Duration,
    ) -> bool {
        let index = level_of(streams);
        let level = &mut self.0[index];
        level.bytes += bytes;
        level.waited += waited;
        if level.bytes < SAMPLE_BYTES_MIN.max(SAMPLE_BYTES << index) || level.waited.is_zero() {
            return false;
        }
        let rate =
            level.rate.add(level.bytes as f64 / level.waited.as_secs_f64(), RATE_WEIGHT, now);
        (level.bytes, level.waited) = (0, Duration::ZERO);
        // If the link has become narrower, fewer streams get no more of it either.
        for (lower, level) in self.0[..index].iter_mut().enumerate().skip(1) {
            level.rate.limit(rate * f64::from(1 << (index - lower)));
        }
        true
    }

    /// Records the time to the first byte of a response, beside this many `streams`.
    pub(super) fn record_latency(&mut self, streams: usize, latency: Duration, now: Duration) {
        self.0[level_of(streams)].latency.add(latency.as_secs_f64(), LATENCY_WEIGHT, now);
    }

    /// Returns how many requests for long bodies should be in flight.
    pub(super) fn width(&self, has_large_file: bool, now: Duration) -> usize {
        let latency = self.0.iter().find_map(|it| it.latency.get(now)).unwrap_or_default();
        let all = Vec::from_iter((0..LEVELS).filter_map(|it| self.measured(it, latency, now)));
        let mut measured = all.iter().copied().skip_while(|it| it.is_refuted_by(&all));
        let Some(lowest) = measured.next() else { return 1 };
        if lowest.rate >= SUFFICIENT_RATE {
            return 1;
        }
        let mut best = lowest;
        let mut is_linear = true;
        let mut failed_probe = None;
        for higher in measured {
            let gain = higher.gain_over(best);
            if gain >= GAIN_MIN {
                (best, is_linear, failed_probe) = (higher, gain >= GAIN_LINEAR, None);
            } else if best.level > 0 && higher.is_recent && !best.is_recent {
                (best, is_linear, failed_probe) = (higher, false, None);
            } else if best.level == 0 || higher.is_recent {
                failed_probe = failed_probe.or(Some(higher.level));
            }
        }
        let may_probe = has_large_file || lowest.rate < FAST_RATE;
        let probe = best.level + if may_probe { 1 + usize::from(is_linear) } else { 0 };
        let level = probe.min(failed_probe.unwrap_or(LEVELS) - 1);
        // Where the gain has flattened, fewer streams at full speed would deliver as much.
        let most = if is_linear && failed_probe.is_none() {
            f64::MAX
        } else {
            2.0 * best.throughput / lowest.rate
        };
        let overlap = OVERLAP_MAX.min(1.0 + latency * best.rate / PART_SIZE as f64);
        if level == 0 { 1 } else { (most.min(f64::from(1 << level)) * overlap) as usize }
    }

    fn measured(&self, level: usize, usual_latency: f64, now: Duration) -> Option<Measured> {
        let rate = self.0[level].rate.get(now)?;
        let latency = self.0[level].latency.get(now).unwrap_or_default().max(usual_latency);
        let transfer = PART_SIZE as f64 / rate;
        let kept = (transfer + usual_latency) / (transfer + latency);
        let is_recent = !self.0[level].rate.is_older(PROBE_INTERVAL, now);
        Some(Measured { level, rate, throughput: f64::from(1 << level) * rate * kept, is_recent })
    }
}

impl Measured {
    /// Returns whether this level seems to fill the link, although recent higher ones still gain.
    fn is_refuted_by(self, all: &[Self]) -> bool {
        let recent = || all.iter().filter(|it| it.level > self.level && it.is_recent);
        !self.is_recent
            && recent().zip(recent().skip(1)).any(|(lower, higher)| {
                lower.gain_over(self) < GAIN_MIN && higher.gain_over(*lower) >= GAIN_LINEAR
            })
    }

    /// Returns the gain for each doubling of the streams of a `lower` level.
    fn gain_over(self, lower: Self) -> f64 {
        (self.throughput / lower.throughput).powf(1.0 / (self.level - lower.level) as f64)
    }
}

impl Average {
    fn get(&self, now: Duration) -> Option<f64> {
        self.0.filter(|(_, at)| now.saturating_sub(*at) < MEASUREMENT_TTL).map(|(value, _)| value)
    }

    fn add(&mut self, sample: f64, weight: f64, now: Duration) -> f64 {
        let value = self.get(now).map_or(sample, |it| it + (sample - it) * weight);
        self.0 = Some((value, now));
        value
    }

    fn limit(&mut self, most: f64) {
        self.0 = self.0.map(|(value, at)| (value.min(most), at));
    }

    fn is_older(&self, age: Duration, now: Duration) -> bool {
        self.0.is_some_and(|(_, at)| now.saturating_sub(at) > age)
    }
}

/// Returns the level that is nearest to a number of streams.
fn level_of(streams: usize) -> usize {
    // Seven fifths is about the square root of two.
    ((streams.max(1) * 7 / 5).ilog2() as usize).min(LEVELS - 1)
}
