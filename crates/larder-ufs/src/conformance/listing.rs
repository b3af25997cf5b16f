// SPDX-License-Identifier: Apache-2.0
//! Checks listings against a model, combining prefixes, delimiters, start keys and page sizes on
//! one set of keys.

use std::collections::BTreeSet;

use crate::{ListRequest, ListStart};

use super::suite::{KeyHandling, Suite, equal, pattern};

/// Names whose byte order differs from the order of a directory walk.
const NAMES: [&str; 16] = [
    "list/a-b",
    "list/a/b",
    "list/a/c/d",
    "list/a/c/e",
    "list/a0",
    "list/b",
    "list/c/1",
    "list/c/2",
    "list/c/3",
    "list/c!",
    "list/c0/x",
    "list/d e/f+g",
    "list/d/e",
    "list/ü/ö",
    "list/z-z-z",
    "list/z-z/y",
];

/// Additional names for stores that accept any raw key.
const RAW: [&str; 5] = ["list/a", "list/a/", "list/a//b", "list/c//", "list//x"];

pub(super) async fn check(suite: &Suite) -> Result<(), String> {
    let mut names: BTreeSet<String> = NAMES.iter().map(|name| (*name).to_owned()).collect();
    if suite.capabilities.keys == KeyHandling::Raw {
        names.extend(RAW.iter().map(|name| (*name).to_owned()));
    }
    for name in &names {
        suite.put(name, &pattern(name.len(), 9)).await?;
    }
    listed_metadata(suite, &names).await?;
    for prefix in
        ["list/", "list/a", "list/a/", "list/c/", "list/d", "list/none", "list/c/1", "lis"]
    {
        for delimiter in suite.capabilities.delimiters.iter().copied().map(Some).chain([None]) {
            for max in [1, 2, 3, 1000] {
                pages(suite, &names, ListParams { prefix, delimiter, max }).await?;
            }
            for after in ["list/a", "list/a/", "list/a/c/d", "list/b", "list/c/2", "list/zzz", ""] {
                start_after(suite, &names, prefix, delimiter, after).await?;
            }
        }
    }
    token_reuse(suite, &names).await
}

/// Checks that the metadata in a listing matches `stat`.
async fn listed_metadata(suite: &Suite, names: &BTreeSet<String>) -> Result<(), String> {
    let params = ListParams { prefix: "list/", delimiter: None, max: 1000 };
    let page = list(suite, params, ListStart::Beginning).await?;
    equal("keys listed", page.entries.len(), names.len())?;
    for entry in page.entries {
        let actual = suite.store.stat(&entry.key).await.map_err(|error| error.to_string())?;
        let listed = (entry.status.length, entry.status.version, entry.status.modified);
        let what = format!("metadata of {} in the listing", entry.key);
        equal(what, listed, (actual.length, actual.version, actual.modified))?;
    }
    Ok(())
}

/// What the pages of one listing have in common.
#[derive(Debug, Clone, Copy)]
struct ListParams<'a> {
    prefix: &'a str,
    delimiter: Option<&'a str>,
    max: u32,
}

/// Checks a complete listing, fetched in pages of `max`.
async fn pages(
    suite: &Suite,
    names: &BTreeSet<String>,
    params: ListParams<'_>,
) -> Result<(), String> {
    let ListParams { prefix, delimiter, max } = params;
    let expected = model(names, prefix, delimiter, "");
    let mut found = Vec::new();
    let mut start = ListStart::Beginning;
    for _ in 0..=expected.len() + 1 {
        let page = list(suite, params, start).await?;
        let items = merged(suite, &page)?;
        if items.len() > max as usize {
            return Err(format!("list {params:?}: a page has {} items", items.len()));
        }
        found.extend(items);
        match page.next {
            Some(token) => start = ListStart::Token(token),
            None => return equal(format!("list {params:?}"), found, expected),
        }
    }
    Err(format!("list {params:?}: more pages than items"))
}

/// Checks a listing that starts after a key.
async fn start_after(
    suite: &Suite,
    names: &BTreeSet<String>,
    prefix: &str,
    delimiter: Option<&str>,
    after: &str,
) -> Result<(), String> {
    let mut expected = model(names, prefix, delimiter, after);
    let key = format!("{}{after}", suite.prefix);
    let page =
        list(suite, ListParams { prefix, delimiter, max: 1000 }, ListStart::After(key)).await?;
    let what = format!("list {prefix:?} by {delimiter:?} after {after:?}");
    let mut found = merged(suite, &page)?;
    // Ignore the common prefix that contains the start key: some stores return it and others do
    // not, and both are valid.
    found.retain(|name| !after.starts_with(name.as_str()));
    expected.retain(|name| !after.starts_with(name.as_str()));
    equal(what, found, expected)
}

/// Checks that a continuation token can be reused.
async fn token_reuse(suite: &Suite, names: &BTreeSet<String>) -> Result<(), String> {
    let params = ListParams { prefix: "list/", delimiter: Some("/"), max: 2 };
    let expected = model(names, params.prefix, params.delimiter, "");
    let first = list(suite, params, ListStart::Beginning).await?;
    let token = first.next.ok_or("a listing in pages of 2 ended early")?;
    for _ in 0..2 {
        let page = list(suite, params, ListStart::Token(token.clone())).await?;
        equal("a page requested twice", merged(suite, &page)?, expected[2..4].to_vec())?;
    }
    Ok(())
}

async fn list(
    suite: &Suite,
    ListParams { prefix, delimiter, max }: ListParams<'_>,
    start: ListStart,
) -> Result<crate::ListPage, String> {
    let prefix = format!("{}{prefix}", suite.prefix);
    let delimiter = delimiter.map(str::to_owned);
    let request = ListRequest { prefix, delimiter, start, max };
    suite.store.list(&request).await.map_err(|error| format!("list {request:?}: {error}"))
}

/// Merges the keys and prefixes of a page into one sorted list, relative to the suite's prefix.
fn merged(suite: &Suite, page: &crate::ListPage) -> Result<Vec<String>, String> {
    let keys: Vec<&str> = page.entries.iter().map(|entry| entry.key.as_str()).collect();
    let prefixes: Vec<&str> = page.prefixes.iter().map(String::as_str).collect();
    for names in [&keys, &prefixes] {
        if !names.is_sorted_by(|a, b| a < b) {
            return Err(format!("a page is not in byte order: {names:?}"));
        }
    }
    let mut all: Vec<String> = Vec::new();
    for name in keys.into_iter().chain(prefixes) {
        let relative = name.strip_prefix(suite.prefix.as_str());
        all.push(relative.ok_or_else(|| format!("{name:?} is outside of the prefix"))?.to_owned());
    }
    all.sort();
    Ok(all)
}

/// Returns the listing that S3 would give for these names.
fn model(
    names: &BTreeSet<String>,
    prefix: &str,
    delimiter: Option<&str>,
    after: &str,
) -> Vec<String> {
    let matching = names.iter().filter(|name| name.starts_with(prefix) && name.as_str() > after);
    let items: BTreeSet<String> = matching
        .map(|name| {
            let cut = delimiter.and_then(|delimiter| {
                let at = name[prefix.len()..].find(delimiter)?;
                Some(prefix.len() + at + delimiter.len())
            });
            name[..cut.unwrap_or(name.len())].to_owned()
        })
        .collect();
    items.into_iter().collect()
}
