// SPDX-License-Identifier: Apache-2.0
//! Whether a name is asked for by itself or with its directory.
//!
//! A listing tells of a thousand names, takes as long as a few single requests and costs a dozen.
//! Who opens files of many directories at random, as a data loader does, needs one name of each
//! listing; who goes through a directory needs them all, and what comes next with them. So a
//! directory is listed where its names are asked for in order, and where single requests have taken
//! as long as the listing would have.
//!
//! Who asks for a name mostly opens the file next, so a small one may come with its status: one
//! request instead of two. Not for programs that only ask.
//!
//! One lock, held for a map operation.

use std::{
    collections::HashMap,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
};

use larder_core::Path;
use larder_protocol::wire::message::ListStart;

/// Directories remembered; beyond that all are forgotten. Of so many, none is asked for often.
const DIRECTORIES_MAX: usize = 4096;
/// So many names, each behind the one before, are no chance: of random ones it is 1 in 720.
const IN_ORDER: u8 = 6;
/// Single requests that take as long as a listing does.
const ALONE_MAX: u8 = 4;
/// Files that are looked for by themselves for each page that is listed beside them.
const UNLISTED_MAX: u8 = 16;
/// Single requests for names that no open followed: after so many, bytes no longer come along.
const UNOPENED_MAX: u32 = 8;

/// How names of directories were asked for lately.
#[derive(Debug, Default)]
pub(crate) struct Names {
    directories: Mutex<HashMap<Path, Order>>,
    /// Single requests, less the files that were opened.
    unopened: AtomicU32,
}

#[derive(Debug, Default)]
struct Order {
    last: String,
    /// Names in a row that each came behind the one before.
    in_order: u8,
    /// Single requests since the last listing.
    alone: u8,
    /// Files that no page had shown, and the page that is listed next for their sake.
    unlisted: u8,
    next: ListStart,
}

/// What to do for a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    /// Its directory is to be listed. What is known of the name answers before.
    Listing,
    /// What is known of the name answers; else its directory.
    Known,
    /// That, or a request for this name alone.
    Alone,
}

impl Names {
    /// Notes that `key` in `directory` is asked for. `is_shown`: whoever fetches ahead has seen the
    /// listing around it.
    pub(crate) fn way(&self, directory: &Path, key: &str, is_shown: bool) -> Way {
        let mut names = self.lock();
        if names.len() >= DIRECTORIES_MAX && !names.contains_key(directory) {
            names.clear();
        }
        let asked = names.entry(directory.clone()).or_default();
        asked.in_order = if *key > *asked.last { asked.in_order.saturating_add(1) } else { 1 };
        key.clone_into(&mut asked.last);
        if asked.in_order >= IN_ORDER && !is_shown {
            asked.in_order = 0;
            return Way::Listing;
        }
        if asked.alone >= ALONE_MAX { Way::Known } else { Way::Alone }
    }

    /// Whether names were asked for in this directory.
    pub(crate) fn knows(&self, directory: &Path) -> bool {
        self.lock().contains_key(directory)
    }

    /// The store was asked for one name alone.
    pub(crate) fn asked_alone(&self, directory: &Path) {
        self.unopened.fetch_add(1, Ordering::Relaxed);
        if let Some(asked) = self.lock().get_mut(directory) {
            asked.alone = asked.alone.saturating_add(1);
        }
    }

    /// A file of a large directory had to be looked for by itself. Answers a page that is worth
    /// listing by now.
    pub(crate) fn unlisted(&self, directory: &Path) -> Option<ListStart> {
        let mut names = self.lock();
        let asked = names.get_mut(directory)?;
        asked.unlisted = (asked.unlisted + 1) % UNLISTED_MAX;
        (asked.unlisted == 0).then(|| asked.next.clone())
    }

    /// Behind that page comes this one.
    pub(crate) fn goes_on(&self, directory: &Path, token: Option<String>) {
        if let Some(asked) = self.lock().get_mut(directory) {
            asked.next = token.map_or(ListStart::Beginning, ListStart::Token);
        }
    }

    /// The directory is listed.
    pub(crate) fn listed(&self, directory: &Path) {
        if let Some(asked) = self.lock().get_mut(directory) {
            asked.alone = 0;
        }
    }

    /// A file is opened.
    pub(crate) fn opened(&self) {
        let less = |count: u32| count.checked_sub(1);
        // None is left to be counted off.
        let _ = self.unopened.fetch_update(Ordering::Relaxed, Ordering::Relaxed, less);
    }

    /// Whether files are opened whose names the store was asked for.
    pub(crate) fn are_opened(&self) -> bool {
        self.unopened.load(Ordering::Relaxed) < UNOPENED_MAX
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Path, Order>> {
        self.directories.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory(number: usize) -> Path {
        format!("/lake/{number}/").parse().expect("a legal path")
    }

    #[test]
    fn who_goes_through_a_directory_gets_its_listing_once_it_is_no_chance() {
        let names = Names::default();
        let way = |key: char, is_shown| names.way(&directory(1), &key.to_string(), is_shown);
        let ways: Vec<Way> = ('a'..='l').map(|key| way(key, false)).collect();
        let each = [[Way::Alone; 5].as_slice(), &[Way::Listing]].concat();
        assert_eq!(ways, each.repeat(2), "not at each name while the listing is on its way");
        let ways: Vec<Way> = ('m'..='z').map(|key| way(key, true)).collect();
        assert_eq!(ways, [Way::Alone; 14], "it was shown by then");
        assert_eq!(way('a', false), Way::Alone, "back at the beginning");
    }

    #[test]
    fn single_requests_cost_a_listing_at_most() {
        let names = Names::default();
        for _ in 0..ALONE_MAX {
            assert_eq!(names.way(&directory(1), "a", false), Way::Alone);
            names.asked_alone(&directory(1));
        }
        assert_eq!(names.way(&directory(1), "a", false), Way::Known);
        assert_eq!(names.way(&directory(2), "a", false), Way::Alone, "each directory for itself");
        names.listed(&directory(1));
        assert_eq!(names.way(&directory(1), "a", false), Way::Alone);
    }

    #[test]
    fn what_is_remembered_has_a_bound() {
        let names = Names::default();
        (0..2 * DIRECTORIES_MAX).for_each(|at| {
            names.way(&directory(at), "a", false);
        });
        assert!(names.lock().len() <= DIRECTORIES_MAX);
    }
}
