// SPDX-License-Identifier: Apache-2.0
//! What one key may take of a node. Each node counts by itself.

use std::{
    num::NonZeroU64,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use serde::{Deserialize, Serialize};

/// What was not used of so long may be used at once.
const BURST: Duration = Duration::from_secs(1);

/// The limits of a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Requests by S3, and opens and changes on the mount.
    pub requests_per_second: Option<NonZeroU64>,
    /// Bytes read and written.
    pub bytes_per_second: Option<NonZeroU64>,
    /// Bytes of the cache that it fills.
    pub cache_bytes: Option<NonZeroU64>,
}

/// Until when a rate is spent.
#[derive(Debug, Default)]
pub(crate) struct Spent(Mutex<Duration>);

impl Spent {
    /// Takes an amount and answers how long to wait for it; takes nothing if that were above
    /// `most`.
    pub(crate) fn take(
        &self,
        amount: u64,
        rate: NonZeroU64,
        now: Duration,
        most: Duration,
    ) -> Option<Duration> {
        let mut until = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let next = now.max(*until) + Duration::from_secs_f64(amount as f64 / rate.get() as f64);
        let wait = Some(next.saturating_sub(now + BURST)).filter(|wait| *wait <= most)?;
        *until = next;
        Some(wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_is_free_and_who_is_refused_takes_nothing() {
        let (spent, rate, second) =
            (Spent::default(), NonZeroU64::new(2).unwrap(), Duration::from_secs(1));
        let waits = [0, 0, 0, 0, 0, 1, 9]
            .map(|now| spent.take(1, rate, now * second, second).map(|it| it.as_millis()));
        assert_eq!(waits, [Some(0), Some(0), Some(500), Some(1_000), None, Some(500), Some(0)]);
    }
}
