// SPDX-License-Identifier: Apache-2.0
//! When files were changed, so that no older answer of the store is learnt.

use std::{
    hash::{BuildHasher, RandomState},
    sync::{
        OnceLock,
        atomic::{AtomicI64, Ordering},
    },
};

use larder_core::{Key, UnixMillis};

/// Times of changes that a mount remembers. Keys that share one cost a request more at times.
const TIMES: usize = 1_024;

/// When files of a mount were changed last.
#[derive(Debug, Default)]
pub(crate) struct Changes(OnceLock<(RandomState, Box<[AtomicI64]>)>);

impl Changes {
    pub(super) fn note(&self, key: &Key, now: UnixMillis) {
        let (state, times) = self.0.get_or_init(|| {
            let never = || AtomicI64::new(i64::MIN);
            (RandomState::new(), std::iter::repeat_with(never).take(TIMES).collect())
        });
        times[at(state, key)].fetch_max(now.0, Ordering::SeqCst);
    }

    /// Whether the file may have changed since the store was asked.
    pub(crate) fn are_since(&self, key: &Key, asked: UnixMillis) -> bool {
        let since = |(state, times): &(RandomState, Box<[AtomicI64]>)| {
            times[at(state, key)].load(Ordering::SeqCst) >= asked.0
        };
        self.0.get().is_some_and(since)
    }
}

fn at(state: &RandomState, key: &Key) -> usize {
    // Below the number of times, so it fits.
    (state.hash_one(key.name()) % TIMES as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_answer_is_learnt_that_is_older_than_a_change() {
        let (changes, key) = (Changes::default(), Key::new("a").expect("legal"));
        assert!(!changes.are_since(&key, UnixMillis(0)));
        changes.note(&key, UnixMillis(10));
        changes.note(&key, UnixMillis(9));
        assert!(changes.are_since(&key, UnixMillis(10)));
        assert!(!changes.are_since(&key, UnixMillis(11)));
    }
}
