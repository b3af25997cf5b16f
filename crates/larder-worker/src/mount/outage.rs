// SPDX-License-Identifier: Apache-2.0
//! Decides how long a reader waits for the store, if it can be served stale metadata instead.
//!
//! Opening one path takes a request for each of its components. If each waited in full for a store
//! that hangs, their sum would exceed the timeout of the call. So only the first one does. The
//! others still ask the store, and end the outage if it answers.

use std::time::Duration;

use larder_core::{Result, UnixMillis};
use parking_lot::Mutex;

/// How long a reader waits for a store that is not known to fail.
pub(super) const STALE_FALLBACK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it waits during an outage.
const OUTAGE_TIMEOUT: Duration = Duration::from_millis(100);
/// After this time a reader waits in full again, because a far store needs that to answer.
const OUTAGE_LIFETIME: Duration = Duration::from_secs(20);

/// When a reader's request last found the store of a mount unavailable.
#[derive(Debug, Default)]
pub(crate) struct Outage(Mutex<Option<UnixMillis>>);

impl Outage {
    pub(crate) fn is_ongoing(&self, now: UnixMillis) -> bool {
        self.0.lock().is_some_and(|began| now.since(began) < OUTAGE_LIFETIME)
    }

    /// Returns how long to wait for metadata that `stale_if_error` covers.
    pub(super) fn timeout(&self, now: UnixMillis) -> Duration {
        if self.is_ongoing(now) { OUTAGE_TIMEOUT } else { STALE_FALLBACK_TIMEOUT }
    }

    /// Records how a request has ended. A shortened wait proves nothing, so it prolongs nothing.
    pub(crate) fn record<T>(&self, result: &Result<T>, now: UnixMillis) {
        if !result.as_ref().is_err_and(|error| error.is_transient()) {
            *self.0.lock() = None;
        } else if !self.is_ongoing(now) {
            *self.0.lock() = Some(now);
        }
    }
}
