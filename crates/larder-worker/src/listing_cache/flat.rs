// SPDX-License-Identifier: Apache-2.0
//! Decides whether a page of a flat listing confirms the listing of a directory within it.
//!
//! A writable mount lists each directory on a path for its time. In a tree of many small
//! directories, one flat page then saves a hundred such listings.

use larder_protocol::wire::message::{ListPage, ListRequest, ListStart};

use super::CachedListing;

/// Returns whether `flat` shows that the store would still answer `request` with `listed`.
pub(super) fn confirms(flat: &CachedListing, request: &ListRequest, listed: &ListPage) -> bool {
    let directory = request.prefix.as_str();
    let after = &*flat.coverage.after;
    if request.start != ListStart::Beginning || !after.is_empty() && after >= directory {
        return false;
    }
    let first = flat.page.entries.partition_point(|it| it.key.as_str() < directory);
    let below = flat.page.entries[first..].iter();
    let mut below = below.take_while(|it| it.key.as_str().starts_with(directory));
    if request.delimiter.is_none() {
        // A directory without files of its own has the time of the first key below it.
        let has_same_first = below.next().is_some_and(|first| listed.entries == [first.clone()]);
        return request.max == 1
            && has_same_first
            && below.next().is_some() == listed.next.is_some();
    }
    let end = flat.coverage.end.as_deref();
    let is_within = end.is_none_or(|end| end > directory && !end.starts_with(directory));
    if !is_within || listed.next.is_some() || request.delimiter.as_deref() != Some("/") {
        return false;
    }
    let mut files = Vec::new();
    let mut prefixes = Vec::new();
    for entry in below {
        let key = entry.key.as_str();
        match key[directory.len()..].find('/') {
            Some(slash) => prefixes.push(&key[..=directory.len() + slash]),
            None => files.push(entry),
        }
    }
    prefixes.dedup();
    listed.entries.iter().eq(files) && listed.prefixes == prefixes
}
