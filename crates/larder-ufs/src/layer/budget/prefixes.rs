// SPDX-License-Identifier: Apache-2.0
//! Finds the prefixes of a mount that the store throttles, and gives each its own rate limit.
//! Throttling in one directory therefore does not slow down the others.
//!
//! Amazon S3 limits each prefix separately, other stores limit a bucket or an account, and none
//! says which limit a request has hit. So a throttled request is attributed to its deepest
//! directory that accounts for a good part of the recent throttling. That is the mount's root if
//! the whole store is overloaded. A request obeys only the longest such prefix of its key.
//! Reads and writes have separate limits, as at Amazon.
//!
//! Locking: the table's lock is taken before an admission controller's lock.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use larder_core::{Clock, Error, metric::RateGauge};
use parking_lot::{Mutex, MutexGuard};

use super::{
    admission::AdmissionController,
    rate::{AdaptiveRate, LIFT_AFTER},
};

/// The number of throttled keys that are remembered.
const RECENT_MAX: usize = 32;
/// A prefix must account for one in this many of them.
const SHARE_DIVISOR: usize = 4;
const PREFIXES_MAX: usize = 64;

type Limiter = Arc<AdmissionController<AdaptiveRate>>;

/// The key or prefix of a request, and the limit that it counts against.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Access<'a> {
    Read(&'a str),
    Write(&'a str),
}

impl<'a> Access<'a> {
    pub(crate) fn by(method: &http::Method, key: &'a str) -> Self {
        if method.is_safe() { Self::Read(key) } else { Self::Write(key) }
    }
}

/// The prefixes of one mount that were throttled in the last seconds.
#[derive(Debug)]
pub(super) struct ThrottledPrefixes {
    clock: Clock,
    gauge: RateGauge,
    reads: Mutex<PrefixTable>,
    writes: Mutex<PrefixTable>,
}

#[derive(Debug, Default)]
struct PrefixTable {
    /// The keys that were throttled within [`LIFT_AFTER`], and when.
    recent: VecDeque<(String, Duration)>,
    prefixes: Vec<ThrottledPrefix>,
    /// The current second, and the requests that the store has accepted in it and in the one
    /// before.
    accepted: (u64, [u32; 2]),
}

#[derive(Debug)]
struct ThrottledPrefix {
    prefix: String,
    limiter: Limiter,
    expires: Duration,
}

impl ThrottledPrefixes {
    pub(super) fn new(clock: Clock, gauge: RateGauge) -> Self {
        Self { clock, gauge, reads: Mutex::default(), writes: Mutex::default() }
    }

    /// Returns the limiter that a request for `key` has to pass, if any.
    pub(super) fn limiter(&self, key: Access<'_>) -> Option<Limiter> {
        let (mut table, key) = self.table(key);
        table.find(key).map(|it| Arc::clone(&it.limiter))
    }

    /// Records the response to a request for `key`, which is a `throttle` or not.
    pub(super) fn record(&self, key: Access<'_>, throttle: Option<&Error>) {
        let (mut table, key) = self.table(key);
        let now = self.clock.elapsed();
        let mount_rate = table.count_accepted(throttle.is_none().into(), now);
        if let Some(prefix) = throttle.and_then(|_| table.attribute(key, now)) {
            let rate = AdaptiveRate::new(self.gauge.clone(), now);
            let limiter = AdmissionController::with_one_queue(rate, self.clock.clone());
            table.prefixes.push(ThrottledPrefix { prefix, limiter, expires: now });
        }
        let Some(ThrottledPrefix { limiter, expires, .. }) = table.find(key) else { return };
        limiter.update_limits(|rate, now| {
            rate.record(throttle, mount_rate, now);
            *expires = rate.throttled_until + LIFT_AFTER;
        });
    }

    fn table<'a>(&self, key: Access<'a>) -> (MutexGuard<'_, PrefixTable>, &'a str) {
        let (mut table, key) = match key {
            Access::Read(key) => (self.reads.lock(), key),
            Access::Write(key) => (self.writes.lock(), key),
        };
        table.prefixes.retain(|it| self.clock.elapsed() < it.expires);
        (table, key)
    }
}

impl PrefixTable {
    /// Counts accepted requests, and returns their recent rate.
    fn count_accepted(&mut self, count: u32, now: Duration) -> u32 {
        let (second, [current, previous]) = self.accepted;
        let [current, previous] = match now.as_secs() - second {
            0 => [current + count, previous],
            1 => [count, current],
            _ => [count, 0],
        };
        self.accepted = (now.as_secs(), [current, previous]);
        current.max(previous)
    }

    fn find(&mut self, key: &str) -> Option<&mut ThrottledPrefix> {
        let matching = self.prefixes.iter_mut().filter(|it| key.starts_with(&it.prefix));
        matching.max_by_key(|it| it.prefix.len())
    }

    /// Remembers that `key` was throttled. Returns its prefix if that needs a new limiter.
    fn attribute(&mut self, key: &str, now: Duration) -> Option<String> {
        self.recent.truncate(RECENT_MAX - 1);
        self.recent.retain(|(_, at)| now < *at + LIFT_AFTER);
        self.recent.push_front((key.to_owned(), now));
        let is_common = |prefix: &&str| {
            let count = self.recent.iter().filter(|(key, _)| key.starts_with(prefix)).count();
            count * SHARE_DIVISOR >= self.recent.len()
        };
        let mut directories = key.rmatch_indices('/').map(|(at, _)| &key[..=at]);
        let prefix = directories.find(is_common).unwrap_or_default();
        let is_known = |it: &mut ThrottledPrefix| it.prefix.len() >= prefix.len();
        let has_room = self.prefixes.len() < PREFIXES_MAX;
        (has_room && !self.find(key).is_some_and(is_known)).then(|| prefix.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use larder_core::UnixMillis;

    use super::*;

    #[test]
    fn throttling_limits_only_its_own_kind_of_request_and_is_forgotten() {
        let clock = Clock::manual(UnixMillis(0));
        let throttle = Error::exhausted("SlowDown");
        let prefixes = ThrottledPrefixes::new(clock.clone(), RateGauge::default());
        (0..12).for_each(|_| prefixes.record(Access::Write("a/x"), Some(&throttle)));
        assert!(prefixes.limiter(Access::Write("a/y")).is_some());
        assert!(prefixes.limiter(Access::Read("a/y")).is_none());
        clock.advance(2 * LIFT_AFTER);
        prefixes.record(Access::Write("b/x"), Some(&throttle));
        assert!(prefixes.limiter(Access::Write("c/x")).is_none());
    }
}
