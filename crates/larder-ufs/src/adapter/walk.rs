// SPDX-License-Identifier: Apache-2.0
//! Lists a hierarchical store in key order, as an object store would.
//!
//! Key order differs from the order of a plain tree walk: the key `a-b` sorts before `a/x`,
//! although the directory `a` sorts before `a-b`. Each directory is therefore read completely and
//! then sorted. An empty directory is listed as a directory marker.
//!
//! A continuation token holds the last key returned and the id of the walk. The entries of the
//! directories being traversed are cached under that id, so the next page does not read them again.

use std::{collections::HashMap, sync::Arc};

use larder_core::{Error, FileStatus, FixedCache, Random, Result};

use super::prefixed::AdapterPage;
use crate::{ListRequest, ListStart};

const WALKS_MAX: usize = 64;

/// The entries of a directory, by full name. Directory names end with a slash.
pub(crate) type DirectoryEntries = Vec<(String, FileStatus)>;

pub(crate) trait DirectorySource: Sync {
    /// Returns the entries of `directory` (an empty name or one ending with a slash), or no entries
    /// if it does not exist.
    fn read_directory(
        &self,
        directory: &str,
    ) -> impl Future<Output = Result<DirectoryEntries>> + Send;

    /// Returns the metadata of an empty directory, if it exists.
    fn marker(&self, _directory: &str) -> impl Future<Output = Result<Option<FileStatus>>> + Send {
        async { Ok(None) }
    }
}

type OpenDirectories = HashMap<String, Arc<DirectoryEntries>>;

#[derive(Default)]
pub(crate) struct Walker(FixedCache<u64, OpenDirectories, WALKS_MAX>);

impl Walker {
    pub(crate) async fn page(
        &self,
        store: &impl DirectorySource,
        request: &ListRequest,
    ) -> Result<AdapterPage> {
        let (mut open, mut after) = match &request.start {
            ListStart::Beginning => (OpenDirectories::new(), String::new()),
            ListStart::After(name) => (OpenDirectories::new(), name.clone()),
            ListStart::Token(token) => {
                let invalid = || Error::invalid("invalid continuation token");
                let (walk, name) = token.split_once(':').ok_or_else(invalid)?;
                let id = walk.parse::<u64>().map_err(|_| invalid())?;
                (self.0.remove(&id).unwrap_or_default().1, name.to_owned())
            }
        };
        let mut page = AdapterPage::default();
        while let Some((name, status)) = next_entry(store, request, &mut open, &after).await? {
            if page.items.len() == request.max as usize {
                let walk = Random::new().next();
                self.0.insert(walk, open);
                page.next = Some(format!("{walk}:{after}"));
                break;
            }
            after = if status.is_some() { name.clone() } else { after_prefix(&name) };
            open.retain(|directory, _| name.starts_with(directory));
            page.items.push((name, status));
        }
        Ok(page)
    }
}

fn after_prefix(prefix: &str) -> String {
    format!("{prefix}{}", char::MAX)
}

/// Returns the first key or common prefix after `after`.
async fn next_entry(
    store: &impl DirectorySource,
    request: &ListRequest,
    open: &mut OpenDirectories,
    after: &str,
) -> Result<Option<(String, Option<FileStatus>)>> {
    let prefix = request.prefix.as_str();
    let top = &prefix[..prefix.rfind('/').map_or(0, |slash| slash + 1)];
    let mut directory = top.to_owned();
    let mut after = after.to_owned();
    loop {
        if !open.contains_key(&directory) {
            let mut entries = store.read_directory(&directory).await?;
            entries.sort_by(|(one, _), (other, _)| one.cmp(other));
            if entries.is_empty() {
                entries.extend(store.marker(&directory).await?.map(|it| (directory.clone(), it)));
            }
            open.insert(directory.clone(), Arc::new(entries));
        }
        let entries = &open[&directory];
        let is_directory = |name: &str| name.ends_with('/') && name != directory;
        // A trailing U+10FFFF in `after` means "skip all names with this prefix". Test the prefix
        // explicitly, because a name that itself contains U+10FFFF can sort later than `after`.
        let skipped = after.strip_suffix(char::MAX);
        let is_done = |name: &str| {
            let is_open = is_directory(name) && after.starts_with(name);
            name < prefix
                || skipped.is_some_and(|it| name.starts_with(it))
                || (*name <= *after && !is_open)
        };
        let found = entries.get(entries.partition_point(|(name, _)| is_done(name)));
        let Some((name, status)) = found.filter(|(name, _)| name.starts_with(prefix)) else {
            if directory == top {
                return Ok(None);
            }
            (after, directory) = (after_prefix(&directory), top.to_owned());
            continue;
        };
        let end = request
            .delimiter
            .as_ref()
            .and_then(|it| Some(name[prefix.len()..].find(it)? + it.len()));
        match end {
            Some(end) => return Ok(Some((name[..prefix.len() + end].to_owned(), None))),
            None if is_directory(name) => directory = name.clone(),
            None => return Ok(Some((name.clone(), Some(status.clone())))),
        }
    }
}
