// SPDX-License-Identifier: Apache-2.0
//! Drafts that have refused a write, a resize or an allocation.
//!
//! Such a draft lacks data that its program meant to write, whatever the cause was. A program
//! usually closes the file after the error, and that close must not upload it. So the draft is
//! never marked as complete, each save fails, and its last close keeps it aside.
//!
//! Later writes do not repair the draft, even if they cover the refused bytes: a buffered stream
//! repeats them while its program is already giving up. Only a truncation to zero starts over.

use std::io;

use larder_core::{Error, Result};

use crate::{
    draft::{Draft, DraftState},
    refusal::WriteRefusal,
    staging::Completeness,
};

impl Draft {
    /// Records that a program was told that its change has failed.
    pub fn record_refusal(&self, refusal: WriteRefusal) {
        let mut state = self.lock();
        if state.writers > 0 {
            state.refusal.get_or_insert(refusal);
            state.streaming.disable();
        }
    }

    /// Checks that the draft lacks no data that a program has tried to write.
    ///
    /// # Errors
    /// The cause of the first refused change.
    pub fn check_complete(&self) -> Result<()> {
        self.lock().check_complete()
    }
}

impl DraftState {
    /// Returns whether a change was refused among other changes that no program has closed or
    /// synced. A refusal alone leaves the previous content, which is whole. A removed file has no
    /// record of whether it is complete, and may still be written to its hard links.
    pub(crate) fn is_incomplete(&self) -> bool {
        let is_partial = self.recorded == Some(Completeness::Part) || !self.phase.is_linked();
        self.refusal.is_some() && is_partial && !self.bytes.are_saved()
    }

    pub(crate) fn check_complete(&self) -> Result<()> {
        let Some(refusal) = self.refusal.filter(|_| self.is_incomplete()) else { return Ok(()) };
        let message = format!(
            "{} is not uploaded, because a write to it has failed; write the whole file again",
            self.path
        );
        let caused_by = |kind| Error::unavailable(&message).with_source(io::Error::from(kind));
        let error = match refusal {
            WriteRefusal::NoSpace => caused_by(io::ErrorKind::StorageFull),
            WriteRefusal::TooLarge => caused_by(io::ErrorKind::FileTooLarge),
            WriteRefusal::Denied => Error::denied(&message),
            WriteRefusal::Failed => Error::unavailable(&message),
        };
        Err(error.permanent())
    }
}
