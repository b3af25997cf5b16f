// SPDX-License-Identifier: Apache-2.0
//! Chooses between querying a name individually and listing its directory.
//!
//! A listing returns a thousand names. It takes as long as a few single-name requests, and the
//! store bills as much for it as for a dozen. A program that opens random files across many
//! directories, such as a data loader, would use only one name from each listing. A directory scan
//! uses all of them, and prefetch needs their order. So a directory is listed once its names are
//! looked up in order. Otherwise a known file is revalidated by itself, until the worker finds that
//! listing its key range is cheaper (`larder-worker/src/revalidation/`).
//!
//! Locking: one lock guards the map, and is held only for a single lookup or update.

use std::collections::HashMap;

use larder_core::Path;
use larder_protocol::wire::message::ListStart;
use parking_lot::Mutex;

/// Maximum number of tracked directories. When the table is full it is cleared: lookups spread over
/// this many directories mean that none of them is hot.
const DIRECTORIES_MAX: usize = 4096;
/// Number of consecutive lookups in ascending name order that indicates a directory scan. Random
/// lookups are in this order 1 time in 720.
const IN_ORDER: u8 = 6;
/// In a large directory, one more page is listed after this many individual file lookups.
const UNLISTED_MAX: u8 = 16;

/// Recent lookup patterns, per directory.
#[derive(Debug, Default)]
pub(crate) struct LookupHistory {
    directories: Mutex<HashMap<Path, DirectoryLookups>>,
}

#[derive(Debug, Default)]
struct DirectoryLookups {
    last: String,
    /// The number of consecutive lookups in ascending order.
    in_order: u8,
    /// Counts lookups of files that were not on any fetched listing page. Each time it reaches
    /// `UNLISTED_MAX`, the page that starts at `next` is fetched.
    unlisted: u8,
    next: ListStart,
}

/// How to resolve a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LookupStrategy {
    /// List the directory, but use the cached entry for this lookup if there is one.
    Listing,
    /// Use the cached entry, or else a request for this name only.
    Single,
}

impl LookupHistory {
    /// Records a lookup of `key` in `directory` and chooses a strategy. `is_listed` says whether
    /// the sibling prefetcher already knows the listing page that would contain the key.
    pub(crate) fn choose_strategy(
        &self,
        directory: &Path,
        key: &str,
        is_listed: bool,
    ) -> LookupStrategy {
        let mut names = self.directories.lock();
        if names.len() >= DIRECTORIES_MAX && !names.contains_key(directory) {
            names.clear();
        }
        let lookups = names.entry(directory.clone()).or_default();
        lookups.in_order =
            if *key > *lookups.last { lookups.in_order.saturating_add(1) } else { 1 };
        key.clone_into(&mut lookups.last);
        if lookups.in_order >= IN_ORDER && !is_listed {
            lookups.in_order = 0;
            return LookupStrategy::Listing;
        }
        LookupStrategy::Single
    }

    /// Returns whether a lookup has been recorded for `directory`.
    pub(crate) fn contains(&self, directory: &Path) -> bool {
        self.directories.lock().contains_key(directory)
    }

    /// Records an individual lookup in a large directory. Returns the next page to list, if one is
    /// due.
    pub(crate) fn record_unlisted(&self, directory: &Path) -> Option<ListStart> {
        let mut names = self.directories.lock();
        let lookups = names.get_mut(directory)?;
        lookups.unlisted = (lookups.unlisted + 1) % UNLISTED_MAX;
        (lookups.unlisted == 0).then(|| lookups.next.clone())
    }

    /// Sets the continuation token of the next page to list.
    pub(crate) fn set_next_page(&self, directory: &Path, token: Option<String>) {
        if let Some(lookups) = self.directories.lock().get_mut(directory) {
            lookups.next = token.map_or(ListStart::Beginning, ListStart::Token);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory(number: usize) -> Path {
        format!("/lake/{number}/").parse().expect("a legal path")
    }

    #[test]
    fn ordered_lookups_trigger_a_listing() {
        let names = LookupHistory::default();
        let strategy = |key: char, is_listed| {
            names.choose_strategy(&directory(1), &key.to_string(), is_listed)
        };
        let strategies: Vec<LookupStrategy> = ('a'..='l').map(|key| strategy(key, false)).collect();
        let each = [[LookupStrategy::Single; 5].as_slice(), &[LookupStrategy::Listing]].concat();
        assert_eq!(strategies, each.repeat(2), "the listing is not repeated while it is in flight");
        let strategies: Vec<LookupStrategy> = ('m'..='z').map(|key| strategy(key, true)).collect();
        assert_eq!(strategies, [LookupStrategy::Single; 14], "the page has already been listed");
        assert_eq!(strategy('a', false), LookupStrategy::Single, "back at the beginning");
    }

    #[test]
    fn history_is_bounded() {
        let names = LookupHistory::default();
        (0..2 * DIRECTORIES_MAX).for_each(|at| {
            names.choose_strategy(&directory(at), "a", false);
        });
        assert!(names.directories.lock().len() <= DIRECTORIES_MAX);
    }
}
