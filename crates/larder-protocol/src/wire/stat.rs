// SPDX-License-Identifier: Apache-2.0
//! Metadata requests and responses.

use std::time::Duration;

use larder_core::{Error, FileStatus, MissingAttributes, Path, Result};
use serde::{Deserialize, Serialize};

/// A request for one file's metadata.
#[derive(Debug, Clone)]
pub struct StatRequest {
    /// The file's path.
    pub path: Path,
    /// Set if the caller needs [`larder_core::Attributes`], which listings omit. The value
    /// specifies which attributes may be missing.
    pub attributes: Option<MissingAttributes>,
    /// Whether to query the store even if the cached metadata is fresh.
    pub now: bool,
    /// Whether "not found" must be current, because the caller may go on to create the file. If
    /// set, the store is asked for a missing file wherever it is asked for a current listing.
    pub needs_current_absence: bool,
    /// Whether the file is likely to be read next. If the store is queried, the same request then
    /// fetches a small file's content.
    pub expects_read: bool,
}

impl StatRequest {
    /// Creates a request for basic metadata, subject to the mount's freshness rule.
    pub fn new(path: Path) -> Self {
        Self {
            path,
            attributes: None,
            now: false,
            needs_current_absence: false,
            expects_read: false,
        }
    }

    /// Creates a request that includes the attributes set by the writer, such as content headers
    /// and user metadata.
    pub fn with_user_metadata(path: Path) -> Self {
        Self { attributes: Some(MissingAttributes::All), ..Self::new(path) }
    }

    /// Creates a request that includes all attributes except checksums.
    pub fn with_attributes(path: Path) -> Self {
        Self { attributes: Some(MissingAttributes::Checksums), ..Self::new(path) }
    }
}

/// A request to look up a file by name without listing its directory.
#[derive(Debug, Clone)]
pub struct LeafRequest {
    /// The file's path.
    pub path: Path,
    /// What to do if the cached metadata has expired.
    pub expired: OnExpired,
}

/// What a lookup may request from the store if the cached metadata has expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnExpired {
    /// Do not query the store.
    Skip,
    /// Revalidate the metadata.
    Revalidate,
    /// Revalidate the metadata. For a small uncached file, also fetch the content, which is likely
    /// to be read next.
    Fetch,
}

/// A file's metadata, with its age and cache outcome.
#[derive(Debug, Clone)]
pub struct StatReply {
    /// The file's metadata.
    pub status: FileStatus,
    /// The time since the store confirmed the metadata.
    pub age: Duration,
    /// Whether the lookup needed the store.
    pub outcome: CacheOutcome,
}

impl StatReply {
    /// Returns the metadata of `path` for a change, which must not rely on a stale answer.
    pub fn unless_stale(self, path: &Path) -> Result<FileStatus> {
        let status = (self.outcome != CacheOutcome::StaleIfError).then_some(self.status);
        status.ok_or_else(|| Error::unavailable(format!("the store of {path} is unreachable")))
    }
}

/// How a request was served: from the cache, the backing store, or both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CacheOutcome {
    /// Served entirely from the cache.
    Hit,
    /// Served from the cache after revalidation with the store.
    Revalidated,
    /// Some of the bytes came from the store.
    Part,
    /// Served entirely from the store.
    Miss,
    /// Served from expired cache entries because the store was unavailable.
    StaleIfError,
}

impl CacheOutcome {
    /// All variants, for building per-outcome tables.
    pub const ALL: [Self; 5] =
        [Self::Hit, Self::Revalidated, Self::Part, Self::Miss, Self::StaleIfError];

    /// Returns the name used in headers, metric labels and output.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Hit => "hit",
            Self::Revalidated => "revalidated",
            Self::Part => "part",
            Self::Miss => "miss",
            Self::StaleIfError => "stale",
        }
    }
}

/// Where the bytes of a read have come from so far. The metrics count its last value.
pub type LiveOutcome = std::sync::Arc<parking_lot::Mutex<CacheOutcome>>;
