// SPDX-License-Identifier: Apache-2.0
//! Recursive listing of a local directory for jobs.
//!
//! Unlike an ordinary listing it can leave symbolic links unresolved, stay out of excluded
//! directories, and return exactly the names that it had to omit.

use std::sync::Arc;

use crate::{Key, Status};

/// How symbolic links below the listed directory are treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Symlinks {
    /// A link stands for its target.
    #[default]
    Follow,
    /// A link is an entry of its own, for which [`Status::is_link`] holds.
    Keep,
}

/// Decides whether a directory is skipped. It gets the directory's key, which ends with a slash.
pub type SkipDirectory = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// Where a page of a tree begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TreeStart {
    /// At the first key.
    Beginning,
    /// After this key.
    After(String),
    /// Where the page that returned this token ended.
    Token(String),
}

/// Asks for one page of the files below a directory, in byte order.
#[derive(Clone)]
pub struct TreeRequest {
    /// The directory: empty, or ending with a slash.
    pub prefix: String,
    /// Where the page begins.
    pub start: TreeStart,
    /// Whether links are resolved.
    pub symlinks: Symlinks,
    /// A skipped directory is not opened, and is listed as a directory marker.
    pub skip: SkipDirectory,
}

/// One page of a tree.
#[derive(Debug, Clone, Default)]
pub struct TreePage {
    /// Files, and markers of empty or skipped directories.
    pub entries: Vec<(Key, Status)>,
    /// Names that can't be listed, in the directories that were opened for this page.
    pub omitted: Vec<Omitted>,
    /// The token of the next page, unless this is the last.
    pub next: Option<String>,
}

/// A name that exists and can't be listed, such as a pipe or a dangling link.
#[derive(Debug, Clone)]
pub struct Omitted {
    /// Its path below the store's root. That of a directory ends with a slash.
    pub name: String,
    /// The reason, as it completes "names that …".
    pub why: &'static str,
    /// Its own size and date, if they can be read.
    pub status: Option<Status>,
}
