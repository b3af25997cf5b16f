// SPDX-License-Identifier: Apache-2.0
//! The barriers of moves. An object store moves a file by a copy and a removal, and the writes that
//! take no claim, such as those over S3, must not come between the two.

use std::{collections::BTreeSet, fmt::Debug, sync::Arc};

use larder_core::{Fence, Path, Version};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::member::WorkerId;

/// The most copies that fit into one request.
const COPIES_MAX: usize = 40_000;

tokio::task_local! {
    static IS_RENAMING: ();
    static REMOVAL_FENCE: Option<Fence>;
}

/// What a barrier holds back. Larder 0.4.0 sends further kinds, and goes on when they are rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveKind {
    /// A directory. Excludes the changes below both of its names.
    Directory,
    /// The check and the removal that end the move of a file. Excludes writes to that file.
    Removal,
    /// A step of a rename. Excludes nothing, and has the location id of its mount for both names.
    Rename,
}

/// A lock, as its holder sends it to a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveLock {
    /// The holder.
    pub node: WorkerId,
    /// Tells the locks of one holder apart.
    pub id: u64,
    /// What is moved.
    pub kind: MoveKind,
    /// The URI of the source, which is the same in all mounts of its store.
    pub from: String,
    /// The URI of the destination.
    pub to: String,
    /// The step that a lock of that kind announces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rename: Option<Arc<Rename>>,
}

/// A step of a rename, which the open files of other mounts follow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rename {
    /// The old name. A directory's name ends with a slash.
    pub from: Path,
    /// The new name.
    pub to: Path,
    /// Set once the new name has the files: a hash for each whose copy has another version.
    pub copies: Option<BTreeSet<u64>>,
    /// Whether a bucket renames the directory itself, so that its old name ends before the switch.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_atomic: bool,
}

/// A node's answer to a [`MoveLock`], from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LockReply {
    /// The lock is in effect.
    Granted,
    /// New changes wait, but earlier ones are still in progress.
    Draining,
    /// Another move has a lock that excludes this one.
    Refused,
}

/// Releases a claim or a barrier when it is dropped.
#[derive(Debug)]
pub struct MoveGuard {
    _release: Box<dyn Debug + Send + Sync>,
    /// Expires before another node gets the claim. A node on its own needs none.
    pub fence: Option<Fence>,
    /// Whether a member was out of reach, and so may be making a conflicting change.
    pub is_in_doubt: bool,
}

impl Rename {
    /// Creates a step. `copies` pairs the version of each file with the version of its copy.
    pub fn new(from: Path, to: Path, copies: Option<&[(&Version, &Version)]>) -> Self {
        let changed =
            copies.map(|all| all.iter().copied().filter(|(original, copy)| original != copy));
        let copies = changed.map(|it| it.take(COPIES_MAX).map(Self::hash).collect());
        Self { from, to, copies, is_atomic: false }
    }

    /// Creates the only step of a directory's removal: a rename without another name. A node of
    /// 0.4.0 takes it for the beginning of a rename, which changes nothing.
    pub fn removal(directory: Path) -> Self {
        Self::new(directory.clone(), directory, None)
    }

    /// Returns whether this is a [`Rename::removal`].
    pub fn is_removal(&self) -> bool {
        self.from == self.to
    }

    /// Returns whether a directory is renamed.
    pub fn is_directory(&self) -> bool {
        self.from.key.as_str().ends_with('/')
    }

    /// Returns whether the rename has made the version `copy` from a different `source`.
    pub fn has_copied(&self, source: &Version, copy: &Version) -> bool {
        self.copies.as_ref().is_some_and(|it| it.contains(&Self::hash((source, copy))))
    }

    fn hash((source, copy): (&Version, &Version)) -> u64 {
        xxh3_64([source.as_str(), copy.as_str()].join("\n").as_bytes())
    }
}

impl MoveGuard {
    /// Wraps a value that releases the lock when it is dropped.
    pub fn new(release: impl Debug + Send + Sync + 'static) -> Self {
        Self { _release: Box::new(release), fence: None, is_in_doubt: false }
    }

    /// Returns a guard that also releases `other`.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self { _release: Box::new([other._release, self._release]), ..self }
    }

    /// Returns whether another node may have been given the claim.
    pub fn has_lapsed(&self) -> bool {
        self.fence.as_ref().is_some_and(|fence| !fence.is_valid())
    }

    /// Runs a move whose removals fail once the claim has lapsed.
    pub fn fence_removals<F: Future>(&self, work: F) -> impl Future<Output = F::Output> {
        REMOVAL_FENCE.scope(self.fence.clone(), work)
    }

    /// Returns the fence of the enclosing [`MoveGuard::fence_removals`], if there is one.
    pub fn removal_fence() -> Option<Fence> {
        REMOVAL_FENCE.try_with(Option::clone).ok().flatten()
    }

    /// Runs the rename of a directory. Its removals are fenced, and its own changes do not wait for
    /// its lock.
    pub fn scope<F: Future>(&self, rename: F) -> impl Future<Output = F::Output> {
        IS_RENAMING.scope((), self.fence_removals(rename))
    }

    /// Returns whether the caller runs in a [`MoveGuard::scope`].
    pub fn is_in_scope() -> bool {
        IS_RENAMING.try_with(|()| ()).is_ok()
    }
}
