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

use larder_client::{Caller, move_lock::NameGuard};
use larder_core::{Error, ErrorKind, Fence, FileStatus, Path, Result};

use crate::{
    draft::{DataSource, Draft, DraftState},
    upload_target::{Conflict, Creation, TargetEvent},
};

/// Keeps other nodes from creating a path, for as long as only one draft has it.
#[derive(Debug)]
pub(crate) struct NameClaim {
    pub(crate) path: Path,
    _guard: NameGuard,
}

impl Draft {
    /// Makes the first upload of a new file fail if its name is in use.
    pub fn make_exclusive(&self) {
        self.lock().target.apply(TargetEvent::Reserved(Creation::Exclusive));
    }

    /// Returns whether the program has created the file with `O_EXCL`, and not saved it since.
    pub fn is_exclusive(&self) -> bool {
        matches!(self.lock().target.creation(), Some(Creation::Exclusive | Creation::RandomName))
    }

    /// Returns whether another client took the name before anything was written to the draft.
    pub fn has_lost_name_early(&self) -> bool {
        self.lock().target.conflict() == Some(Conflict::NameTakenEarly)
    }

    /// Holds the claim of the file's name until the file is saved, renamed or removed.
    pub fn hold_name(&self, claim: Option<NameGuard>) {
        let path = self.path();
        self.lock().name_claim = claim.map(|guard| NameClaim { path, _guard: guard });
    }

    /// Returns whether data that was written with `O_APPEND` is unsaved.
    pub fn has_unsaved_append(&self) -> bool {
        let state = self.lock();
        state.edits.appended > state.bytes.saved
    }

    /// Keeps the data of a draft that has lost its name aside, even if it is still open.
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
                self.lock().target.apply(TargetEvent::Merged(empty));
                Ok(true)
            }
            Some(found) if may_merge => self.merge(&found).await,
            _ => Ok(false),
        }
    }

    /// Records whether an upload has got the draft its name, and returns the effective result.
    pub(crate) async fn resolve_creation(&self, sent: Result<FileStatus>) -> Result<FileStatus> {
        let opens_existing = self.lock().target.opens_existing();
        if sent.as_ref().is_err_and(|it| it.kind() == ErrorKind::AlreadyExists)
            && opens_existing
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
            Ok(_) => self.lock().target.apply(TargetEvent::Named),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                let mut state = self.lock();
                // The one change is the creation, or else the edit of a file that was then removed.
                let is_unwritten = state.bytes.made == 1 && state.stat.length == 0;
                let is_early = is_unwritten && state.target.opens_existing();
                let conflict =
                    if is_early { Conflict::NameTakenEarly } else { Conflict::NameTaken };
                state.target.apply(TargetEvent::Lost(conflict));
            }
            Err(_) => {}
        }
        sent
    }
}

impl DraftState {
    /// Returns whether another client has created the draft's name first.
    pub(crate) fn has_lost_name(&self) -> bool {
        matches!(self.target.conflict(), Some(Conflict::NameTaken | Conflict::NameTakenEarly))
    }
}

/// Returns the `AlreadyExists` error for a name that another client created first.
pub fn name_conflict(path: &Path) -> Error {
    Error::already_exists(format!(
        "{path} already exists: another client created it in the meantime"
    ))
}
