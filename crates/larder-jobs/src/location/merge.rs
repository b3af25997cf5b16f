// SPDX-License-Identifier: Apache-2.0
//! Merges the source and destination listings in key order.

use std::{cmp::Ordering, collections::VecDeque};

use futures::{
    StreamExt,
    stream::{BoxStream, Fuse, try_unfold},
};
use larder_core::Result;

use crate::{location::directory::Entry, state::ledger::VersionDigest};

type Entries = BoxStream<'static, Result<Entry>>;

/// Maximum entries to read ahead when checking whether a name is also a directory.
const LOOKAHEAD: usize = 1_000;

/// One key with its source and destination entries.
#[derive(Debug, Clone, Default)]
pub(crate) struct MergedEntry {
    pub(crate) from: Option<Entry>,
    pub(crate) to: Option<Entry>,
    /// The ledger's digest of the source and destination versions, from when the two files were
    /// last identical.
    pub(crate) ledger_digest: Option<VersionDigest>,
    /// Set if only the source has the key.
    pub(crate) conflict: NameConflict,
    /// Whether this key, or one under it, failed in an earlier round.
    pub(crate) has_failed: bool,
    /// One bit for each directory in the key, from the job's own on. It is set if the source's
    /// listing shows that the directory has no marker.
    pub(crate) unmarked: u64,
}

impl MergedEntry {
    /// Returns whether the directory at `depth` in the key is known to have no marker.
    pub(crate) fn is_unmarked(&self, depth: usize) -> bool {
        depth < u64::BITS as usize && self.unmarked >> depth & 1 == 1
    }
}

/// Returns a function that sets [`MergedEntry::unmarked`] for the entries of a listing, in order.
/// The listing starts after the key `after`, so it says nothing of earlier markers.
pub(crate) fn find_unmarked(after: String) -> impl FnMut(MergedEntry) -> MergedEntry {
    let mut markers: Vec<String> = Vec::new();
    move |mut item| {
        let Some(Entry { key, .. }) = &item.from else { return item };
        markers.retain(|marker| key.starts_with(marker));
        if key.is_empty() || key.ends_with('/') {
            markers.push(key.clone());
        }
        let ends = std::iter::once(0).chain(key.match_indices('/').map(|(slash, _)| slash + 1));
        for (depth, end) in (0..u64::BITS).zip(ends) {
            let is_listed = after.is_empty() || key[..end] > *after;
            let is_marked = markers.iter().any(|marker| marker.len() == end);
            item.unmarked |= u64::from(is_listed && !is_marked) << depth;
        }
        item
    }
}

/// Whether a key is used as both a file and a directory, according to the listings. A field is
/// `None` if the listed range is not enough to decide.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct NameConflict {
    /// Whether the source has keys under this key.
    pub(crate) is_source_directory: Option<bool>,
    /// Whether the destination has keys under this key.
    pub(crate) is_destination_directory: Option<bool>,
    /// Whether one of this key's parent directories is a file at the destination.
    pub(crate) is_below_file: bool,
}

struct ListingMerger {
    from: PeekableListing,
    to: PeekableListing,
    /// The last key of the range, if it has one.
    end: Option<String>,
    /// Destination files whose keys are prefixes of the current key.
    files_above: Vec<String>,
}

struct PeekableListing {
    rest: Fuse<Entries>,
    ahead: VecDeque<Result<Entry>>,
}

/// Streams every key of either listing; both stop after `end`. An error ends the stream.
pub(crate) fn merge(
    from: Entries,
    to: Entries,
    end: Option<String>,
) -> BoxStream<'static, Result<MergedEntry>> {
    let [from, to] =
        [from, to].map(|it| PeekableListing { rest: it.fuse(), ahead: VecDeque::new() });
    let items = try_unfold(
        ListingMerger { from, to, end, files_above: Vec::new() },
        |mut both| async move {
            let item = both.next().await?;
            Ok(item.map(|item| (item, both)))
        },
    );
    items.boxed()
}

impl ListingMerger {
    async fn next(&mut self) -> Result<Option<MergedEntry>> {
        let order = match (self.from.peek(0).await, self.to.peek(0).await) {
            (None, None) => return Ok(None),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(Ok(from)), Some(Ok(to))) => from.key.cmp(&to.key),
            // Take the error next, which ends the stream.
            (Some(Err(_)), _) => Ordering::Less,
            (_, Some(Err(_))) => Ordering::Greater,
        };
        let from = if order.is_gt() { None } else { self.from.ahead.pop_front().transpose()? };
        let to = if order.is_lt() { None } else { self.to.ahead.pop_front().transpose()? };
        let mut conflict = NameConflict::default();
        let Some(Entry { key, .. }) = from.as_ref().or(to.as_ref()) else { return Ok(None) };
        self.files_above.retain(|file| key.starts_with(file));
        if to.is_none() {
            let end = self.end.as_deref();
            conflict = NameConflict {
                is_source_directory: self.from.has_below(key, end).await,
                is_destination_directory: self.to.has_below(key, end).await,
                is_below_file: self.files_above.iter().any(|it| key[it.len()..].starts_with('/')),
            };
        } else if !key.is_empty() && !key.ends_with('/') {
            self.files_above.push(key.clone());
        }
        Ok(Some(MergedEntry { from, to, conflict, ..MergedEntry::default() }))
    }
}

impl PeekableListing {
    async fn peek(&mut self, at: usize) -> Option<&Result<Entry>> {
        while self.ahead.len() <= at {
            self.ahead.push_back(self.rest.next().await?);
        }
        self.ahead.get(at)
    }

    /// Returns whether the rest of the listing has keys under the directory `key`. They may not
    /// come next, because `a-1` sorts before `a/1`.
    async fn has_below(&mut self, key: &str, end: Option<&str>) -> Option<bool> {
        let directory = directory_of(key);
        for at in 0..LOOKAHEAD {
            match self.peek(at).await {
                Some(Ok(next)) if next.key < directory => {}
                Some(Ok(next)) => return Some(next.key.starts_with(&directory)),
                Some(Err(_)) => return None,
                None => {
                    let is_passed = |end: &str| *end > *directory && !end.starts_with(&directory);
                    return end.is_none_or(is_passed).then_some(false);
                }
            }
        }
        None
    }
}

/// Returns the prefix of the keys under `key`.
pub(crate) fn directory_of(key: &str) -> String {
    if key.is_empty() || key.ends_with('/') { key.to_owned() } else { format!("{key}/") }
}

#[cfg(test)]
mod tests {
    use futures::{TryStreamExt, stream};
    use larder_core::{Error, FileStatus, UnixMillis, Version};

    use super::*;

    fn entries(keys: &[&str]) -> Vec<Result<Entry>> {
        let entry = |key: &&str| {
            let version = Version::new("v");
            let modified = UnixMillis(0);
            let status =
                FileStatus { length: 1, version, modified, attributes: None, execute_bits: 0 };
            Ok(Entry { key: (*key).to_owned(), status })
        };
        keys.iter().map(entry).collect()
    }

    #[tokio::test]
    async fn each_key_appears_once_and_errors_propagate() {
        let from = stream::iter(entries(&["a", "b", "d"])).boxed();
        let to = stream::iter(entries(&["", "b", "c", "d", "e"])).boxed();
        let items: Vec<MergedEntry> =
            merge(from, to, None).try_collect().await.expect("neither listing fails");
        let key = |entry: &Option<Entry>| entry.as_ref().map_or("-".into(), |it| it.key.clone());
        let keys: Vec<String> =
            items.iter().map(|it| format!("{}{}", key(&it.from), key(&it.to))).collect();
        assert_eq!(keys, ["-", "a-", "bb", "-c", "dd", "-e"]);
        let broken = entries(&["a"]).into_iter().chain([Err(Error::unavailable("gone"))]);
        let items =
            merge(stream::iter(broken).boxed(), stream::iter(entries(&["a", "b"])).boxed(), None);
        assert!(items.try_collect::<Vec<MergedEntry>>().await.is_err());
    }

    #[tokio::test]
    async fn conflicts_are_found_past_adjacent_keys() {
        let from = stream::iter(entries(&["a", "b", "b-1", "b/1", "c/1", "c0", "d"])).boxed();
        let to = stream::iter(entries(&["a.1", "a/1", "c", "c.1"])).boxed();
        let items =
            merge(from, to, Some("d".into())).try_collect::<Vec<MergedEntry>>().await.unwrap();
        let clashes = items.into_iter().filter_map(|MergedEntry { from, conflict, .. }| {
            let NameConflict { is_source_directory, is_destination_directory, is_below_file } =
                conflict;
            Some((from?.key, is_source_directory, is_destination_directory, is_below_file))
        });
        let no = Some(false);
        let yes = Some(true);
        let expected = [
            ("a", no, yes, false),
            ("b", yes, no, false),
            ("b-1", no, no, false),
            ("b/1", no, no, false),
            ("c/1", no, no, true),
            ("c0", no, no, false),
            ("d", None, None, false),
        ];
        assert_eq!(clashes.collect::<Vec<_>>(), expected.map(|it| (it.0.into(), it.1, it.2, it.3)));
    }
}
