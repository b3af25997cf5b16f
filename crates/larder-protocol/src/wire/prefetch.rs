// SPDX-License-Identifier: Apache-2.0
//! Prefetches of files that a client has announced it will read.

use larder_core::{ByteRange, ContentId, Path, RangeSpec};

/// A request to bring a range of a file's current version into the cache, at a lower priority than
/// reads.
#[derive(derive_more::Debug)]
#[debug("PrefetchRequest({} {:?})", self.path, self.span)]
pub struct PrefetchRequest {
    /// The file.
    pub path: Path,
    /// The range that will be read.
    pub span: RangeSpec,
    /// Called with the length of the range once that is known. Returns how many of its leading
    /// bytes to fetch.
    pub grant: Box<dyn FnOnce(u64) -> u64 + Send>,
}

/// A range that was prefetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Prefetched {
    /// The file version.
    pub content: ContentId,
    /// The range within it.
    pub range: ByteRange,
}
