// SPDX-License-Identifier: Apache-2.0
//! A file that is being written.
//!
//! A draft starts out empty or as a stored version, and gets a staged file on the first write.
//!
//! Locking: the state lock is held only for short system calls on that disk. Longer operations
//! (copy, upload, rename, remove) take `operation_lock` first and the state lock second.
//!
//! The store receives the file as it was when the upload started. An upload reads the data
//! sequentially. Concurrent writes may modify the part that has already been read, or append beyond
//! the uploaded length. Writes to the unread part wait until it has been read.

use std::{ops::Range, sync::Arc};

use larder_client::{Grant, LinkRequest};
use larder_core::{
    Attributes, Error, FileStatus, Path, Result, StoreKind, Version, Xattrs, identity,
};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    adoption::StateGuard,
    change_set::EditKind,
    creation::NameClaim,
    lineage::EditLog,
    mount_journal::Slot,
    phase::{Event, Phase},
    progress::UploadProgress,
    queue::DraftEntries,
    refusal::WriteRefusal,
    rewrite::RewriteMarks,
    sparse::StoredFile,
    staging::{Completeness, StagedFile, Staging},
    stat::StatFields,
    streaming::{LastWrite, Streaming},
    upload_target::{Creation, NewName, TargetEvent, UploadTarget},
    writer::user_of,
};

/// A file that is being written.
#[derive(Debug)]
pub struct Draft {
    /// A unique id, used as the inode number. It stays the same when the draft becomes a stored
    /// version.
    pub number: u64,
    /// Identifies the draft in the mount journal. Unlike `number`, it is never reused.
    pub id: u64,
    pub(crate) staging: Arc<Staging>,
    /// The id of the store location that the draft was written for. No other store receives it.
    pub(crate) location: Option<String>,
    state: Mutex<DraftState>,
    /// Serializes long operations: copy, upload, rename and remove.
    pub operation_lock: tokio::sync::Mutex<()>,
    /// Notified when an upload advances or ends.
    pub(crate) upload_advanced: Notify,
}

/// The access mode with which a draft is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// Read-only.
    Read,
    /// Writable.
    Write,
}

/// What triggered the save of a draft.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SaveTrigger {
    /// A program closed or synced the file, so its content is complete.
    Program,
    /// A background save of a closed file. It is skipped if the file has a writer again, because a
    /// write may be in progress.
    Background,
}

/// Where a file's data is read from.
#[derive(Debug, Clone)]
pub enum DataSource {
    /// A version in the store; nothing has been written yet.
    Stored(Arc<StoredFile>),
    /// A file on the staging disk, whose holes a stored version may have to fill.
    Staged(Arc<StagedFile>),
}

impl DataSource {
    /// Returns the stored version from which some of `range` must be read.
    pub fn base_for(&self, range: &Range<u64>) -> Option<Arc<StoredFile>> {
        match self {
            Self::Stored(file) => Some(Arc::clone(file)),
            Self::Staged(staged) => staged.base_for(range),
        }
    }
}

/// Counts the changes made to a draft, and how many of them have been saved to the store.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ChangeCounter {
    pub(crate) made: u64,
    pub(crate) saved: u64,
}

impl ChangeCounter {
    pub(crate) fn are_saved(self) -> bool {
        self.made == self.saved
    }
}

/// The metadata that a draft has last taken from a version later than its base.
#[derive(Debug)]
pub(crate) struct MergedAccess {
    pub(crate) base: Version,
    /// The owner, the group, the upper mode bits and the permissions.
    pub(crate) fields: [Option<u32>; 4],
    pub(crate) xattrs: Xattrs,
}

#[derive(Debug)]
pub(crate) struct DraftState {
    pub(crate) path: Path,
    pub(crate) name_claim: Option<NameClaim>,
    pub(crate) phase: Phase,
    pub(crate) source: DataSource,
    pub(crate) stat: StatFields,
    /// The other attributes stored with the object.
    pub(crate) attributes: Attributes,
    pub(crate) target: UploadTarget,
    pub(crate) merged_access: Option<MergedAccess>,
    /// The number of uploads started.
    pub(crate) uploads: u64,
    pub(crate) bytes: ChangeCounter,
    /// Changes to permissions and modification time.
    pub(crate) metadata: ChangeCounter,
    /// Whether the on-disk record marks the file as partial or complete; `None` if there is no
    /// record.
    pub(crate) recorded: Option<Completeness>,
    /// The byte range of the staged file that the upload in progress has not read yet.
    pub(crate) sending: Range<u64>,
    pub(crate) streaming: Streaming,
    pub(crate) last_write: Option<LastWrite>,
    pub(crate) progress: UploadProgress,
    pub(crate) rewrite: RewriteMarks,
    pub(crate) edits: EditLog,
    /// Why a change was refused; see [`crate::incomplete`].
    pub(crate) refusal: Option<WriteRefusal>,
    /// The uid of the last user who modified the draft; see [`crate::writer`].
    pub(crate) user: Option<u32>,
    pub(crate) opens: u32,
    pub(crate) writers: u32,
    pub(crate) entries: DraftEntries,
    /// The draft's record in the mount journal; `None` until it is in the table of drafts.
    pub(crate) slot: Option<Slot>,
}

impl Draft {
    /// Creates a draft for a new, empty file that does not exist in the store. Without a
    /// `creation`, it replaces a file that appears there.
    ///
    /// Fails if the file cannot be created on the staging disk.
    pub fn create(
        staging: &Arc<Staging>,
        writer: &Grant,
        path: Path,
        stat: StatFields,
        creation: Option<Creation>,
    ) -> Result<Self> {
        let staged = Arc::new(staging.create()?);
        let source = DataSource::Staged(Arc::clone(&staged));
        let mut attributes = Attributes::default();
        if staging.is_shared && staging.filesystem.kind(&path.mount) == StoreKind::Objects {
            identity::assign(&mut attributes, staging.number());
        }
        let draft = Self::new(staging, path, source, stat, attributes);
        let mut state = draft.lock();
        (state.bytes.made, state.user, state.phase) = (1, user_of(writer), Phase::Creating);
        state.target = UploadTarget::new(creation);
        if let Err(error) = draft.prepare_write(&mut state, EditKind::Write, 0..0) {
            staged.remove();
            return Err(error);
        }
        drop(state);
        Ok(draft)
    }

    /// Creates a draft from a stored version that is about to be written. It takes over the
    /// version's inode `number`, and starts out [held](Draft::hold).
    pub fn from_stored(
        staging: &Arc<Staging>,
        number: u64,
        file: StoredFile,
        status: FileStatus,
        stat: StatFields,
    ) -> Self {
        let path = file.handle.path().clone();
        let attributes = attributes_to_keep(&status);
        let source = DataSource::Stored(Arc::new(file));
        let mut draft = Self::new(staging, path, source, stat, attributes);
        draft.number = number;
        let mut state = draft.lock();
        state.target = UploadTarget::of_edit(status);
        state.opens = 1;
        drop(state);
        draft
    }

    pub(crate) fn new(
        staging: &Arc<Staging>,
        path: Path,
        source: DataSource,
        stat: StatFields,
        attributes: Attributes,
    ) -> Self {
        let location = staging.location_of(&path);
        let state = DraftState {
            edits: staging.edit_log(&path),
            path,
            name_claim: None,
            phase: Phase::Linked,
            source,
            stat,
            attributes,
            target: UploadTarget::default(),
            merged_access: None,
            uploads: 0,
            bytes: ChangeCounter::default(),
            metadata: ChangeCounter::default(),
            recorded: None,
            sending: 0..0,
            streaming: Streaming::default(),
            last_write: None,
            progress: UploadProgress::since(staging.now()),
            rewrite: RewriteMarks::default(),
            refusal: None,
            user: None,
            opens: 0,
            writers: 0,
            entries: DraftEntries::default(),
            slot: None,
        };
        Self {
            number: staging.number(),
            id: staging.number(),
            staging: Arc::clone(staging),
            location,
            state: Mutex::new(state),
            operation_lock: tokio::sync::Mutex::default(),
            upload_advanced: Notify::new(),
        }
    }

    pub(crate) fn lock(&self) -> StateGuard<'_> {
        StateGuard::new(self, self.state.lock())
    }

    /// Returns whether the draft has been retired, and is now an ordinary stored version.
    pub fn is_retired(&self) -> bool {
        self.lock().phase.is_retired()
    }

    /// Returns whether the draft's path is still its own, because it was not removed or abandoned.
    pub fn is_linked(&self) -> bool {
        self.lock().phase.is_linked()
    }

    /// Returns whether the draft's path resolves to the file of another writer.
    pub fn is_displaced(&self) -> bool {
        self.lock().phase == Phase::Displaced
    }

    /// Returns the draft's current path.
    pub fn path(&self) -> Path {
        self.lock().path.clone()
    }

    /// Returns the length, permissions and modification time.
    pub fn stat(&self) -> StatFields {
        self.lock().stat
    }

    /// Returns where the draft's data is read from.
    pub fn source(&self) -> DataSource {
        self.lock().source.clone()
    }

    /// Returns the last known version in the store at the draft's path.
    pub fn stored(&self) -> Option<Version> {
        self.lock().target.stored().map(|status| status.version.clone())
    }

    /// Returns the stored version if it has the draft's bytes.
    pub fn saved_version(&self) -> Option<FileStatus> {
        let state = self.lock();
        let is_saved = state.bytes.are_saved() && !state.target.is_in_doubt();
        state.target.stored().filter(|_| is_saved).cloned()
    }

    /// Returns whether the store has, or may have, an object at the draft's path.
    pub fn may_be_stored(&self) -> bool {
        self.lock().target.may_be_stored()
    }

    /// Returns the path if the draft has exactly one writer and unsaved changes.
    pub fn unsaved_with_single_writer(&self) -> Option<Path> {
        let state = self.lock();
        (state.writers == 1 && !state.is_saved()).then(|| state.path.clone())
    }

    /// Moves the draft to `path`, after its rename in the store.
    pub fn rename(&self, renamer: &Grant, path: Path, name: NewName) {
        self.change_path(renamer, path, TargetEvent::Renamed(name));
    }

    /// Moves the draft to `path`, where the store has its file as `stored`. Unlike a rename, that
    /// does not decide anew whether it may replace a file.
    pub fn move_to(&self, renamer: &Grant, path: Path, stored: Option<FileStatus>) {
        self.change_path(renamer, path, TargetEvent::Moved(stored));
    }

    fn change_path(&self, renamer: &Grant, path: Path, event: TargetEvent) {
        let mut state = self.lock();
        let earlier = state.target.stored().cloned();
        state.target.apply(event);
        state.path = path;
        self.staging.follow_base(&state, earlier.as_ref());
        state.user = user_of(renamer);
        state.restart_streaming();
        self.update_record(&state);
    }

    /// Returns whether the draft takes precedence over the stored version, because it has a writer
    /// or unsaved changes.
    pub fn is_active(&self) -> bool {
        self.lock().is_active()
    }

    /// Returns whether the draft has nothing to upload.
    pub fn is_saved(&self) -> bool {
        self.lock().is_saved()
    }

    /// Returns whether any program has the draft open.
    pub(crate) fn is_open(&self) -> bool {
        self.lock().opens > 0
    }

    /// Returns whether no program has the draft open for writing, so that no close will save it.
    pub fn has_no_writer(&self) -> bool {
        self.lock().writers == 0
    }

    /// Registers an open of the draft.
    ///
    /// Fails with `Stale` if the draft has ended ([`Draft::retire`]) or was abandoned. Its name
    /// then resolves to something else.
    pub fn open(&self, access: OpenMode) -> Result<()> {
        let mut state = self.lock();
        if state.phase.is_retired() || state.phase.is_abandoned() {
            return Err(Error::stale("the file is no longer being written"));
        }
        state.opens += 1;
        state.writers += u32::from(access == OpenMode::Write);
        // A new writer builds on the saved version, unless it truncates the file next.
        if access == OpenMode::Write {
            state.build_on_saved();
        }
        Ok(())
    }

    /// Keeps the draft alive as if it were open for reading, until a matching [`Draft::close`] in
    /// read mode. Returns `false` if the draft has already ended ([`Draft::retire`]).
    pub fn hold(&self) -> bool {
        let mut state = self.lock();
        state.opens += u32::from(!state.phase.is_retired());
        !state.phase.is_retired()
    }

    /// Unregisters an open, and returns whether the draft may now need to be saved or retired.
    pub fn close(&self, access: OpenMode) -> bool {
        let mut state = self.lock();
        state.opens = state.opens.saturating_sub(1);
        state.writers = state.writers.saturating_sub(u32::from(access == OpenMode::Write));
        if access == OpenMode::Write {
            state.phase.apply(Event::Close);
        }
        if state.writers == 0 && !state.is_incomplete() {
            state.refusal = None;
        }
        state.writers == 0 && (state.opens == 0 || access == OpenMode::Write || !state.is_saved())
    }

    /// Ends a draft that is no longer needed: deletes its staged data and rejects further opens.
    ///
    /// Returns:
    /// - `None`, without any effect, if the draft is open, unsaved or has already ended.
    /// - `Some(Some(_))` with the path and stored version that take the draft's place.
    /// - `Some(None)` if the file was removed.
    pub fn retire(&self) -> Option<Option<(Path, FileStatus)>> {
        let mut state = self.lock();
        let is_over = state.opens == 0 && state.is_saved();
        if !is_over || state.phase.is_retired() {
            return None;
        }
        state.phase.apply(Event::Retire);
        state.remove_staged();
        // The kernel may keep the inode for long, and an open file keeps its disk space.
        if state.phase.is_abandoned()
            && let Ok(lost) = self.staging.lost_file()
        {
            state.source = DataSource::Staged(lost);
        }
        let version = state.target.stored().filter(|_| state.phase.is_linked()).cloned();
        Some(version.map(|status| (state.path.clone(), status)))
    }

    /// Unlinks the draft from its path. Programs that have it open can keep using it.
    pub fn detach(&self) {
        self.lock().unlink();
    }
}

impl DraftState {
    fn is_active(&self) -> bool {
        self.writers > 0 || !self.is_saved()
    }

    pub(crate) fn is_saved(&self) -> bool {
        !self.phase.is_linked() || (self.bytes.are_saved() && self.metadata.are_saved())
    }

    /// Makes the next uploads edits, if the store has all the draft's bytes.
    pub(crate) fn build_on_saved(&mut self) {
        if self.bytes.are_saved() {
            self.target.apply(TargetEvent::BuiltOn);
        }
    }

    /// Takes the draft's name, and discards its staged data once no program has it open.
    pub(crate) fn unlink(&mut self) {
        self.phase.apply(Event::Unlink);
        self.remove_staged();
    }

    /// Removes the staged file's record. The data is removed too, unless the draft is open: a
    /// process that adopts the mount must be able to reopen it.
    fn remove_staged(&mut self) {
        self.recorded = None;
        self.streaming.disable();
        match &self.source {
            DataSource::Staged(staged) if self.opens > 0 => staged.remove_record(),
            DataSource::Staged(staged) => staged.remove(),
            DataSource::Stored(_) => {}
        }
    }
}

/// Returns the attributes that an edit of the version `status` keeps.
pub(crate) fn attributes_to_keep(status: &FileStatus) -> Attributes {
    let mut attributes = status.attributes.as_deref().cloned().unwrap_or_default();
    // Otherwise the next save of a link's source would undo the edit.
    LinkRequest::remove_id(&mut attributes);
    attributes
}
