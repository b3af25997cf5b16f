// SPDX-License-Identifier: Apache-2.0
//! The time by which all files that this node has seen on a mount had been written.
//!
//! A file may name any file that was written before it, so a "not found" from before the watermark
//! may be contradicted by something that a reader has read. The watermark is on this node's clock.
//! To place a file on it, the store's clock is compared only with itself: a file with timestamp `t`
//! proves that the store's clock has reached `t`, which gives a minimum age to all older files.
//!
//! Locking: one mutex guards the estimate of the store's clock, and is held only to update it.
//! Another is held during a broadcast to the peers, which has a timeout.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use larder_core::{Clock, Timestamp, UnixMillis};
use parking_lot::Mutex;

use super::unresponsive::UnresponsivePeers;

/// Allows for timestamps in whole seconds, for skew between the servers of one store, and for the
/// time from a file's timestamp until it is visible.
const TIMESTAMP_ERROR_MAX: Duration = Duration::from_secs(5);
/// How long a reading of the store's clock is extrapolated. This limits the effect of drift, and of
/// a clock that is set back.
const READING_LIFETIME: Duration = Duration::from_secs(300);

/// The watermark of one mount.
#[derive(Debug, Default)]
pub(crate) struct Watermark {
    /// A [`Timestamp`].
    value: AtomicI64,
    store_clock: Mutex<Option<ClockReading>>,
    /// The watermark that was last sent to the peers.
    pub(crate) shared: tokio::sync::Mutex<Timestamp>,
    /// The peers that did not acknowledge it in time.
    pub(crate) late_peers: Arc<UnresponsivePeers>,
}

/// A time that the store's clock had reached, and the time on the monotonic clock at which this
/// node learned of it.
#[derive(Debug, Clone, Copy)]
struct ClockReading {
    reached: UnixMillis,
    at: Duration,
}

/// A rise of the watermark.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WatermarkRise {
    pub(crate) from: Timestamp,
    pub(crate) to: Timestamp,
}

impl Watermark {
    pub(crate) fn get(&self) -> Timestamp {
        Timestamp(self.value.load(Ordering::SeqCst))
    }

    /// Records the timestamp of a file that the store has reported, and returns its minimum age.
    pub(crate) fn minimum_age(&self, written: UnixMillis, clock: &Clock) -> Duration {
        let now = clock.elapsed();
        // Capped, so that one file with a date in the future does not make all others look old.
        let reading = ClockReading { reached: written.min(clock.now()), at: now };
        let mut best = self.store_clock.lock();
        let extrapolated = best.and_then(|best| {
            let passed = now.saturating_sub(best.at);
            (passed < READING_LIFETIME).then(|| best.reached.0.saturating_add(millis(passed)))
        });
        match extrapolated {
            Some(reached) if reached > reading.reached.0 => {
                UnixMillis(reached).since(written).saturating_sub(TIMESTAMP_ERROR_MAX)
            }
            _ => {
                *best = Some(reading);
                Duration::ZERO
            }
        }
    }

    /// Raises the watermark to `age` ago. Returns `None` if it is that high already.
    pub(crate) fn raise(&self, age: Duration, clock: &Clock) -> Option<WatermarkRise> {
        let to = clock.timestamp().before(age);
        let from = Timestamp(self.value.fetch_max(to.0, Ordering::SeqCst));
        (from < to).then_some(WatermarkRise { from, to })
    }
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_000_000_000;
    const HOUR: i64 = 3_600_000;

    #[test]
    fn age_is_never_overestimated_whatever_the_skew() {
        for skew in [-HOUR, 0, HOUR] {
            let watermark = Watermark::default();
            let clock = Clock::manual(UnixMillis(NOW));
            let age_of = |age: i64| {
                millis(watermark.minimum_age(UnixMillis(clock.now().0 + skew - age), &clock))
            };
            for age in [9 * HOUR, 0, 1_000, 60_000, 0, 3 * HOUR] {
                assert!(age_of(age) <= age, "skew {skew}, age {age}");
                clock.advance(Duration::from_secs(20));
            }
            assert!(age_of(3 * HOUR) > HOUR, "an old file is recognized with skew {skew}");
        }
    }

    #[test]
    fn a_date_in_the_future_does_not_age_other_files() {
        let watermark = Watermark::default();
        let clock = Clock::manual(UnixMillis(NOW));
        watermark.minimum_age(UnixMillis(2 * NOW), &clock);
        assert_eq!(watermark.minimum_age(UnixMillis(NOW - 1_000), &clock), Duration::ZERO);
    }

    #[test]
    fn a_store_clock_that_was_set_back_is_followed() {
        let watermark = Watermark::default();
        let clock = Clock::manual(UnixMillis(NOW));
        watermark.minimum_age(clock.now(), &clock);
        clock.advance(READING_LIFETIME);
        assert_eq!(watermark.minimum_age(UnixMillis(NOW - HOUR), &clock), Duration::ZERO);
    }
}
