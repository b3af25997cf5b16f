// SPDX-License-Identifier: Apache-2.0
//! Lets a file outgrow the staging disk, which then limits only what the store lacks.
//!
//! When the disk runs short, a draft first gives up the bytes that its stored version has too. It
//! can read those back. If the disk is full even so, a write *drops* the parts that the running
//! upload has. Until that upload is completed, nothing else can save the draft, and whatever needs
//! a dropped byte fails with the error that the write would have had.

use std::{ops::Range, sync::Arc, time::Duration};

use larder_client::Caller;
use larder_core::{Error, Result};

use super::layout::PART_SIZE;
use crate::{
    change_set::ChangeSet,
    draft::{DataSource, Draft, DraftState},
    phase::Phase,
    sparse::StoredFile,
    staging::{CHUNK, Completeness, StagedFile, Staging, is_disk_full},
};

/// The free space that a file needs to outgrow the disk: for its first part, which stays, and for
/// one that is being written or sent.
const STREAMING_ROOM: u64 = 2 * PART_SIZE;
/// How often a write checks whether the store has received another part.
const ROOM_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Draft {
    /// Returns whether the draft has outgrown the disk, so that it can be uploaded only once.
    pub fn has_dropped_parts(&self) -> bool {
        self.lock().has_dropped_parts()
    }

    /// Pauses a write that has found the disk full while parts were on their way.
    pub(crate) async fn wait_for_room(&self) {
        if self.lock().streaming.needs_room {
            self.staging.filesystem.clock().sleep(ROOM_POLL_INTERVAL).await;
        }
    }

    /// Makes a saved draft whose staged file is volatile read its stored version. Returns whether
    /// it did.
    pub(crate) fn leave_volatile_file(&self, caller: &Caller) -> Result<bool> {
        let mut state = self.lock();
        let is_volatile = matches!(&state.source, DataSource::Staged(it) if it.is_volatile());
        let is_due = is_volatile && state.bytes.are_saved();
        let Some(stored) = state.target.stored().filter(|_| is_due) else { return Ok(false) };
        let handle = self.staging.filesystem.reopen(caller, &state.path, stored.clone())?;
        state.source = DataSource::Stored(Arc::new(StoredFile::with_own_permits(handle)));
        state.recorded = None;
        Ok(true)
    }

    /// Frees what the store has if `error` says that the disk is full. Returns whether the failed
    /// write should be repeated, because there is more room now or soon will be.
    pub(crate) fn make_room(
        &self,
        state: &mut DraftState,
        staged: &StagedFile,
        error: &Error,
    ) -> bool {
        if !is_disk_full(error)
            || state.is_acknowledged()
            || staged.is_backing()
            || !staged.can_punch()
        {
            return false;
        }
        if self.staging.may_release(state) && self.staging.release_unchanged(state) {
            return true;
        }
        if let Some(parts) = state.streaming.parts.clone().filter(|_| state.streaming.is_slow) {
            self.begin_streaming(state, parts);
        }
        let Some(parts) = state.streaming.running_parts() else {
            // Once a save has ended, its bytes are unchanged ones.
            state.streaming.needs_room = state.progress.upload_length.is_some()
                && self.staging.may_have_holes(staged, &state.path, state.stat.length);
            return state.streaming.needs_room;
        };
        // Ask in this order, so that a part that arrives in between is not missed.
        let is_sending = parts.keep_sending();
        let mut sent = Vec::from_iter(parts.table.lock().sent());
        sent.retain(|part| staged.check_not_dropped(part).is_ok());
        if sent.is_empty() {
            state.streaming.needs_room = is_sending;
            return is_sending;
        }
        if !staged.has_dropped_parts() {
            let path = &state.path;
            tracing::warn!(%path, "the state disk is full; dropping the uploaded parts of a file");
        }
        state.edits.unsaved = ChangeSet::unmergeable();
        staged.drop_parts(&sent)
    }
}

impl Staging {
    /// Frees a draft's unchanged bytes if writing `range` could leave the disk without room for
    /// the records of the next save.
    pub(crate) fn keep_room_for(&self, state: &DraftState, range: &Range<u64>) {
        let is_due = state.recorded != Some(Completeness::Part)
            || range.start / CHUNK as u64 != range.end / CHUNK as u64;
        if is_due && self.may_release(state) && self.check_fits(range.end - range.start).is_err() {
            self.release_unchanged(state);
        }
    }

    /// Returns whether a preallocation of `range` should reserve no space. The file will pass
    /// through the disk, and never needs all of it at once.
    pub(crate) fn outgrows_disk(&self, state: &DraftState, range: &Range<u64>) -> bool {
        let DataSource::Staged(staged) = &state.source else { return false };
        let fits = |count| self.check_fits(count).is_ok();
        state.phase.is_linked()
            && self.may_have_holes(staged, &state.path, range.end)
            && !fits(range.end - range.start)
            && (state.streaming.running_parts().is_some() || fits(STREAMING_ROOM))
    }

    /// Returns whether the draft may rely on the store to keep its stored version.
    fn may_release(&self, state: &DraftState) -> bool {
        let (DataSource::Staged(staged), Some(base)) = (&state.source, state.target.stored())
        else {
            return false;
        };
        matches!(state.phase, Phase::Creating | Phase::Linked)
            && !(state.is_acknowledged() || state.target.is_in_doubt())
            && self.may_have_holes(staged, &state.path, base.length)
    }

    fn release_unchanged(&self, state: &DraftState) -> bool {
        let (DataSource::Staged(staged), Some(base)) = (&state.source, state.target.stored())
        else {
            return false;
        };
        staged.release_unchanged(base, self.opener(&state.path))
    }
}

impl DraftState {
    /// Returns whether a write should wait, because it may fill the disk before the upload has
    /// written its journal entry there.
    pub(crate) fn awaits_first_part(&mut self, staging: &Staging) -> bool {
        self.streaming.needs_room = self.streaming.running_parts().is_some_and(|parts| {
            let has_sent = parts.table.lock().sent().next().is_some();
            let is_full = || staging.check_fits(0).is_err_and(|it| is_disk_full(&it));
            !has_sent && is_full() && parts.keep_sending()
        });
        self.streaming.needs_room
    }

    pub(crate) fn has_dropped_parts(&self) -> bool {
        matches!(&self.source, DataSource::Staged(staged) if staged.has_dropped_parts())
    }
}
