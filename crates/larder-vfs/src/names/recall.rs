// SPDX-License-Identifier: Apache-2.0
//! Shows this mount's acknowledged changes to the other mounts and nodes, and waits for theirs.

use std::sync::Arc;

use larder_client::{QueuePermit, QueuedUploads, UploadScope, directory_part};
use larder_core::{Key, Path, Result};
use larder_staging::{is_marker, is_marker_by_name};

use super::tree::Names;

impl Names {
    /// Returns the right to queue changes in `directory`, unless another node uses it.
    pub(crate) async fn permit_in(&self, directory: &Path) -> Option<QueuePermit> {
        self.show_queues();
        let is_shared = self.namespace.filesystem.mount(&directory.mount).ok()?.is_shared;
        match self.coordinator.unsaved_exchange().filter(|_| is_shared) {
            Some(exchange) => Box::pin(exchange.permit(&self.uri_of(directory))).await,
            None => Some(QueuePermit::default()),
        }
    }

    /// Has the other front ends and mounts of this node wait for this mount's queues.
    pub(crate) fn show_queues(&self) {
        let Some(drafts) = &self.drafts else { return };
        self.queues_shown
            .call_once(|| self.namespace.filesystem.add_queues(&(Arc::clone(drafts) as _)));
    }

    /// Waits until the store has the changes in `scope` that other mounts have queued.
    pub(crate) async fn recall(&self, scope: UploadScope<'_>) -> Result<()> {
        self.namespace.filesystem.recall(self.own_queues(), scope).await
    }

    /// Like [`Self::recall`], for all that is below `directory`, which is about to be removed or
    /// replaced. So this also fails if a silent node has a queue there.
    pub(crate) async fn recall_below(&self, directory: &Path) -> Result<()> {
        self.namespace.filesystem.recall_for_removal(self.own_queues(), directory).await
    }

    /// Like [`Self::recall_below`], for a directory that is about to be renamed or marked as
    /// complete. So this also fails, permanently, if a queued change there was lost.
    pub(crate) async fn recall_complete(&self, directory: &Path) -> Result<()> {
        self.namespace.filesystem.recall_complete(self.own_queues(), directory).await
    }

    fn own_queues(&self) -> Option<&dyn QueuedUploads> {
        self.drafts.as_deref().map(|it| it as &dyn QueuedUploads)
    }

    /// If `file` is a marker, waits for what other mounts have queued in and below its directory.
    pub(crate) async fn recall_for_marker(&self, file: &Path, length: u64) -> Result<()> {
        let key = file.key.as_str();
        if !is_marker(key, length) {
            return Ok(());
        }
        let directory = Path::new(file.mount.clone(), Key::new(directory_part(key))?);
        // A loss fails only one call, and that must not be the creation of a lock file.
        match is_marker_by_name(key) {
            true => self.recall_complete(&directory).await,
            false => self.recall_below(&directory).await,
        }
    }

    /// Waits for the queued change of a name that is about to be used.
    pub(crate) async fn wait_for_name(&self, path: &Path) -> Result<()> {
        self.drafts_of(path)?.staging.wait_for_names(UploadScope::Name(path)).await
    }

    /// Returns whether an update of the metadata of `file` is queued, or is being sent.
    pub(crate) fn is_update_queued(&self, file: &Path) -> bool {
        self.drafts.as_ref().is_some_and(|it| it.staging.updated_status(file).is_some())
    }

    /// Waits for the queued update of a file's metadata, which may give it another version.
    pub(crate) async fn wait_for_update(&self, file: &Path) -> Result<()> {
        match &self.drafts {
            Some(drafts) => drafts.staging.wait_for_update(file).await,
            None => Ok(()),
        }
    }

    /// Returns whether the marker of `directory` is queued, so that the store has nothing in it.
    pub(crate) fn is_directory_queued(&self, directory: &Path) -> bool {
        self.drafts.as_ref().is_some_and(|it| it.staging.is_directory_queued(directory))
    }
}
