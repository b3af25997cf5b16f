// SPDX-License-Identifier: Apache-2.0
//! Remembers that a bucket exists. A 404 without a body does not say whether the object or its
//! bucket is missing, and asking each time would double the cost of a miss.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use larder_core::Clock;

/// How long a successful response counts as proof that the bucket exists, in milliseconds.
const PROOF_LIFETIME_MS: u64 = 10_000;

/// Until when a bucket is taken to exist, in milliseconds on the monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct BucketPresence(AtomicU64);

impl BucketPresence {
    /// Records a response that shows the bucket to exist.
    pub(crate) fn confirm(&self, clock: &Clock) {
        self.0.store(clock.elapsed().as_millis() as u64 + PROOF_LIFETIME_MS, Relaxed);
    }

    /// Records a response that shows the bucket to be missing.
    pub(crate) fn forget(&self) {
        self.0.store(0, Relaxed);
    }

    /// Returns whether a recent response has shown the bucket to exist.
    pub(crate) fn is_confirmed(&self, clock: &Clock) -> bool {
        (clock.elapsed().as_millis() as u64) < self.0.load(Relaxed)
    }
}
