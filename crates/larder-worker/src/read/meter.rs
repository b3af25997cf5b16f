// SPDX-License-Identifier: Apache-2.0
//! Counts each client read once, on the node that the client is connected to.
//!
//! A read is classified as a hit or a miss when it ends, by the origin of its bytes
//! ([`crate::miss::UnreadBytes`]). Headers and logs follow the same classification as it
//! develops, through a [`LiveOutcome`].

use std::sync::Arc;

use larder_protocol::wire::message::{CacheOutcome, LiveOutcome, ReadObserver};

use crate::mount::Mount;

/// Counts the bytes of one read as they are delivered, and the read itself on drop.
pub(super) struct ReadMeter {
    mount: Arc<Mount>,
    observer: Option<Arc<dyn ReadObserver>>,
    /// Outcome of the metadata lookup; `None` if this continues a read that was already counted.
    status: Option<CacheOutcome>,
    bytes: u64,
    store_bytes: u64,
    pub(super) live: Option<LiveOutcome>,
}

impl ReadMeter {
    pub(super) fn new(
        mount: Arc<Mount>,
        status: Option<CacheOutcome>,
        observer: Option<Arc<dyn ReadObserver>>,
    ) -> Self {
        Self { mount, observer, status, bytes: 0, store_bytes: 0, live: None }
    }

    /// Counts `bytes` delivered to the reader. Of these, `store_bytes` were fetched from the store
    /// and had not been read before. `misses_later` says that some of the rest will be.
    pub(super) fn deliver(&mut self, bytes: u64, store_bytes: u64, misses_later: bool) {
        self.bytes += bytes;
        self.store_bytes += store_bytes;
        self.mount.counters.record_bytes(bytes, store_bytes);
        if let Some((live, status)) = self.live.as_ref().zip(self.status) {
            let later = u64::from(misses_later);
            *live.lock() = classify(status, self.bytes + later, self.store_bytes + later);
        }
    }

    /// Counts a zero-length read, using the outcome of its metadata lookup as the read's outcome.
    pub(super) fn finish_empty(mut self) {
        if let Some(status) = self.status.take() {
            self.count(status);
        }
    }

    fn count(&self, outcome: CacheOutcome) {
        self.mount.counters.record_read(outcome);
        if let Some(observer) = &self.observer {
            observer.observe(outcome, self.bytes, self.store_bytes);
        }
    }
}

impl Drop for ReadMeter {
    /// Counts the read, unless it failed or was cancelled before its first byte.
    fn drop(&mut self) {
        if let Some(status) = self.status.filter(|_| self.bytes > 0) {
            self.count(classify(status, self.bytes, self.store_bytes));
        }
    }
}

pub(super) fn classify(status: CacheOutcome, bytes: u64, store_bytes: u64) -> CacheOutcome {
    match (store_bytes, status) {
        // Count as revalidated: the metadata was not cached on this node, but all data came from a
        // cache.
        (0, CacheOutcome::Miss | CacheOutcome::Part) => CacheOutcome::Revalidated,
        (0, status) => status,
        _ if store_bytes < bytes => CacheOutcome::Part,
        _ => CacheOutcome::Miss,
    }
}
