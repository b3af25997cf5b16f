// SPDX-License-Identifier: Apache-2.0
//! Saves a draft: for a program that waits, for a rename, and in a turn of its queue.

use std::sync::Arc;

use larder_client::{Caller, Grant, write::Precondition};
use larder_core::{
    Attributes, Fence, FileStatus, Owners, Ownership, Path, PosixMetadata, Result, Xattrs,
    attribute::field,
    request::{self, Wait, waiting},
};
use tokio::task::spawn_blocking;

use crate::{
    creation::name_conflict,
    draft::{DataSource, Draft, DraftState, SaveTrigger},
    progress::UploadProgress,
    sparse::StoredFile,
    staging::Completeness,
    upload::{Destination, Purpose, Uploaded},
    upload_target::{Conflict, TargetEvent},
    writer::user_of,
};

/// How an upload treats a file that the store already has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UploadKind {
    /// It replaces any version.
    Overwrite,
    /// It builds on the current version.
    Edit,
}

impl Draft {
    /// Uploads the draft's unsaved changes, if any. A removed file is not uploaded.
    ///
    /// Fails if the store fails. Transient errors are retried a few times first.
    pub async fn save(self: &Arc<Self>, caller: &Caller, trigger: SaveTrigger) -> Result<()> {
        let path = self.path();
        request::note_path(path.mount.as_str(), &[path.key.name()]);
        if trigger == SaveTrigger::Program {
            self.detect_mapped_writes().await?;
        }
        // Mark the file as complete before waiting for an upload in progress, so that the mark
        // survives if this process is killed.
        self.mark_complete(trigger).await;
        let _lock = waiting(Wait::Store, self.operation_lock.lock()).await;
        self.save_locked(caller, trigger).await
    }

    /// Like [`Draft::save`], for a caller that holds the operation lock.
    pub async fn save_locked(
        self: &Arc<Self>,
        caller: &Caller,
        trigger: SaveTrigger,
    ) -> Result<()> {
        self.resolve_inherited_attempt().await;
        self.check_not_lost(&self.lock())?;
        if self.lock().target.conflict() == Some(Conflict::NameTaken) {
            return Err(name_conflict(&self.path()));
        }
        if trigger == SaveTrigger::Program {
            let state = self.lock();
            state.check_complete().and(state.check_not_abandoned())?;
        }
        let Some(uploaded) = self.upload(Purpose::Save(trigger)).await? else { return Ok(()) };
        self.mark_saved(&mut self.lock(), uploaded);
        self.reopen(caller);
        // A file that has outgrown the disk is stored with the metadata of its upload's start.
        if self.leave_volatile_file(caller)? && self.has_only_metadata_changes() {
            return Box::pin(self.save_locked(caller, trigger)).await;
        }
        Ok(())
    }

    /// Uploads the draft's unsaved data to `path`, for a rename. The draft stays as it is until
    /// [`Draft::finish_rename`]. The caller holds the operation lock.
    ///
    /// # Errors
    /// See [`Draft::save`]. `AlreadyExists` if `only_if` does not hold.
    pub async fn upload_as(
        self: &Arc<Self>,
        renamer: &Grant,
        path: Path,
        only_if: Option<Precondition>,
    ) -> Result<Option<Uploaded>> {
        let to = Destination { path, only_if, writer: self.staging.grant_of(user_of(renamer)) };
        self.upload(Purpose::Rename(&to)).await
    }

    /// Moves the draft to `path`, where [`Draft::upload_as`] has stored it.
    pub fn finish_rename(&self, renamer: &Grant, path: Path, uploaded: Uploaded) {
        let mut state = self.lock();
        (state.path, state.user) = (path, user_of(renamer));
        state.restart_streaming();
        state.target.apply(TargetEvent::Released);
        self.mark_saved(&mut state, uploaded);
    }

    /// Uploads the draft's data to its own path only to learn whether the store accepts it. The
    /// draft stays unsaved. The caller holds the operation lock, and removes the object.
    pub async fn upload_on_trial(self: &Arc<Self>) -> Result<()> {
        if let DataSource::Staged(staged) = self.source() {
            staged.check_not_dropped(&(0..u64::MAX))?;
        }
        let only_if = self.lock().target.name_precondition();
        self.upload_as(&self.writer(), self.path(), only_if).await?;
        self.lock().record_doubt();
        Ok(())
    }

    /// Returns whether the draft has data that the store lacks.
    pub fn has_unsaved_data(&self) -> bool {
        let state = self.lock();
        state.phase.is_linked() && !state.bytes.are_saved()
    }

    /// Returns how a save may change a stored file, if it may. Before it begins, a second writer
    /// can store the file or write to it.
    pub fn upload_kind(&self) -> Option<UploadKind> {
        let state = self.lock();
        let opens_existing = state.target.opens_existing();
        let is_due =
            (state.target.stored().is_some() || opens_existing) && !state.bytes.are_saved();
        let is_overwrite = state.replaces_any_version() && !opens_existing;
        let kind = if is_overwrite { UploadKind::Overwrite } else { UploadKind::Edit };
        (state.phase.is_linked() && (is_due || state.writers > 1)).then_some(kind)
    }

    /// Returns whether a request of a save is in flight.
    pub fn is_uploading(&self) -> bool {
        self.lock().progress.upload_length.is_some()
    }

    /// Returns whether the draft has been closed or synced, but the store still lacks its data.
    pub fn is_pending(&self) -> bool {
        let state = self.lock();
        let is_finished = state.writers == 0 || state.recorded == Some(Completeness::Whole);
        is_finished && state.phase.is_linked() && !state.bytes.are_saved()
    }

    /// Returns whether the only unsaved changes are permissions or the modification time.
    pub fn has_only_metadata_changes(&self) -> bool {
        let state = self.lock();
        state.bytes.are_saved() && !state.is_saved()
    }

    /// Stops trying to save the pending permission and time changes.
    pub fn discard_metadata_changes(&self) {
        let mut state = self.lock();
        state.metadata.saved = state.metadata.made;
        state.target.apply(TargetEvent::Settled);
    }

    /// Returns the metadata of the stored version, and the attributes to use when copying it.
    pub fn copy_source(&self) -> Option<(FileStatus, Attributes)> {
        let state = self.lock();
        Some((state.target.stored()?.clone(), state.upload_attributes()))
    }

    /// Records that the stored version is a copy made with `attributes`.
    pub fn copied_with(&self, attributes: &Attributes) {
        let mut state = self.lock();
        state.attributes.content_type.clone_from(&attributes.content_type);
        let posix = |it: &Attributes| {
            (PosixMetadata::from_attributes(it), Ownership::of(it, Owners::Larder), Xattrs::of(it))
        };
        if posix(&state.upload_attributes()) == posix(attributes) {
            state.metadata.saved = state.metadata.made;
        }
    }

    /// Sets the content type of a new file.
    pub fn set_content_type(&self, kind: Option<String>) {
        self.lock().attributes.content_type = kind;
    }

    /// Marks the file as complete in its on-disk record, if `trigger` shows that the program has
    /// finished writing.
    pub async fn mark_complete(self: &Arc<Self>, trigger: SaveTrigger) {
        // What was written under a lock must not be uploaded after a crash has ended the lock.
        if !self.lock().is_completed_by(trigger) || Fence::current().is_some() {
            return;
        }
        let draft = Arc::clone(self);
        _ = waiting(Wait::Disk, spawn_blocking(move || draft.record_complete(trigger))).await;
    }

    /// Records that the store has all changes that `uploaded` covers.
    fn mark_saved(&self, state: &mut DraftState, uploaded: Uploaded) {
        let Uploaded { status, covers: snapshot } = uploaded;
        (state.bytes.saved, state.metadata.saved) = (snapshot.bytes.made, snapshot.metadata.made);
        state.progress = UploadProgress::since(snapshot.at);
        if let DataSource::Staged(staged) = &state.source {
            staged.finish_upload(&status, self.staging.opener(&state.path));
        }
        state.target.apply(TargetEvent::Saved(status));
        // The writer that emptied the file may be gone, and the others only edit it.
        if state.writers > 1 || !state.edits.locked.is_empty() {
            state.target.apply(TargetEvent::BuiltOn);
        }
        let unsent = state.edits.unsent.take().unwrap_or_default();
        state.edits.start_over(unsent);
        if state.metadata.are_saved() {
            let fields = &mut state.attributes.passed_on;
            fields.retain(|(name, _)| !matches!(&**name, field::EXACT_MODE | field::RENAMED));
        }
        let is_saved = state.is_saved();
        match &state.source {
            DataSource::Staged(staged) if state.recorded.is_some() && is_saved => {
                staged.remove_record();
            }
            // The file was modified during the upload.
            _ if !is_saved => return self.update_record(state),
            _ => {}
        }
        state.recorded = None;
    }

    /// If the draft has no staged data, makes it read its stored version at its current path.
    pub fn reopen(&self, caller: &Caller) {
        let (DataSource::Stored(file), Some((status, _))) = (self.source(), self.copy_source())
        else {
            return;
        };
        // Without a handle for `caller`, reads fail as stale.
        if let Ok(handle) = self.staging.filesystem.reopen(caller, &self.path(), status) {
            let stored = StoredFile { handle, read_permits: Arc::clone(&file.read_permits) };
            self.lock().source = DataSource::Stored(Arc::new(stored));
        }
    }
}
