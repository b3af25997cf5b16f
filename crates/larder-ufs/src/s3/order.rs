// SPDX-License-Identifier: Apache-2.0
//! Listings in byte order from a store that lists in tree order, as SeaweedFS does.
//!
//! Tree order compares path components, so `a/x` comes before `a-b`; in byte order it comes after.
//! The two differ only between a directory `a/` and its *close siblings*: names that continue `a`
//! with a byte below the slash. `start-after` counts in tree order too, so a client that assumes
//! byte order skips keys without an error.
//!
//! A sorted page is one page of the store, corrected in two ways:
//! - If it ends inside a directory with close siblings, it is cut before that directory.
//! - If it starts at a close sibling, the store has passed the directory; that is listed apart.
//!
//! This costs a few requests for each page, whatever the size of a directory, and keeps no state:
//! a token is the last key. The result is right for a store in byte order too.

use std::{
    cmp::Ordering,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use larder_core::{Error, Result};

use crate::{ListEntry, ListPage, ListRequest, ListStart, abilities::Lack};

use super::{client::Server, store::S3Store};

/// Ends our tokens. Such a store's own token is a key, so a node of an earlier release that hands
/// one of ours to the store goes on at about the same place.
const TOKEN_END: &str = "!larder-sorted";
/// Ends the continuation tokens of MinIO.
const MINIO_TAG: &str = "[minio_cache:v2,return:]";
/// Pages of the store for one of ours, unless that is still empty.
const ROUNDS_MAX: usize = 8;
/// Pages that are asked for with fewer keys are look-ups, which do not probe the order.
const BULK_PAGE_MIN: u32 = 100;

/// One page at a time of a store, in its own order.
trait Pages: Sync {
    fn page(&self, request: &ListRequest) -> impl Future<Output = Result<ListPage>> + Send;
}

/// The requests of one call, of which the layer above counts the first.
struct Requests<'a> {
    store: &'a S3Store,
    is_first: AtomicBool,
}

impl Pages for Requests<'_> {
    async fn page(&self, request: &ListRequest) -> Result<ListPage> {
        let page = Box::pin(self.store.list_as_stored(request));
        match self.is_first.swap(false, Relaxed) {
            true => page.await,
            false => self.store.meter.count("list", page).await,
        }
    }
}

impl S3Store {
    /// The next page in byte order, as far as the store's order is one of the two that are known.
    pub(super) async fn list_page(&self, request: &ListRequest) -> Result<ListPage> {
        let prefix = self.client.endpoint.prefix();
        let own_token = match &request.start {
            ListStart::Token(token) => token.strip_suffix(TOKEN_END),
            _ => None,
        };
        let own_token = own_token.and_then(|name| name.strip_prefix(prefix));
        let resumed = own_token.map(|key| ListRequest { start: after(key), ..request.clone() });
        let request = resumed.as_ref().unwrap_or(request);
        let is_foreign = matches!(request.start, ListStart::Token(_));
        let can_sort = !is_foreign && matches!(request.delimiter.as_deref(), None | Some("" | "/"));
        let was_known = self.abilities.lacks(Lack::FlatOrder) || resumed.is_some();
        let requests = &Requests { store: self, is_first: AtomicBool::new(true) };
        if !(was_known && can_sort) {
            let mut page = requests.page(request).await?;
            if let Some(again) = self.without_limit(request, &page) {
                let other = requests.page(&again).await?;
                let count = |page: &ListPage| page.entries.len() + page.prefixes.len();
                if other.next.is_some() || count(&other) > count(&page) {
                    page = other;
                }
            }
            if was_known || !Box::pin(self.shows_tree_order(requests, request, &page)).await {
                return Ok(page);
            }
            self.abilities.learn(Lack::FlatOrder);
            if is_foreign {
                return Err(Error::unsupported(
                    "the store turned out to list keys out of order; start the listing again",
                ));
            }
            if !can_sort {
                return Ok(page);
            }
        }
        let Some(page) = Box::pin(sorted_page(requests, request)).await? else {
            self.abilities.confirm(Lack::FlatOrder);
            return requests.page(request).await;
        };
        Ok(ListPage { next: page.next.map(|key| format!("{prefix}{key}{TOKEN_END}")), ..page })
    }

    /// A second request where MinIO's last page may lack keys. For a start inside a directory it
    /// walks the close siblings first and counts their keys against `max-keys`, so it may end the
    /// listing before it has begun. It has no such limit after the tag that its own tokens carry.
    fn without_limit(&self, request: &ListRequest, page: &ListPage) -> Option<ListRequest> {
        let ListStart::After(key) = &request.start else { return None };
        let is_inside = key.strip_prefix(&request.prefix)?.contains('/');
        let is_suspect = is_inside && page.next.is_none() && self.client.server() == Server::Minio;
        is_suspect
            .then(|| ListRequest { start: after(&[key, MINIO_TAG].concat()), ..request.clone() })
    }

    /// Whether the store lists in tree order: by its name, by `page`, or by one more listing where
    /// `page` is a part of a longer one and might lack keys.
    async fn shows_tree_order(
        &self,
        requests: &Requests<'_>,
        request: &ListRequest,
        page: &ListPage,
    ) -> bool {
        if self.is_amazon() || self.abilities.verdict(Lack::FlatOrder).is_some() {
            return false;
        }
        let is_unsorted = !is_in_order(page, str::cmp);
        if self.client.server() == Server::SeaweedFs || is_unsorted {
            return is_in_order(page, tree_order);
        }
        let is_partial = page.next.is_some() || request.start != ListStart::Beginning;
        if !is_partial || request.delimiter.is_some() || request.max < BULK_PAGE_MIN {
            return false;
        }
        // A failure decides nothing, and the next page asks again.
        let verdict = probe(requests, request.prefix.len(), page).await.ok().flatten();
        if verdict == Some(false) {
            self.abilities.confirm(Lack::FlatOrder);
        }
        verdict == Some(true)
    }
}

/// Whether the keys and the common prefixes of `page` are in this order.
fn is_in_order(page: &ListPage, order: fn(&str, &str) -> Ordering) -> bool {
    page.entries.is_sorted_by(|one, next| order(one.key.as_str(), next.key.as_str()).is_le())
        && page.prefixes.is_sorted_by(|one, next| order(one, next).is_le())
}

pub(super) fn tree_order(one: &str, other: &str) -> Ordering {
    one.split('/').cmp(other.split('/'))
}

/// Whether the store starts listings in tree order; `None`: no key of `page` can show it. Asks for
/// what follows a name that the two orders put on different sides of a key that exists.
async fn probe(store: &impl Pages, from: usize, page: &ListPage) -> Result<Option<bool>> {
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

/// All items after some start, up to `end`; without one, up to the end of the listing.
struct Stretch {
    items: Vec<Item>,
    end: Option<String>,
}

/// A page in byte order whose `next` is the key to go on after; `None`: the store does not move on
/// as one in tree order would.
async fn sorted_page(store: &impl Pages, request: &ListRequest) -> Result<Option<ListPage>> {
    let (prefix, max) = (request.prefix.as_str(), request.max.clamp(1, 1_000) as usize);
    let is_delimited = request.delimiter.as_deref() == Some("/");
    let mut start = match &request.start {
        ListStart::After(key) if key.starts_with(prefix) => key.clone(),
        ListStart::After(key) if key.as_str() > prefix => return Ok(Some(ListPage::default())),
        _ => String::new(),
    };
    let (mut items, mut rounds) = (Vec::new(), 0);
    let next = loop {
        let listing = Listing { store, prefix, is_delimited, wanted: max - items.len() };
        start = listing.skip_rolled_up(start);
        let stretch = listing.complete_stretch(&start).await?;
        if stretch.end.as_ref().is_some_and(|end| *end <= start) {
            return Ok(None);
        }
        items.extend(stretch.items);
        rounds += 1;
        if items.len() > max {
            items.truncate(max);
            break items.last().map(|(name, _)| name.clone());
        }
        match stretch.end {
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

struct Listing<'a, P> {
    store: &'a P,
    prefix: &'a str,
    is_delimited: bool,
    wanted: usize,
}

impl<P: Pages> Listing<'_, P> {
    /// A start within a common prefix is one after all of it.
    fn skip_rolled_up(&self, start: String) -> String {
        let slash = start.get(self.prefix.len()..).and_then(|rest| rest.find('/'));
        match slash.filter(|_| self.is_delimited) {
            Some(slash) => end_of(&start[..self.prefix.len() + slash]),
            None => start,
        }
    }

    /// The items after `start`, with the directories that the store lists before it.
    async fn complete_stretch(&self, start: &str) -> Result<Stretch> {
        let Stretch { mut items, mut end } = self.stretch(start).await?;
        let whole = (!start.is_empty() && !start.ends_with(['/', char::MAX])).then_some(start);
        let mut passed: Vec<_> = stems(start, self.prefix.len()).chain(whole).collect();
        passed.retain(|stem| !start[stem.len()..].starts_with('/'));
        // The longest stem has the first directory.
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
            let inside = Listing { prefix: &directory, ..*self }.stretch("").await?;
            items.extend(inside.items);
            end = end.into_iter().chain(inside.end).min();
        }
        items.retain(|(name, _)| {
            name.as_str() > start && end.as_ref().is_none_or(|end| name <= end)
        });
        items.sort_by(|one, other| one.0.cmp(&other.0));
        items.dedup_by(|one, other| one.0 == other.0);
        Ok(Stretch { items, end })
    }

    /// One page of the store, and how far no later page has anything to add.
    async fn stretch(&self, start: &str) -> Result<Stretch> {
        let (inside, behind) = (format!("{}/", self.prefix), end_of(self.prefix));
        if self.prefix.is_empty() || !start.starts_with(&inside) || start == behind {
            return self.stretch_as_asked(start).await;
        }
        // From there SeaweedFS lists only the directory, and not the other names with the prefix.
        let stretch = Listing { prefix: &inside, ..*self }.stretch_as_asked(start).await?;
        Ok(Stretch { end: stretch.end.or(Some(behind)), ..stretch })
    }

    async fn stretch_as_asked(&self, start: &str) -> Result<Stretch> {
        let directory = start.strip_suffix(char::MAX).and_then(|rest| rest.strip_suffix('/'));
        let request = ListRequest {
            prefix: self.prefix.to_owned(),
            delimiter: self.is_delimited.then(|| "/".to_owned()),
            start: match directory.filter(|it| it.len() >= self.prefix.len()) {
                // After a directory in byte order is after its close siblings in tree order.
                Some(directory) => after(&format!("{directory}.{}", char::MAX)),
                None if start.is_empty() => ListStart::Beginning,
                None => after(start),
            },
            // The start may be listed again, and the last item may have to wait.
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
                return Err(Error::unavailable("the store lists only empty pages"));
            }
        };
        Ok(Stretch { items, end })
    }

    /// Up to which name a page is complete that went from `start` to `last`.
    async fn end_at(&self, start: &str, last: &str) -> Result<String> {
        let ancestors = |name| {
            let is_parent = move |stem: &&str| name_follows(name, stem) == Some(b'/');
            stems(name, self.prefix.len()).filter(is_parent)
        };
        if last <= start {
            // The store has left a directory and reached its close siblings, which are done.
            let left = ancestors(start).find(|stem| name_follows(last, stem) != Some(b'/'));
            return Ok(left.map_or_else(|| start.to_owned(), end_of));
        }
        for stem in ancestors(last).filter(|stem| name_follows(start, stem) != Some(b'/')) {
            if self.is_delimited && stem > start {
                return Ok(stem.to_owned());
            }
            let sibling = first_key(self.store, stem, after(stem)).await?;
            if sibling.and_then(|key| name_follows(&key, stem)).is_some_and(|it| it < b'/') {
                return Ok(stem.to_owned());
            }
        }
        Ok(last.to_owned())
    }
}

/// The beginnings of `name`, of `from` bytes or more, that a slash or a lower byte follows. Each
/// may name a directory.
fn stems(name: &str, from: usize) -> impl Iterator<Item = &str> {
    let cuts = name.bytes().enumerate().skip(from).filter(|(_, byte)| *byte <= b'/');
    cuts.map(|(at, _)| &name[..at]).filter(|stem| !stem.is_empty() && !stem.ends_with('/'))
}

/// The byte of `name` after `stem`, if it begins so.
fn name_follows(name: &str, stem: &str) -> Option<u8> {
    name.strip_prefix(stem)?.bytes().next()
}

/// A name after all keys in `directory`.
fn end_of(directory: &str) -> String {
    format!("{directory}/{}", char::MAX)
}

fn after(key: &str) -> ListStart {
    ListStart::After(key.to_owned())
}

async fn first_key(store: &impl Pages, prefix: &str, start: ListStart) -> Result<Option<String>> {
    let request = ListRequest { prefix: prefix.to_owned(), delimiter: None, start, max: 1 };
    Ok(store.page(&request).await?.entries.first().map(|entry| entry.key.to_string()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use larder_core::{Key, Random, UnixMillis};

    use super::*;

    /// Keys that are listed in `order`.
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
                    let is_inside = self.is_tree && name_follows(key, start) == Some(b'/');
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

    impl Pages for Model {
        async fn page(&self, request: &ListRequest) -> Result<ListPage> {
            let (names, mut page) = (self.names(request), ListPage::default());
            page.next = (names.len() > request.max as usize).then(String::new);
            for name in names.into_iter().take(request.max as usize) {
                if request.delimiter.is_some() && name[request.prefix.len()..].contains('/') {
                    page.prefixes.push(name);
                } else {
                    let status = crate::adapter::listed(0, "e", UnixMillis(0));
                    let key = Key::new(&name)?;
                    page.entries.push(ListEntry { key, status, storage_class: None });
                }
            }
            Ok(page)
        }
    }

    /// All pages; `None` where the store is found not to be in tree order.
    async fn all(store: &Model, mut request: ListRequest) -> Option<Vec<String>> {
        let mut names = Vec::new();
        loop {
            let page = sorted_page(store, &request).await.expect("the model answers")?;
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
            let (store, sorted) = (Model::random(seed, is_tree), Model::random(seed, false));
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
    async fn one_listing_tells_the_two_orders_apart() {
        for (key, is_telling) in [("a/x", true), ("a.txt", true), ("plain", false)] {
            for is_tree in [false, true] {
                let store = Model { keys: [key.to_owned()].into(), is_tree };
                let request = ListRequest { max: 10, ..ListRequest::default() };
                let page = store.page(&request).await.expect("a page");
                let verdict = probe(&store, 0, &page).await.expect("the model answers");
                assert_eq!(verdict, is_telling.then_some(is_tree), "{key}");
            }
        }
    }
}
