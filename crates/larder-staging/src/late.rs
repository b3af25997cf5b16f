// SPDX-License-Identifier: Apache-2.0
//! Late uploads: those that follow a failed save, or the end of the process that staged the file.
//!
//! A close replaces whatever the store has, because the last close wins. But a program whose save
//! has failed may be run again elsewhere, and its newer file must survive. So a late upload
//! replaces only the version that the draft was based on, whoever triggers it. If that version was
//! replaced or removed, the draft is kept aside. A truncation to zero makes the draft a new write.
//!
//! The version is checked before each attempt, so that a loser sends no data. The upload carries it
//! as a precondition too, which the worker checks right before the commit if the store does not.

use larder_client::{Caller, write::Precondition};
use larder_core::{Error, ErrorKind, FileStatus, Path, Result, Version};

use crate::{
    claim::ClaimState,
    draft::{DataSource, Draft, DraftState},
};

impl Draft {
    /// Returns the precondition of a late upload, or `None` if the next upload is not one. A claim
    /// to an unused name has a precondition of its own.
    pub(crate) fn late_precondition(&self, state: &DraftState) -> Option<Precondition> {
        let has_data = state.phase.is_linked() && !state.bytes.are_saved();
        (state.is_late && has_data && self.claim.get() == ClaimState::Overwrite)
            .then(|| state.base().cloned().map_or(Precondition::Absent, Precondition::Matches))
    }

    /// Returns whether the draft has been closed or synced, and its upload has failed.
    pub fn is_overdue(&self) -> bool {
        self.is_pending() && self.lock().is_late
    }

    /// If the next upload is late, checks that the store still has the version that it replaces.
    /// The caller holds the operation lock.
    ///
    /// # Errors
    /// `Stale` if another client has changed the file. The draft is then abandoned.
    pub async fn check_not_superseded(&self) -> Result<()> {
        let path = self.path();
        let is_late = self.late_precondition(&self.lock()).is_some();
        // Without its mount the file waits, and its upload reports why.
        if !is_late || self.staging.location_of(&path).is_none() || self.is_relocated(&path) {
            return Ok(());
        }
        let found = self.staging.current_status(&Caller::larder(), &path).await?;
        if found.as_ref().map(|status| &status.version) == self.lock().base() {
            return Ok(());
        }
        match found {
            None => Err(self.give_way("another client removed the file in the meantime")),
            Some(status) if self.was_sent(&path, &status).await? => {
                let mut state = self.lock();
                state.stored = Some(status);
                self.update_record(&state);
                Ok(())
            }
            Some(_) => Err(self.give_way("the store now has a different version")),
        }
    }

    /// Returns whether the stored file has the data of the last attempt, whose response was lost.
    async fn was_sent(&self, path: &Path, status: &FileStatus) -> Result<bool> {
        let sent = {
            let state = self.lock();
            state.attempt.or(state.inherited_attempt).unwrap_or(state.stat)
        };
        let DataSource::Staged(staged) = self.source() else { return Ok(false) };
        if status.length != sent.length {
            return Ok(false);
        }
        let stored = self.staging.filesystem.reopen(&Caller::larder(), path, status.clone())?;
        self.staging.starts_with(&staged, stored).await
    }

    /// Keeps the draft aside, and returns the error for its save. If the data cannot be moved, the
    /// draft stays pending.
    fn give_way(&self, reason: &str) -> Error {
        let mut state = self.lock();
        let message = format!("{} was not uploaded: {reason}", state.path);
        let DataSource::Staged(staged) = &state.source else { return Error::stale(message) };
        if staged.keep_aside(&state.path, reason).is_none() {
            return Error::unavailable(message + "; free space on the state disk to keep it aside");
        }
        // None of the unsaved changes reaches the store, so every later save must fail too.
        let saved = state.bytes.saved;
        state.mark_abandoned(saved);
        Error::stale(message + "; `larder status` shows where it is kept").permanent()
    }
}

impl DraftState {
    /// Returns the stored version that the draft replaces, or `None` if its name was unused.
    pub(crate) fn base(&self) -> Option<&Version> {
        self.stored.as_ref().map(|status| &status.version).or(self.replaces.as_ref())
    }
}

/// Returns whether `error` may mean that the precondition of a late upload has failed.
pub(crate) fn may_be_conflict(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound | ErrorKind::AlreadyExists)
}
