// SPDX-License-Identifier: Apache-2.0
//! Produces listings in byte order from a store that lists in tree order, as SeaweedFS does.
//!
//! Tree order compares path components, so `a/x` sorts before `a-b`; in byte order it sorts after.
//! The orders differ only between a directory `a/` and its *close siblings*: names that extend `a`
//! with a byte lower than `/`. `start-after` also uses tree order, so a client that assumes byte
//! order silently misses keys.
//!
//! Each sorted page is built from a page of the store's listing, with two corrections:
//! - If the page ends inside a directory `a/` that has close siblings, it is truncated before `a/`,
//!   because the siblings must come first.
//! - If the page starts at a close sibling of `a/`, the store has already passed `a/`, so that
//!   directory is listed separately.
//!
//! This costs a few requests per page, regardless of directory size, and is stateless: the
//! continuation token is the last key. The result is also correct for a store that lists in byte
//! order.

use std::{
    cmp::Ordering,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use larder_core::{Error, Result};

use crate::{ListEntry, ListPage, ListRequest, ListStart, capabilities::MissingCapability};

use super::{client::ServerKind, list::minio_token_name, store::S3Store};

/// Suffix that marks the continuation tokens that Larder generates. The rest of the token is a key,
/// as in the tokens of tree-ordered stores.
const TOKEN_SUFFIX: &str = "!larder-sorted";
/// Suffix of MinIO's continuation tokens.
pub(super) const MINIO_TAG: &str = "[minio_cache:v2,return:]";
/// Maximum number of store pages read for one sorted page, unless the sorted page is still empty.
const ROUNDS_MAX: usize = 8;
/// Minimum page size for probing the store's listing order. Smaller requests are treated as lookups
/// and trigger no probe.
const BULK_PAGE_MIN: u32 = 100;

/// A source of listing pages in the store's native order.
trait PageSource: Sync {
    fn page(&self, request: &ListRequest) -> impl Future<Output = Result<ListPage>> + Send;
}

/// A page source that meters the additional requests of one list call. The metering layer already
/// counts the first request.
struct MeteredPageSource<'a> {
    store: &'a S3Store,
    is_first: AtomicBool,
}

impl PageSource for MeteredPageSource<'_> {
    async fn page(&self, request: &ListRequest) -> Result<ListPage> {
        let page = Box::pin(self.store.list_native(request));
        match self.is_first.swap(false, Relaxed) {
            true => page.await,
            false => self.store.meter.count("list", page).await,
        }
    }
}

impl S3Store {
    /// Returns the next page in byte order, provided that the store lists in byte order or tree
    /// order.
    pub(super) async fn list_page(&self, request: &ListRequest) -> Result<ListPage> {
        let prefix = self.client.endpoint.prefix();
        let own_token = match &request.start {
            ListStart::Token(token) => token.strip_suffix(TOKEN_SUFFIX),
            _ => None,
        };
        let own_token = own_token.and_then(|name| name.strip_prefix(prefix));
        let resumed = own_token.map(|key| ListRequest { start: after(key), ..request.clone() });
        let request = resumed.as_ref().unwrap_or(request);
        let is_foreign = matches!(request.start, ListStart::Token(_));
        let can_sort = !is_foreign && matches!(request.delimiter.as_deref(), None | Some("" | "/"));
        let was_known =
            self.capabilities.is_missing(MissingCapability::FlatOrder) || resumed.is_some();
        let requests = &MeteredPageSource { store: self, is_first: AtomicBool::new(true) };
        if !(was_known && can_sort) {
            let mut page = requests.page(request).await?;
            let skip = self.minio_skip_request(request, &page);
            if let Some(again) = skip.or_else(|| self.minio_retry_request(request, &page)) {
                let other = requests.page(&again).await?;
                let count = |page: &ListPage| page.entries.len() + page.prefixes.len();
                if other.next.is_some() || count(&other) > count(&page) {
                    page = other;
                }
            }
            if was_known || !Box::pin(self.detect_tree_order(requests, request, &page)).await {
                return Ok(page);
            }
            self.capabilities.mark_missing(MissingCapability::FlatOrder);
            if is_foreign {
                return Err(Error::unsupported(
                    "detected that the store lists keys out of order; restart the listing",
                ));
            }
            if !can_sort {
                return Ok(page);
            }
        }
        let Some(page) = Box::pin(sorted_page(requests, request)).await? else {
            self.capabilities.mark_supported(MissingCapability::FlatOrder);
            return requests.page(request).await;
        };
        Ok(ListPage { next: page.next.map(|key| format!("{prefix}{key}{TOKEN_SUFFIX}")), ..page })
    }

    /// Returns a replacement for `request` if the store is MinIO and its final `page` may be
    /// missing keys.
    ///
    /// When a listing starts inside a directory `a/`, MinIO first walks siblings such as `a-b` and
    /// counts their keys against `max-keys`, so it can end the listing prematurely. The replacement
    /// request avoids that limit by appending to the start key the tag that MinIO uses in its own
    /// continuation tokens.
    fn minio_retry_request(&self, request: &ListRequest, page: &ListPage) -> Option<ListRequest> {
        let ListStart::After(key) = &request.start else { return None };
        let is_inside = key.strip_prefix(&request.prefix)?.contains('/');
        let is_suspect =
            is_inside && page.next.is_none() && self.client.server() == ServerKind::Minio;
        is_suspect
            .then(|| ListRequest { start: after(&[key, MINIO_TAG].concat()), ..request.clone() })
    }

    /// Returns a request that starts behind a common prefix, if MinIO has ended a listing of single
    /// keys there. It counts a directory with a marker twice against `max-keys`.
    fn minio_skip_request(&self, request: &ListRequest, page: &ListPage) -> Option<ListRequest> {
        let is_suspect = request.max <= 1
            && request.delimiter.as_deref() == Some("/")
            && *page == ListPage::default()
            && self.client.server() == ServerKind::Minio;
        let last = match &request.start {
            ListStart::Token(token) if is_suspect => {
                minio_token_name(token)?.strip_prefix(self.client.endpoint.prefix())?.to_owned()
            }
            ListStart::After(key) if is_suspect => key.clone(),
            _ => return None,
        };
        let directory = last.strip_suffix('/').filter(|it| it.starts_with(&request.prefix))?;
        Some(ListRequest { start: after(&(end_of(directory) + MINIO_TAG)), ..request.clone() })
    }

    /// Returns whether the store lists in tree order, judging by its `Server` header or by the
    /// order of `page`. If neither is conclusive and `page` is part of a longer listing, the order
    /// is probed with one extra request.
    async fn detect_tree_order(
        &self,
        requests: &MeteredPageSource<'_>,
        request: &ListRequest,
        page: &ListPage,
    ) -> bool {
        if self.is_amazon() || self.capabilities.supports(MissingCapability::FlatOrder).is_some() {
            return false;
        }
        let is_unsorted = !is_in_order(page, str::cmp);
        if self.client.server() == ServerKind::SeaweedFs || is_unsorted {
            return is_in_order(page, tree_order);
        }
        let is_partial = page.next.is_some() || request.start != ListStart::Beginning;
        if !is_partial || request.delimiter.is_some() || request.max < BULK_PAGE_MIN {
            return false;
        }
        // A failed probe is inconclusive and is repeated on the next page.
        let verdict = probe(requests, request.prefix.len(), page).await.ok().flatten();
        if verdict == Some(false) {
            self.capabilities.mark_supported(MissingCapability::FlatOrder);
        }
        verdict == Some(true)
    }
}

/// Returns whether the keys and the common prefixes of `page` are sorted by `order`.
fn is_in_order(page: &ListPage, order: fn(&str, &str) -> Ordering) -> bool {
    page.entries.is_sorted_by(|one, next| order(one.key.as_str(), next.key.as_str()).is_le())
        && page.prefixes.is_sorted_by(|one, next| order(one, next).is_le())
}

pub(super) fn tree_order(one: &str, other: &str) -> Ordering {
    one.split('/').cmp(other.split('/'))
}

/// Tests whether the store interprets `start-after` in tree order. The test lists from a name that
/// sorts before an existing key in one order and after it in the other. Returns `None` if no key of
/// `page` is suitable.
async fn probe(store: &impl PageSource, from: usize, page: &ListPage) -> Result<Option<bool>> {
    let witness = page.entries.iter().find_map(|entry| {
        let key = entry.key.as_str();
        let stem = stems(key, from).next()?;
        Some((stem, key[stem.len()..].starts_with('/')))
    });
    let Some((stem, is_directory)) = witness else { return Ok(None) };
    let start = format!("{stem}{}{}", if is_directory { '.' } else { '/' }, char::MAX);
    let first = first_key(store, stem, after(&start)).await?;
    let next = first.and_then(|key| key.as_bytes().get(stem.len()).copied());
    Ok(Some(if is_directory { next != Some(b'/') } else { next.is_some_and(|it| it < b'/') }))
}

/// A key with its entry, or a common prefix.
type Item = (String, Option<ListEntry>);

/// A complete run of listing items: none is missing up to the name `end`, or up to the end of the
/// listing if `end` is `None`.
struct ItemRange {
    items: Vec<Item>,
    end: Option<String>,
}

/// Returns a page in byte order, whose `next` is the key to resume after. Returns `None` if the
/// store's pages do not advance as expected for tree order.
async fn sorted_page(store: &impl PageSource, request: &ListRequest) -> Result<Option<ListPage>> {
    let prefix = request.prefix.as_str();
    let max = request.max.clamp(1, 1_000) as usize;
    let is_delimited = request.delimiter.as_deref() == Some("/");
    let mut start = match &request.start {
        ListStart::After(key) if key.starts_with(prefix) => key.clone(),
        ListStart::After(key) if key.as_str() > prefix => return Ok(Some(ListPage::default())),
        _ => String::new(),
    };
    let mut items = Vec::new();
    let mut rounds = 0;
    let next = loop {
        let listing = SortedListing { store, prefix, is_delimited, wanted: max - items.len() };
        start = listing.skip_rolled_up(start);
        let range = listing.complete_range(&start).await?;
        if range.end.as_ref().is_some_and(|end| *end <= start) {
            return Ok(None);
        }
        items.extend(range.items);
        rounds += 1;
        if items.len() > max {
            items.truncate(max);
            break items.last().map(|(name, _)| name.clone());
        }
        match range.end {
            Some(end) if items.is_empty() || (items.len() < max && rounds < ROUNDS_MAX) => {
                start = end;
            }
            end => break end,
        }
    };
    let mut page = ListPage { next, ..ListPage::default() };
    for (name, entry) in items {
        match entry {
            Some(entry) => page.entries.push(entry),
            None => page.prefixes.push(name),
        }
    }
    Ok(Some(page))
}

struct SortedListing<'a, P> {
    store: &'a P,
    prefix: &'a str,
    is_delimited: bool,
    wanted: usize,
}

impl<P: PageSource> SortedListing<'_, P> {
    /// Returns `start`, unless a delimited listing groups `start` under a common prefix. Then
    /// returns the position after that prefix.
    fn skip_rolled_up(&self, start: String) -> String {
        let slash = start.get(self.prefix.len()..).and_then(|rest| rest.find('/'));
        match slash.filter(|_| self.is_delimited) {
            Some(slash) => end_of(&start[..self.prefix.len() + slash]),
            None => start,
        }
    }

    /// Returns the items after `start` in byte order. This includes directories that precede
    /// `start` in tree order, which the store skips.
    async fn complete_range(&self, start: &str) -> Result<ItemRange> {
        let ItemRange { mut items, mut end } = self.fetch_range(start).await?;
        let whole = (!start.is_empty() && !start.ends_with(['/', char::MAX])).then_some(start);
        let mut passed: Vec<_> = stems(start, self.prefix.len()).chain(whole).collect();
        passed.retain(|stem| !start[stem.len()..].starts_with('/'));
        // Visit the skipped directories in byte order, which puts the longest name first.
        for stem in passed.into_iter().rev() {
            let directory = format!("{stem}/");
            if end.as_ref().is_some_and(|end| *end < directory) {
                break;
            }
            if self.is_delimited {
                if first_key(self.store, &directory, ListStart::Beginning).await?.is_some() {
                    items.push((directory, None));
                }
                continue;
            }
            let inside = SortedListing { prefix: &directory, ..*self }.fetch_range("").await?;
            items.extend(inside.items);
            end = end.into_iter().chain(inside.end).min();
        }
        items.retain(|(name, _)| {
            name.as_str() > start && end.as_ref().is_none_or(|end| name <= end)
        });
        items.sort_by(|(one, _), (other, _)| one.cmp(other));
        items.dedup_by(|(one, _), (other, _)| one == other);
        Ok(ItemRange { items, end })
    }

    /// Fetches one page from the store, and determines the last name up to which no item is missing
    /// in byte order.
    async fn fetch_range(&self, start: &str) -> Result<ItemRange> {
        let inside = format!("{}/", self.prefix);
        let after_directory = end_of(self.prefix);
        if self.prefix.is_empty() || !start.starts_with(&inside) || start == after_directory {
            return self.fetch_range_once(start).await;
        }
        // `start` is inside the directory `PREFIX/`. SeaweedFS then lists only that directory and
        // omits other names that begin with `PREFIX`, so list the directory on its own.
        let range = SortedListing { prefix: &inside, ..*self }.fetch_range_once(start).await?;
        Ok(ItemRange { end: range.end.or(Some(after_directory)), ..range })
    }

    async fn fetch_range_once(&self, start: &str) -> Result<ItemRange> {
        let directory = start.strip_suffix(char::MAX).and_then(|rest| rest.strip_suffix('/'));
        let request = ListRequest {
            prefix: self.prefix.to_owned(),
            delimiter: self.is_delimited.then(|| "/".to_owned()),
            start: match directory.filter(|it| it.len() >= self.prefix.len()) {
                // To skip a directory `a/` in byte order, the store must also skip siblings such as
                // `a-b`, which follow it in tree order.
                Some(directory) => after(&format!("{directory}.{}", char::MAX)),
                None if start.is_empty() => ListStart::Beginning,
                // After the listed directory itself, SeaweedFS returns no keys or wrong ones.
                None if start == self.prefix && start.ends_with('/') => ListStart::Beginning,
                None => after(start),
            },
            // Request two extra keys, because the store may return the start key again, and the
            // last item may be deferred to the next page.
            max: (self.wanted as u32 + 2).min(1_000),
        };
        let ListPage { entries, prefixes, next } = self.store.page(&request).await?;
        let entries = entries.into_iter().map(|entry| (entry.key.to_string(), Some(entry)));
        let items: Vec<Item> = entries.chain(prefixes.into_iter().map(|it| (it, None))).collect();
        let last = items.iter().map(|(name, _)| name).max_by(|one, other| tree_order(one, other));
        let end = match (next, last) {
            (None, _) => None,
            (Some(_), Some(last)) => Some(self.end_at(start, last).await?),
            (Some(_), None) => {
                return Err(Error::unavailable("the store returned only empty listing pages"));
            }
        };
        Ok(ItemRange { items, end })
    }

    /// Given a store page that covers `start` to `last` in tree order, returns the last name up to
    /// which no item is missing in byte order.
    async fn end_at(&self, start: &str, last: &str) -> Result<String> {
        let ancestors = |name| {
            let is_parent = move |stem: &&str| byte_after(name, stem) == Some(b'/');
            stems(name, self.prefix.len()).filter(is_parent)
        };
        if last <= start {
            // The page has left a directory `a/` and reached siblings such as `a-b`, which were
            // already listed. The range is therefore complete up to the end of `a/`.
            let left = ancestors(start).find(|stem| byte_after(last, stem) != Some(b'/'));
            return Ok(left.map_or_else(|| start.to_owned(), end_of));
        }
        for stem in ancestors(last).filter(|stem| byte_after(start, stem) != Some(b'/')) {
            if self.is_delimited && stem > start {
                return Ok(stem.to_owned());
            }
            let sibling = first_key(self.store, stem, after(stem)).await?;
            if sibling.and_then(|key| byte_after(&key, stem)).is_some_and(|it| it < b'/') {
                return Ok(stem.to_owned());
            }
        }
        Ok(last.to_owned())
    }
}

/// Returns the prefixes of `name` that are at least `from` bytes long and followed by `/` or a
/// lower byte. Each may be a directory.
fn stems(name: &str, from: usize) -> impl Iterator<Item = &str> {
    let cuts = name.bytes().enumerate().skip(from).filter(|(_, byte)| *byte <= b'/');
    cuts.map(|(at, _)| &name[..at]).filter(|stem| !stem.is_empty() && !stem.ends_with('/'))
}

/// Returns the byte that follows `stem` in `name`, if `name` starts with `stem`.
fn byte_after(name: &str, stem: &str) -> Option<u8> {
    name.strip_prefix(stem)?.bytes().next()
}

/// Returns a name that sorts after all keys in `directory`.
fn end_of(directory: &str) -> String {
    format!("{directory}/{}", char::MAX)
}

fn after(key: &str) -> ListStart {
    ListStart::After(key.to_owned())
}

async fn first_key(
    store: &impl PageSource,
    prefix: &str,
    start: ListStart,
) -> Result<Option<String>> {
    let request = ListRequest { prefix: prefix.to_owned(), delimiter: None, start, max: 1 };
    Ok(store.page(&request).await?.entries.first().map(|entry| entry.key.to_string()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use larder_core::{Key, Random, UnixMillis};

    use super::*;

    /// A model store that lists its keys in tree order or byte order.
    struct Model {
        keys: BTreeSet<String>,
        is_tree: bool,
    }

    impl Model {
        fn random(seed: u64, is_tree: bool) -> Self {
            let random = Random::seeded(seed);
            let names = ["a", "a-", "a-b", "a.b", "a b", "a0", "b", "b!", ".c", "a-b.c"];
            let key = |_| {
                let parts = (0..=random.next() % 3).map(|_| names[random.next() as usize % 10]);
                parts.collect::<Vec<_>>().join("/") + ["", "", "", "/"][random.next() as usize % 4]
            };
            Self { keys: (0..40).map(key).collect(), is_tree }
        }

        /// Keys and common prefixes of all pages, in the store's order.
        fn names(&self, request: &ListRequest) -> Vec<String> {
            let order = if self.is_tree { tree_order } else { str::cmp };
            let is_after = |key: &str| match &request.start {
                ListStart::After(start) => {
                    let is_inside = self.is_tree && byte_after(key, start) == Some(b'/');
                    order(key, start).is_gt() && !is_inside
                }
                _ => true,
            };
            let rolled_up = |key: &String| {
                let slash = key[request.prefix.len()..].find('/');
                let slash = slash.filter(|_| request.delimiter.is_some());
                slash.map_or(key.clone(), |at| key[..=request.prefix.len() + at].to_owned())
            };
            let keys = self.keys.iter().filter(|key| key.starts_with(&request.prefix));
            let mut names: Vec<_> = keys.filter(|key| is_after(key)).map(rolled_up).collect();
            names.sort_by(|one, other| order(one, other));
            names.dedup();
            names
        }
    }

    impl PageSource for Model {
        async fn page(&self, request: &ListRequest) -> Result<ListPage> {
            let names = self.names(request);
            let next = (names.len() > request.max as usize).then(String::new);
            let mut page = ListPage { next, ..ListPage::default() };
            for name in names.into_iter().take(request.max as usize) {
                if request.delimiter.is_some() && name[request.prefix.len()..].contains('/') {
                    page.prefixes.push(name);
                } else {
                    let status = crate::adapter::listing_status(0, "e", UnixMillis(0));
                    let key = Key::new(&name)?;
                    page.entries.push(ListEntry { key, status, storage_class: None });
                }
            }
            Ok(page)
        }
    }

    /// Collects all pages. Returns `None` if the store turns out not to list in tree order.
    async fn all(store: &Model, mut request: ListRequest) -> Option<Vec<String>> {
        let mut names = Vec::new();
        loop {
            let page = sorted_page(store, &request).await.expect("the model never fails")?;
            let mut listed = page.prefixes.clone();
            listed.extend(page.entries.iter().map(|entry| entry.key.to_string()));
            assert!(is_in_order(&page, str::cmp) && listed.len() <= request.max as usize);
            listed.sort();
            names.extend(listed);
            let Some(next) = page.next else { return Some(names) };
            request.start = after(&next);
        }
    }

    #[tokio::test]
    async fn pages_have_all_keys_in_byte_order() {
        for (seed, is_tree) in (0..40).map(|seed| (seed, seed % 4 > 0)) {
            let store = Model::random(seed, is_tree);
            let sorted = Model::random(seed, false);
            let middle = after(store.keys.iter().nth(seed as usize % 15).expect("enough keys"));
            for prefix in ["", "a", "a/", "a-"] {
                for (max, delimiter, start) in [
                    (1, None, ListStart::Beginning),
                    (3, None, ListStart::Beginning),
                    (2, None, middle.clone()),
                    (1_000, None, middle.clone()),
                    (1, Some("/".to_owned()), ListStart::Beginning),
                    (4, Some("/".to_owned()), ListStart::Beginning),
                ] {
                    let request = ListRequest { prefix: prefix.to_owned(), delimiter, start, max };
                    let listed = all(&store, request.clone()).await;
                    if is_tree || listed.is_some() {
                        assert_eq!(listed, Some(sorted.names(&request)), "{seed}: {request:?}");
                    }
                }
            }
        }
    }

    #[tokio::test]
    async fn probe_distinguishes_the_two_orders() {
        for (key, is_conclusive) in [("a/x", true), ("a.txt", true), ("plain", false)] {
            for is_tree in [false, true] {
                let store = Model { keys: [key.to_owned()].into(), is_tree };
                let request = ListRequest { max: 10, ..ListRequest::default() };
                let page = store.page(&request).await.expect("a page");
                let verdict = probe(&store, 0, &page).await.expect("the model never fails");
                assert_eq!(verdict, is_conclusive.then_some(is_tree), "{key}");
            }
        }
    }
}
