// SPDX-License-Identifier: Apache-2.0
//! The files, directories and pages of entries that the tree returns.

use std::time::Duration;

use larder_core::{FileStatus, Key, MountName, Path, Result};

/// A file or a directory in the tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Node {
    /// A file with its metadata.
    File(FileStatus),
    /// A directory.
    Directory,
}

/// A named entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectoryEntry {
    /// One path component.
    pub name: String,
    /// The file or directory.
    pub node: Node,
}

/// The result of a lookup, with the age of the metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LookupResult {
    /// The file or directory.
    pub node: Node,
    /// Time since the store returned this metadata.
    pub age: Duration,
}

/// One page of a directory listing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DirectoryPage {
    /// The entries, in byte order of their keys. A name appears only once across all pages.
    pub entries: Vec<DirectoryEntry>,
    /// The token for the next page, if there is one.
    pub next: Option<String>,
    /// Time since the store returned this page.
    pub age: Duration,
}

/// Returns the path of a directory's child. `Directory` keys end with a slash.
///
/// Fails with `Invalid` if the key would exceed the store's length limit.
pub fn child(directory: &Path, name: &str, node: &Node) -> Result<Path> {
    let slash = if *node == Node::Directory { "/" } else { "" };
    let key = Key::new(&format!("{}{name}{slash}", directory.key))?;
    Ok(Path::new(directory.mount.clone(), key))
}

/// The root directory of a mount.
pub fn root(mount: MountName) -> Path {
    Path::new(mount, Key::new("").expect("the empty key is legal"))
}
