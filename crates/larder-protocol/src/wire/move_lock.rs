// SPDX-License-Identifier: Apache-2.0
//! The barriers of moves. An object store moves a file by a copy and a removal, and the writes that
//! take no claim, such as those over S3, must not come between the two.

use std::fmt::Debug;

use larder_core::Fence;
use serde::{Deserialize, Serialize};

use crate::member::WorkerId;

tokio::task_local! {
    static IS_RENAMING: ();
    static REMOVAL_FENCE: Option<Fence>;
}

/// What a barrier holds back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveKind {
    /// A directory. Excludes the changes below both of its names.
    Directory,
    /// The check and the removal that end the move of a file. Excludes writes to that file.
    Removal,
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

/// Releases a claim or a barrier, or ends the step of a rename, when it is dropped.
#[derive(Debug)]
pub struct NameGuard {
    _release: Box<dyn Debug + Send + Sync>,
    /// Expires before another node gets the claim. A node on its own needs none.
    pub fence: Option<Fence>,
    /// Whether a member was out of reach, and so may be making a conflicting change.
    pub is_in_doubt: bool,
}

impl NameGuard {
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

    /// Returns the fence of the enclosing [`NameGuard::fence_removals`], if there is one.
    pub fn removal_fence() -> Option<Fence> {
        REMOVAL_FENCE.try_with(Option::clone).ok().flatten()
    }

    /// Runs the rename of a directory. Its removals are fenced, and its own changes do not wait for
    /// its lock.
    pub fn scope<F: Future>(&self, rename: F) -> impl Future<Output = F::Output> {
        IS_RENAMING.scope((), self.fence_removals(rename))
    }

    /// Returns whether the caller runs in a [`NameGuard::scope`].
    pub fn is_in_scope() -> bool {
        IS_RENAMING.try_with(|()| ()).is_ok()
    }
}
