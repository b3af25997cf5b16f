// SPDX-License-Identifier: Apache-2.0
//! Hides Larder's snapshot folders from listings, so that a client that empties a directory does
//! not delete the snapshots. The folders are hidden at every depth, because mounts can be nested.

use larder_core::{Result, path::snapshot_folder};

use crate::{ListPage, ListRequest, ListStart, UnderStorage};

/// Lists a page, hiding snapshot folders unless the prefix is inside one.
pub async fn list_visible(store: &dyn UnderStorage, mut request: ListRequest) -> Result<ListPage> {
    if snapshot_folder(&request.prefix).is_some() {
        return store.list(&request).await;
    }
    let mut skipped = None;
    loop {
        let mut page = store.list(&request).await?;
        let last = page.entries.last().and_then(|entry| snapshot_folder(entry.key.as_str()));
        let after_folder = last.map(|folder| format!("{folder}{}", char::MAX));
        let was_empty = page.entries.is_empty() && page.prefixes.is_empty();
        page.entries.retain(|entry| snapshot_folder(entry.key.as_str()).is_none());
        page.prefixes.retain(|prefix| snapshot_folder(prefix).is_none());
        let is_hidden = !was_empty && page.entries.is_empty() && page.prefixes.is_empty();
        let Some(token) = page.next.clone().filter(|_| is_hidden) else { return Ok(page) };
        // Jump past the snapshot folder with a start key. If the store ignored that key on the
        // previous attempt, page through the folder instead.
        request.start = match after_folder {
            Some(after_folder) if skipped.as_ref() != Some(&after_folder) => {
                ListStart::After(skipped.insert(after_folder).clone())
            }
            _ => ListStart::Token(token),
        };
    }
}
