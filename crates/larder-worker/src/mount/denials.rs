// SPDX-License-Identifier: Apache-2.0
//! Remembers that the store has withdrawn the right to read a cached file.
//!
//! A policy rarely denies one file alone. So for a while after such a denial, each file of the
//! mount is revalidated by a request of its own, and each further denial prolongs that time.

use std::{
    sync::atomic::{AtomicI64, Ordering::Relaxed},
    time::Duration,
};

use larder_core::{Freshness, UnixMillis};

use super::state::Mount;

/// For how many freshness periods a denial casts doubt on other files. The first one passes while
/// their metadata is still fresh.
const DOUBT_PERIODS: u32 = 3;

/// When the store last denied a file that it had allowed before. Zero if it never has.
#[derive(Debug, Default)]
pub(super) struct LastDenial(AtomicI64);

impl Mount {
    /// Records that the store has begun to deny a cached file.
    pub(crate) fn record_denial(&self, now: UnixMillis) {
        self.history.last_denial.0.fetch_max(now.0, Relaxed);
    }

    /// Returns whether a recent denial may cover the file `key` too.
    pub(crate) fn doubts_access(&self, key: &str, now: UnixMillis) -> bool {
        let denied = UnixMillis(self.history.last_denial.0.load(Relaxed));
        let is_recent = |period: Duration| now.since(denied) < period.saturating_mul(DOUBT_PERIODS);
        denied != UnixMillis(0)
            && matches!(self.freshness_of(key), Freshness::MaxAge(period) if is_recent(period))
    }
}
