// SPDX-License-Identifier: Apache-2.0
//! What the listing of one directory says about that of another, so that making and removing files
//! costs no listings. A page is as old as the oldest page that it is derived from.

use std::sync::Arc;

use larder_meta::PathState;
use larder_protocol::wire::message::{ListEntry, ListPage, ListRequest, ListStart};

use super::page::{CachedListing, ListingCoverage, ListingLookup};

/// The current pages that one change has updated so far, from its own directory upwards.
#[derive(Debug, Default)]
pub(super) struct NestedPages(Vec<(ListRequest, CachedListing)>);

impl NestedPages {
    /// Returns `listed` with the new `state` of `name`, or `None` if that can't be told.
    pub(super) fn update(
        &mut self,
        listed: &CachedListing,
        request: &ListRequest,
        name: &str,
        state: &PathState,
    ) -> Option<CachedListing> {
        if *state != PathState::Absent {
            return listed.with_update(request, name, state);
        }
        let updated = match listed.lookup(request, name) {
            ListingLookup::InPrefix(group) => self.after_removal(listed, request, group, name),
            _ => listed.with_update(request, name, state),
        }?;
        self.0.push((request.clone(), updated.clone()));
        Some(updated)
    }

    /// Returns `listed` after the removal of `name`, which was under its common prefix `group`.
    fn after_removal(
        &self,
        listed: &CachedListing,
        request: &ListRequest,
        group: &str,
        name: &str,
    ) -> Option<CachedListing> {
        let below = self.0.iter().filter(|(it, _)| it.prefix.starts_with(group));
        let (with_keys, empty): (Vec<_>, Vec<_>) =
            below.partition(|(_, it)| it.page.first().is_some());
        if let Some((_, witness)) = with_keys.into_iter().max_by_key(|(_, it)| it.sent) {
            return Some(as_old_as(listed.clone(), witness));
        }
        // Where directories are real, one outlasts its last file, but not its marker.
        let is_whole = |it: &ListRequest| it.prefix == name && it.start == ListStart::Beginning;
        let (_, witness) = empty.into_iter().find(|(it, _)| group == name && is_whole(it))?;
        let mut page = ListPage::clone(&listed.page);
        page.prefixes.retain(|it| it != group);
        Some(as_old_as(listed.with_page(request, page)?, witness))
    }
}

/// Returns the listing of a directory that has just got its `marker`, if the page `parent` shows
/// that it had no keys before.
pub(super) fn new_directory(
    parent: &CachedListing,
    request: &ListRequest,
    marker: ListEntry,
) -> Option<CachedListing> {
    if parent.has_unlisted_markers || !parent.lacks_directory(request, marker.key.as_str()) {
        return None;
    }
    let page = Arc::new(ListPage { entries: vec![marker], prefixes: Vec::new(), next: None });
    let coverage = ListingCoverage { after: "".into(), end: None, is_start_unknown: false };
    Some(CachedListing { page, coverage, ..parent.clone() })
}

fn as_old_as(listed: CachedListing, other: &CachedListing) -> CachedListing {
    let sent = listed.sent.min(other.sent);
    CachedListing { sent, complete_at: listed.complete_at.min(other.complete_at), ..listed }
}
