// SPDX-License-Identifier: Apache-2.0
//! Keeps a draft's entries in step with its state, and sends it in their turns.
//!
//! **Invariant**: a draft that should be in the store has an entry. Every unlock of the draft
//! restores this, so no failure, release or restart can leave a draft out.

use std::sync::Arc;

use larder_core::Result;

use super::{
    draft_entries::Entered,
    entries::{EntryId, Standing, Writer},
    retry::FailedAttempt,
    upload_queue::{Sender, UploadQueue},
};
use crate::{
    draft::{Draft, DraftState},
    upload::RELOCATED,
};

/// Why the queue sends a draft.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TurnKind {
    /// Its close has returned without an upload.
    Acknowledged,
    /// Its save has failed, or no call was left to save it.
    Overdue,
}

impl Draft {
    /// Returns the sender of the draft's first entry, unless there is no entry or it has one.
    pub fn sender(&self) -> Option<Sender> {
        self.lock().entries.tickets().next()?.sender()
    }

    /// Calls `save` in each turn of the draft, until it has no entry for this task.
    pub async fn save_in_turns<F>(&self, sender: Sender, save: impl Fn(TurnKind) -> F)
    where
        F: Future<Output = Result<()>>,
    {
        let mut next = Some(sender);
        while let Some(sender) = next {
            while let Some(turn) = sender.next_turn().await {
                let changes = self.lock().change_count();
                let kind = match turn.is_acknowledged() {
                    true => TurnKind::Acknowledged,
                    false => TurnKind::Overdue,
                };
                let Err(error) = save(kind).await else {
                    turn.succeed();
                    continue;
                };
                let path = self.path();
                let attempt =
                    FailedAttempt { path: path.clone(), changes, error: error.duplicate() };
                let delay = turn.fail(attempt);
                if !(self.is_relocated(&path) && self.keep_aside(RELOCATED)) {
                    tracing::warn!(
                        %path,
                        %error,
                        "upload failed; the written file stays on local disk"
                    );
                    self.record_failure(&error, delay);
                }
            }
            next = self.sender();
        }
    }

    /// Gives the draft the entries that its state calls for.
    pub(crate) fn update_entries(&self, state: &mut DraftState) {
        let DraftState { entries, phase, bytes, metadata, .. } = state;
        if let Entered::Acknowledged(closes) = &mut entries.0 {
            let is_unsaved = |changes| bytes.saved < changes || !metadata.are_saved();
            closes.retain(|it| phase.is_linked() && is_unsaved(it.changes));
        }
        if !state.is_acknowledged() {
            match (state.overdue_writer(), &state.entries.0) {
                (None, _) => state.entries.0 = Entered::No,
                (Some(writer), Entered::Overdue(ticket)) => ticket.set_writer(writer),
                (Some(writer), _) => {
                    let queue = self.staging.queue_of(&state.path.mount);
                    let ticket = queue.insert(Standing::Overdue(writer), queue.last_place(false));
                    state.entries.0 = Entered::Overdue(ticket);
                }
            }
        }
        if let Some(first) = state.entries.tickets().next() {
            first.retry_if_changed(&state.path, state.change_count());
        }
    }

    /// Returns the draft's queue, and its acknowledged entries there: at least one.
    pub(super) fn acknowledged_entries(&self) -> Option<(Arc<UploadQueue>, Vec<EntryId>)> {
        let state = self.lock();
        let closes = state.entries.closes();
        let queue = Arc::clone(&closes.first()?.ticket.queue);
        Some((queue, closes.iter().map(|it| it.ticket.id).collect()))
    }
}

impl DraftState {
    /// Returns whether a `close` has returned, although the store lacks its data.
    pub(crate) fn is_acknowledged(&self) -> bool {
        !self.entries.closes().is_empty()
    }

    /// Returns whether the draft is overdue because an upload has failed or was cut off.
    pub(crate) fn is_stranded(&self) -> bool {
        let has_failed = self.target.is_late() || self.progress.is_refused();
        has_failed && matches!(self.entries.0, Entered::Overdue(_))
    }

    /// Returns what the draft's writer is doing, if the draft should be in the store by now.
    fn overdue_writer(&self) -> Option<Writer> {
        match self.writers {
            _ if self.is_saved() => None,
            0 => Some(Writer::Gone),
            _ if !self.target.is_late() => None,
            _ if self.progress.upload_length.is_some() => Some(Writer::Saving),
            _ => Some(Writer::Idle(self.path.clone())),
        }
    }

    fn change_count(&self) -> u64 {
        self.bytes.made + self.metadata.made
    }
}
