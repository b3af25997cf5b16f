// SPDX-License-Identifier: Apache-2.0
//! Decides whether a page of a flat listing confirms the listing of a directory within it.
//!
//! A writable mount lists each directory on a path for its time. In a tree of many small
//! directories, one flat page then saves a hundred such listings.

use larder_protocol::wire::message::ListPage;

use super::CachedListing;

/// Returns whether `flat` has all keys below `directory`, and they are those that `listed` shows.
pub(super) fn confirms(flat: &CachedListing, directory: &str, listed: &ListPage) -> bool {
    let (after, end) = (&*flat.coverage.after, flat.coverage.end.as_deref());
    let is_within = (after.is_empty() || after < directory)
        && end.is_none_or(|end| end > directory && !end.starts_with(directory));
    if !is_within || listed.next.is_some() {
        return false;
    }
    let first = flat.page.entries.partition_point(|it| it.key.as_str() < directory);
    let below = flat.page.entries[first..].iter();
    let (mut files, mut prefixes) = (Vec::new(), Vec::new());
    for entry in below.take_while(|it| it.key.as_str().starts_with(directory)) {
        let key = entry.key.as_str();
        match key[directory.len()..].find('/') {
            Some(slash) => prefixes.push(&key[..=directory.len() + slash]),
            None => files.push(entry),
        }
    }
    prefixes.dedup();
    listed.entries.iter().eq(files) && listed.prefixes == prefixes
}
