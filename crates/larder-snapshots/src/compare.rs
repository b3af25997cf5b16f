// SPDX-License-Identifier: Apache-2.0
//! Compares a snapshot with another snapshot or with its store.

use std::sync::Arc;

use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::ready,
    stream::{self, BoxStream},
};
use larder_core::{Error, ErrorKind, FileStatus, RangeSpec, Result};
use larder_ufs::{Condition, ReadOutcome, UnderStorage, metadata::is_file};
use quick_cache::sync::Cache;

use crate::{
    change::{FileChange, detect_change},
    manifest::{Entries, ManifestEntry},
    request::EventSender,
    store::CONCURRENCY,
    view::SnapshotView,
};

/// Maximum number of tables for which a diff caches the file that new files' schemas are compared
/// with.
const CACHED_TABLES_MAX: usize = 1_024;

/// One key of two merged listings.
enum DiffEntry {
    Removed(ManifestEntry),
    Added(ManifestEntry),
    Both(ManifestEntry, ManifestEntry),
}

/// Merges two listings.
fn merge_listings<'a>(old: Entries<'a>, new: Entries<'a>) -> BoxStream<'a, Result<DiffEntry>> {
    stream::try_unfold([(old.fuse(), None), (new.fuse(), None)], |mut sides| async move {
        loop {
            for (entries, peeked) in &mut sides {
                if peeked.is_none() {
                    *peeked = entries.try_next().await?;
                }
            }
            let first =
                sides.iter().filter_map(|(_, peeked)| Some(peeked.as_ref()?.key.clone())).min();
            let taken = sides
                .each_mut()
                .map(|(_, peeked)| peeked.take_if(|it| Some(&it.key) == first.as_ref()));
            let next = sides.iter().find_map(|(_, peeked)| peeked.as_ref());
            let pair = match taken {
                [None, None] => return Ok(None),
                [Some(old), Some(new)] => DiffEntry::Both(old, new),
                [Some(it), None] | [None, Some(it)] if is_filled_directory(&it, next) => continue,
                [Some(old), None] => DiffEntry::Removed(old),
                [None, Some(new)] => DiffEntry::Added(new),
            };
            return Ok(Some((pair, sides)));
        }
    })
    .boxed()
}

/// Returns whether a directory marker is unmatched only because the directory has files in the
/// other listing. Directories are listed only while empty.
fn is_filled_directory(marker: &ManifestEntry, next: Option<&ManifestEntry>) -> bool {
    let key = marker.key.as_str();
    key.ends_with('/')
        && next.is_some_and(|it| is_file(&it.status) && it.key.as_str().starts_with(key))
}

/// Streams the files that were added, removed or have a different version, each with its latest
/// entry.
pub(crate) fn differences<'a>(
    old: Entries<'a>,
    new: Entries<'a>,
) -> BoxStream<'a, Result<(&'static str, ManifestEntry)>> {
    let differing = merge_listings(old, new).try_filter_map(|pair| {
        ready(Ok(match pair {
            DiffEntry::Removed(old) => Some(("went", old)),
            DiffEntry::Added(new) => Some(("came", new)),
            DiffEntry::Both(old, new) if is_same_version(&old.status, &new.status) => None,
            DiffEntry::Both(_, new) => Some(("changed", new)),
        }))
    });
    differing.boxed()
}

/// Compares versions, or timestamps if the listing has no version. Timestamps are compared in whole
/// seconds, the resolution of other responses.
pub(crate) fn is_same_version(old: &FileStatus, new: &FileStatus) -> bool {
    let [then, now] = [old, new].map(|it| it.modified.0.div_euclid(1_000));
    old.length == new.length
        && if new.version.is_known() { old.version == new.version } else { then == now }
}

/// Returns the table directory of a Parquet file, above its partitions.
fn table_of(entry: &ManifestEntry) -> Option<String> {
    let steps = entry.key.as_str().strip_suffix(".parquet")?.split_inclusive('/');
    Some(steps.take_while(|step| step.ends_with('/') && !step.contains('=')).collect())
}

async fn schema(store: Arc<dyn UnderStorage>, entry: ManifestEntry) -> Result<Vec<String>> {
    let length = entry.status.length;
    let fetch = move |range| {
        let store = Arc::clone(&store);
        let ManifestEntry { key, status, .. } = entry.clone();
        async move {
            match store
                .read(&key, RangeSpec::Range(range), &Condition::Match(status.version))
                .await?
            {
                ReadOutcome::Content(content) => Ok(content.body),
                _ => Err(Error::stale("file changed while it was read")),
            }
        }
        .boxed()
    };
    larder_formats::schema(length, Box::new(fetch)).await
}

/// Describes how a file's columns differ from those of its earlier version. A new file is compared
/// with the first file of its table. Returns an empty string if the columns are the same.
async fn schema_drift(
    old: &SnapshotView,
    store: &Arc<dyn UnderStorage>,
    new: &ManifestEntry,
    firsts: &Cache<String, Option<ManifestEntry>>,
) -> Result<String> {
    let (Some(table), manifest) = (table_of(new), old.manifest().await?) else {
        return Ok(String::new());
    };
    // Cache this search, because it may scan millions of entries before it finds the table's first
    // file, or find none.
    let first = async {
        let below = manifest
            .entries_from(&*old.store, &table)
            .try_take_while(|it| ready(Ok(it.key.as_str().starts_with(&table))));
        below.try_filter(|it| ready(table_of(it).as_ref() == Some(&table))).boxed().try_next().await
    };
    let former = match manifest.get(&*old.store, &new.key).await? {
        None => firsts.get_or_insert_async(&table, first).await?,
        same => same,
    };
    let Some(former) = former else { return Ok(String::new()) };
    let before = schema(Arc::new(old.clone()), former).await?;
    let now = schema(Arc::clone(store), new.clone()).await?;
    let removed = before.iter().filter(|it| !now.contains(it)).map(|it| format!("-{it}"));
    Ok(removed
        .chain(now.iter().filter(|it| !before.contains(it)).map(|it| format!("+{it}")))
        .collect::<Vec<_>>()
        .join(", "))
}

/// A line of a diff.
struct Difference {
    what: &'static str,
    entry: ManifestEntry,
    why: String,
    /// How the columns of the file's table have changed.
    drift: String,
}

impl Difference {
    fn of(what: &'static str, entry: ManifestEntry) -> Self {
        Self { what, entry, why: String::new(), drift: String::new() }
    }
}

/// Reports the differences between the snapshot `old` and `new`, a listing of `store`.
pub(crate) async fn diff(
    old: &SnapshotView,
    store: &Arc<dyn UnderStorage>,
    new: Entries<'_>,
    listener: &EventSender,
) -> Result<()> {
    let firsts = &Cache::new(CACHED_TABLES_MAX);
    let all = merge_listings(old.manifest().await?.entries_from(&*old.store, ""), new).map_ok(
        |pair| async move {
            let (what, entry) = match pair {
                DiffEntry::Removed(entry) => return Ok(Some(Difference::of("went", entry))),
                DiffEntry::Added(entry) => ("came", entry),
                DiffEntry::Both(then, now) => match detect_change(old, &then, &**store, &now)
                    .boxed()
                    .await
                {
                    Ok(FileChange::None) => return Ok(None),
                    Ok(FileChange::Content) => ("changed", now),
                    Ok(FileChange::Metadata(names)) => {
                        let why = names.join(", ");
                        return Ok(Some(Difference { why, ..Difference::of("changed", now) }));
                    }
                    Err(error) if error.kind() == ErrorKind::NotFound => {
                        return Ok(Some(Difference::of("went", then)));
                    }
                    Err(error) if error.kind() == ErrorKind::Denied => {
                        let why = error.to_string();
                        return Ok(Some(Difference { why, ..Difference::of("unreadable", now) }));
                    }
                    Err(error) => return Err(error),
                },
            };
            let drift = schema_drift(old, store, &entry, firsts).await;
            let drift = drift.unwrap_or_else(|error| format!("unknown: {error}"));
            Ok(Some(Difference { drift, ..Difference::of(what, entry) }))
        },
    );
    let mut all = all.try_buffered(CONCURRENCY).boxed();
    let mut last = None;
    while let Some(difference) = all.try_next().await? {
        let Some(Difference { what, entry, why, drift }) = difference else { continue };
        listener.send_finding(what, entry.key.as_str(), why).await;
        let schema_change = (table_of(&entry).unwrap_or_default(), drift);
        let (table, drift) = &schema_change;
        if !drift.is_empty() && last.replace(schema_change.clone()).as_ref() != Some(&schema_change)
        {
            listener.send_finding("schema", table, drift.clone()).await;
        }
    }
    Ok(())
}

pub(crate) async fn verify(view: &SnapshotView, listener: &EventSender) -> Result<()> {
    view.manifest()
        .await?
        .entries_from(&*view.store, "")
        .try_for_each_concurrent(CONCURRENCY, |entry| async move {
            if entry.status.length > 0
                && let Err(error) = view.confirm(&entry).await
            {
                if error.kind() != ErrorKind::Denied {
                    return Err(error);
                }
                listener.send_finding("lost", entry.key.as_str(), error.to_string()).await;
            }
            Ok(())
        })
        .boxed()
        .await
}
