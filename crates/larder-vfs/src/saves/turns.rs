// SPDX-License-Identifier: Apache-2.0
//! Saves a draft in the turns of its queue, and waits for the turns that a reader's sync covers.

use std::sync::Arc;

use larder_core::{Error, Result, TaskKind};
use larder_staging::{Draft, Sender};

use super::{pipeline::SaveReason, state::SavePipeline};
use crate::inodes::Inode;

impl SavePipeline {
    /// Starts the task that sends a draft, if it has an entry that lacks one.
    pub(crate) fn start_sender(self: &Arc<Self>, draft: &Arc<Draft>) {
        if let Some(sender) = draft.sender() {
            self.spawn_sender(Arc::clone(draft), sender);
        }
    }

    pub(crate) fn spawn_sender(self: &Arc<Self>, draft: Arc<Draft>, sender: Sender) {
        let this = Arc::clone(self);
        TaskKind::Upload.spawn_on(&self.context.runtime, async move {
            this.send(&draft, sender).await;
            this.finalize(draft).await;
        });
    }

    /// Saves a draft in its turns, until the store has it or it is given up.
    pub(super) async fn send(&self, draft: &Arc<Draft>, sender: Sender) {
        draft
            .save_in_turns(sender, |kind| Box::pin(self.save(draft, SaveReason::Turn(kind))))
            .await;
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
        drafts.staging.wait_for_update(&path).await?;
        drafts.staging.report_losses(&path)
    }
}
