// SPDX-License-Identifier: Apache-2.0
//! A directory tree on top of a flat key space, for hierarchical front ends (FUSE, the CLI).
//!
//! A directory exists if some key starts with its name and a slash. If both `x` and `x/…` exist,
//! the tree shows the directory, since its contents would otherwise be unreachable; the file stays
//! readable by key. Names that are invalid in a file system (empty, `.`, `..`, over 255 bytes,
//! containing NUL) are omitted. `docs/mount.md` specifies this behaviour.

mod lookup;
mod mount_entries;
mod node;
mod slow_listings;
mod strategy;
mod tree;

pub use crate::names::{inode_number, is_valid_name};
pub use node::{DirectoryEntry, DirectoryPage, LookupResult, Node, child, root};
pub(crate) use tree::DirectoryTree;
