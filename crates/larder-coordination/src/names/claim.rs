// SPDX-License-Identifier: Apache-2.0
//! What a claim covers, and which claims conflict.

use larder_client::directory_part;
use serde::{Deserialize, Serialize};

/// The right to make one kind of change to a name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Claim {
    /// Has no endpoint, so that all mounts of a bucket share their claims. That of a tree, a
    /// delegation or a directory's marker ends with a slash.
    pub(super) uri: String,
    pub(super) kind: ClaimKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ClaimKind {
    /// A file that has not been saved yet.
    NewFile,
    /// A new file that no other node may be creating, as with `O_EXCL`.
    NewExclusiveFile,
    /// A new directory, under the name that a file would have.
    NewDirectory,
    /// Replaces whatever has the name, so several can run at once.
    Overwrite,
    /// Depends on the current version of the file.
    Update,
    /// Depends on which entries a directory has, and on its marker.
    Entries,
    /// Depends on everything below a directory.
    Tree,
    /// Includes all claims on the entries and the marker of one directory, but no tree.
    Delegation,
}

impl Claim {
    /// Returns the directory whose delegation would cover the name.
    pub(super) fn directory(&self) -> &str {
        directory_part(&self.uri)
    }

    /// Returns whether a node that has this claim keeps another node from `wanted`.
    pub(super) fn blocks(&self, wanted: &Self) -> bool {
        use ClaimKind::{
            Delegation, Entries, NewDirectory, NewExclusiveFile, NewFile, Overwrite, Tree, Update,
        };
        match (self.kind, wanted.kind) {
            (Tree, _) | (_, Tree) => self.contains(wanted) || wanted.contains(self),
            (Delegation | Entries, _) | (_, Delegation | Entries) => {
                self.directory() == wanted.directory()
            }
            // The store decides between two directories.
            (NewDirectory, NewDirectory) => false,
            (NewDirectory, _)
            | (_, NewDirectory)
            | (NewFile | NewExclusiveFile, NewExclusiveFile)
            | (Update, Update | Overwrite)
            | (Overwrite, Update) => self.uri == wanted.uri,
            (NewFile | NewExclusiveFile | Overwrite | Update, _) => false,
        }
    }

    /// An unsaved file follows the rename of its directory, so a tree leaves creations out.
    fn contains(&self, other: &Self) -> bool {
        self.kind == ClaimKind::Tree
            && !other.kind.is_creation()
            && other.uri.starts_with(&self.uri)
    }
}

impl ClaimKind {
    /// Returns whether the claim is for a new name. The kernel orders those on one node.
    pub(super) fn is_creation(self) -> bool {
        self.is_unsaved_file() || self == Self::NewDirectory
    }

    /// Returns whether the claim lasts for as long as a program keeps its file open.
    pub(super) fn is_unsaved_file(self) -> bool {
        matches!(self, Self::NewFile | Self::NewExclusiveFile)
    }
}

/// Returns the kind of a claim in `held` that blocks one of `wanted`.
pub(super) fn find_blocker(held: &[Claim], wanted: &[Claim]) -> Option<ClaimKind> {
    held.iter().find(|held| wanted.iter().any(|it| held.blocks(it))).map(|held| held.kind)
}
