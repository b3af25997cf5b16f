// SPDX-License-Identifier: Apache-2.0
//! The steps of a save, from top to bottom.

use std::{fmt::Debug, mem::take, pin::pin, sync::Arc};

use larder_core::{Error, ErrorKind, Result};
use larder_staging::{Draft, SaveTrigger, TurnKind};

use super::state::SavePipeline;
use crate::{
    handles::DraftHandle,
    rename_locks::Intent,
    request::{Request, with_grant},
};

/// Why a draft is saved.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SaveReason<'a> {
    /// A program closes the file through this handle.
    Close(&'a DraftHandle),
    /// A program syncs the file through this handle.
    Sync(&'a DraftHandle),
    /// A program gives up an exclusive lock on the file.
    Unlock,
    /// The queue sends the file, and no call waits for the outcome.
    Turn(TurnKind),
    /// A call that no close will follow, such as `mknod` or `chmod`, has changed the file.
    Call,
    /// `truncate` has changed the file. It has locked the path but claimed nothing.
    Truncation,
    /// Another node wants to read or change the file, which is still open here.
    Recall,
    /// Batched permissions and times are due.
    BatchedMetadata,
    /// An upload has failed, and the file's directory is about to be renamed.
    DirectoryRename,
}

impl SavePipeline {
    /// Uploads a file, for fsync(2).
    pub(crate) async fn sync(&self, request: Request, handle: u64) -> Result<()> {
        let Ok(handle) = self.handles.drafts.get(handle) else {
            // A reader that was there before the writer has no handle of the draft.
            let Ok(number) = self.handles.inode_of(handle) else { return Ok(()) };
            return Box::pin(self.sync_reader(number)).await;
        };
        let save = Box::pin(self.save(&handle.draft, SaveReason::Sync(&handle)));
        let save = pin!(with_grant(handle.grant.clone(), save));
        let saved = self.locks.serve_change(request, Some(handle.draft.number), save).await;
        // Programs take these two kinds to mean that the file needs no syncing, and go on.
        saved.map_err(missing_as_stale).map_err(|error| match error.kind() {
            ErrorKind::Invalid | ErrorKind::Unsupported => {
                Error::unavailable("the store rejected the upload").with_source(error)
            }
            _ => error,
        })
    }

    /// Saves the unsaved changes of a draft, if it has any. A close may return before the upload.
    pub(crate) async fn save(&self, draft: &Arc<Draft>, reason: SaveReason<'_>) -> Result<()> {
        if matches!(reason, SaveReason::Turn(TurnKind::Acknowledged)) {
            // Calls wait for this upload under their locks and claims, so it takes neither. The
            // rename of a directory waits for it instead, and its permit keeps other nodes out.
            Box::pin(self.upload(draft, SaveTrigger::Background)).await?;
            Box::pin(self.save_write_time(draft, SaveTrigger::Background)).await;
            return Ok(());
        }
        let entered = self.queue.enter_save(draft, matches!(reason, SaveReason::Close(_))).await;
        let entered = entered.inspect_err(|_| _ = self.versions.forget_if_abandoned(draft))?;
        self.recall_for_marker(draft).await.inspect_err(|_| draft.mark_failed())?;
        if let Some(handle) = reason.handle()
            && take(&mut *handle.has_emptied.lock())
            && handle.last_writer().is_some()
        {
            draft.mark_overwritten();
        }
        let trigger = reason.trigger();
        let mut _path = None;
        let mut claim = None;
        if !reason.has_locked_path() {
            _path =
                Some(self.names.rename_locks.enter(Intent::Change, || vec![draft.path()]).await);
        }
        if !reason.has_claim() && !draft.is_acknowledged() {
            claim = Box::pin(self.claim_upload(draft, trigger)).await;
        }
        let acknowledged = Box::pin(self.queue.acknowledge(draft, entered)).await;
        if acknowledged.inspect_err(|_| _ = self.versions.forget_if_abandoned(draft))? {
            return Ok(());
        }
        if let Some(handle) = reason.handle() {
            self.rsync_files.record(handle);
        }
        let uploaded = Box::pin(self.upload(draft, trigger)).await;
        if uploaded.is_ok() && reason.is_final() && draft.has_upload_time() {
            if claim.is_none() {
                claim = Box::pin(self.claim_metadata(draft)).await;
            }
            Box::pin(self.save_write_time(draft, trigger)).await;
        }
        drop(claim);
        match reason {
            SaveReason::Close(_) | SaveReason::Sync(_) | SaveReason::Unlock => {
                uploaded?;
                self.update_links(draft).await?;
                self.mark_clean(draft);
                Ok(())
            }
            SaveReason::Call | SaveReason::Truncation => {
                uploaded?;
                self.update_links(draft).await
            }
            SaveReason::Turn(_) | SaveReason::BatchedMetadata => {
                uploaded.or_else(|error| discard_rejected_metadata(draft, error))
            }
            SaveReason::Recall | SaveReason::DirectoryRename => uploaded,
        }
    }

    /// If the draft is a marker, waits for what other mounts have queued in its directory. Sets
    /// it aside if a change there was lost, because a retry would not hear of that again.
    async fn recall_for_marker(&self, draft: &Arc<Draft>) -> Result<()> {
        if !draft.has_unsaved_data() {
            return Ok(());
        }
        let path = draft.path();
        let recalled = Box::pin(self.names.recall_for_marker(&path, draft.stat().length)).await;
        if recalled.as_ref().is_err_and(Error::is_marked_permanent) {
            draft.give_up_followers().await?;
            draft.give_way("it is a marker, and a change in its directory has been lost");
            // Even if the disk is too full to keep it.
            draft.abandon_unsaved();
            self.versions.forget_if_abandoned(draft);
        }
        recalled
    }

    /// Records that no handle of `draft` has unsaved writes, unless some came during the upload.
    fn mark_clean(&self, draft: &Draft) {
        for handle in self.handles.drafts.find(|it| it.draft.id == draft.id) {
            *handle.is_dirty.lock() &= draft.has_unsaved_data();
        }
    }
}

impl<'a> SaveReason<'a> {
    fn handle(self) -> Option<&'a DraftHandle> {
        match self {
            Self::Close(handle) | Self::Sync(handle) => Some(handle),
            _ => None,
        }
    }

    fn trigger(self) -> SaveTrigger {
        match self {
            Self::Turn(_) => SaveTrigger::Background,
            _ => SaveTrigger::Program,
        }
    }

    /// Returns whether the program has finished writing, for now.
    fn is_final(self) -> bool {
        matches!(self, Self::Close(_) | Self::Sync(_) | Self::Unlock | Self::Turn(_))
    }

    fn has_locked_path(self) -> bool {
        self.has_claim() || matches!(self, Self::Truncation)
    }

    /// Returns whether the caller has claimed the change.
    fn has_claim(self) -> bool {
        matches!(self, Self::Call | Self::BatchedMetadata | Self::DirectoryRename)
    }
}

/// Returns the error of a save for a program that has the file open. `ENOENT` would tell it that
/// it has used a wrong name.
pub(super) fn missing_as_stale(error: Error) -> Error {
    match error.kind() {
        ErrorKind::NotFound => Error::stale("the file or its store is gone").with_source(error),
        _ => error,
    }
}

/// Gives up the permissions and times of a closed draft if the store can never take them. The call
/// that set them has failed, or rsync's rename will. A denial may pass, as it may for data.
fn discard_rejected_metadata(draft: &Draft, error: Error) -> Result<()> {
    let may_pass =
        error.is_transient() || (error.kind() == ErrorKind::Denied && !draft.is_revoked());
    if may_pass || !draft.has_only_metadata_changes() {
        return Err(error);
    }
    let path = draft.path();
    tracing::warn!(
        %path,
        %error,
        "failed to store a file's permissions and times; discarding them"
    );
    draft.discard_metadata_changes();
    Ok(())
}
