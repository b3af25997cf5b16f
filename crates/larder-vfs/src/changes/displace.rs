// SPDX-License-Identifier: Apache-2.0
//! Keeps a draft whose bytes are saved from hiding what other writers have done since.
//!
//! Such a draft is *displaced*: its name resolves to the store's version again. Programs that have
//! it open keep it, and if they write again, they compete like a writer on another node.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use larder_client::{Caller, message::StatRequest};
use larder_core::{ErrorKind, FileStatus, Path};
use larder_staging::{Draft, Drafts};

use crate::vfs::Vfs;

/// How long to wait for the store. A file that is being written stays usable during an outage.
const STORE_WAIT_MAX: Duration = Duration::from_secs(1);

impl Vfs {
    /// Returns the draft that `path` resolves to.
    pub(super) async fn current_draft(&self, drafts: &Drafts, path: &Path) -> Option<Arc<Draft>> {
        let draft = drafts.get(path)?;
        let Some(saved) = draft.saved_version() else { return Some(draft) };
        let is_replaced = tokio::select! {
            biased;
            is_replaced = Box::pin(self.is_replaced(path, &saved)) => is_replaced,
            () = self.namespace.filesystem().clock().sleep(STORE_WAIT_MAX) => false,
        };
        // The draft's own upload, copy or rename changes the store too.
        if is_replaced
            && let Ok(_idle) = draft.operation_lock.try_lock()
            && draft.saved_version() == Some(saved)
            && draft.path() == *path
        {
            drafts.displace(&draft);
        }
        drafts.get(path)
    }

    /// Displaces the drafts in `directory` that other writers have replaced or removed.
    pub(crate) async fn displace_replaced_in(&self, directory: &Path) {
        let Some(drafts) = &self.drafts else { return };
        let (below, start) = (drafts.below(directory), directory.key.as_str().len());
        let files = below.iter().filter(|(path, _)| !path.key.as_str()[start..].contains('/'));
        join_all(files.map(|(path, _)| self.current_draft(drafts, path))).await;
    }

    async fn is_replaced(&self, path: &Path, saved: &FileStatus) -> bool {
        let request = StatRequest::new(path.clone());
        match self.namespace.filesystem().stat(&Caller::larder(), request).await {
            // In a directory, a new mode or link changes the version too.
            Ok(found) if !self.is_object_store(path) => {
                (found.status.length, found.status.modified) != (saved.length, saved.modified)
            }
            Ok(found) => found.status.version != saved.version,
            Err(error) => error.kind() == ErrorKind::NotFound,
        }
    }
}
