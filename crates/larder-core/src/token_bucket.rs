// SPDX-License-Identifier: Apache-2.0
//! The token bucket behind every rate limit. It neither sleeps nor locks: the caller supplies the
//! time, from [`Clock::elapsed`](crate::Clock::elapsed), and does the waiting.
//!
//! The balance may go negative, and no further request is admitted until that debt is repaid. A
//! caller can therefore correct a cost that is only known afterwards, and the long-term rate stays
//! exact.
//!
//! A scheduler that chooses among waiters asks [`TokenBucket::ready_at`] and charges the winner
//! with [`TokenBucket::take`]. Callers served in arrival order use [`TokenBucket::reserve`].

use std::time::Duration;

/// Tolerance for rounding errors, in tokens.
const ROUNDING: f64 = 1e-6;

/// The refill rate and capacity of a [`TokenBucket`].
#[derive(Debug, Clone, Copy)]
pub struct RateLimit {
    /// Tokens added per second. Must be positive.
    pub per_second: f64,
    /// The maximum number of unused tokens that accumulate.
    pub burst: f64,
}

/// A token bucket that refills at a constant rate.
#[derive(Debug, Clone, Copy)]
pub struct TokenBucket {
    limit: RateLimit,
    level: f64,
    filled_at: Duration,
}

impl TokenBucket {
    /// Creates a full bucket.
    pub fn new(limit: RateLimit, now: Duration) -> Self {
        Self { limit, level: limit.burst, filled_at: now }
    }

    /// Changes the limit from `now` on. Accumulated tokens are kept, up to the new burst size.
    pub fn set_limit(&mut self, limit: RateLimit, now: Duration) {
        self.fill(now);
        self.limit = limit;
        self.level = self.level.min(limit.burst);
    }

    /// Returns the rate in tokens per second.
    pub fn rate(&self) -> f64 {
        self.limit.per_second
    }

    /// Returns when `cost` tokens will be available, or `now` if they already are. A cost above the
    /// burst size only needs a full bucket.
    pub fn ready_at(&mut self, cost: f64, now: Duration) -> Duration {
        match self.wait_for(cost.min(self.limit.burst), now) {
            Duration::ZERO => now,
            // Round up to the timer resolution.
            wait => now.saturating_add(wait.max(Duration::from_millis(1))),
        }
    }

    /// Removes `cost` tokens, going into debt if necessary. A negative cost is a refund.
    pub fn take(&mut self, cost: f64, now: Duration) {
        self.fill(now);
        self.level = (self.level - cost).min(self.limit.burst);
    }

    /// Removes `cost` tokens and returns how long the caller must wait for the refill to cover
    /// them. Returns `None` and removes nothing if the wait would exceed `wait_max`.
    pub fn reserve(&mut self, cost: f64, now: Duration, wait_max: Duration) -> Option<Duration> {
        let wait = Some(self.wait_for(cost, now)).filter(|wait| *wait <= wait_max)?;
        self.take(cost, now);
        Some(wait)
    }

    /// Returns the time until the balance reaches `tokens`, disregarding the burst size.
    fn wait_for(&mut self, tokens: f64, now: Duration) -> Duration {
        self.fill(now);
        let missing = tokens - self.level;
        if missing <= ROUNDING {
            return Duration::ZERO;
        }
        Duration::try_from_secs_f64(missing / self.limit.per_second).unwrap_or(Duration::MAX)
    }

    fn fill(&mut self, now: Duration) {
        let passed = now.saturating_sub(self.filled_at).as_secs_f64();
        self.level = (self.level + passed * self.limit.per_second).min(self.limit.burst);
        self.filled_at = self.filled_at.max(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn bucket(per_second: f64, burst: f64) -> TokenBucket {
        TokenBucket::new(RateLimit { per_second, burst }, Duration::ZERO)
    }

    #[test]
    fn throughput_is_limited_to_rate_plus_burst() {
        for (rate, burst, cost) in [(1.0, 1.0, 1.0), (50.0, 5.0, 1.0), (1e6, 1e5, 65536.0)] {
            let mut bucket = bucket(rate, burst);
            let mut now = Duration::ZERO;
            let mut passed = 0.0;
            while now < 20 * SECOND {
                let ready = bucket.ready_at(cost, now);
                if ready > now {
                    now = ready;
                    continue;
                }
                bucket.take(cost, now);
                passed += cost;
            }
            let most = rate * now.as_secs_f64() + burst + cost;
            assert!(passed <= most && passed >= 0.95 * rate * 20.0, "{passed} of {most}");
        }
    }

    #[test]
    fn cost_above_the_burst_is_repaid_as_debt() {
        let mut bucket = bucket(10.0, 1.0);
        assert_eq!(bucket.ready_at(50.0, Duration::ZERO), Duration::ZERO);
        bucket.take(51.0, Duration::ZERO);
        assert_eq!(bucket.ready_at(1.0, SECOND), SECOND + Duration::from_millis(4100));
        bucket.take(-100.0, SECOND);
        assert_eq!(bucket.ready_at(1.0, SECOND), SECOND, "unused tokens are refunded");
        bucket.take(1.0, SECOND);
        assert!(bucket.ready_at(1.0, SECOND) > SECOND, "a refund is capped at the burst size");
    }

    #[test]
    fn without_a_burst_reservations_queue_up_and_idle_time_earns_nothing() {
        let mut bucket = bucket(2.0, 0.0);
        let waits = [0, 0, 1, 60].map(|now| bucket.reserve(4.0, now * SECOND, Duration::MAX));
        assert_eq!(waits, [2, 4, 5, 2].map(|seconds| Some(seconds * SECOND)));
    }

    #[test]
    fn lower_rate_applies_immediately() {
        let mut bucket = bucket(1000.0, 100.0);
        bucket.set_limit(RateLimit { per_second: 10.0, burst: 1.0 }, SECOND);
        bucket.take(1.0, SECOND);
        assert_eq!(bucket.ready_at(1.0, SECOND), SECOND + Duration::from_millis(100));
    }
}
