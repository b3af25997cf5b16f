// SPDX-License-Identifier: Apache-2.0
//! 128-bit XXH3 hashes that identify a file or one version of a file.

use derive_more::{Debug, Display};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use crate::Version;

/// Identifies an object or file in a backing store by the hash of its canonical URI.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[display("{:032x}", self.0)]
#[debug("FileId({self})")]
pub struct FileId(pub u128);

impl FileId {
    /// Returns the id for a canonical URI (`s3://bucket/key`, with the raw key bytes).
    pub fn of_uri(uri: &str) -> Self {
        Self(xxh3_128(uri.as_bytes()))
    }
}

/// Identifies one version of one file. Pages are keyed by this id. A new version gets a new id, so
/// cached pages never need to be invalidated in place.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[display("{:032x}", self.0)]
#[debug("ContentId({self})")]
pub struct ContentId(pub u128);

impl ContentId {
    /// Returns the id of the given version of `file`.
    pub fn new(file: FileId, version: &Version) -> Self {
        let mut hash = Xxh3::new();
        hash.update(&file.0.to_be_bytes());
        hash.update(version.as_str().as_bytes());
        Self(hash.digest128())
    }
}

/// A content id with its length. Cached data is used only if both match, because a store may report
/// different lengths for the same version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FileContent {
    /// The content id.
    pub id: ContentId,
    /// The total length in bytes.
    pub length: u64,
}
