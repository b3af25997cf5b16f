// SPDX-License-Identifier: Apache-2.0
//! Finds the draft that a name resolves to.
//!
//! A draft whose bytes are saved must not hide what other writers have done since. Such a draft is
//! *displaced*: its name resolves to the store's version again. Programs that have the draft open
//! keep it. If these programs write again, they compete like a writer on another node.
//!
//! In a cluster, a draft with unsaved data is displaced too once its file is gone. Its save fails.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use larder_client::message::StatRequest;
use larder_core::{Error, FileStatus, Path, Result, identity};
use larder_staging::{Draft, Drafts, Succession, has_same_content};

use super::state::Versions;
use crate::{handles::DraftHold, inodes::Inode, open_retry::Pin};

/// How long to wait for the store. A file that is being written stays usable during an outage.
const STORE_WAIT_MAX: Duration = Duration::from_secs(1);

impl Versions {
    /// Turns the inode `number` into a draft, if it is not one that is being written.
    ///
    /// Fails with `Stale` or `NotFound` if its name leads to another file or to none.
    pub(crate) async fn draft_of(
        self: &Arc<Self>,
        number: u64,
        pin: Option<Pin>,
    ) -> Result<DraftHold> {
        if let Some(Pin::Draft(pinned)) = pin {
            return Ok(pinned);
        }
        let inode = self.names.inode(number)?;
        if let Inode::Draft(draft) = &*inode
            && (!draft.has_no_writer() || draft.has_unsaved_data() || !draft.is_linked())
            && let Some(hold) = self.hold(draft)
        {
            return Ok(hold);
        }
        let path = inode.file_path().ok_or_else(|| Error::is_a_directory("not a file"))?;
        let draft = Some(self.begin_writing(&path).await?).filter(|it| it.number == number);
        draft.ok_or_else(|| Error::stale(format!("{path} was replaced since it was looked up")))
    }

    /// Returns the draft of the current version of `path`, and creates it if necessary.
    pub(crate) async fn begin_writing(self: &Arc<Self>, path: &Path) -> Result<DraftHold> {
        let drafts = self.names.drafts_of(path)?;
        let attempt = || async {
            if let Some(draft) = self.revalidated_draft(drafts, path).await? {
                return self.hold(&draft).ok_or_else(|| Error::stale("the draft has ended"));
            }
            if let Some(retired) = drafts.get_retired(path) {
                self.release_inode(&retired);
            }
            self.names.write_probe.check(path).await?;
            let start = self.handles.files.changes.settled(path).await;
            self.names.wait_for_update(path).await?;
            let (mut status, handle) = self.namespace.open_current(path).await?;
            Box::pin(self.namespace.complete_attributes(path, &mut status)).await?;
            self.follow_name(path, &status).await;
            self.start_draft(handle, status, start).await
        };
        self.context.retry_while_stale(attempt).await
    }

    /// Returns the draft that `path` resolves to.
    pub(crate) async fn current_draft(&self, drafts: &Drafts, path: &Path) -> Option<Arc<Draft>> {
        let draft = drafts.get(path)?;
        let check = Box::pin(self.displace_if_replaced(drafts, &draft, path));
        self.context.clock().timeout(STORE_WAIT_MAX, check).await;
        drafts.get(path)
    }

    async fn displace_if_replaced(&self, drafts: &Drafts, draft: &Arc<Draft>, path: &Path) {
        if draft.has_only_metadata_changes() && draft.saved_version().is_none() {
            let _idle = draft.operation_lock.lock().await;
            draft.resolve_metadata_attempt().await;
        }
        if self.coordinator.follows_edits()
            && let Some(base) = draft.unsaved_base()
        {
            return self.displace_outdated_edit(drafts, draft, path, base).await;
        }
        let Some(saved) = draft.saved_version() else { return };
        // Only the user metadata tells two files with equal content apart.
        let request = match self.coordinator.follows_edits() {
            true => StatRequest::with_user_metadata(path.clone()),
            false => StatRequest::new(path.clone()),
        };
        if self.namespace.is_replaced(request, &saved, draft.has_no_writer()).await.unwrap_or(false)
        {
            _ = self.follow(draft.number, Succession::Edited).await;
            let _idle = draft.operation_lock.lock().await;
            displace_if_at(drafts, draft, path, saved);
        }
    }

    /// Applies the unsaved edits of `base` to the stored file, or displaces the edits if the stored
    /// file is gone.
    async fn displace_outdated_edit(
        &self,
        drafts: &Drafts,
        draft: &Arc<Draft>,
        path: &Path,
        base: FileStatus,
    ) {
        let Ok(found) = self.stored_version(path).await else { return };
        let least = match draft.has_unsaved_append() {
            true => Succession::Overwritten,
            false => Succession::Edited,
        };
        if let Some(found) = found {
            let kind = self.namespace.filesystem.kind(&path.mount);
            let is_unchanged = !identity::differs(&base, &found)
                && (base.version == found.version || has_same_content(kind, &base, &found));
            if is_unchanged || draft.began_empty() {
                return;
            }
            if base.length == 0 || self.succession(path, &base, &found) >= least {
                _ = self.follow(draft.number, least).await;
                return;
            }
        }
        let _idle = draft.operation_lock.lock().await;
        if draft.unsaved_base() == Some(base) && draft.path() == *path {
            draft.expect_removal();
            drafts.displace(draft);
        }
    }

    /// Checks that no other writer has taken the name of `draft` since it was looked up.
    ///
    /// Fails with `Stale`, only once: a path in /proc still leads to the draft afterwards.
    pub(crate) async fn check_not_replaced(&self, draft: &Arc<Draft>) -> Result<()> {
        let (Some(drafts), path) = (&self.names.drafts, draft.path()) else { return Ok(()) };
        let is_it = |found: Option<Arc<Draft>>| found.is_some_and(|it| Arc::ptr_eq(&it, draft));
        if is_it(drafts.get(&path))
            && !is_it(self.current_draft(drafts, &path).await)
            && !draft.is_retired()
        {
            return Err(Error::stale(format!("{path} was replaced since it was looked up")));
        }
        Ok(())
    }

    /// Like [`Self::current_draft`], for a writer. Unless the draft is being written, this asks the
    /// store.
    async fn revalidated_draft(&self, drafts: &Drafts, path: &Path) -> Result<Option<Arc<Draft>>> {
        if let Some(draft) = drafts.get(path).filter(|draft| draft.has_no_writer())
            && let Some(saved) = draft.saved_version()
            && self.namespace.is_superseded(path, &saved, true).await?
        {
            _ = self.follow(draft.number, Succession::Edited).await;
            let _idle = draft.operation_lock.lock().await;
            displace_if_at(drafts, &draft, path, saved);
        }
        Ok(drafts.get(path))
    }

    /// Returns whether `directory` has entries, on any node, that the store may not list yet.
    pub(crate) async fn has_unsaved_entries(&self, directory: &Path) -> Result<bool> {
        let drafts = self.names.drafts_of(directory)?;
        Ok(self.has_drafts_below(drafts, directory).await
            || !drafts.staging.queued_directories_in(directory).is_empty()
            || !self.names.directories.emptied.child_names(directory).is_empty()
            || !Box::pin(self.peer_entries_in(directory)).await.is_empty())
    }

    /// Returns whether any name below `directory` resolves to a draft.
    async fn has_drafts_below(&self, drafts: &Drafts, directory: &Path) -> bool {
        for (path, _) in drafts.below(directory) {
            if self.current_draft(drafts, &path).await.is_some() {
                return true;
            }
        }
        false
    }

    /// Returns whether `directory` exists on this mount even if the store lists nothing in it.
    pub(crate) async fn has_local_entries(&self, directory: &Path) -> Result<bool> {
        Ok(self.names.directories.emptied.contains_at_or_below(directory)
            || self.names.is_directory_queued(directory)
            || self.has_drafts_below(self.names.drafts_of(directory)?, directory).await)
    }

    /// Displaces the drafts in `directory` that other writers have replaced or removed.
    pub(crate) async fn displace_replaced_in(&self, directory: &Path) {
        let Some(drafts) = &self.names.drafts else { return };
        let below = drafts.below(directory);
        let start = directory.key.as_str().len();
        let files = below.iter().filter(|(path, _)| !path.key.as_str()[start..].contains('/'));
        join_all(files.map(|(path, _)| self.current_draft(drafts, path))).await;
    }
}

/// Displaces `draft`, unless its own upload, copy or rename is what has changed the store.
fn displace_if_at(drafts: &Drafts, draft: &Arc<Draft>, path: &Path, saved: FileStatus) {
    if draft.saved_version() == Some(saved) && draft.path() == *path {
        drafts.displace(draft);
        // Its permissions and times must not reach a later file with the same content.
        draft.discard_metadata_changes();
    }
}
