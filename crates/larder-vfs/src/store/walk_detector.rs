// SPDX-License-Identifier: Apache-2.0
//! Predicts the directories that a depth-first walk, such as `find`, lists next.

use std::collections::VecDeque;

use larder_core::Path;

/// After this many correct predictions in a row, one more directory is listed ahead. So at most
/// that fraction of the listings is wasted.
const HITS_PER_PREFETCH: usize = 4;
/// Maximum number of directories that are listed ahead.
const AHEAD_MAX: usize = 8;
/// Maximum number of predicted directories. `find` visits more siblings in no predictable order.
const UPCOMING_MAX: usize = 16_384;

/// The state of the latest walk.
#[derive(Debug, Default)]
pub(super) struct WalkDetector {
    /// The directories that were seen and not yet listed.
    upcoming: VecDeque<UpcomingDirectory>,
    /// How many of them, from the front, are in the directory that is being listed.
    children: usize,
    hits: usize,
}

/// A directory that the walk is expected to list.
#[derive(Debug)]
struct UpcomingDirectory {
    path: Path,
    is_prefetched: bool,
}

impl WalkDetector {
    /// Records that a program begins to list `directory`.
    pub(super) fn record_start(&mut self, directory: &Path) {
        if self.upcoming.pop_front().is_some_and(|next| next.path == *directory) {
            self.hits += 1;
        } else {
            *self = Self::default();
        }
        self.children = 0;
    }

    /// Records the subdirectories of a page of that listing, and returns what to list now.
    pub(super) fn record_page(&mut self, subdirectories: impl Iterator<Item = Path>) -> Vec<Path> {
        for path in subdirectories.take(UPCOMING_MAX - self.children) {
            self.upcoming.insert(self.children, UpcomingDirectory { path, is_prefetched: false });
            self.children += 1;
        }
        self.upcoming.truncate(UPCOMING_MAX);
        let next = self.upcoming.iter_mut().take(AHEAD_MAX.min(self.hits / HITS_PER_PREFETCH));
        next.filter_map(|it| {
            (!std::mem::replace(&mut it.is_prefetched, true)).then(|| it.path.clone())
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_walk_in_order_is_listed_ahead() {
        let path = |name: &str| format!("/lake/{name}/").parse::<Path>().expect("a valid path");
        let mut detector = WalkDetector::default();
        let mut list = |name: &str, children: &str| {
            detector.record_start(&path(name));
            detector.record_page(children.split_whitespace().map(path))
        };
        assert_eq!(list("top", "a b c d e f g"), []);
        assert_eq!(["a", "b", "c"].map(|name| list(name, "").len()), [0; 3]);
        assert_eq!(list("d", "d/x"), [path("d/x")]);
        assert_eq!(list("d/x", ""), [path("e")]);
        assert_eq!(list("f", ""), [], "it has skipped a directory");
    }
}
