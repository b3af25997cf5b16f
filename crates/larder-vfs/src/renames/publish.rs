// SPDX-License-Identifier: Apache-2.0
//! Uploads a draft as part of its rename, because a rename is how programs publish a file.
//!
//! Many programs write under a temporary name and ignore the result of `close`. Some rename first
//! and close later, as Rust's `tempfile` and so `safetensors` do. The rename is then the last call
//! that can report a refusal by the store. If it fails, both names keep what they had.
//!
//! | the draft with unsaved data | its rename |
//! |---|---|
//! | was closed or synced | uploads it to the new name |
//! | is renamed by its writer | uploads it to the new name, but see below |
//! | is still being written by another program | changes only its path |
//!
//! The parts of a large new file have been sent under its old name. That upload is completed
//! instead, and the store copies the object. If the copy fails, the old name keeps that object.
//!
//! A writer may also rename a file over an object and go on writing, and that object must survive
//! if the writer is killed. So unless the file is a temporary one, created with `O_EXCL`, such a
//! rename tests the store with an upload to the old name, and the close replaces the object.

use std::sync::Arc;

use larder_client::write::Precondition;
use larder_core::Result;
use larder_staging::{Draft, SaveTrigger};

use super::state::Renames;
use crate::{names::EntryLocation, process::ProcessTask, request::current_grant};

impl Renames {
    /// Renames `draft` by uploading it, if `renamer` publishes it, and returns whether it did. The
    /// caller holds the draft's operation lock.
    pub(super) async fn publish(
        &self,
        draft: &Arc<Draft>,
        from: &EntryLocation<'_>,
        to: &EntryLocation<'_>,
        only_if: Option<Precondition>,
        renamer: ProcessTask,
    ) -> Result<bool> {
        draft.check_complete()?;
        // The rename removes the old name, which may have a newer file. But a store that rejects
        // that name must not prevent the rename.
        if let Err(error) = draft.check_not_superseded().await
            && (self.versions.forget_if_abandoned(draft) || error.is_transient())
        {
            return Err(error);
        }
        if !draft.is_pending() {
            let has_data = draft.has_unsaved_data() && draft.stat().length > 0;
            if !has_data || !self.handles.is_written_by(draft, renamer.process()) {
                return Ok(false);
            }
            let may_go_on = draft.stored().is_none() && !draft.is_exclusive();
            if may_go_on
                && only_if.is_none()
                && self.namespace.replaced_version(&to.file).await?.is_some()
            {
                return draft.upload_on_trial().await.map(|()| false);
            }
        }
        let grant = current_grant();
        // The other nodes that have the file open can only follow a copy of it.
        let may_be_followed =
            self.coordinator.follows_renames() && draft.stored().is_some() && !draft.is_overdue();
        let keeps_parts =
            (draft.is_streaming() && !draft.may_be_stored()) || draft.has_dropped_parts();
        if may_be_followed || keeps_parts {
            let saved = draft.save_locked(&grant, SaveTrigger::Program).await;
            self.versions.forget_if_abandoned(draft);
            saved?;
            // The copy to the new name stores it.
            draft.restore_write_time();
            return Ok(false);
        }
        let moved = self.names.record_moved(draft).await?;
        let upload = draft.upload_as(&grant, to.file.clone(), only_if);
        let Some(uploaded) = self.replacing(to, upload).await? else { return Ok(false) };
        from.drafts.remove(draft);
        draft.finish_rename(&grant, to.file.clone(), uploaded);
        to.drafts.insert(draft);
        self.names
            .inodes
            .update_state(draft.number, |state| state.saved = Some(self.context.now()));
        self.names.remove_moved(&from.file, moved, None).await.map(|()| true)
    }
}
