// SPDX-License-Identifier: Apache-2.0
//! Listings without the folders in which Larder keeps snapshots, so that emptying a directory
//! leaves them alone. They are hidden at every depth, since a mount may lie within another one.

use larder_core::{Result, path::snapshot_folder};

use crate::{ListPage, ListRequest, ListStart, UnderStorage};

/// Lists a page without snapshot folders, unless the prefix lies in one.
///
/// # Errors
/// What the store answered.
pub async fn list_shown(store: &dyn UnderStorage, mut request: ListRequest) -> Result<ListPage> {
    if snapshot_folder(&request.prefix).is_some() {
        return store.list(&request).await;
    }
    let mut skipped = None;
    loop {
        let mut page = store.list(&request).await?;
        let last = page.entries.last().and_then(|entry| snapshot_folder(entry.key.as_str()));
        let behind = last.map(|folder| format!("{folder}{}", char::MAX));
        let was_empty = page.entries.is_empty() && page.prefixes.is_empty();
        page.entries.retain(|entry| snapshot_folder(entry.key.as_str()).is_none());
        page.prefixes.retain(|prefix| snapshot_folder(prefix).is_none());
        let is_hidden = !was_empty && page.entries.is_empty() && page.prefixes.is_empty();
        let Some(token) = page.next.clone().filter(|_| is_hidden) else { return Ok(page) };
        // A store that ignores where to start is paged through instead.
        request.start = match behind {
            Some(behind) if skipped.as_ref() != Some(&behind) => {
                ListStart::After(skipped.insert(behind).clone())
            }
            _ => ListStart::Token(token),
        };
    }
}
