// SPDX-License-Identifier: Apache-2.0
//! Listing requests and responses.

use std::{sync::Arc, time::Duration};

pub use larder_core::listing::{ListEntry, ListPage, ListStart};
use larder_core::{MountName, Path};
use serde::{Deserialize, Serialize};

/// The number of entries requested per page of a directory: the S3 maximum.
const PAGE_ENTRIES: u32 = 1_000;

/// A request for one page of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ListRequest {
    /// The mount to list.
    pub mount: MountName,
    /// List only keys that start with this raw prefix.
    pub prefix: String,
    /// Groups keys into common prefixes at the first delimiter after `prefix`.
    pub delimiter: Option<String>,
    /// Where to start.
    pub start: ListStart,
    /// The maximum number of keys and prefixes combined, from 1 to 1,000.
    pub max: u32,
    /// Whether the caller plans reads from the listing, and so needs it to be current. If set, the
    /// store is queried, unless the mount's freshness was configured explicitly or its files are
    /// immutable.
    pub current: bool,
    /// Whether to always query the store. Set by callers that modify files based on the listing.
    pub now: bool,
}

impl ListRequest {
    /// Creates a request for a directory's entries. The directory's key is empty or ends with a
    /// slash.
    pub fn for_directory(directory: &Path, start: ListStart) -> Self {
        Self {
            mount: directory.mount.clone(),
            prefix: directory.key.to_string(),
            delimiter: Some("/".into()),
            start,
            max: PAGE_ENTRIES,
            current: false,
            now: false,
        }
    }

    /// Creates a request for the first key below `name/`, to test whether that directory exists.
    /// `name` has no trailing slash.
    pub fn probe_directory(name: &Path) -> Self {
        Self {
            mount: name.mount.clone(),
            prefix: format!("{}/", name.key),
            delimiter: None,
            start: ListStart::Beginning,
            max: 1,
            current: false,
            now: false,
        }
    }
}

/// A listing page and its age. The page is shared with the worker's cache, not copied.
#[derive(Debug, Clone)]
pub struct ListReply {
    /// The page.
    pub page: Arc<ListPage>,
    /// The time since the store returned the page.
    pub age: Duration,
}
