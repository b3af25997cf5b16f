// SPDX-License-Identifier: Apache-2.0
//! Inodes: what a number refers to, the `table` of those that the kernel knows, and their
//! attributes.

mod attribute;
mod inode;
mod peer_draft;
mod root;
mod table;

pub(crate) use attribute::{
    AttributeDefaults, DRAFT_TTL, ENTRY_TTL_MAX, MOUNT_TTL, WRITABLE_DIRECTORY_TTL, entry_ttl,
};
pub use attribute::{Entry, Stat};
pub(crate) use inode::{
    Inode, RestoredDrafts, abandoned, child_path, parent_directory, split_path,
};
pub use inode::{InodeKind, ROOT};
pub(crate) use peer_draft::{PeerDraftId, status_of_peer_draft};
pub(crate) use table::{InodeReference, InodeTable, Link};
