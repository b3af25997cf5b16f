// SPDX-License-Identifier: Apache-2.0
//! Samples reads in order to estimate the hit ratio at other cache sizes.

use std::time::Duration;

use larder_core::Clock;
use larder_pages::{MissRatioCurve, MissRatioSampler, SegmentRead};
use parking_lot::Mutex;

use crate::mount::Mount;

/// Number of extra statistics slots, reserved for mounts that are added at runtime.
const LATE_MOUNTS: usize = 256;

/// The read sampler and the time it started sampling.
#[derive(Debug)]
pub(crate) struct CacheSizeAdvisor {
    sampler: MissRatioSampler,
    accounts: usize,
    clock: Clock,
    since: Mutex<Duration>,
}

impl CacheSizeAdvisor {
    /// Creates an advisor for a cache of `capacity` bytes and `mounts` initial mounts.
    pub(crate) fn new(capacity: u64, mounts: usize, clock: Clock) -> Self {
        let since = Mutex::new(clock.elapsed());
        let accounts = mounts + LATE_MOUNTS;
        Self { sampler: MissRatioSampler::new(capacity, accounts), accounts, clock, since }
    }

    /// Returns the number of per-mount statistics slots.
    pub(crate) fn accounts(&self) -> usize {
        self.accounts
    }

    /// Records a read from `mount`.
    pub(crate) fn record_read(&self, mount: &Mount, access: &SegmentRead) {
        self.sampler.read(mount.account, access);
    }

    /// Sets the cache capacity. Sampling restarts if it has changed.
    pub(crate) fn set_capacity(&self, capacity: u64) {
        let mut since = self.since.lock();
        if self.sampler.set_capacity(capacity) {
            *since = self.clock.elapsed();
        }
    }

    /// Returns the miss-ratio curve and the sampling duration in seconds.
    pub(crate) fn observed(&self) -> (MissRatioCurve, u64) {
        let since = self.since.lock();
        let observed = self.clock.elapsed().saturating_sub(*since);
        (self.sampler.curve(), observed.as_secs())
    }
}
