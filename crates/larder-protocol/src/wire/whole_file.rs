// SPDX-License-Identifier: Apache-2.0
//! The request for a cache file that a client reads directly, and its reply.

use std::time::Duration;

use larder_core::{Extent, FileStatus, Path};

/// A request for a local file that contains one entire file version.
#[derive(Debug, Clone)]
pub struct WholeFileRequest {
    /// The file's path.
    pub path: Path,
    /// The metadata of the requested version, taken from an open file handle.
    pub status: FileStatus,
}

/// A local file that is an exact copy of one file version.
#[derive(Debug, Clone)]
pub struct WholeFile {
    /// All of the file, at offset 0.
    pub extent: Extent,
    /// How long ago its oldest page was written, if nothing but the worker has written to it. The
    /// pages matched their checksums at that time.
    pub fill_age: Option<Duration>,
}
