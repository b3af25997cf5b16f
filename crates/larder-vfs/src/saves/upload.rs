// SPDX-License-Identifier: Apache-2.0
//! Uploads a draft, and applies the outcome to its inode and its name.

use std::{
    iter::successors,
    sync::Arc,
    time::{Duration, SystemTime},
};

use larder_client::{Caller, UploadScope, message::StatRequest};
use larder_core::{Error, ErrorKind, Path, Result};
use larder_staging::{DataSource, Draft, SaveTrigger};

use super::state::SavePipeline;
use crate::{
    coordinator::Change,
    directories::CLOCK_SKEW_MAX,
    inodes::{child_path, parent_directory, split_path},
    refusal::is_outdated,
    request::current_grant,
};

/// How long a save waits for its check. During an outage, the upload reports the error.
const STORE_WAIT_MAX: Duration = Duration::from_secs(1);
const HIDES_FILE: &str = "a file has replaced the directory of an upload, which now hides it; \
                          rename the directory";

impl SavePipeline {
    /// Uploads a draft's unsaved changes.
    pub(super) async fn upload(&self, draft: &Arc<Draft>, trigger: SaveTrigger) -> Result<()> {
        let path = draft.path();
        let began = self.context.now();
        let _guard = match draft.is_active() {
            true => Some(self.handles.files.preserve_for_readers(path.clone()).await),
            false => None,
        };
        let before = draft.stored();
        let is_copy = draft.has_only_metadata_changes();
        let modified = draft.stat().modified;
        let was_exclusive = draft.is_exclusive();
        let has_permit = draft.has_fresh_permit();
        let saved = match self.check_not_hidden(draft, trigger).await {
            Ok(()) => draft.save(&current_grant(), trigger).await,
            hidden => hidden,
        };
        if saved.is_err() && self.versions.forget_if_abandoned(draft) {
            return if trigger == SaveTrigger::Background { Ok(()) } else { saved };
        }
        // Permissions and times belong to the version that another writer has replaced.
        if saved.as_ref().is_err_and(is_outdated) && draft.has_only_metadata_changes() {
            draft.discard_metadata_changes();
            if self.namespace.is_object_store(&path) {
                self.names.drafts_of(&path)?.displace(draft);
            }
            return Ok(());
        }
        // A file that was uploaded while it was written has taken the time of its object.
        if draft.stat().modified != modified {
            self.caches.kernel.expire_attributes(draft.number);
        }
        let is_new_version = saved.is_ok() && draft.stored() != before;
        if is_new_version {
            self.on_new_version(draft, &path);
        }
        if let Some((of, copy)) = before.zip(draft.stored()).filter(|_| is_copy) {
            self.names.record_copy(draft.number, &of, &copy);
        }
        if let Err(error) = &saved
            && error.kind() == ErrorKind::Denied
            && draft.is_revoked()
        {
            // Do not retry a denied upload of a revoked user: it would succeed as soon as any
            // access key with that user's name is granted permission.
            let reason = "the user who wrote it no longer has permission to write there";
            if trigger == SaveTrigger::Background
                && (draft.is_acknowledged() || !draft.has_only_metadata_changes())
                && draft.give_up_followers().await.is_ok()
                && draft.keep_aside(reason)
            {
                self.names.drafts_of(&path)?.remove(draft);
                return Ok(());
            }
            return saved;
        }
        // Cache the result for the directory only if the file is new. A denied overwrite may be
        // specific to that object (a lock, lease or hold).
        if draft.stored().is_none() && !saved.as_ref().is_err_and(Error::is_marked_permanent) {
            self.names.write_probe.record(&path, &saved);
        }
        match saved {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                self.handle_name_conflict(draft, trigger, was_exclusive, error)
            }
            Ok(()) if is_new_version && !has_permit && self.namespace.is_object_store(&path) => {
                Box::pin(self.check_hides_nothing(&path, began)).await
            }
            saved => saved,
        }
    }

    /// Stores the time of the last write of a file whose upload began long before that. The data is
    /// stored already, so a failure does not fail the save. The caller keeps other nodes out.
    pub(super) async fn save_write_time(&self, draft: &Arc<Draft>, trigger: SaveTrigger) {
        let Some(restored) = draft.restore_write_time() else { return };
        if let Err(error) = self.upload(draft, trigger).await
            && !error.is_transient()
        {
            let path = draft.path();
            tracing::warn!(%path, %error, "cannot store the time of a large file's last write");
            draft.keep_upload_time(restored);
        }
        self.caches.kernel.expire_attributes(draft.number);
    }

    /// Records that an upload of `draft` has created a new version at `path`.
    fn on_new_version(&self, draft: &Arc<Draft>, path: &Path) {
        self.names
            .inodes
            .update_state(draft.number, |state| state.saved = Some(self.context.now()));
        self.names.write_probe.known.allow(path);
        if let Some(drafts) = &self.names.drafts {
            drafts.reinstate(draft);
        }
    }

    /// Gives up a new draft because another client created the same name first.
    fn handle_name_conflict(
        &self,
        draft: &Arc<Draft>,
        trigger: SaveTrigger,
        was_exclusive: bool,
        error: Error,
    ) -> Result<()> {
        let reason = "another client created the file in the meantime";
        let drafts = self.names.drafts_of(&draft.path())?;
        if trigger == SaveTrigger::Background && matches!(draft.source(), DataSource::Staged(_)) {
            // No program would see an error from a background upload, so keep the data aside
            // instead of discarding it.
            if !draft.keep_aside(reason) {
                return Err(error);
            }
            drafts.remove(draft);
            return Ok(());
        }
        let is_empty = draft.has_lost_name_early();
        // Without `O_EXCL`, a program expects no conflict and may ignore the error.
        if !was_exclusive && !is_empty {
            draft.keep_lost_data(reason);
        }
        self.versions.discard_draft(draft);
        if is_empty { Ok(()) } else { Err(error) }
    }

    /// Sets a draft aside if another node has made its name a directory, or its directory a file.
    /// No lock prevents that after a removal, or while this node is cut off.
    async fn check_not_hidden(&self, draft: &Arc<Draft>, trigger: SaveTrigger) -> Result<()> {
        let path = draft.path();
        if !draft.has_unsaved_data() || draft.has_fresh_permit() {
            return Ok(());
        }
        // The marker of a new directory may be given up, because a file has taken its name.
        if let Some(drafts) = &self.names.drafts {
            drafts.staging.wait_for_names(UploadScope::Parents(&path)).await?;
        }
        draft.mark_complete(trigger).await;
        match self.context.clock().timeout(STORE_WAIT_MAX, self.coordinator.is_hidden(&path)).await
        {
            Some(Ok(true)) => {
                draft.give_up_followers().await?;
                Err(draft.give_way("a file and a directory would have one name"))
            }
            _ => Ok(()),
        }
    }

    /// Fails if another node has replaced a directory above `file` with a file, during the upload
    /// that `began` at that time. The directory then hides that file.
    async fn check_hides_nothing(&self, file: &Path, began: SystemTime) -> Result<()> {
        let filesystem = &self.namespace.filesystem;
        let directories = &self.names.directories;
        let above = successors(parent_directory(file), parent_directory);
        for directory in above.filter(|it| directories.may_be_removed(it)).collect::<Vec<_>>() {
            let Some((parent, name)) = split_path(&directory) else { break };
            directories.refresh(&directory).await;
            if directories.has_marker(&directory) {
                continue;
            }
            let other = child_path(&parent, name)?;
            let lock = self.coordinator.claim(Change::CreateDirectory(&other)).await;
            let found = filesystem.stat(&Caller::larder(), StatRequest::new(other.clone())).await;
            let since = began - CLOCK_SKEW_MAX;
            if lock.is_err() || found.is_ok_and(|it| it.status.modified.to_system_time() > since) {
                tracing::warn!(%file, hidden = %other, "{HIDES_FILE}");
                return Err(Error::stale(format!("{file}: {HIDES_FILE}")).permanent());
            }
        }
        Ok(())
    }
}
