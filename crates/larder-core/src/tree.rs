// SPDX-License-Identifier: Apache-2.0
//! Recursive listing of a local directory for jobs.
//!
//! Unlike an ordinary listing, it can leave symbolic links unresolved, skip excluded directories,
//! and report exactly which names it had to omit.

use std::sync::Arc;

use crate::{FileStatus, Key, listing::ListStart};

/// How symbolic links below the listed directory are treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Symlinks {
    /// A link is listed as its target.
    #[default]
    Follow,
    /// A link is listed as itself; [`FileStatus::is_link`] returns `true` for it.
    Keep,
}

/// A predicate that selects directories to skip. It receives the directory's key, which ends with a
/// slash.
pub type SkipDirectory = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// A request for one page of the files below a directory, in byte order.
#[derive(Clone)]
pub struct TreeRequest {
    /// The directory: empty, or ending with a slash.
    pub prefix: String,
    /// Where the page begins.
    pub start: ListStart,
    /// Whether links are resolved.
    pub symlinks: Symlinks,
    /// Selects directories to skip. A skipped directory is not opened, and is listed as a directory
    /// marker.
    pub skip: SkipDirectory,
}

/// One page of a recursive listing.
#[derive(Debug, Clone, Default)]
pub struct TreePage {
    /// Files, and markers of empty or skipped directories.
    pub entries: Vec<(Key, FileStatus)>,
    /// Names that can't be listed, in the directories that were opened for this page.
    pub omitted: Vec<Omitted>,
    /// The continuation token, or `None` on the last page.
    pub next: Option<String>,
}

/// A name that exists but can't be listed, such as a pipe or a dangling link.
#[derive(Debug, Clone)]
pub struct Omitted {
    /// The path relative to the store's root. Directories end with a slash.
    pub name: String,
    /// Why the name was omitted, as a phrase that completes "names that …".
    pub why: &'static str,
    /// The entry's own size and modification time, if they can be read.
    pub status: Option<FileStatus>,
}
