// SPDX-License-Identifier: Apache-2.0
//! What the other parts ask of a coordinator.

use std::{fmt::Debug, sync::Arc};

use larder_async_trait::async_trait;
use larder_client::{Change, move_lock::NameGuard, rename::Rename};
use larder_coordination::{StoreName, UnsavedExchange};
use larder_core::{Error, Path, Result};

/// Coordinates a mount with the other writers of its stores.
#[async_trait]
pub(crate) trait Coordinator: Debug + Send + Sync {
    /// Excludes conflicting changes until the guard is dropped. Returns `None` if none can occur.
    async fn claim(&self, change: Change<'_>) -> Result<Option<NameGuard>>;

    /// Has the other mounts apply a step of a rename, which lasts until the guard is dropped.
    async fn announce(&self, step: Rename) -> Option<NameGuard>;

    /// Returns whether another node has made `file` a directory, or one of its parents a file.
    /// A bucket accepts both `a` and `a/`, and the directory would hide the file.
    async fn is_hidden(&self, file: &Path) -> Result<bool>;

    /// Returns the way to the drafts and queues of other nodes, if there are other nodes.
    fn unsaved_exchange(&self) -> Option<&Arc<UnsavedExchange>>;

    /// Returns the name by which other nodes know `path`, if they show each other its drafts.
    fn shared_name(&self, path: &Path) -> Option<StoreName>;

    /// Returns whether an inode moves to the version that another mount makes by editing its file.
    fn follows_edits(&self) -> bool;

    /// Returns whether inodes follow the renames and removals of other mounts.
    fn follows_renames(&self) -> bool;

    /// Returns whether metadata, markers and queued lock files may reach the store after their call
    /// has returned. They may not if a job's next call can come on another node.
    fn may_delay_saves(&self) -> bool;

    /// Returns whether the kernel passes file locks on to this process.
    fn manages_file_locks(&self) -> bool;
}

impl dyn Coordinator {
    /// Returns what it takes to ask other nodes for their drafts of `path`, if they may have any.
    pub(crate) fn draft_exchange_for(
        &self,
        path: &Path,
    ) -> Option<(&Arc<UnsavedExchange>, StoreName)> {
        Some((self.unsaved_exchange()?, self.shared_name(path)?))
    }

    /// Returns whether another node is known to have a draft of `file`. Sends no message.
    pub(crate) fn has_peer_draft(&self, file: &Path) -> bool {
        let Some(exchange) = self.unsaved_exchange().filter(|it| !it.is_quiet()) else {
            return false;
        };
        self.shared_name(file).is_some_and(|name| !exchange.listed_holders(&name.uri).is_empty())
    }

    /// Claims a change that puts a file at `target`.
    ///
    /// Fails with `refusal` if it would be hidden.
    pub(crate) async fn claim_visible(
        &self,
        change: Change<'_>,
        target: &Path,
        refusal: fn(&Path) -> Error,
    ) -> Result<Option<NameGuard>> {
        let guard = self.claim(change).await?;
        if self.is_hidden(target).await? { Err(refusal(target)) } else { Ok(guard) }
    }
}
