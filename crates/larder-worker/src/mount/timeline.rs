// SPDX-License-Identifier: Apache-2.0
//! When this node last learned something about each name, so that answers can be ordered.
//!
//! Names are hashed into a fixed number of buckets. A collision makes a time later, never earlier,
//! and costs a request.

use std::{
    hash::{BuildHasher, RandomState},
    sync::{
        OnceLock,
        atomic::{AtomicI64, Ordering},
    },
};

use larder_core::{Key, Timestamp};

const BUCKETS: usize = 16_384;

/// The latest times of the events of one mount.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    /// Changes, by file.
    changes: TimeTable,
    /// Changes, by each directory above the file. They don't outdate the directory's marker.
    changes_below: TimeTable,
    /// Answers of the store, by file.
    answers: TimeTable,
    /// When each directory was last seen empty, by a listing page that has since been replaced.
    empty_directories: TimeTable,
}

#[derive(Debug, Default)]
struct TimeTable(OnceLock<(RandomState, Box<[AtomicI64]>)>);

impl Timeline {
    /// Records that answers about a file which were requested before `now` are outdated.
    pub(crate) fn record_change(&self, key: &Key, now: Timestamp) {
        self.changes.record(key.name(), now);
        self.record_change_in_listings(key, now);
    }

    /// Like [`Self::record_change`], but only for the listings that cover the file.
    pub(crate) fn record_change_in_listings(&self, key: &Key, now: Timestamp) {
        directories(key).for_each(|directory| self.changes_below.record(directory, now));
    }

    /// Like [`Self::record_change`], but for every file below a directory that was empty `then`.
    pub(crate) fn record_empty(&self, directory: &str, then: Timestamp) {
        self.empty_directories.record(directory, then);
    }

    pub(crate) fn record_answer(&self, key: &Key, now: Timestamp) {
        self.answers.record(key.as_str(), now);
    }

    pub(crate) fn last_change(&self, key: &Key) -> Timestamp {
        let empty = directories(key).map(|directory| self.empty_directories.last(directory));
        empty.fold(self.changes.last(key.name()), Ord::max)
    }

    /// Returns when a file whose key starts with `prefix` may have changed last.
    pub(crate) fn last_change_below(&self, prefix: &str) -> Timestamp {
        self.changes_below.last(&prefix[..prefix.rfind('/').map_or(0, |slash| slash + 1)])
    }

    pub(crate) fn last_answer(&self, key: &Key) -> Timestamp {
        self.answers.last(key.as_str())
    }
}

impl TimeTable {
    fn record(&self, name: &str, now: Timestamp) {
        let (state, times) = self.0.get_or_init(|| {
            (RandomState::new(), std::iter::repeat_with(AtomicI64::default).take(BUCKETS).collect())
        });
        bucket(state, times, name).fetch_max(now.0, Ordering::SeqCst);
    }

    fn last(&self, name: &str) -> Timestamp {
        Timestamp(
            self.0
                .get()
                .map_or(0, |(state, times)| bucket(state, times, name).load(Ordering::SeqCst)),
        )
    }
}

/// Returns the directories above a file.
fn directories(key: &Key) -> impl Iterator<Item = &str> {
    let name = key.name();
    name.match_indices('/').map(|(slash, _)| &name[..=slash]).chain([""])
}

fn bucket<'a>(state: &RandomState, times: &'a [AtomicI64], name: &str) -> &'a AtomicI64 {
    // The result is below the bucket count, so the cast is lossless.
    &times[(state.hash_one(name) % BUCKETS as u64) as usize]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_counts_for_the_file_and_every_prefix_of_it() {
        let timeline = Timeline::default();
        let key = Key::new("a/b/c").expect("legal");
        assert_eq!(timeline.last_change(&key), Timestamp(0));
        timeline.record_change(&key, Timestamp(10));
        timeline.record_change(&key, Timestamp(9));
        assert_eq!((timeline.last_change(&key).0, timeline.last_answer(&key).0), (10, 0));
        for end in 0..=key.as_str().len() {
            assert_eq!(timeline.last_change_below(&key.as_str()[..end]), Timestamp(10));
        }
        timeline.record_answer(&key, Timestamp(12));
        assert_eq!(timeline.last_answer(&key), Timestamp(12));
        timeline.record_empty("a/", Timestamp(11));
        assert_eq!(timeline.last_change(&key), Timestamp(11));
    }
}
