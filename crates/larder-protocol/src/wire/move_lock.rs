// SPDX-License-Identifier: Apache-2.0
//! The locks of moves. An object store moves a file by a copy and a removal, and other changes must
//! not come between the two.

use std::fmt::Debug;

use serde::{Deserialize, Serialize};

use crate::member::WorkerId;

tokio::task_local! {
    static IS_RENAMING: ();
}

/// What a move applies to, and so what its lock excludes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveKind {
    /// One file. Excludes the moves of a file from either of its names, or to its source.
    File,
    /// A directory. Excludes the changes and the moves below both of its names.
    Directory,
    /// The check and the removal that end the move of a file. Excludes writes to that file.
    Removal,
    /// A new file with `O_EXCL`, until it is saved. Other nodes' creations of its name fail.
    /// For a new directory, `from` is its marker.
    Creation,
    /// A new link, or a new file without `O_EXCL`, until it is saved. Excludes a `Creation`.
    SharedCreation,
    /// An append, until it is saved. Waits for the earlier appends to that file.
    Append,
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

/// Releases the lock of a move when it is dropped.
#[derive(Debug)]
pub struct MoveGuard {
    _release: Box<dyn Debug + Send + Sync>,
}

impl MoveGuard {
    /// Wraps a value that releases the lock when it is dropped.
    pub fn new(release: impl Debug + Send + Sync + 'static) -> Self {
        Self { _release: Box::new(release) }
    }

    /// Runs the rename of a directory, whose own changes do not wait for its lock.
    pub fn scope<F: Future>(&self, rename: F) -> impl Future<Output = F::Output> {
        IS_RENAMING.scope((), rename)
    }

    /// Returns whether the caller runs in a [`MoveGuard::scope`].
    pub fn is_in_scope() -> bool {
        IS_RENAMING.try_with(|()| ()).is_ok()
    }
}
