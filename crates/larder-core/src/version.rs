// SPDX-License-Identifier: Apache-2.0
//! The identifier that a backing store assigns to a file's content.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A backing store's identifier for one version of a file: the entity tag without quotes (RFC 9110
/// §8.8.3) if there is one, otherwise the file's timestamps, length and inode. Versions are never
/// guessed, and are compared byte by byte. A weak tag keeps its `W/` prefix.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
#[derive(derive_more::Debug, derive_more::Display)]
#[debug("Version({})", self.0)]
pub struct Version(Arc<str>);

impl Version {
    /// Wraps the store's version identifier.
    pub fn new(id: impl Into<Arc<str>>) -> Self {
        Self(id.into())
    }

    /// Creates a version from an `ETag` header or listing field, stripping the outer quotes.
    pub fn from_etag(etag: &str) -> Self {
        let bare = etag.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        Self(bare.unwrap_or(etag).into())
    }

    /// Returns the placeholder for listings that omit versions. The real version is in the file's
    /// metadata.
    pub fn unknown() -> Self {
        Self("".into())
    }

    /// Returns whether this is a real version rather than the [`Version::unknown`] placeholder.
    pub fn is_known(&self) -> bool {
        !self.0.is_empty()
    }

    /// Returns the version as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Formats the version for an `ETag` or `If-Match` header: adds quotes, unless it is a weak tag
    /// (`W/"…"`).
    pub fn to_etag(&self) -> String {
        if self.0.starts_with("W/") { self.0.to_string() } else { format!("\"{}\"", self.0) }
    }
}
