// SPDX-License-Identifier: Apache-2.0
//! One cached listing page: the names that it covers, and what it says about each.

use std::sync::Arc;

use larder_core::{FileStatus, Key, Timestamp};
use larder_meta::PathState;
use larder_protocol::wire::message::{ListEntry, ListPage, ListRequest};

/// The page of a directory may outgrow its request by its size divided by this. Otherwise each new
/// file in a large directory would cost a listing. The client cuts the page short for others.
const GROWTH_DIVISOR: usize = 4;

/// A listing page and the times at which it was requested and received.
#[derive(Debug, Clone)]
pub(crate) struct CachedListing {
    pub(crate) page: Arc<ListPage>,
    pub(crate) sent: Timestamp,
    pub(crate) received: Timestamp,
    /// The highest watermark at which a name that the page lacks counts as absent.
    pub(crate) complete_at: Timestamp,
    /// Whether the page may be served. If not, it is kept to detect conflicts with older requests.
    pub(crate) is_current: bool,
    /// The range of names that the page covers.
    pub(crate) coverage: ListingCoverage,
    /// Whether the store lists the marker of a directory only if the directory is empty.
    pub(crate) has_unlisted_markers: bool,
}

/// The range of names that a page covers. It stays fixed when entries are added or removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListingCoverage {
    /// Exclusive lower bound.
    pub(crate) after: Arc<str>,
    /// Inclusive upper bound; `None` if unbounded.
    pub(crate) end: Option<Arc<str>>,
    /// Set if the last name of the previous listing page is unknown. This page is then not cached,
    /// because a change to a name between the two pages would go undetected.
    pub(super) is_start_unknown: bool,
}

/// Result of looking up a name in a listing page.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ListingLookup<'a> {
    /// The name belongs to another page.
    NotCovered,
    /// The name falls under this common prefix, which the page contains.
    InPrefix(&'a str),
    /// The page lists a file with this name.
    File(&'a FileStatus),
    /// The page contains neither the name nor a common prefix of it.
    Absent,
}

impl ListingCoverage {
    /// Returns whether a name from `first` to `last` may be covered.
    pub(super) fn may_cover(&self, first: &str, last: &str) -> bool {
        // A name counts as its common prefix, which is less.
        *last > *self.after
            && self.end.as_ref().is_none_or(|end| *first <= **end || first.starts_with(&**end))
    }
}

impl CachedListing {
    /// Looks up `name` in this response to `request`. `name` must start with the request's prefix.
    pub(crate) fn lookup<'a>(&'a self, request: &ListRequest, name: &'a str) -> ListingLookup<'a> {
        let group = common_prefix(request, name);
        let shown = group.unwrap_or(name);
        let ListingCoverage { after, end, .. } = &self.coverage;
        if *shown <= **after || end.as_ref().is_some_and(|end| *shown > **end) {
            return ListingLookup::NotCovered;
        }
        if let Some(group) = group {
            let found = self.page.prefixes.binary_search_by(|prefix| prefix.as_str().cmp(group));
            return found.map_or(ListingLookup::Absent, |_| ListingLookup::InPrefix(group));
        }
        let found = self.page.entries.binary_search_by(|entry| entry.key.as_str().cmp(name));
        found.map_or(ListingLookup::Absent, |at| ListingLookup::File(&self.page.entries[at].status))
    }

    /// Returns whether `name` is the listed directory's marker, and exists without being listed.
    pub(crate) fn implies_marker(&self, request: &ListRequest, name: &str) -> bool {
        self.has_unlisted_markers
            && name.ends_with('/')
            && *name == *request.prefix
            && self.page.first().is_some()
    }

    /// Returns whether `directory` would be one of the page's common prefixes, and is not.
    pub(super) fn lacks_directory(&self, request: &ListRequest, directory: &str) -> bool {
        common_prefix(request, directory) == Some(directory)
            && self.lookup(request, directory) == ListingLookup::Absent
    }

    /// Returns a copy of the page with `name` updated to `observed`, or `None` if the page cannot
    /// be updated in place.
    pub(super) fn with_update(
        &self,
        request: &ListRequest,
        name: &str,
        observed: &PathState,
    ) -> Option<Self> {
        match (self.lookup(request, name), observed) {
            (ListingLookup::NotCovered, _)
            | (ListingLookup::InPrefix(_), PathState::Present(_)) => {
                return Some(self.clone());
            }
            // The removed file may have been the last one under this common prefix (`derived`).
            (ListingLookup::InPrefix(_), PathState::Absent) => return None,
            (_, PathState::Present(_)) if self.lacks_directory(request, name) => {
                return self.with_directory(request, name);
            }
            _ if common_prefix(request, name).is_some() => return None,
            // MinIO lists an object as a common prefix while it creates or deletes it.
            _ if self.page.prefixes.binary_search(&format!("{name}/")).is_ok() => return None,
            (ListingLookup::File(_) | ListingLookup::Absent, _) => {}
        }
        let mut page = ListPage::clone(&self.page);
        let position = page.entries.binary_search_by(|entry| entry.key.as_str().cmp(name));
        let listed = |status: &FileStatus| FileStatus { attributes: None, ..status.clone() };
        match (position, observed) {
            (Ok(at), PathState::Present(status)) => page.entries[at].status = listed(status),
            (Ok(at), PathState::Absent) => drop(page.entries.remove(at)),
            (Err(at), PathState::Present(status)) => {
                let key = Key::new(name).ok()?;
                page.entries
                    .insert(at, ListEntry { key, status: listed(status), storage_class: None });
            }
            (Err(_), PathState::Absent) => {}
        }
        self.with_page(request, page)
    }

    /// Returns a copy with the updated `page`, unless that is too long, or is empty but has a
    /// continuation: clients continue from a page's last name.
    pub(super) fn with_page(&self, request: &ListRequest, page: ListPage) -> Option<Self> {
        let names = page.entries.len() + page.prefixes.len();
        let max = request.max as usize;
        let names_max = if request.delimiter.is_some() { max + max / GROWTH_DIVISOR } else { max };
        let is_valid = (names > 0 || page.next.is_none()) && names <= names_max;
        is_valid.then(|| Self { page: Arc::new(page), ..self.clone() })
    }

    /// Returns a copy of the page with the prefix of a new `marker`. Returns `None` if the page is
    /// full, or has a file of that name, which only a new listing shows to be hidden.
    fn with_directory(&self, request: &ListRequest, marker: &str) -> Option<Self> {
        let file = marker.strip_suffix('/').filter(|it| it.len() > request.prefix.len())?;
        if self.lookup(request, file) != ListingLookup::Absent {
            return None;
        }
        let mut page = ListPage::clone(&self.page);
        let position = page.prefixes.partition_point(|it| it.as_str() < marker);
        page.prefixes.insert(position, marker.to_owned());
        self.with_page(request, page)
    }

    pub(super) fn conflicts_with(
        &self,
        request: &ListRequest,
        name: &str,
        observed: Option<&FileStatus>,
    ) -> bool {
        match (self.lookup(request, name), observed) {
            (ListingLookup::File(shown), Some(status)) => !is_same_content(shown, status),
            (ListingLookup::File(_), None) => true,
            (ListingLookup::Absent, Some(_)) => !self.implies_marker(request, name),
            // A name under a common prefix never conflicts, since the page does not show which
            // files the prefix contains.
            (ListingLookup::NotCovered | ListingLookup::InPrefix(_), _)
            | (ListingLookup::Absent, None) => false,
        }
    }
}

/// Returns the common prefix under which a delimited listing groups `name`, if any.
fn common_prefix<'a>(request: &ListRequest, name: &'a str) -> Option<&'a str> {
    let delimiter = request.delimiter.as_deref().filter(|text| !text.is_empty())?;
    let start = request.prefix.len();
    let at = name.get(start..)?.find(delimiter)?;
    Some(&name[..start + at + delimiter.len()])
}

/// Returns whether two statuses describe the same file contents. The lengths must match, and so
/// must the versions if both are known.
pub(crate) fn is_same_content(one: &FileStatus, other: &FileStatus) -> bool {
    let have_versions = one.version.is_known() && other.version.is_known();
    one.length == other.length && (one.version == other.version || !have_versions)
}
