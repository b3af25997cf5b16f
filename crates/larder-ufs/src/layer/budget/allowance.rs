// SPDX-License-Identifier: Apache-2.0
//! A mount's configured rate limit. For client reads, the limit applies to each node separately.
//! For jobs it is cluster-wide, and is split equally among the nodes that run jobs on the mount.
//! This module does no I/O.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use larder_core::{RateLimit, TokenBucket};

use crate::priority::Urgency;

/// The burst size of the budget's rate limits, in seconds' worth of tokens.
const BURST_S: f64 = 0.1;

/// The number of other nodes that are running jobs on a mount.
pub(super) type ActivePeerCount = Arc<AtomicU32>;

#[derive(Debug)]
pub(super) struct MountRateLimiter {
    all: TokenBucket,
    /// The token bucket for jobs. Each request is charged once for every node that runs jobs, which
    /// limits this node to an equal share of the rate.
    jobs: TokenBucket,
    active_peers: ActivePeerCount,
}

impl MountRateLimiter {
    pub(super) fn new(bucket: TokenBucket, active_peers: ActivePeerCount) -> Self {
        Self { all: bucket, jobs: bucket, active_peers }
    }

    pub(super) fn rate(&self) -> f64 {
        self.all.rate()
    }

    /// Returns the earliest time at which the next token is available.
    pub(super) fn ready_at(&mut self, urgency: Urgency, now: Duration) -> Duration {
        match urgency {
            Urgency::Foreground => self.all.ready_at(1.0, now),
            Urgency::Bulk => self.all.ready_at(1.0, now).max(self.jobs.ready_at(1.0, now)),
        }
    }

    /// Charges `cost` tokens; see [`TokenBucket::take`].
    pub(super) fn take(&mut self, cost: f64, urgency: Urgency, now: Duration) {
        self.all.take(cost, now);
        if urgency == Urgency::Bulk {
            let nodes = 1.0 + f64::from(self.active_peers.load(Ordering::Relaxed));
            self.jobs.take(cost * nodes, now);
        }
    }
}

/// Returns a rate limit with a burst size of [`BURST_S`] seconds' worth of tokens, but at least
/// `burst_min`.
pub(super) fn rate_limit(per_second: f64, burst_min: f64) -> RateLimit {
    RateLimit { per_second, burst: (per_second * BURST_S).max(burst_min) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_split_the_rate_across_nodes_but_readers_do_not() {
        for (urgency, expected) in [(Urgency::Bulk, 250..255), (Urgency::Foreground, 1000..1015)] {
            let mut now = Duration::ZERO;
            let mut passed = 0;
            let mut allowance = MountRateLimiter::new(
                TokenBucket::new(rate_limit(100.0, 1.0), now),
                Arc::new(3.into()),
            );
            while now < Duration::from_secs(10) {
                now = allowance.ready_at(urgency, now);
                allowance.take(1.0, urgency, now);
                passed += 1;
            }
            assert!(expected.contains(&passed), "{urgency:?}: {passed}");
        }
    }
}
