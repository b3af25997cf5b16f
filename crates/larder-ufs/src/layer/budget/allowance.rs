// SPDX-License-Identifier: Apache-2.0
//! A rate that is set for a mount. Readers may have all of it at each node. Jobs have it once for
//! all nodes: each that works at the mount takes an equal part. Pure.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use super::bucket::Bucket;
use crate::priority::Urgency;

/// How many other nodes work at jobs of a mount.
pub(super) type OthersAtWork = Arc<AtomicU32>;

#[derive(Debug)]
pub(super) struct Allowance {
    all: Bucket,
    /// Pays for what the other nodes take meanwhile, too.
    of_jobs: Bucket,
    others: OthersAtWork,
}

impl Allowance {
    pub(super) fn new(bucket: Bucket, others: OthersAtWork) -> Self {
        Self { all: bucket, of_jobs: bucket, others }
    }

    pub(super) fn rate(&self) -> f64 {
        self.all.rate()
    }

    /// When the next may pass.
    pub(super) fn ready_at(&mut self, urgency: Urgency, now: Duration) -> Duration {
        match urgency {
            Urgency::Foreground => self.all.ready_at(1.0, now),
            Urgency::Bulk => self.all.ready_at(1.0, now).max(self.of_jobs.ready_at(1.0, now)),
        }
    }

    /// As [`Bucket::take`].
    pub(super) fn take(&mut self, cost: f64, urgency: Urgency, now: Duration) {
        self.all.take(cost, now);
        if urgency == Urgency::Bulk {
            let nodes = 1.0 + f64::from(self.others.load(Ordering::Relaxed));
            self.of_jobs.take(cost * nodes, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_of_four_nodes_have_a_quarter_each_and_readers_have_all() {
        for (urgency, expected) in [(Urgency::Bulk, 250..255), (Urgency::Foreground, 1000..1015)] {
            let (mut now, mut passed) = (Duration::ZERO, 0);
            let mut allowance = Allowance::new(Bucket::new(100.0, 1.0, now), Arc::new(3.into()));
            while now < Duration::from_secs(10) {
                now = allowance.ready_at(urgency, now);
                allowance.take(1.0, urgency, now);
                passed += 1;
            }
            assert!(expected.contains(&passed), "{urgency:?}: {passed}");
        }
    }
}
