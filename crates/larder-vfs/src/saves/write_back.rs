// SPDX-License-Identifier: Apache-2.0
//! Queues a closed draft instead of saving it, and saves it when its turn has come.
//!
//! That save does not lock the draft's path, because calls wait for it under such locks. Instead a
//! draft is queued only under that lock, and the rename of a directory waits for the queue. It
//! takes no claim either: the permit of its directory keeps the other nodes out.

use std::sync::Arc;

use larder_core::{Error, Result, TaskKind};
use larder_staging::{Draft, SaveTrigger};

use super::{pipeline::SaveReason, state::SavePipeline};
use crate::{handles::DraftHandle, inodes::Inode};

impl SavePipeline {
    /// Queues the file that a program closes, if write-back applies. Returns whether it did.
    pub(super) async fn enqueue(self: &Arc<Self>, handle: &DraftHandle) -> Result<bool> {
        let draft = &handle.draft;
        let is_queued = self.names.writes_back(&draft.path()).await
            && self.handles.open_links.get(draft.id).is_empty()
            && !draft.is_revoked()
            && self.recall_for_marker(draft).await.is_ok()
            && self.names.at_fixed_path(draft, self.enqueue_under_claim(draft)).await;
        if is_queued {
            *handle.has_emptied.lock() = false;
            self.spawn_queued_save(Arc::clone(draft));
            draft.wait_if_queue_is_full().await?;
        }
        Ok(is_queued)
    }

    /// If the draft is a marker, waits for what other mounts have queued in its directory. Sets
    /// it aside if a change there was lost, because a retry would not hear of that again.
    pub(super) async fn recall_for_marker(&self, draft: &Arc<Draft>) -> Result<()> {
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

    /// Queues a draft unless another node uses its file or directory, and returns whether it did.
    ///
    /// Taking the claim applies the edits of other nodes to the draft. The permit of its directory
    /// then keeps those nodes out until the upload, so the claim can end.
    async fn enqueue_under_claim(&self, draft: &Arc<Draft>) -> bool {
        let _claim = match draft.is_queued() {
            true => None,
            false => self.claim_upload(draft, SaveTrigger::Background).await,
        };
        // The program must learn of a conflict that is known already.
        if draft.expects_conflict() {
            return false;
        }
        self.names.queue_permit(&draft.path()).await.is_some_and(|permit| draft.enqueue(permit))
    }

    /// Syncs a file that is open only for reading, as `sync FILE` does.
    ///
    /// Fails if its queued upload does, or has been set aside, or another node can't save it yet.
    pub(super) async fn sync_reader(&self, number: u64) -> Result<()> {
        let unsaved = |cause| Error::unavailable("the file is not stored yet").with_source(cause);
        self.versions.recall(number).await.map_err(unsaved)?;
        let Some(inode) = self.names.inodes.get(number) else { return Ok(()) };
        if let Inode::Draft(draft) = &*inode {
            draft.wait_for_upload().await?;
        }
        let Some((drafts, path)) = self.names.drafts.as_ref().zip(inode.file_path()) else {
            return Ok(());
        };
        drafts.staging.report_losses(&path)
    }

    /// Starts the task that saves a queued draft.
    pub(crate) fn spawn_queued_save(self: &Arc<Self>, draft: Arc<Draft>) {
        let this = Arc::clone(self);
        TaskKind::Upload.spawn_on(&self.context.runtime, async move {
            draft.save_in_background(|| this.save(&draft, SaveReason::Background)).await;
            this.finalize(draft).await;
        });
    }

    /// Waits for the turn of a queued draft, and uploads it.
    pub(super) async fn save_in_turn(&self, draft: &Arc<Draft>) -> Result<()> {
        let Some(turn) = draft.wait_for_turn().await else { return Ok(()) };
        let uploaded = Box::pin(self.upload(draft, SaveTrigger::Background)).await;
        if uploaded.is_ok() {
            Box::pin(self.save_write_time(draft, SaveTrigger::Background)).await;
        }
        turn.finish(draft.path(), &uploaded);
        uploaded
    }
}
