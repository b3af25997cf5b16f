// SPDX-License-Identifier: Apache-2.0
//! Listings without what Larder keeps in a store: who empties a mount leaves its snapshots alone.

use larder_core::{Result, path::SNAPSHOTS};

use crate::{ListPage, ListRequest, ListStart, UnderStorage};

/// A page without it, unless it is asked for.
///
/// # Errors
/// What the store answered.
pub async fn list_shown(store: &dyn UnderStorage, mut request: ListRequest) -> Result<ListPage> {
    let behind = ListStart::After(format!("{SNAPSHOTS}{}", char::MAX));
    loop {
        let mut page = store.list(&request).await?;
        let count = |page: &ListPage| page.entries.len() + page.prefixes.len();
        if count(&page) == 0 || request.prefix.starts_with(SNAPSHOTS) {
            return Ok(page);
        }
        page.entries.retain(|it| !it.key.as_str().starts_with(SNAPSHOTS));
        page.prefixes.retain(|it| !it.starts_with(SNAPSHOTS));
        match page.next.clone().filter(|_| count(&page) == 0) {
            None => return Ok(page),
            Some(token) if request.start == behind => request.start = ListStart::Token(token),
            Some(_) => request.start = behind.clone(),
        }
    }
}
