// SPDX-License-Identifier: Apache-2.0
//! Waits for the changes that FUSE mounts with write-back have queued.

use std::sync::Arc;

use futures::future::join_all;
use larder_core::{Path, Result};

use super::Filesystem;
use crate::{QueuedUploads, UploadScope, directory::root};

impl Filesystem {
    /// Makes the other front ends and mounts wait for the queues of a FUSE mount.
    pub fn add_queues(&self, queues: &Arc<dyn QueuedUploads>) {
        self.mounts.queues.add(queues);
    }

    /// Returns whether any node may have queued a change.
    pub fn has_queues(&self) -> bool {
        self.mounts.queues.are_used()
    }

    /// Waits until the store has the changes in `scope` that any node has queued, except those in
    /// the queues `own`.
    ///
    /// Fails with `Unavailable` if one of them fails.
    pub fn recall(
        &self,
        own: Option<&dyn QueuedUploads>,
        scope: UploadScope<'_>,
    ) -> impl Future<Output = Result<()>> {
        self.mounts.recall_except(own, scope)
    }

    /// Waits until the store has what any node has queued at or below `top`.
    ///
    /// Fails as [`QueuedUploads::flush`].
    pub async fn flush(&self, top: &Path) -> Result<()> {
        self.flush_on_node(top).await?;
        self.recall(None, UploadScope::Prefix(&top.mount, top.key.as_str())).await
    }

    /// Waits until the stores have all that this node has queued.
    ///
    /// Fails as [`QueuedUploads::flush`], after it has tried every mount.
    pub async fn flush_all(&self) -> Result<()> {
        let roots = Vec::from_iter(self.mounts().iter().map(|it| root(it.name.clone())));
        join_all(roots.iter().map(|it| self.flush_on_node(it))).await.into_iter().collect()
    }

    /// Like [`Self::flush`], for what this node has queued.
    pub async fn flush_on_node(&self, top: &Path) -> Result<()> {
        let queues = self.mounts.queues.local();
        join_all(queues.iter().map(|it| it.flush(top))).await.into_iter().collect()
    }
}
