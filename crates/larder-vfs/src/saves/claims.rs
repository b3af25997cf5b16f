// SPDX-License-Identifier: Apache-2.0
//! Claims a draft's creation and uploads from the coordinator.

use std::sync::Arc;

use larder_client::move_lock::NameGuard;
use larder_core::Path;
use larder_staging::{Draft, SaveTrigger, Succession, UploadKind};

use super::state::SavePipeline;
use crate::coordinator::Change;

impl SavePipeline {
    /// Waits for the edits, the `chmod` and the rename of the file on other nodes, and brings the
    /// draft up to date. Without a claim, the upload's precondition reports a conflict.
    pub(super) async fn claim_upload(
        &self,
        draft: &Arc<Draft>,
        trigger: SaveTrigger,
    ) -> Option<NameGuard> {
        while let Some(kind) = draft.upload_kind() {
            let path = draft.path();
            draft.mark_complete(trigger).await;
            let change = match kind {
                UploadKind::Overwrite => Change::Overwrite(&path),
                UploadKind::Edit => Change::Update(&path),
            };
            let claim = self.coordinator.claim(change).await.transpose()?;
            // The claim's last holder may have renamed the file.
            if draft.path() == path {
                self.catch_up(draft).await;
                return claim.ok();
            }
        }
        None
    }

    /// Waits for the `chmod` of a saved file on other nodes, and takes over what they have changed.
    pub(super) async fn claim_metadata(&self, draft: &Draft) -> Option<NameGuard> {
        let claim = self.coordinator.claim(Change::Update(&draft.path())).await.ok().flatten();
        self.versions.try_follow(draft.number).await;
        claim
    }

    async fn catch_up(&self, draft: &Draft) {
        // A log goes on if another node has truncated it, or has created it too. A shell closes a
        // descriptor of it before it appends.
        let is_log = draft.has_unsaved_append() || draft.is_shared_creation();
        let least = if is_log { Succession::Overwritten } else { Succession::Edited };
        let followed = self.versions.follow_in_time(draft.number, least).await;
        // The upload must not undo a removal, or a rename that this node has missed.
        if matches!(followed, Ok(false)) && draft.stored().is_some() {
            draft.expect_removal();
        }
    }

    /// Claims the name of an unsaved new file again, after a restart or a rename.
    pub(crate) async fn reclaim_name(&self, draft: &Draft) {
        if draft.stored().is_some() {
            return;
        }
        let path = &draft.path();
        let change = match draft.is_exclusive() {
            true => Change::CreateExclusively(path),
            false => Change::Create(path),
        };
        let claim = self.coordinator.claim(change).await.ok().flatten();
        draft.hold_name(claim.filter(|_| draft.path() == *path));
    }

    /// Calls [`Self::reclaim_name`] for each of `drafts`.
    pub(crate) async fn reclaim_names(self: Arc<Self>, drafts: Vec<(Path, Arc<Draft>)>) {
        for (_, draft) in &drafts {
            self.reclaim_name(draft).await;
        }
    }
}
