// SPDX-License-Identifier: Apache-2.0
//! Tracks when paths were purged, so that requests from before a purge cache nothing after it.

use std::collections::HashMap;

use larder_core::{Key, UnixMillis};
use parking_lot::RwLock;

/// Maximum number of purged keys that are tracked. Beyond it, the whole mount counts as purged.
const KEYS_MAX: usize = 4_096;

/// The time of the last purge of each key, as the purge spelled it.
#[derive(Debug, Default)]
pub(crate) struct PurgeTimes(RwLock<HashMap<Box<str>, UnixMillis>>);

impl PurgeTimes {
    pub(crate) fn record(&self, key: &Key, now: UnixMillis) {
        let mut times = self.0.write();
        let is_full = times.len() >= KEYS_MAX;
        if is_full {
            times.clear();
        }
        times.insert(if is_full { "" } else { key.as_str() }.into(), now);
    }

    /// Returns the time of the last purge that covered a file.
    pub(crate) fn last(&self, file: &Key) -> Option<UnixMillis> {
        let times = self.0.read();
        let name = file.name();
        let parents = name.match_indices('/').flat_map(|(at, _)| [&name[..at], &name[..=at]]);
        parents.chain(["", name]).filter_map(|key| times.get(key).copied()).max()
    }

    /// Returns whether a file was purged after the given request time.
    pub(crate) fn purged_since(&self, file: &Key, requested_at: UnixMillis) -> bool {
        self.last(file).is_some_and(|purged_at| purged_at > requested_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Key {
        Key::new(text).unwrap()
    }

    #[test]
    fn a_purge_covers_its_file_and_directory_and_is_never_forgotten() {
        let times = PurgeTimes::default();
        times.record(&key("a/b"), UnixMillis(1));
        times.record(&key("a/b/c/"), UnixMillis(2));
        let last = |name| times.last(&key(name)).map(|it| it.0);
        assert_eq!(["a", "a/bc"].map(last), [None, None]);
        assert_eq!(["a/b", "a/b/c", "a/b/c/d"].map(last), [Some(1), Some(1), Some(2)]);
        (0..KEYS_MAX).for_each(|at| times.record(&key(&at.to_string()), UnixMillis(3)));
        assert!(times.purged_since(&key("a/b"), UnixMillis(0)));
        assert!(times.0.read().len() <= KEYS_MAX);
    }
}
