// SPDX-License-Identifier: Apache-2.0
//! Cache of listing pages. A page expires as soon as newer file metadata contradicts it.
//!
//! A client that lists a table's files and then reads them must not see two different states of the
//! table. So whenever a read, a stat or another listing returns a file's metadata, it is checked
//! against every page that covers the file's name.
//!
//! Locking: one lock guards the maps, and is held only for lookups and updates. The only lock
//! acquired while it is held is the cache's internal lock.

use std::{
    collections::{BTreeMap, HashSet},
    ops::Bound,
    sync::Arc,
};

use larder_core::{Key, MountName, Path, Timestamp};
use larder_meta::PathState;
use larder_protocol::wire::message::{ListEntry, ListPage, ListRequest, ListStart};
use parking_lot::Mutex;
use quick_cache::{Weighter, sync::Cache};

use super::{
    derived::{self, NestedPages},
    page::{CachedListing, ListingCoverage, ListingLookup},
};

/// Maximum total number of keys and prefixes in all cached pages.
const CACHED_ENTRIES_MAX: u64 = 200_000;

/// Maximum number of continuation tokens for which the last name of the preceding page is
/// remembered.
const ENDS_MAX: usize = 4_096;

/// The cache key of a listing page.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ListKey {
    /// The generation of the mount when the page was requested.
    pub(crate) generation: u64,
    pub(crate) request: ListRequest,
}

#[derive(Debug, Clone)]
struct EntryCountWeighter;

impl Weighter<ListKey, CachedListing> for EntryCountWeighter {
    fn weight(&self, _key: &ListKey, listed: &CachedListing) -> u64 {
        1 + (listed.page.entries.len() + listed.page.prefixes.len()) as u64
    }
}

/// Listing pages, cached by request.
#[derive(Debug)]
pub(crate) struct ListingCache {
    pages: Cache<ListKey, CachedListing, EntryCountWeighter>,
    /// The last name before each continuation token, by mount and token.
    ends: Cache<(MountName, Box<str>), Arc<str>>,
    by_prefix: Mutex<PagesByPrefix>,
}

/// Index for finding the pages that cover a name.
#[derive(Debug, Default)]
struct PagesByPrefix {
    /// Keys of cached pages (some possibly evicted), by mount and prefix.
    cached: BTreeMap<Vec<u8>, Vec<ListKey>>,
    count: usize,
}

impl ListingCache {
    pub(crate) fn new() -> Self {
        let pages = Cache::with_weighter(4_096, CACHED_ENTRIES_MAX, EntryCountWeighter);
        let ends = Cache::new(ENDS_MAX);
        Self { pages, ends, by_prefix: Mutex::default() }
    }

    /// Computes the range of names that a new listing page covers. If the position of its
    /// continuation token is not remembered, the range begins at the page's first name.
    fn coverage(&self, request: &ListRequest, page: &ListPage) -> ListingCoverage {
        let token = |token: &str| (request.mount.clone(), token.into());
        let end: Option<Arc<str>> =
            page.next.as_ref().map(|_| page.last().unwrap_or_default().into());
        if let (Some(next), Some(last)) = (&page.next, &end) {
            self.ends.insert(token(next), Arc::clone(last));
        }
        let after = match &request.start {
            ListStart::Beginning => Some("".into()),
            ListStart::After(name) => Some(name.as_str().into()),
            ListStart::Token(start) => self.ends.get(&token(start)),
        };
        let is_start_unknown = after.is_none();
        let after = after.unwrap_or_else(|| page.first().unwrap_or_default().into());
        ListingCoverage { after, end, is_start_unknown }
    }

    /// Wraps a page that was requested at the time `sent`.
    pub(crate) fn listing(
        &self,
        request: &ListRequest,
        page: Arc<ListPage>,
        sent: Timestamp,
    ) -> CachedListing {
        let coverage = self.coverage(request, &page);
        CachedListing {
            page,
            sent,
            received: sent,
            complete_at: sent,
            is_current: true,
            coverage,
            has_unlisted_markers: false,
        }
    }

    pub(crate) fn get(&self, key: &ListKey) -> Option<CachedListing> {
        self.pages.get(key).filter(|listed| listed.is_current)
    }

    pub(crate) fn insert(&self, key: ListKey, listed: CachedListing) {
        if listed.coverage.is_start_unknown {
            return;
        }
        let mut by_prefix = self.by_prefix.lock();
        let cached =
            by_prefix.cached.entry(index_key(&key.request.mount, &key.request.prefix)).or_default();
        if !cached.contains(&key) {
            // Nobody asks for the page of an earlier generation again.
            let replaced = cached
                .iter()
                .filter(|it| it.generation < key.generation && it.request == key.request);
            replaced.for_each(|it| _ = self.pages.remove(it));
            cached.push(key.clone());
            by_prefix.count += 1;
        }
        self.pages.insert(key, listed);
        // The cache does not report evictions, so prune the index periodically.
        if by_prefix.count > 2 * self.pages.len() + 64 {
            by_prefix.retain(|key| self.pages.contains_key(key));
        }
    }

    /// Returns the common prefixes of `page` that the cached page of `key` lacks, each with the
    /// time at which the cached page was received.
    pub(crate) fn new_prefixes<'a>(
        &self,
        key: &'a ListKey,
        page: &'a ListPage,
    ) -> impl Iterator<Item = (&'a str, Timestamp)> {
        let cached = self.pages.peek(key);
        page.prefixes.iter().filter_map(move |prefix| {
            let cached = cached.as_ref()?;
            let is_new = cached.lookup(&key.request, prefix) == ListingLookup::Absent;
            is_new.then_some((prefix.as_str(), cached.received))
        })
    }

    /// Renews the cached listings of the directories that a current, flat page shows unchanged.
    pub(crate) fn renew_directories(
        &self,
        ListKey { generation, request }: &ListKey,
        flat: &CachedListing,
    ) {
        let (Some(last), None) = (flat.page.last(), &request.delimiter) else { return };
        let first = request.prefix.as_str().max(&flat.coverage.after);
        if flat.coverage.is_start_unknown || first > last {
            return;
        }
        let by_prefix = self.by_prefix.lock();
        let mount = &request.mount;
        let within = by_prefix.cached.range(index_key(mount, first)..=index_key(mount, last));
        for key in within.flat_map(|(_, keys)| keys).filter(|key| key.generation == *generation) {
            if let Some(listed) = self.pages.peek(key)
                && listed.is_current
                && listed.sent < flat.sent
                && super::flat::confirms(flat, &key.request, &listed.page)
            {
                let CachedListing { sent, received, complete_at, .. } = *flat;
                self.pages
                    .insert(key.clone(), CachedListing { sent, received, complete_at, ..listed });
            }
        }
    }

    pub(crate) fn remove(&self, key: &ListKey) {
        self.pages.remove(key);
    }

    /// Returns whether a page may be served whose prefix is directly in `directory`.
    pub(crate) fn has_pages(&self, mount: &MountName, directory: &str) -> bool {
        let by_prefix = self.by_prefix.lock();
        let first = index_key(mount, directory);
        let mut from = first.clone();
        while let Some((prefix, keys)) = by_prefix.cached.range(from..).next()
            && let Some(rest) = prefix.strip_prefix(&*first)
        {
            from = match rest.iter().position(|byte| *byte == b'/') {
                // Skip the subdirectory: `0` follows the slash.
                Some(slash) => [&first, &rest[..slash], b"0"].concat(),
                None if keys
                    .iter()
                    .any(|it| self.pages.peek(it).is_some_and(|it| it.is_current)) =>
                {
                    return true;
                }
                None => [prefix, &b"\0"[..]].concat(),
            };
        }
        false
    }

    /// Expires the pages that contradict the `state` of `path`, which was requested at `sent`.
    /// Returns whether one of them may be newer.
    pub(crate) fn expire_contradicted(
        &self,
        path: &Path,
        state: &PathState,
        sent: Timestamp,
    ) -> bool {
        let name = path.key.as_str();
        let mut has_conflict = false;
        self.update_pages(path, |request, listed| {
            let differs = listed.conflicts_with(request, name, state.status());
            has_conflict |= differs && listed.received > sent;
            (differs && listed.is_current).then_some(CachedListing { is_current: false, ..listed })
        });
        has_conflict
    }

    /// Returns the keys of the `entries` that a cached page contradicts. A large directory has
    /// hundreds of cached pages, so this looks at each page once instead of once for each entry.
    pub(crate) fn contradicted<'a>(
        &self,
        mount: &MountName,
        entries: &'a [ListEntry],
    ) -> HashSet<&'a Key> {
        let mut found = HashSet::new();
        let names = entries.iter().map(|entry| entry.key.as_str());
        let Some((first, last)) = names.clone().min().zip(names.max()) else { return found };
        let by_prefix = self.by_prefix.lock();
        let from = index_key(mount, first);
        let to = index_key(mount, last);
        let above = by_prefix.prefixes_of(&from);
        let within = by_prefix.cached.range(from..=to).map(|(_, keys)| keys);
        for key in above.iter().map(|prefix| &by_prefix.cached[prefix]).chain(within).flatten() {
            let Some(listed) = self.pages.peek(key).filter(|it| it.coverage.may_cover(first, last))
            else {
                continue;
            };
            let below =
                entries.iter().filter(|it| it.key.as_str().starts_with(&key.request.prefix));
            let differs = |it: &&ListEntry| {
                listed.conflicts_with(&key.request, it.key.as_str(), Some(&it.status))
            };
            found.extend(below.filter(differs).map(|it| &it.key));
        }
        found
    }

    /// Handles a write to or removal of `path`. Pages that cover it are updated in place if the
    /// result of a change sent at some time is `known`, and expire otherwise. Returns whether one
    /// of them may be newer than that result.
    pub(crate) fn apply_change(&self, path: &Path, known: Option<(&PathState, Timestamp)>) -> bool {
        let name = path.key.as_str();
        let mut has_conflict = false;
        let mut nested = NestedPages::default();
        self.update_pages(path, |request, listed| {
            let conflicts = known.is_some_and(|(state, sent)| {
                listed.received > sent && listed.conflicts_with(request, name, state.status())
            });
            has_conflict |= conflicts;
            if !listed.is_current || listed.lookup(request, name) == ListingLookup::NotCovered {
                return None;
            }
            let known = known.filter(|_| !conflicts);
            let updated = known.and_then(|(state, _)| nested.update(&listed, request, name, state));
            updated.or(Some(CachedListing { is_current: false, ..listed }))
        });
        has_conflict
    }

    /// Returns when the latest page was received that shows no key below `directory`.
    pub(crate) fn last_seen_empty(&self, directory: &Path) -> Option<Timestamp> {
        let name = directory.key.as_str();
        let mut latest = None;
        self.update_pages(directory, |request, listed| {
            if listed.lacks_directory(request, name) {
                latest = latest.max(Some(listed.received));
            }
            None
        });
        latest
    }

    /// Returns the listing of a directory that has only its new `marker`, if the current listing of
    /// its `parent` lacks it, and no cached page of its own may be newer than that.
    pub(crate) fn of_new_directory(
        &self,
        parent: &ListKey,
        own: &ListKey,
        marker: ListEntry,
    ) -> Option<CachedListing> {
        let listed = derived::new_directory(&self.get(parent)?, &parent.request, marker)?;
        self.pages.peek(own).is_none_or(|it| it.received <= listed.sent).then_some(listed)
    }

    /// Replaces each page whose prefix `path` starts with by the result of `update`, if any. The
    /// longest prefix comes first.
    fn update_pages(
        &self,
        path: &Path,
        mut update: impl FnMut(&ListRequest, CachedListing) -> Option<CachedListing>,
    ) {
        let by_prefix = self.by_prefix.lock();
        for prefix in by_prefix.prefixes_of(&index_key(&path.mount, path.key.as_str())) {
            for key in &by_prefix.cached[&prefix] {
                if let Some(listed) = self.pages.peek(key).and_then(|it| update(&key.request, it)) {
                    self.pages.insert(key.clone(), listed);
                }
            }
        }
    }
}

impl PagesByPrefix {
    /// Returns the cached prefixes that `full` starts with, longest first.
    fn prefixes_of(&self, full: &[u8]) -> Vec<Vec<u8>> {
        let mut found = Vec::new();
        let mut end = Bound::Included(full);
        while let Some((prefix, _)) =
            self.cached.range::<[u8], _>((Bound::Unbounded, end)).next_back()
        {
            let shared = prefix.iter().zip(full).take_while(|(a, b)| a == b).count();
            // Continue the search from the first `shared` bytes of `full`. No longer prefix of
            // `full` remains, or this lookup would have returned it.
            end = Bound::Included(&full[..shared]);
            if shared == prefix.len() {
                found.push(prefix.clone());
                end = Bound::Excluded(&full[..shared]);
            }
        }
        found
    }

    fn retain(&mut self, is_kept: impl Fn(&ListKey) -> bool) {
        self.cached.retain(|_, keys| {
            keys.retain(&is_kept);
            !keys.is_empty()
        });
        self.count = self.cached.values().map(Vec::len).sum();
    }
}

/// Returns the index key for `prefix` in `mount`.
fn index_key(mount: &MountName, prefix: &str) -> Vec<u8> {
    [mount.as_str().as_bytes(), b"\0", prefix.as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use larder_core::{FileStatus, UnixMillis, Version};

    use super::*;

    fn status(version: &str) -> FileStatus {
        let version = Version::new(version);
        let modified = UnixMillis(0);
        FileStatus { length: 1, version, modified, attributes: None, execute_bits: 0 }
    }

    fn first_generation(request: ListRequest) -> ListKey {
        ListKey { generation: 0, request }
    }

    fn request(prefix: &str, delimiter: Option<&str>) -> ListRequest {
        ListRequest {
            mount: MountName::new("lake").expect("legal"),
            prefix: prefix.into(),
            delimiter: delimiter.map(str::to_owned),
            start: ListStart::Beginning,
            max: 1_000,
            current: false,
            now: false,
        }
    }

    fn listed(files: &[&str], prefixes: &[&str], after: &str, next: Option<&str>) -> CachedListing {
        let entry = |name: &&str| ListEntry {
            key: Key::new(name).expect("legal"),
            status: status("1"),
            storage_class: None,
        };
        let page = ListPage {
            entries: files.iter().map(entry).collect(),
            prefixes: prefixes.iter().map(|prefix| (*prefix).to_owned()).collect(),
            next: next.map(str::to_owned),
        };
        let sent = Timestamp(1);
        let received = Timestamp(3);
        let end = next.and(page.last()).map(Arc::from);
        let coverage = ListingCoverage { after: after.into(), end, is_start_unknown: false };
        CachedListing {
            page: page.into(),
            sent,
            received,
            complete_at: sent,
            is_current: true,
            coverage,
            has_unlisted_markers: false,
        }
    }

    fn change(listings: &ListingCache, name: &str, now: Option<FileStatus>) {
        let path = format!("/lake/{name}").parse().expect("a path");
        let state = now.map_or(PathState::Absent, PathState::Present);
        assert!(!listings.apply_change(&path, Some((&state, Timestamp(4)))));
    }

    #[test]
    fn a_page_replaces_that_of_an_earlier_generation() {
        let listings = ListingCache::new();
        for generation in [0, 2, 1] {
            listings.insert(
                ListKey { generation, request: request("", None) },
                listed(&["a"], &[], "", None),
            );
        }
        let is_cached = |generation| {
            listings.get(&ListKey { generation, request: request("", None) }).is_some()
        };
        assert_eq!([0, 2].map(is_cached), [false, true]);
    }

    #[test]
    fn page_coverage_survives_removals() {
        let listings = ListingCache::new();
        let flat = ListRequest { max: 3, ..request("", None) };
        let key = first_generation(flat.clone());
        let change = |name: &str, now| change(&listings, name, now);
        let keep = || listings.insert(key.clone(), listed(&["b", "c", "d"], &[], "", Some("next")));
        keep();
        ["c", "d"].iter().for_each(|name| change(name, None));
        change("d", Some(status("2")));
        change("e", Some(status("2")));
        let cached = listings.get(&key).expect("the page is still cached");
        let shown: Vec<_> = cached.page.entries.iter().map(|entry| entry.key.as_str()).collect();
        assert_eq!(shown, ["b", "d"], "later names belong to the next page");
        ["b", "d"].iter().for_each(|name| change(name, None));
        assert!(listings.get(&key).is_none(), "some clients stop at an empty intermediate page");
        keep();
        change("a", Some(status("2")));
        assert!(listings.get(&key).is_none(), "the page would exceed the requested size");
    }

    #[test]
    fn page_with_unknown_start_is_not_cached() {
        let listings = ListingCache::new();
        let first = listed(&["a", "c"], &[], "", Some("token")).page;
        let coverage = |start: &str| {
            let request =
                ListRequest { start: ListStart::Token(start.into()), ..request("", None) };
            let page = listed(&["f"], &[], "", None);
            let listed =
                CachedListing { coverage: listings.coverage(&request, &page.page), ..page };
            listings.insert(first_generation(request.clone()), listed);
            listings.get(&first_generation(request)).map(|listed| listed.coverage.after.to_string())
        };
        assert_eq!(coverage("token"), None);
        listings.coverage(&request("", None), &first);
        assert_eq!(coverage("token").as_deref(), Some("c"));
    }

    #[test]
    fn page_covers_names_between_its_bounds() {
        let flat = request("", None);
        let page = listed(&["b", "d"], &[], "a", Some("token"));
        assert_eq!(
            page.lookup(&flat, "a"),
            ListingLookup::NotCovered,
            "covered by the previous page"
        );
        assert_eq!(page.lookup(&flat, "b"), ListingLookup::File(&status("1")));
        assert_eq!(page.lookup(&flat, "c"), ListingLookup::Absent);
        assert_eq!(page.lookup(&flat, "e"), ListingLookup::NotCovered, "another page follows");
        let tree = request("t/", Some("/"));
        let page = listed(&["t/x"], &["t/d/"], "", None);
        assert_eq!(page.lookup(&tree, "t/d/any/thing"), ListingLookup::InPrefix("t/d/"));
        assert_eq!(page.lookup(&tree, "t/e/f"), ListingLookup::Absent);
        assert_eq!(page.lookup(&tree, "t/y"), ListingLookup::Absent);
    }

    #[test]
    fn local_change_updates_cached_pages() {
        let listings = ListingCache::new();
        let tree = request("t/", Some("/"));
        let key = first_generation(tree.clone());
        listings.insert(key.clone(), listed(&["t/b"], &["t/d/"], "", None));
        let change = |name: &str, now| change(&listings, name, now);
        change("t/a", Some(status("1")));
        change("t/b", Some(status("2")));
        change("t/d/any", Some(status("1")));
        let cached = listings.get(&key).expect("the page is still cached");
        let shown: Vec<_> = cached.page.entries.iter().map(|entry| entry.key.as_str()).collect();
        assert_eq!(shown, ["t/a", "t/b"]);
        assert_eq!(cached.lookup(&tree, "t/b"), ListingLookup::File(&status("2")));
        change("t/a", None);
        assert_eq!(
            listings.get(&key).expect("the page is still cached").lookup(&tree, "t/a"),
            ListingLookup::Absent
        );
        change("t/d/any", None);
        assert!(listings.get(&key).is_none(), "the common prefix may now be empty");
    }

    #[test]
    fn a_new_marker_adds_its_prefix_unless_it_hides_a_file() {
        let listings = ListingCache::new();
        let key = first_generation(request("t/", Some("/")));
        listings.insert(key.clone(), listed(&["t/b"], &["t/a/", "t/e/"], "", None));
        let directory = "/lake/t/d/".parse().expect("a path");
        assert_eq!(listings.last_seen_empty(&directory), Some(Timestamp(3)));
        change(&listings, "t/d/", Some(status("1")));
        let cached = listings.get(&key).expect("the page is still cached");
        assert_eq!(cached.page.prefixes, ["t/a/", "t/d/", "t/e/"]);
        assert_eq!(listings.last_seen_empty(&directory), None);
        change(&listings, "t/b/", Some(status("1")));
        assert!(listings.get(&key).is_none());
    }

    #[test]
    fn change_expires_a_page_that_lists_the_file_as_a_prefix() {
        for now in [Some(status("1")), None] {
            let listings = ListingCache::new();
            let key = first_generation(request("t/", Some("/")));
            listings.insert(key.clone(), listed(&[], &["t/a/"], "", None));
            change(&listings, "t/a", now);
            assert!(listings.get(&key).is_none());
        }
    }

    #[test]
    fn observation_invalidates_only_conflicting_pages() {
        let listings = ListingCache::new();
        let cached = [("", None), ("t/", None), ("t/", Some("/")), ("t/a", None), ("u/", None)];
        let keep = || {
            for (prefix, delimiter) in cached {
                let key = first_generation(request(prefix, delimiter));
                let files: Vec<&str> =
                    ["t/a", "u/b"].into_iter().filter(|file| file.starts_with(prefix)).collect();
                listings.insert(key, listed(&files, &[], "", None));
            }
        };
        let left = || {
            cached
                .map(|(prefix, by)| listings.get(&first_generation(request(prefix, by))).is_some())
        };
        let observe = |path: &str, fact| {
            listings.expire_contradicted(&path.parse().expect("a path"), &fact, Timestamp(4));
        };
        keep();
        observe("/lake/t/a", PathState::Present(status("1")));
        observe("/other/t/a", PathState::Absent);
        assert_eq!(left(), [true; 5]);
        observe("/lake/t/a", PathState::Present(status("2")));
        assert_eq!(left(), [false, false, false, false, true], "overwritten");
        keep();
        observe("/lake/t/a", PathState::Absent);
        assert_eq!(left(), [false, false, false, false, true], "deleted");
        keep();
        observe("/lake/t/b", PathState::Present(status("1")));
        assert_eq!(left(), [false, false, false, true, true], "new");
    }

    #[test]
    fn expired_page_still_conflicts_with_an_overlapping_request() {
        let listings = ListingCache::new();
        let path = "/lake/t/a".parse().expect("a path");
        listings.insert(first_generation(request("t/", None)), listed(&["t/a"], &[], "", None));
        let conflicts = |version, sent| {
            listings.expire_contradicted(
                &path,
                &PathState::Present(status(version)),
                Timestamp(sent),
            )
        };
        assert_eq!([conflicts("1", 2), conflicts("2", 4), conflicts("2", 2)], [false, false, true]);
    }

    #[test]
    fn evicted_pages_are_pruned_from_the_index() {
        let listings = ListingCache::new();
        for number in 0..300_000 {
            let key = first_generation(request(&format!("{number}/"), None));
            listings.insert(key, listed(&[], &[], "", None));
        }
        assert!(listings.by_prefix.lock().count <= 2 * listings.pages.len() + 1_025);
    }
}
