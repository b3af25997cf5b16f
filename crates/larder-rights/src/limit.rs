// SPDX-License-Identifier: Apache-2.0
//! Per-key rate limits and cache quotas. Each node enforces them independently.

use std::{num::NonZeroU64, time::Duration};

use larder_core::{RateLimit, TokenBucket};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The limits of a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The rate limit for S3 requests, and for opens and modifications on the mount.
    pub requests_per_second: Option<NonZeroU64>,
    /// The rate limit for bytes read and written.
    pub bytes_per_second: Option<NonZeroU64>,
    /// The cache quota for data that the key brings into the cache.
    pub cache_bytes: Option<NonZeroU64>,
    /// Whether `cache_bytes` is a share of the whole cluster, and not a limit on each node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_share: bool,
}

/// One rate limit of a key, shared by all its requests. It allows a burst of one second's worth.
#[derive(Debug)]
pub(crate) struct RateLimiter(Mutex<TokenBucket>);

impl RateLimiter {
    pub(crate) fn new(per_second: NonZeroU64) -> Self {
        let per_second = per_second.get() as f64;
        let limit = RateLimit { per_second, burst: per_second };
        Self(Mutex::new(TokenBucket::new(limit, Duration::ZERO)))
    }

    /// Reserves `amount` and returns how long the caller must wait. Returns `None` and reserves
    /// nothing if the wait would exceed `max_wait`.
    pub(crate) fn reserve(
        &self,
        amount: u64,
        now: Duration,
        max_wait: Duration,
    ) -> Option<Duration> {
        self.0.lock().reserve(amount as f64, now, max_wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_a_one_second_burst_and_does_not_charge_rejections() {
        let limiter = RateLimiter::new(NonZeroU64::new(2).unwrap());
        let second = Duration::from_secs(1);
        let waits = [0, 0, 0, 0, 0, 1, 9]
            .map(|now| limiter.reserve(1, now * second, second).map(|it| it.as_millis()));
        assert_eq!(waits, [Some(0), Some(0), Some(500), Some(1_000), None, Some(500), Some(0)]);
    }
}
