// SPDX-License-Identifier: Apache-2.0
//! A plain LRU cache of pages for the whole cluster, with the same freshness as Larder. It costs no
//! overhead, fetches only what is read, and revalidates each file by itself.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use larder_core::{ByteRange, Freshness, PAGE_SIZE, Version, page};

/// A page of one version of a file. The store never repeats a version.
type Page = (Version, u32);

#[derive(Debug)]
pub(super) struct Lru {
    capacity: u64,
    used: u64,
    freshness: Freshness,
    pages: HashMap<Page, CachedPage>,
    by_use: BTreeMap<u64, Page>,
    uses: u64,
    checked: HashMap<Version, Duration>,
}

/// What the cache knows of a page that it holds.
#[derive(Debug)]
struct CachedPage {
    bytes: u64,
    /// The number of the page's last use.
    last_use: u64,
}

impl Lru {
    pub(super) fn new(capacity: u64, freshness: Freshness) -> Self {
        let (used, pages, by_use, uses, checked) = Default::default();
        Self { capacity, used, freshness, pages, by_use, uses, checked }
    }

    /// Reads or writes a range of a file. Returns whether a read takes a request to the store.
    pub(super) fn access(
        &mut self,
        version: &Version,
        length: u64,
        range: ByteRange,
        now: Duration,
    ) -> bool {
        let mut needs_request = self
            .checked
            .get(version)
            .is_none_or(|at| !self.freshness.allows(now.saturating_sub(*at)));
        for index in page::pages_of(range) {
            let page = (version.clone(), index);
            let bytes = PAGE_SIZE.min(length - u64::from(index) * PAGE_SIZE);
            self.uses += 1;
            match self.pages.insert(page.clone(), CachedPage { bytes, last_use: self.uses }) {
                Some(known) => _ = self.by_use.remove(&known.last_use),
                None => (self.used, needs_request) = (self.used + bytes, true),
            }
            self.by_use.insert(self.uses, page);
        }
        while self.used > self.capacity {
            let (_, oldest) = self.by_use.pop_first().expect("a full cache has pages");
            self.used -= self.pages.remove(&oldest).expect("each use has its page").bytes;
        }
        if needs_request {
            self.checked.insert(version.clone(), now);
        }
        needs_request
    }
}
