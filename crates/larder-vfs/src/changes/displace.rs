// SPDX-License-Identifier: Apache-2.0
//! Keeps a draft whose bytes are saved from hiding what other writers have done since.
//!
//! Such a draft is *displaced*: its name resolves to the store's version again. Programs that have
//! it open keep it, and if they write again, they compete like a writer on another node.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use larder_client::{
    Caller,
    message::{CacheOutcome, StatRequest},
};
use larder_core::{Error, ErrorKind, FileStatus, Path, Result};
use larder_staging::{Draft, Drafts};

use crate::vfs::Vfs;

/// How long to wait for the store. A file that is being written stays usable during an outage.
const STORE_WAIT_MAX: Duration = Duration::from_secs(1);

impl Vfs {
    /// Returns the draft that `path` resolves to.
    pub(super) async fn current_draft(&self, drafts: &Drafts, path: &Path) -> Option<Arc<Draft>> {
        let draft = drafts.get(path)?;
        let Some(saved) = draft.saved_version() else { return Some(draft) };
        let request = StatRequest::new(path.clone());
        let is_replaced = tokio::select! {
            biased;
            found = Box::pin(self.is_replaced(request, &saved)) => found.unwrap_or(false),
            () = self.namespace.filesystem().clock().sleep(STORE_WAIT_MAX) => false,
        };
        if is_replaced && let Ok(_idle) = draft.operation_lock.try_lock() {
            displace_if_at(drafts, &draft, path, saved);
        }
        drafts.get(path)
    }

    /// Like [`Self::current_draft`], for a writer. Unless the draft is being written, this asks the
    /// store.
    pub(super) async fn revalidated_draft(
        &self,
        drafts: &Drafts,
        path: &Path,
    ) -> Result<Option<Arc<Draft>>> {
        if let Some(draft) = drafts.get(path).filter(|draft| !draft.is_active())
            && let Some(saved) = draft.saved_version()
            && self.is_superseded(path, &saved).await?
        {
            let _idle = draft.operation_lock.lock().await;
            displace_if_at(drafts, &draft, path, saved);
        }
        Ok(drafts.get(path))
    }

    /// Displaces the drafts in `directory` that other writers have replaced or removed.
    pub(crate) async fn displace_replaced_in(&self, directory: &Path) {
        let Some(drafts) = &self.drafts else { return };
        let (below, start) = (drafts.below(directory), directory.key.as_str().len());
        let files = below.iter().filter(|(path, _)| !path.key.as_str()[start..].contains('/'));
        join_all(files.map(|(path, _)| self.current_draft(drafts, path))).await;
    }

    /// Asks the store whether another writer has replaced or removed the version `saved`.
    pub(super) async fn is_superseded(&self, path: &Path, saved: &FileStatus) -> Result<bool> {
        self.is_replaced(StatRequest { now: true, ..StatRequest::new(path.clone()) }, saved).await
    }

    async fn is_replaced(&self, request: StatRequest, saved: &FileStatus) -> Result<bool> {
        let is_object = self.is_object_store(&request.path);
        match self.namespace.filesystem().stat(&Caller::larder(), request).await {
            Ok(found) if found.outcome == CacheOutcome::StaleIfError => {
                Err(Error::unavailable("cannot modify a file while its store is unreachable"))
            }
            Ok(found) if is_object => Ok(found.status.version != saved.version),
            // In a directory, a new mode or link changes the version too.
            Ok(found) => {
                Ok((found.status.length, found.status.modified) != (saved.length, saved.modified))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
            Err(error) => Err(error),
        }
    }
}

/// Displaces `draft`, unless its own upload, copy or rename is what has changed the store.
fn displace_if_at(drafts: &Drafts, draft: &Arc<Draft>, path: &Path, saved: FileStatus) {
    if draft.saved_version() == Some(saved) && draft.path() == *path {
        drafts.displace(draft);
    }
}
