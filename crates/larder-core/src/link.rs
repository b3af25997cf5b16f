// SPDX-License-Identifier: Apache-2.0
//! Links and atomic renames, which a backing store supports only if it is a local directory.

use std::{ffi::OsString, time::SystemTime};

use crate::{Attributes, FileStatus, Key, Ownership, Xattrs};

/// Maximum length of a symbolic link's target in bytes, as in Linux.
pub const TARGET_MAX: u64 = 4_095;
/// User metadata that marks a directory whose file system can record owners.
pub const RECORDS_OWNERS: &str = "larderowners";

/// An operation on a directory entry. If the entry is a symbolic link, the link is not followed.
#[derive(Debug, Clone)]
pub enum EntryOperation {
    /// Returns the entry if it is a symbolic link.
    ReadLink,
    /// Returns the symbolic links in this directory.
    ListLinks,
    /// Returns this directory, whose key is empty or ends with a slash, with an empty target.
    StatDirectory,
    /// Creates a symbolic link to this target and returns the link.
    CreateLink(OsString),
    /// Sets the modification time of a directory, or of a symbolic link, which is returned.
    SetTime(SystemTime),
    /// Sets the owners and mode of a directory, or the owners of a link, which is returned.
    SetOwnership(Ownership),
    /// Records the extended attributes that the FUSE mount shows for a directory.
    SetXattrs(Xattrs),
    /// Removes a symbolic link.
    RemoveLink,
    /// Creates the entry as a directory if it is missing, and sets its owner, mode, ACLs and
    /// extended attributes.
    SetDirectory(Box<Attributes>),
    /// Creates the entry as a hard link to this file.
    HardLink(Key),
    /// Succeeds if the store is a bucket that renames directories atomically.
    CheckRename,
    /// Renames the link or directory `from` to this entry's key. For a link, returns the renamed
    /// link.
    Rename {
        /// The old name.
        from: Key,
        /// Whether an existing destination may be replaced.
        replaces: bool,
    },
}

/// A symbolic link.
#[derive(Debug, Clone)]
pub struct SymlinkEntry {
    /// The link's key.
    pub key: Key,
    /// The link's target.
    pub target: OsString,
    /// The link's metadata, in the form used for objects that represent links.
    pub status: FileStatus,
}

impl EntryOperation {
    /// Returns whether the operation requires a writable mount.
    pub fn is_write(&self) -> bool {
        !matches!(self, Self::ReadLink | Self::ListLinks | Self::StatDirectory | Self::CheckRename)
    }
}
