// SPDX-License-Identifier: Apache-2.0
//! The changes that need a claim on their names. `larder-coordination` grants the claims.

use larder_async_trait::async_trait;
use larder_core::{Clock, Path, Result};
use larder_protocol::{mounts::MountRecord, wire::move_lock::NameGuard};

use crate::PeerQueues;

/// A change that other writers must be kept out of.
#[derive(Debug, Clone, Copy)]
pub enum Change<'a> {
    /// A new file or link, until it is saved.
    Create(&'a Path),
    /// A new file with `O_EXCL`, until it is saved.
    ///
    /// Fails while another node creates that name.
    CreateExclusively(&'a Path),
    /// A new directory, by the path that a file of its name would have.
    ///
    /// Fails while another node creates that file.
    CreateDirectory(&'a Path),
    /// An upload that replaces whatever the store has. Does not exclude other such uploads.
    Overwrite(&'a Path),
    /// An edit, or new metadata of a file or of a directory's marker.
    Update(&'a Path),
    /// A write whose precondition Larder checks itself if the store does not. Excludes other such
    /// writes, also on the other side of a partition. If the store decides, or the node has no
    /// cluster, nothing is claimed and the guard has no fence.
    Commit(ConditionalWrite<'a>),
    /// The removal of a file.
    Remove(&'a Path),
    /// The removal of an empty directory, whose name ends with a slash. Excludes all changes to its
    /// entries.
    ///
    /// Fails while another node creates a file there.
    RemoveDirectory(&'a Path),
    /// Removes one name and overwrites another.
    MoveFile {
        /// The old name.
        from: &'a Path,
        /// The new name.
        to: &'a Path,
    },
    /// Excludes all changes below both names.
    MoveDirectory {
        /// The old name, which ends with a slash.
        from: &'a Path,
        /// The new name, which ends with a slash.
        to: &'a Path,
    },
}

/// A client's write with a precondition.
#[derive(Debug, Clone, Copy)]
pub struct ConditionalWrite<'a> {
    /// The file that is written.
    pub path: &'a Path,
    /// The request that commits it.
    pub method: WriteMethod,
    /// What the store must have.
    pub condition: WriteCondition,
}

/// The request that commits a write. A store may enforce preconditions on only some of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteMethod {
    /// An upload in one request.
    Upload,
    /// A copy by the store.
    Copy,
    /// The completion of an upload in parts.
    Completion,
}

/// What a [`ConditionalWrite`] expects to find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteCondition {
    /// No file.
    Absent,
    /// A certain version.
    Version,
}

impl Change<'_> {
    /// Returns whether this is a removal or a move.
    pub(crate) fn takes_a_name_away(self) -> bool {
        matches!(
            self,
            Self::Remove(_)
                | Self::RemoveDirectory(_)
                | Self::MoveFile { .. }
                | Self::MoveDirectory { .. }
        )
    }
}

/// Where a request stands among the requests for the same names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimOrder {
    /// The request waits for the earlier requests.
    Last,
    /// The request's change still has a claim whose lease has lapsed. The request passes the others
    /// that wait for that claim, and fails with `Exhausted` if another node holds a name.
    First,
}

/// Keeps conflicting changes apart, on this node and across its cluster.
#[async_trait]
pub trait NameClaims: PeerQueues {
    /// See [`crate::Filesystem::claim`].
    async fn claim(
        &self,
        change: Change<'_>,
        order: ClaimOrder,
        mounts: &[MountRecord],
        clock: &Clock,
    ) -> Result<NameGuard>;
}
