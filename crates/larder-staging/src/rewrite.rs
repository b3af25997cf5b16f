// SPDX-License-Identifier: Apache-2.0
//! Handles rewrites whose writer is killed.
//!
//! The kernel closes the files of a killed program, and a close triggers an upload. That is correct
//! for a log or a new file, where the store loses nothing. But a *rewrite* replaces the file's
//! stored data, so uploading it half-written would destroy a complete object. An interrupted
//! rewrite is therefore abandoned: its data is kept aside, and its name resolves to the stored
//! object again.
//!
//! An in-place update is not a rewrite. Databases update in place, and recover from a journal that
//! must match the file.

use larder_core::{Attributes, Error, Result};

use crate::{
    draft::{DataSource, Draft, DraftState},
    journal_field,
    phase::{Event, Phase},
    staging::Completeness,
    upload_target::Conflict,
};

pub(crate) const KILLED: &str = "the program that was rewriting it was killed";

/// Records when a draft was last truncated and interrupted, as values of its data change counter.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RewriteMarks {
    /// When the draft was last truncated below its stored length.
    truncated: u64,
    /// When the writer was killed. A later write shows that another program is still writing the
    /// file.
    interrupted: Option<u64>,
}

journal_field!(struct RewriteMarks { truncated, interrupted });

impl Draft {
    /// Returns whether the draft discards stored data and has not been closed or synced since.
    pub fn is_rewrite(&self) -> bool {
        self.lock().is_rewrite()
    }

    /// Returns whether the draft is a partly written new file: it has data to upload, and no stored
    /// version.
    pub fn is_new(&self) -> bool {
        let state = self.lock();
        state.target.stored().is_none() && state.recorded == Some(Completeness::Part)
    }

    /// Takes the encryption of the file that the draft is renamed over, if that encryption is
    /// stronger. Returns whether the draft has taken it.
    pub fn inherit_encryption(&self, replaced: &Attributes) -> bool {
        self.lock().attributes.inherit_encryption(replaced)
    }

    /// Records that the draft's writer was killed.
    pub fn interrupt(&self) {
        let mut state = self.lock();
        state.rewrite.interrupted = Some(state.bytes.made);
    }

    /// Returns whether the writer was killed and the draft has not been written or synced since.
    pub fn is_interrupted(&self) -> bool {
        self.lock().is_interrupted()
    }

    /// Keeps an interrupted or incomplete draft aside and unlinks it from its path. Returns whether
    /// it did. Programs that still have it open continue with the kept file.
    pub fn abandon(&self) -> bool {
        let mut state = self.lock();
        let DataSource::Staged(staged) = &state.source else { return false };
        let reason = match state.is_interrupted() {
            true => KILLED,
            false if state.phase.is_linked() && state.is_incomplete() => "a write to it failed",
            false => return false,
        };
        // A failed move is logged. The draft must not be uploaded either way.
        self.staging.keep_aside(staged, &state.path, reason);
        let made = state.bytes.made;
        state.mark_abandoned(made);
        true
    }

    /// Keeps the data aside instead of uploading it, and detaches the draft. Returns `false` if the
    /// draft has a writer or is saved, or its data cannot be moved.
    pub fn keep_aside(&self, reason: &str) -> bool {
        let mut state = self.lock();
        let DataSource::Staged(staged) = &state.source else { return false };
        if state.writers > 0
            || state.is_saved()
            || self.staging.keep_aside(staged, &state.path, reason).is_none()
        {
            return false;
        }
        // The kernel may have looked it up already, and must not get to write to it.
        state.unlink();
        let made = state.bytes.made;
        state.mark_abandoned(made);
        true
    }

    /// Keeps a draft whose upload failed aside, unless a program is still writing it. Returns
    /// whether it did.
    pub fn keep_aside_if_refused(&self) -> bool {
        let mut state = self.lock();
        if state.writers > 0 || state.is_saved() || !state.progress.is_refused() {
            return false;
        }
        if let DataSource::Staged(staged) = &state.source
            && self
                .staging
                .keep_aside(staged, &state.path, "the store refused its upload and its removal")
                .is_none()
        {
            return false;
        }
        let made = state.bytes.made;
        state.mark_abandoned(made);
        true
    }

    /// Fails if the draft was kept aside with changes that a program expects to be saved.
    pub fn check_not_abandoned(&self) -> Result<()> {
        self.lock().check_not_abandoned()
    }

    /// Returns whether the draft was discarded or kept aside.
    pub fn is_abandoned(&self) -> bool {
        self.lock().phase.is_abandoned()
    }
}

impl DraftState {
    /// Records that the draft was just resized to `length`.
    pub(crate) fn record_truncation(&mut self, length: u64) {
        let stored = self.target.stored().map(|status| status.length);
        if stored.max(self.progress.upload_length).is_some_and(|stored| length < stored) {
            self.rewrite.truncated = self.bytes.made;
        }
    }

    /// Unlinks a draft that was kept aside. Saves fail if it has had more than `made` changes.
    pub(crate) fn mark_abandoned(&mut self, made: u64) {
        self.phase.apply(Event::Abandon(made));
        self.recorded = None;
        self.streaming.disable();
    }

    /// Fails if data was written after the draft was abandoned, since it will never be uploaded.
    pub(crate) fn check_not_abandoned(&self) -> Result<()> {
        if !matches!(self.phase, Phase::Abandoned(made) if made < self.bytes.made) {
            return Ok(());
        }
        let message = format!(
            "{} was kept aside instead of being uploaded; `larder status` shows why and where",
            self.path
        );
        Err(match self.target.conflict() {
            Some(Conflict::BaseChanged) => Error::stale(message).permanent(),
            _ => Error::unavailable(message),
        })
    }

    fn is_rewrite(&self) -> bool {
        let is_renamed_over = self.target.has_foreign_base();
        self.recorded == Some(Completeness::Part) && (self.is_truncated() || is_renamed_over)
    }

    /// Returns whether stored data was cut off since the last save.
    pub(crate) fn is_truncated(&self) -> bool {
        self.rewrite.truncated > self.bytes.saved
    }

    pub(crate) fn is_interrupted(&self) -> bool {
        self.recorded == Some(Completeness::Part)
            && self.rewrite.interrupted == Some(self.bytes.made)
    }
}
