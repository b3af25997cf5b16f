// SPDX-License-Identifier: Apache-2.0
//! Fuzzing harness for listings: the S3, Azure, Google and Hugging Face parsers, and the directory
//! walker for hierarchical stores.

#[cfg(test)]
#[path = "../../../fuzz/corpus.rs"]
mod corpus;

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicUsize, Ordering},
};

use futures::FutureExt;
use larder_async_trait::async_trait;
use larder_core::{Error, FileStatus, Result};
use larder_xml::Element;

use crate::{
    ListPage, ListRequest, ListStart, ReadOutcome, UnderStorage,
    adapter::{
        Adapter, AdapterPage, DirectorySource, PrefixedStore, Walker, has_dot_segment, rest,
    },
    azure, google,
    http::RangeRead,
    hub::records::Commit,
    s3,
    skipped::SkippedNames,
};

/// The prefix of the mount in its store.
const MOUNT: &str = "p/";

/// Fuzzes one listing and returns whether it had any entries. The first line of `input` names the
/// kind of store and the rest is its response (one page per line for Azure and Google).
pub fn listing(input: &[u8]) -> bool {
    let Some(end) = input.iter().position(|byte| *byte == b'\n') else { return false };
    let rest = &input[end + 1..];
    match &input[..end] {
        b"s3" => s3_page(rest),
        b"azure" => mount_page(rest, |page, _| azure::parse_page(page).map(|(page, _)| page)),
        b"google" => mount_page(rest, |page, max| {
            serde_json::from_slice::<google::GoogleListing>(page)
                .map_err(rest::invalid_response)?
                .page(max)
        }),
        b"hub" => hub_tree(rest),
        b"names" => str::from_utf8(rest).is_ok_and(names),
        _ => false,
    }
}

/// Checks that every key under the mount prefix in an S3 listing document is either in the parsed
/// page or reported as skipped.
fn s3_page(document: &[u8]) -> bool {
    let skipped = SkippedNames::default();
    let request = s3::ListContext { mount_prefix: MOUNT, prefix: MOUNT, skipped: &skipped };
    let Ok(page) = s3::parse_page(document, &request) else { return false };
    assert!(page.entries.iter().all(|it| !it.key.is_root() && it.key.version_id().is_none()));
    assert!(page.next.as_ref().is_none_or(|token| !token.is_empty()));
    if let Ok(root) = Element::parse(document) {
        let is_encoded = root.text("EncodingType").is_some_and(|it| it.eq_ignore_ascii_case("url"));
        let keys = root.all("Contents").filter_map(|it| it.bytes("Key"));
        let keys = keys.map(|key| {
            let spaced = key.iter().map(|&byte| if byte == b'+' { b' ' } else { byte });
            match is_encoded {
                true => percent_encoding::percent_decode(&Vec::from_iter(spaced)).collect(),
                false => key.to_vec(),
            }
        });
        let mut keys = keys.filter(|key: &Vec<u8>| key != MOUNT.as_bytes());
        let is_complete = keys.clone().count() == page.entries.len();
        assert!(is_complete || !skipped.report().is_empty(), "a key was dropped silently");
        for entry in &page.entries {
            let key = [MOUNT, entry.key.as_str()].concat();
            assert!(keys.any(|it| it == key.as_bytes()), "the document has no {key:?}");
        }
    }
    !page.entries.is_empty()
}

/// A fake store whose listing never ends: it returns the same pages in a cycle.
struct CyclicStore {
    pages: Vec<Vec<u8>>,
    parse: fn(&[u8], u32) -> Result<AdapterPage>,
    requests: AtomicUsize,
}

#[async_trait]
impl Adapter for CyclicStore {
    async fn stat(&self, _: &str) -> Result<FileStatus> {
        Err(Error::unsupported("this store only supports listing"))
    }

    async fn read(&self, _: &str, _: RangeRead<'_>) -> Result<ReadOutcome> {
        Err(Error::unsupported("this store only supports listing"))
    }

    async fn list(&self, request: &ListRequest) -> Result<AdapterPage> {
        let nth = self.requests.fetch_add(1, Ordering::Relaxed);
        assert!(nth <= 2 * self.pages.len(), "the listing does not terminate");
        (self.parse)(&self.pages[nth % self.pages.len()], request.max)
    }
}

/// Checks that listing a mount's first page terminates, is sorted, and yields no name that escapes
/// the mount.
fn mount_page(pages: &[u8], parse: fn(&[u8], u32) -> Result<AdapterPage>) -> bool {
    let pages = pages.trim_ascii_end().split(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
    let adapter = std::sync::Arc::new(CyclicStore { pages, parse, requests: AtomicUsize::new(0) });
    let prefix = MOUNT.to_owned();
    let skipped = SkippedNames::default();
    let mount = PrefixedStore { adapter, prefix, uri: String::new(), skipped };
    let request = ListRequest { max: 3, ..ListRequest::default() };
    let Ok(ListPage { entries, prefixes, .. }) = complete(mount.list(&request)) else {
        return false;
    };
    let keys = entries.iter().map(|entry| entry.key.as_str());
    assert!(keys.clone().is_sorted() && prefixes.is_sorted());
    let mut names = keys.chain(prefixes.iter().map(String::as_str));
    assert!(names.all(|name| !name.is_empty() && !name.contains('\0') && !has_dot_segment(name)));
    !entries.is_empty()
}

/// Checks that walking a repository tree terminates for any response from the hub.
fn hub_tree(document: &[u8]) -> bool {
    let Ok(mut commit) = serde_json::from_slice::<Commit>(document) else { return false };
    commit.tree.sort_by(|one, other| one.path.cmp(&other.path));
    walk(&commit, Some("/"), commit.tree.len());
    !walk(&commit, None, commit.tree.len()).is_empty()
}

/// Checks that walking a file tree (one path per line) gives the same listing as S3.
fn names(text: &str) -> bool {
    // Exclude names that end with U+10FFFF, because in a start key that suffix means "after all
    // keys with this prefix".
    let is_file = |name: &&str| !name.is_empty() && !name.ends_with(['/', char::MAX]);
    let names: BTreeSet<String> = text.lines().filter(is_file).map(str::to_owned).collect();
    assert!(walk(&names, None, names.len()).iter().eq(&names));
    let top: BTreeSet<_> = names.iter().filter_map(|it| it.split_inclusive('/').next()).collect();
    assert!(walk(&names, Some("/"), names.len()).iter().eq(top));
    !names.is_empty()
}

/// Lists an entire store, two names per page.
fn walk(store: &impl DirectorySource, delimiter: Option<&str>, names_max: usize) -> Vec<String> {
    let delimiter = delimiter.map(str::to_owned);
    let mut request = ListRequest { delimiter, max: 2, ..ListRequest::default() };
    let walker = Walker::default();
    let mut names = Vec::new();
    loop {
        let page =
            complete(walker.page(store, &request)).expect("the walker accepts its own token");
        names.extend(page.items.into_iter().map(|(name, _)| name));
        assert!(names.len() <= names_max, "the listing does not terminate: {names:?}");
        let Some(token) = page.next else { return names };
        request.start = ListStart::Token(token);
    }
}

fn complete<T>(work: impl Future<Output = T>) -> T {
    work.now_or_never().expect("an in-memory store never blocks")
}

#[test]
fn the_corpus_passes() {
    corpus::replay("listing", listing);
}
