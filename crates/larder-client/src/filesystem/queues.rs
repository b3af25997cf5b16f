// SPDX-License-Identifier: Apache-2.0
//! Waits for the changes that FUSE mounts with write-back have queued.

use std::sync::Arc;

use larder_core::{Path, Result};

use super::{BarrierKind, Filesystem};
use crate::{QueuedUploads, UploadScope};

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

    /// Like [`Self::recall`], before `directory` is removed or replaced. Also fails if a silent
    /// node has announced a queue there.
    pub fn recall_for_removal(
        &self,
        own: Option<&dyn QueuedUploads>,
        directory: &Path,
    ) -> impl Future<Output = Result<()>> {
        self.mounts.recall_tree(BarrierKind::Removal, own, directory)
    }

    /// Like [`Self::recall_for_removal`], before a change that tells readers that `directory` is
    /// complete. Also fails, permanently, if a queued change there was lost.
    pub fn recall_complete(
        &self,
        own: Option<&dyn QueuedUploads>,
        directory: &Path,
    ) -> impl Future<Output = Result<()>> {
        self.mounts.recall_complete(own, directory)
    }
}
