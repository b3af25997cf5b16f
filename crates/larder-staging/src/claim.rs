// SPDX-License-Identifier: Apache-2.0
//! Exclusive creation of files that must not replace an existing file.
//!
//! Programs use `O_EXCL` for locking, and append to files that other clients may be creating at the
//! same time. So existence is checked at open, and again by a precondition on the upload. If two
//! machines create a file concurrently, one wins. The other gets `EEXIST` on its next `fsync`,
//! `close` or write. Its data is discarded if it used `O_EXCL`, and otherwise kept aside, unless
//! it can be merged.
//!
//! The alternative is to reserve the name at open with an empty placeholder object, so that the
//! second machine fails early. But `cp`, `tar` and editors create all their files exclusively. Each
//! file would cost an extra write, readers would mistake the placeholder for the complete file, and
//! object notifications would fire twice. s3fs and gcsfuse abandoned placeholders for these
//! reasons.
//!
//! The nodes of a cluster claim the name among each other, so the second fails at open. `mkdir`
//! is an immediate lock everywhere, because a directory marker has no data and is written at once.

use larder_client::{Caller, move_lock::MoveGuard, write::Precondition};
use larder_core::{Error, ErrorKind, Fence, FileStatus, Path, Result};
use parking_lot::Mutex;

use crate::draft::{DataSource, Draft, DraftState};

/// A draft's claim to its name in the store.
#[derive(Debug, Default)]
pub struct Claim(Mutex<ClaimState>);

/// The state of a `Claim`, which determines the precondition of the upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ClaimState {
    /// The upload replaces any existing file.
    #[default]
    Overwrite,
    /// The name must not exist (`O_EXCL`).
    Exclusive,
    /// The name must not exist, and nobody else is likely to use it.
    RandomName,
    /// The upload requires that the name does not exist, although the program did not use `O_EXCL`
    /// and would have opened an existing file.
    OpenOrCreate,
    /// Another client created the name first, and the written data is lost.
    Lost,
    /// Another client created the name first, but nothing had been written.
    LostEmpty,
}

/// Keeps other nodes from creating a path, for as long as only one draft has it.
#[derive(Debug)]
pub(crate) struct CreationClaim {
    pub(crate) path: Path,
    _guard: MoveGuard,
}

impl Claim {
    /// Replaces the state of the claim.
    pub fn set(&self, state: ClaimState) {
        *self.0.lock() = state;
    }

    pub(crate) fn get(&self) -> ClaimState {
        *self.0.lock()
    }

    /// Returns the precondition for the upload.
    pub(crate) fn precondition(&self) -> Option<Precondition> {
        match *self.0.lock() {
            ClaimState::Exclusive | ClaimState::OpenOrCreate => Some(Precondition::Absent),
            ClaimState::RandomName => Some(Precondition::Unique),
            ClaimState::Overwrite | ClaimState::Lost | ClaimState::LostEmpty => None,
        }
    }

    /// Checks that the file may be written.
    ///
    /// Fails with `AlreadyExists` if the claim was lost.
    pub(crate) fn check_writable(&self, path: &Path) -> Result<()> {
        match *self.0.lock() {
            ClaimState::Lost | ClaimState::LostEmpty => Err(name_conflict(path)),
            ClaimState::Overwrite
            | ClaimState::Exclusive
            | ClaimState::RandomName
            | ClaimState::OpenOrCreate => Ok(()),
        }
    }

    /// Checks that the file may be saved.
    ///
    /// Fails with `AlreadyExists` if the claim was lost after data had been written.
    pub(crate) fn check_savable(&self, path: &Path) -> Result<()> {
        if *self.0.lock() == ClaimState::Lost { Err(name_conflict(path)) } else { Ok(()) }
    }

    /// Returns whether the program has created the file with `O_EXCL`, and not saved it since.
    pub fn is_exclusive(&self) -> bool {
        matches!(*self.0.lock(), ClaimState::Exclusive | ClaimState::RandomName)
    }

    /// Returns whether the claim was lost before anything was written, so that no data is lost.
    pub fn is_lost_empty(&self) -> bool {
        *self.0.lock() == ClaimState::LostEmpty
    }
}

impl Draft {
    /// Holds the claim of the file's creation until the file is saved, renamed or removed.
    pub fn hold_name(&self, lock: Option<MoveGuard>) {
        self.lock().creation = lock.map(|guard| CreationClaim { path: self.path(), _guard: guard });
    }

    /// Returns whether data that was written with `O_APPEND` is unsaved.
    pub fn has_unsaved_append(&self) -> bool {
        let state = self.lock();
        state.edits.appended > state.bytes.saved
    }

    /// Keeps the data of a draft that has lost its claim aside, even if it is still open.
    pub fn keep_lost_data(&self, reason: &str) {
        let state = self.lock();
        if let (DataSource::Staged(staged), true) = (&state.source, state.phase.is_linked()) {
            self.staging.keep_aside(staged, &state.path, reason);
        }
    }

    /// Takes the file that another client has created as the base, and returns whether it could.
    async fn continue_existing(&self) -> Result<bool> {
        let may_merge = self.has_own_data() && self.may_merge(&self.lock());
        // The other client may have created an empty file only for a lock or an append.
        let accepts_empty = Fence::current().is_some() || self.lock().edits.appended > 0;
        if !may_merge && !accepts_empty {
            return Ok(false);
        }
        match self.staging.current_status(&Caller::larder(), &self.path()).await? {
            Some(empty) if accepts_empty && empty.length == 0 => {
                self.claim.set(ClaimState::Overwrite);
                let mut state = self.lock();
                state.stored = Some(empty);
                state.is_overwrite = false;
                Ok(true)
            }
            Some(found) if may_merge => self.merge(&found).await,
            _ => Ok(false),
        }
    }

    /// Records that the store has an upload of the draft at its name.
    pub(crate) fn confirm_claim(&self, state: &mut DraftState) {
        // A program that would not replace a file does not replace later versions either.
        state.is_overwrite &= self.claim.precondition().is_none();
        self.claim.set(ClaimState::Overwrite);
    }

    /// Updates the claim from the result of an upload, and returns the effective result.
    pub(crate) async fn resolve_claim(&self, sent: Result<FileStatus>) -> Result<FileStatus> {
        if sent.as_ref().is_err_and(|it| it.kind() == ErrorKind::AlreadyExists)
            && self.claim.get() == ClaimState::OpenOrCreate
            && self.continue_existing().await?
        {
            return Err(Error::unavailable("the file was created during its upload"));
        }
        let sent = match sent {
            Err(error) if error.kind() == ErrorKind::AlreadyExists && self.may_be_stored() => {
                // The response to an earlier upload may have been lost.
                self.find_upload(&self.path(), self.stat())
                    .await
                    .and_then(|found| found.ok_or(error))
            }
            sent => sent,
        };
        match &sent {
            Ok(_) => self.confirm_claim(&mut self.lock()),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                let state = self.lock();
                // The one change is the creation, or else the edit of a file that was then removed.
                let is_unwritten = state.bytes.made == 1 && state.stat.length == 0;
                let is_empty = is_unwritten && self.claim.get() == ClaimState::OpenOrCreate;
                self.claim.set(if is_empty { ClaimState::LostEmpty } else { ClaimState::Lost });
            }
            Err(_) => {}
        }
        sent
    }
}

/// Returns the `AlreadyExists` error for a name that another client created first.
pub fn name_conflict(path: &Path) -> Error {
    Error::already_exists(format!(
        "{path} already exists: another client created it in the meantime"
    ))
}
