// SPDX-License-Identifier: Apache-2.0
//! Estimates the request rate that a store sustains for one prefix. This module does no I/O.
//!
//! Responses are counted in windows of a second. If a notable share of one was throttled, the rate
//! of the others is taken as the capacity. A few throttled requests prove nothing, because stores
//! send some while they scale; those requests only back off. Many set a provisional limit before
//! their window ends.
//!
//! The limit then follows the curve of TCP CUBIC: it starts below the capacity, stays near it for a
//! while, and then rises quickly. Throttling restarts the curve, and without any the limit is
//! lifted.

use std::time::Duration;

use larder_core::{Error, TokenBucket, metric::RateGauge};

use super::{
    admission::AdmissionLimits,
    allowance::rate_limit,
    limits::{seconds, tokens, whole},
    queue::{AdmissionGate, Readiness},
};
use crate::priority::Urgency;

const WINDOW: Duration = Duration::from_secs(1);
/// A window lowers the limit if it has this many throttled requests, and they are at least one in
/// [`THROTTLED_DIVISOR`].
const THROTTLED_MIN: u32 = 3;
const THROTTLED_DIVISOR: u32 = 20;
/// This many set a first limit at once.
const THROTTLED_PROVISIONAL: u32 = 16;
/// The multiplicative decrease: a new limit starts this fraction below the measured capacity.
const MARGIN: f64 = 0.3;
/// The time that a new limit takes to reach the capacity.
const RECOVERY: Duration = Duration::from_secs(2);
/// The minimum limit in requests per second, so that requests always make progress.
const FLOOR: f64 = 5.0;
/// A limit is lifted after this long without throttling.
pub(super) const LIFT_AFTER: Duration = Duration::from_secs(5);
/// The longest time for which one `Retry-After` pauses the other requests. The throttled request
/// itself waits for the full delay.
const HOLD_MAX: Duration = Duration::from_secs(10);

/// The adaptive request rate limit of one prefix.
#[derive(Debug)]
pub(super) struct AdaptiveRate {
    window: Window,
    limit: Option<CubicLimit>,
    /// When the last throttling ended: its response, or its `Retry-After`.
    pub(super) throttled_until: Duration,
    /// The sum of all limits of the store, and this one's part of it.
    gauge: (RateGauge, f64),
}

#[derive(Debug, Default, Clone, Copy)]
struct Window {
    start: Duration,
    accepted: u32,
    throttled: u32,
}

#[derive(Debug)]
struct CubicLimit {
    /// Requests per second.
    capacity: f64,
    since: Duration,
    bucket: TokenBucket,
}

impl CubicLimit {
    fn at(&self, now: Duration) -> f64 {
        let progress = now.saturating_sub(self.since).div_duration_f64(RECOVERY);
        (self.capacity * (1.0 + MARGIN * (progress - 1.0).powi(3))).max(FLOOR)
    }
}

impl AdaptiveRate {
    pub(super) fn new(gauge: RateGauge, now: Duration) -> Self {
        let window = Window { start: now, ..Window::default() };
        Self { window, limit: None, throttled_until: now, gauge: (gauge, 0.0) }
    }

    /// Records a response, which is a `throttle` or not. `mount_rate` is the number of requests of
    /// the whole mount that the store has accepted in a recent second.
    pub(super) fn record(&mut self, throttle: Option<&Error>, mount_rate: u32, now: Duration) {
        if let Some(error) = throttle {
            let hold = error.retry_after().unwrap_or_default().min(HOLD_MAX);
            self.throttled_until = self.throttled_until.max(now + hold);
        }
        let Some(age) = now.checked_sub(self.window.start) else { return };
        self.window.throttled += u32::from(throttle.is_some());
        self.window.accepted += u32::from(throttle.is_none());
        let Window { accepted, throttled, .. } = self.window;
        let is_notable = throttled >= THROTTLED_MIN.max((accepted + throttled) / THROTTLED_DIVISOR);
        let since = self.throttled_until;
        let (capacity, start) = if age >= WINDOW {
            (f64::from(accepted) / age.as_secs_f64(), now)
        } else if throttled >= THROTTLED_PROVISIONAL && self.limit(now).is_none() {
            // A store with a quota for each second accepts nothing for the rest of it, so the next
            // window starts after that.
            (f64::from(mount_rate), now + WINDOW)
        } else {
            if let Some(limit) = self.limit.as_mut().filter(|_| is_notable) {
                limit.since = since;
            }
            return;
        };
        self.window = Window { start, ..Window::default() };
        if is_notable {
            let capacity = capacity.max(FLOOR);
            let bucket = TokenBucket::new(rate_limit(capacity, 1.0), now);
            self.limit = Some(CubicLimit { capacity, since, bucket });
        }
    }

    /// Returns the current limit in requests per second, or `None` if unlimited.
    pub(super) fn limit(&mut self, now: Duration) -> Option<f64> {
        self.limit.take_if(|_| now >= self.throttled_until + LIFT_AFTER);
        self.limit.as_ref().map(|limit| limit.at(now))
    }

    fn publish(&mut self, limit: f64) {
        // Whole numbers add up exactly, so the gauge returns to zero.
        let (gauge, part) = &mut self.gauge;
        gauge.inc_by(limit.round() - std::mem::replace(part, limit.round()));
    }
}

impl Drop for AdaptiveRate {
    fn drop(&mut self) {
        self.publish(0.0);
    }
}

impl AdmissionGate for AdaptiveRate {
    fn readiness(&mut self, _mount: usize, _: Urgency, now: Duration) -> Readiness {
        let by_rate = self.limit(now).zip(self.limit.as_mut()).map(|(rate, limit)| {
            limit.bucket.set_limit(rate_limit(rate, 1.0), now);
            limit.bucket.ready_at(1.0, now)
        });
        Readiness::at(by_rate.unwrap_or(now).max(self.throttled_until), now)
    }
}

impl AdmissionLimits for AdaptiveRate {
    type Grant = ();

    fn acquire(&mut self, _mount: usize, _: Urgency, now: Duration) {
        if let Some(limit) = &mut self.limit {
            limit.bucket.take(1.0, now);
        }
    }

    fn release(&mut self, (): (), _now: Duration) {}

    fn estimate_wait(&mut self, _mount: usize, count: usize, now: Duration) -> Duration {
        seconds(tokens(count as u64) / self.limit(now).unwrap_or(f64::INFINITY))
    }

    fn capacity_within(&mut self, _mount: usize, time: Duration, now: Duration) -> usize {
        // The limit may double while a request waits.
        whole(2.0 * self.limit(now).unwrap_or(f64::INFINITY) * time.as_secs_f64())
    }

    fn update_metrics(&mut self, now: Duration) -> Option<Duration> {
        let limit = self.limit(now);
        self.publish(limit.unwrap_or(0.0));
        limit.map(|_| self.throttled_until + LIFT_AFTER)
    }

    fn blocking_reason(&mut self, _mount: usize, _: Urgency, _now: Duration) -> &'static str {
        "the store is throttling requests"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    /// The requests that the simulated sender can send in a second.
    const DEMAND: u64 = 8_000;

    fn unlimited() -> AdaptiveRate {
        AdaptiveRate::new(RateGauge::default(), Duration::ZERO)
    }

    /// Sends as fast as `rate` allows. The store's `accepts` gets the number of a request in its
    /// second. Returns the served and throttled counts for each second.
    fn drive(
        rate: &mut AdaptiveRate,
        seconds: std::ops::Range<u64>,
        accepts: impl Fn(u64) -> bool,
    ) -> Vec<(u64, u64)> {
        let slow_down = Error::exhausted("slow down");
        let one_second = |second| {
            let mut served = 0;
            let mut refused = 0;
            for step in 0..DEMAND {
                let now = Duration::from_micros((second * DEMAND + step) * 1_000_000 / DEMAND);
                if rate.readiness(0, Urgency::Bulk, now) == Readiness::Now {
                    rate.acquire(0, Urgency::Bulk, now);
                    let is_served = accepts(served + refused);
                    *(if is_served { &mut served } else { &mut refused }) += 1;
                    rate.record((!is_served).then_some(&slow_down), served as u32, now);
                }
            }
            (served, refused)
        };
        seconds.map(one_second).collect()
    }

    #[test]
    fn occasional_throttling_sets_no_limit() {
        let counts = drive(&mut unlimited(), 0..5, |number| number % 100 != 0);
        assert!(counts.iter().all(|it| it.0 + it.1 == DEMAND), "{counts:?}");
    }

    #[test]
    fn rate_converges_to_store_capacity() {
        for capacity in [20, 200, 3000] {
            let counts = drive(&mut unlimited(), 0..62, |number| number < capacity);
            let served: u64 = counts[2..].iter().map(|second| second.0).sum();
            let refused: u64 = counts[2..].iter().map(|second| second.1).sum();
            assert!(served * 10 >= capacity * 60 * 8, "{served} at {capacity}: {counts:?}");
            assert!(refused * 10 <= served, "{refused} refused, {served} served at {capacity}");
        }
    }

    #[test]
    fn rate_stays_at_the_floor_and_recovers_within_seconds() {
        let mut rate = unlimited();
        let counts = drive(&mut rate, 0..60, |_| false);
        let steady: u64 = counts[30..].iter().map(|second| second.1).sum();
        assert!((100..=30 * 10).contains(&steady), "{steady} attempts in 30 seconds");
        let counts = drive(&mut rate, 60..67, |_| true);
        assert_eq!(counts[6], (DEMAND, 0), "{counts:?}");
    }

    #[test]
    fn retry_after_is_honoured_and_capped() {
        let mut rate = unlimited();
        let error = |wait| Error::exhausted("").with_retry_after(wait);
        rate.record(Some(&error(3 * SECOND)), 0, SECOND);
        assert_eq!(rate.readiness(0, Urgency::Bulk, 2 * SECOND), Readiness::At(4 * SECOND));
        assert_eq!(rate.readiness(0, Urgency::Bulk, 4 * SECOND), Readiness::Now);
        rate.record(Some(&error(300 * SECOND)), 0, 4 * SECOND);
        let held = Readiness::At(4 * SECOND + HOLD_MAX);
        assert_eq!(rate.readiness(0, Urgency::Bulk, 5 * SECOND), held);
    }
}
