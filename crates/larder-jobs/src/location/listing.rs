// SPDX-License-Identifier: Apache-2.0
//! Lists the current contents of a location in key order. Keys are relative to the location.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use larder_client::message::{ListRequest, ListStart, StatRequest};
use larder_core::{
    Error, FileStatus, Key, Result, optional,
    path::snapshot_folder,
    tree::{Omitted, TreePage, TreeRequest},
};
use larder_protocol::wire::job::JobError;

use crate::location::{
    directory::{Entry, Location},
    merge::directory_of,
    scratch,
};

/// Keys per list request.
const PAGE: u32 = 1_000;

/// One page of a listing.
pub(crate) struct ListingPage {
    pub(crate) entries: Vec<Entry>,
    /// Names that a local directory could not list.
    pub(crate) omitted: Vec<Omitted>,
    pub(crate) next: Option<ListStart>,
}

impl Location {
    /// Returns the sorted page that follows the key `after`, and fails if the store lists out of
    /// order. Ranges and comparisons depend on the order. With unordered keys, files would be
    /// skipped, or mistaken for extra files and removed.
    pub(crate) async fn list_after(&self, start: &ListStart, after: &str) -> Result<ListingPage> {
        let mut page = self.list(start).await?;
        page.entries.sort_by(|one, other| one.key.cmp(&other.key));
        match page.entries.first() {
            Some(first) if !after.is_empty() && *first.key <= *after => {
                Err(Error::unsupported(format!(
                    "the store lists {} after {}, but jobs need keys in byte order; list the \
                     files with --files-from instead",
                    self.name(&first.key),
                    self.name(after)
                )))
            }
            _ => Ok(page),
        }
    }

    /// Returns one page of files from `start`, in the store's order.
    pub(crate) async fn list(&self, start: &ListStart) -> Result<ListingPage> {
        let mut page = self.list_below("", start, PAGE).await?;
        if let Self::Mount { filesystem, caller, with_file: true, revalidate: now, .. } = self
            && *start == ListStart::Beginning
        {
            let request = StatRequest { now: *now, ..StatRequest::new(self.path("")?) };
            let file = optional(filesystem.stat(caller, request).await)?;
            // The directory's marker has the empty key too, which only one entry may have.
            page.entries.retain(|it| !it.key.is_empty() || (file.is_none() && it.is_marker()));
            if let Some(it) = file {
                page.entries.insert(0, Entry { key: String::new(), status: it.status });
            }
        }
        Ok(page)
    }

    /// Streams all files with keys in `(after, end]`.
    pub(crate) fn entries(
        &self,
        after: &str,
        end: Option<String>,
    ) -> BoxStream<'static, Result<Entry>> {
        let start = match after {
            "" => ListStart::Beginning,
            after => ListStart::After(after.to_owned()),
        };
        let location = self.clone();
        let first = Some((start, after.to_owned()));
        let pages = futures::stream::try_unfold(first, move |start| {
            let location = location.clone();
            let end = end.clone();
            async move {
                let Some((start, after)) = start else { return Ok(None) };
                let ListingPage { mut entries, next, .. } =
                    location.list_after(&start, &after).await?;
                let mut next = next.zip(Some(entries.last().map_or(after, |it| it.key.clone())));
                if let Some(end) = end {
                    if entries.last().is_some_and(|last| last.key >= end) {
                        next = None;
                    }
                    entries.retain(|entry| entry.key <= end);
                }
                Ok::<_, Error>(Some((entries, next)))
            }
        });
        let entries = pages.map(|page| match page {
            Ok(entries) => entries.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        });
        entries.flat_map(futures::stream::iter).boxed()
    }

    /// Streams all files under the directory `key`.
    pub(crate) fn below(&self, key: &str) -> BoxStream<'static, Result<Entry>> {
        self.pages_below(key, PAGE)
    }

    /// Returns whether a directory named `key` exists.
    pub(crate) async fn has_below(&self, key: &str) -> Result<bool> {
        // Request two keys, because MinIO serves a one-key listing by looking up the prefix.
        Ok(self.pages_below(key, 2).try_next().await?.is_some())
    }

    /// Returns whether the directory `key` contains more than its own marker.
    pub(crate) async fn has_content(&self, key: &str) -> Result<bool> {
        let marker = directory_of(key);
        self.pages_below(key, 2).try_any(|it| std::future::ready(it.key != marker)).await
    }

    /// Returns whether `marker` is a directory marker and its directory exists in this location.
    pub(crate) async fn has_directory(&self, marker: &Entry) -> Result<bool> {
        // A marker with the empty key is the job's root, which an empty local directory lists as
        // its only entry. It needs no lookup.
        let is_top = marker.key.is_empty() && self.name("").ends_with('/');
        Ok(marker.is_marker() && (is_top || self.has_below(&marker.key).await?))
    }

    fn pages_below(&self, key: &str, max: u32) -> BoxStream<'static, Result<Entry>> {
        let location = self.clone();
        let directory = directory_of(key);
        let pages = futures::stream::try_unfold(Some(ListStart::Beginning), move |start| {
            let location = location.clone();
            let directory = directory.clone();
            async move {
                let Some(start) = start else { return Ok::<_, Error>(None) };
                let ListingPage { entries, next, .. } =
                    location.list_below(&directory, &start, max).await?;
                Ok(Some((futures::stream::iter(entries).map(Ok), next)))
            }
        });
        pages.try_flatten().boxed()
    }

    /// Returns one page of the keys that start with `within`.
    async fn list_below(&self, within: &str, start: &ListStart, max: u32) -> Result<ListingPage> {
        let root = self.prefix();
        let prefix = format!("{}{within}", self.prefix());
        let start = match start {
            ListStart::After(key) => ListStart::After(format!("{root}{key}")),
            start => start.clone(),
        };
        let TreePage { entries, omitted, next } = match self {
            Self::Mount { filesystem, caller, directory, revalidate: now, .. }
                if !self.is_directory() =>
            {
                let mount = directory.mount.clone();
                let delimiter = None;
                let current = false;
                let now = *now;
                let request = ListRequest { mount, prefix, delimiter, start, max, current, now };
                let page = filesystem.list(caller, request).await?.page;
                let entries = page.entries.iter().map(|it| (it.key.clone(), it.status.clone()));
                TreePage {
                    entries: entries.collect(),
                    omitted: Vec::new(),
                    next: page.next.clone(),
                }
            }
            Self::Mount { filesystem, caller, directory, .. } => {
                let request = self.tree_request(prefix, start);
                filesystem.list_tree(caller, &directory.mount, request).await?
            }
            Self::Local { store, .. } => store.list_tree(self.tree_request(prefix, start)).await?,
        };
        let entry = |(key, status): (Key, FileStatus)| Entry {
            key: key.as_str()[root.len()..].to_owned(),
            status,
        };
        let is_shown =
            |it: &Entry| !self.hides(&it.key) && !scratch::is_in_use(it, self.view().began);
        let entries = entries.into_iter().map(entry).filter(is_shown).collect();
        Ok(ListingPage { entries, omitted, next: next.map(ListStart::Token) })
    }

    fn tree_request(&self, prefix: String, start: ListStart) -> TreeRequest {
        let location = self.clone();
        let skip = Arc::new(move |directory: &str| {
            let key = directory.strip_prefix(location.prefix()).unwrap_or_default();
            location.hides(key)
                || location.view().filter.as_ref().is_some_and(|it| it.excludes_directory(key))
        });
        TreeRequest { prefix, start, symlinks: self.view().symlinks, skip }
    }

    /// Returns whether `key` is in a mount's snapshot folder, which mount listings never show.
    fn hides(&self, key: &str) -> bool {
        self.mount().is_some() && snapshot_folder(key).is_some()
    }
}

/// Maximum concurrent lookups.
const LOOKUPS_MAX: usize = 64;

impl Location {
    /// Looks up `keys`. Returns the files found and a failure for each of the others.
    pub(crate) async fn look_up(&self, keys: Vec<String>) -> Result<(Vec<Entry>, Vec<JobError>)> {
        let lookups = futures::stream::iter(keys).map(|key| async move {
            let missing = || Error::not_found("no such file");
            match self.stat(&key).await.and_then(|found| found.ok_or_else(missing)) {
                Err(error) if error.is_transient() => Err(error),
                found => Ok(found.map_err(|error| JobError::new(self.name(&key), &error))),
            }
        });
        let mut lookups = lookups.buffered(LOOKUPS_MAX);
        let mut entries = Vec::new();
        let mut faults = Vec::new();
        while let Some(found) = lookups.try_next().await? {
            match found {
                Ok(entry) => entries.push(entry),
                Err(fault) => faults.push(fault),
            }
        }
        Ok((entries, faults))
    }
}
