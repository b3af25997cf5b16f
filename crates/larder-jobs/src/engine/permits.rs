// SPDX-License-Identifier: Apache-2.0
//! Limits how many files of a job a node processes at once: many small ones, or a few large ones.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use larder_core::MachineSize;
use larder_protocol::wire::job::JobCounters;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Concurrency permits per job, on a small machine. A small file takes one.
const PERMITS: usize = 128;
/// A file takes one permit per this many bytes of its size, counted up to [`LENGTH_MAX`].
const BYTES_PER_PERMIT: u64 = 1 << 20;
const LENGTH_MAX: u64 = 16 * BYTES_PER_PERMIT;
/// A finished file contributes one part in this many to the expected length.
const SMOOTHING: u64 = 8;

/// The concurrency permits of one job.
pub(crate) struct Permits {
    semaphore: Arc<Semaphore>,
    /// A moving average of the lengths of finished files. It starts high, so that a few small files
    /// at the head of a list do not let all its large files start at once.
    expected_length: AtomicU64,
}

impl Permits {
    pub(super) fn new() -> Self {
        let semaphore = Arc::new(Semaphore::new(MachineSize::current().scale(PERMITS)));
        Self { semaphore, expected_length: LENGTH_MAX.into() }
    }

    /// Waits until a file may start. A file of unknown length is taken to resemble the earlier
    /// files.
    pub(super) async fn acquire(&self, length: Option<u64>) -> OwnedSemaphorePermit {
        let length = length.unwrap_or_else(|| self.expected_length.load(Relaxed));
        let wanted = u32::try_from(length.min(LENGTH_MAX) / BYTES_PER_PERMIT).unwrap_or(1).max(1);
        let permit = Arc::clone(&self.semaphore).acquire_many_owned(wanted).await;
        permit.expect("the semaphore is never closed")
    }

    /// Records the length of the file that a step processed. Of concurrent calls, one may be lost.
    pub(super) fn record(&self, step: &JobCounters) {
        let Some(length) = step.bytes.checked_div(step.files) else { return };
        let earlier = self.expected_length.load(Relaxed) * (SMOOTHING - 1);
        self.expected_length.store((earlier + length.min(LENGTH_MAX)) / SMOOTHING, Relaxed);
    }
}
