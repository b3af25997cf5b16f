// SPDX-License-Identifier: Apache-2.0
//! Modifications of a draft's staged file, and the on-disk record that describes it.
//!
//! The record is written before the first modification, so a crash never leaves unidentified data.
//! It marks the file as partial until a program closes or syncs it.

use std::{io, ops::Range, sync::Arc, time::SystemTime};

use larder_core::{
    Attributes, Error, Owners, Ownership, Result, StoreKind, Xattrs, attribute::field,
};
use rustix::{fs::FallocateFlags, io::Errno};

use crate::{
    change_set::{ChangeSet, EditKind},
    creation::name_conflict,
    draft::{DataSource, Draft, DraftState, SaveTrigger},
    staging::{Completeness, DraftRecord, StagedFile},
    upload_target::TargetEvent,
};

impl Draft {
    /// Writes `bytes` at `offset`, or else at the end, and first tells `begin` where. Returns
    /// `None` if the write cannot proceed yet; await [`Draft::ready`] and retry.
    ///
    /// Fails if the staging disk fails, or the draft has lost its name.
    pub fn write(
        &self,
        offset: Option<u64>,
        is_append: bool,
        bytes: &[u8],
        now: SystemTime,
        begin: impl Fn(u64),
    ) -> Result<Option<()>> {
        let mut state = self.lock();
        let offset = offset.unwrap_or(state.stat.length);
        let end = checked_end(offset, bytes.len() as u64)?;
        self.staging.keep_room_for(&state, &(offset..end));
        if state.awaits_first_part(&self.staging) {
            return Ok(None);
        }
        let is_at_end = is_append && offset <= state.stat.length;
        let kind = if is_at_end { EditKind::Append } else { EditKind::Write };
        let Some(staged) = self.prepare_write(&mut state, kind, offset..end)? else {
            return Ok(None);
        };
        begin(offset);
        let room = self.staging.check_room(offset, bytes.len());
        let written = room.and_then(|()| staged.write(bytes, offset));
        if is_append {
            state.build_on_saved();
        }
        state.bytes.made += 1;
        if let Err(error) = written {
            // Discard any partial write beyond the end of the file.
            let _ = staged.set_length(state.stat.length);
            if !self.make_room(&mut state, &staged, &error) {
                return Err(error);
            }
            // The failed write has been recorded, and a merge would take it for done.
            state.edits.unsaved = ChangeSet::unmergeable();
            return Ok(None);
        }
        if is_append {
            state.edits.appended = state.bytes.made;
        }
        state.stat.length = state.stat.length.max(end);
        state.stat.modified = now;
        self.stream_written(&mut state, &(offset..end));
        Ok(Some(()))
    }

    /// Truncates the file, or extends it with zeros. Returns `None` like [`Draft::write`].
    pub fn set_length(&self, length: u64, now: SystemTime) -> Result<Option<()>> {
        let mut state = self.lock();
        if state.stat.length == length {
            self.record_change(&mut state);
            state.metadata.made += 1;
            state.stat.modified = now;
            state.start_over_if_empty();
            return Ok(Some(()));
        }
        self.resize(&mut state, length, now)
    }

    fn resize(&self, state: &mut DraftState, length: u64, now: SystemTime) -> Result<Option<()>> {
        let changed = length.min(state.stat.length)..u64::MAX;
        let kind =
            if length < state.stat.length { EditKind::Other } else { EditKind::Extend(length) };
        let Some(staged) = self.prepare_write(state, kind, changed)? else { return Ok(None) };
        if !state.streaming.truncate(length) {
            // Another upload must send all the parts again.
            staged.check_not_dropped(&(0..length))?;
            state.streaming.restart(length);
        }
        staged.set_length(length)?;
        state.bytes.made += 1;
        state.record_truncation(length);
        if length == 0 {
            state.edits.emptied = state.bytes.made;
            state.edits.emptied_at = Some(now);
        }
        (state.stat.length, state.stat.modified) = (length, now);
        state.start_over_if_empty();
        Ok(Some(()))
    }

    /// Switches the draft's data source to `staged`, and resizes it to `length` if given. If
    /// the draft has ended or was staged by another download, removes `staged` instead.
    pub(crate) fn switch_to_staged(
        &self,
        staged: &Arc<StagedFile>,
        length: Option<u64>,
        now: SystemTime,
    ) -> Result<()> {
        let mut state = self.lock();
        if state.phase.is_retired() || matches!(state.source, DataSource::Staged(_)) {
            staged.remove();
            return Ok(());
        }
        let before = std::mem::replace(&mut state.source, DataSource::Staged(Arc::clone(staged)));
        let resized = match length {
            Some(length) => self.resize(&mut state, length, now).map(drop),
            None => Ok(()),
        };
        if resized.is_err() {
            state.source = before;
        }
        resized
    }

    /// Applies fallocate(2). Returns `None` like [`Draft::write`].
    pub fn allocate(
        &self,
        range: Range<u64>,
        flags: FallocateFlags,
        now: SystemTime,
    ) -> Result<Option<()>> {
        let mut state = self.lock();
        let kind = match flags {
            FallocateFlags::KEEP_SIZE => EditKind::Extend(0),
            _ if flags.is_empty() => EditKind::Extend(range.end),
            _ => EditKind::Other,
        };
        let length = state.stat.length;
        let mut changed = range.clone();
        if let EditKind::Extend(length_min) = kind {
            changed = range.start.max(length)..range.end.max(length);
            self.staging.keep_room_for(&state, &range);
            if self.staging.outgrows_disk(&state, &range) {
                let grows = length_min > length;
                return if grows { self.resize(&mut state, length_min, now) } else { Ok(Some(())) };
            }
        }
        let Some(staged) = self.prepare_write(&mut state, kind, changed)? else { return Ok(None) };
        let allocated = staged.allocate(&range, flags);
        if allocated == Err(Errno::OPNOTSUPP) {
            return Err(Error::unsupported("the staging disk does not support this allocation"));
        }
        state.bytes.made += 1;
        if let Err(errno) = allocated {
            // Free what a partial allocation has added beyond the end of the file.
            let _ = staged.set_length(state.stat.length);
            return Err(staged.failed(errno.into()));
        }
        let metadata = staged.file.metadata().map_err(|error| staged.failed(error))?;
        (state.stat.length, state.stat.modified) = (metadata.len(), now);
        Ok(Some(()))
    }

    /// Sets the permissions and modification time, where given.
    pub fn set_metadata(&self, permissions: Option<u16>, modified: Option<SystemTime>) {
        if permissions.is_some() {
            self.set_local_flag(field::EXACT_MODE);
        }
        let mut state = self.lock();
        let before = state.stat;
        state.stat.permissions = permissions.unwrap_or(before.permissions);
        state.stat.modified = modified.unwrap_or(before.modified);
        if modified.is_some() || state.stat != before {
            state.restart_streaming();
        }
        if state.stat != before {
            self.count_metadata_change(&mut state);
        }
    }

    /// Adds a field to the next save, if the store is a directory.
    pub fn set_local_flag(&self, name: &str) {
        if self.staging.filesystem.kind(&self.path().mount) == StoreKind::Directory {
            self.lock().attributes.set_flag(name);
        }
    }

    /// Returns the owners and the upper mode bits.
    pub fn ownership(&self, owners: Owners) -> Ownership {
        Ownership::of(&self.lock().attributes, owners)
    }

    /// Sets the fields that `change` has.
    pub fn set_ownership(&self, change: Ownership) {
        if !change.is_empty() {
            let mut state = self.lock();
            change.apply_to(&mut state.attributes);
            state.restart_streaming();
            self.count_metadata_change(&mut state);
        }
    }

    /// Returns the extended attributes.
    pub fn xattrs(&self) -> Xattrs {
        Xattrs::of(&self.lock().attributes)
    }

    /// Changes the extended attributes in the draft's metadata, unless `change` fails.
    pub fn change_xattrs(&self, change: impl FnOnce(&mut Attributes) -> Result<()>) -> Result<()> {
        let mut state = self.lock();
        change(&mut state.attributes)?;
        state.restart_streaming();
        self.count_metadata_change(&mut state);
        Ok(())
    }

    fn count_metadata_change(&self, state: &mut DraftState) {
        self.record_change(state);
        state.metadata.made += 1;
        // A partial file is never uploaded from its record.
        if state.recorded != Some(Completeness::Part) {
            self.update_record(state);
        }
    }

    /// Returns the staged file if `range` can be modified now. First ensures that the on-disk
    /// record exists and marks the file as partial.
    pub(crate) fn prepare_write(
        &self,
        state: &mut DraftState,
        kind: EditKind,
        range: Range<u64>,
    ) -> Result<Option<Arc<StagedFile>>> {
        self.check_not_lost(state)?;
        if state.has_lost_name() {
            return Err(name_conflict(&state.path));
        }
        let DataSource::Staged(staged) = &state.source else { return Ok(None) };
        let is_unsent = range.start < state.sending.end && state.sending.start < range.end;
        if is_unsent || state.must_leave_queue_for(kind, &range) {
            return Ok(None);
        }
        staged.check_not_dropped(&range)?;
        if matches!(kind, EditKind::Append | EditKind::Write) && !staged.require(&range) {
            return Ok(None);
        }
        let staged = Arc::clone(staged);
        self.record_change(state);
        let becomes_partial = state.phase.is_linked() && !state.is_acknowledged();
        if becomes_partial && state.recorded != Some(Completeness::Part) {
            staged.put_record(&self.record(state, Completeness::Part))?;
            state.recorded = Some(Completeness::Part);
        }
        state.streaming.invalidate(&range);
        if range.start < state.stat.length {
            state.edits.edited = state.bytes.made + 1;
        }
        state.record_edit(kind, range, &staged);
        Ok(Some(staged))
    }

    /// Rewrites the on-disk record, if there is one. Whoever acknowledges a change that the store
    /// does not have calls this first.
    ///
    /// Fails if the staging disk does.
    pub(crate) fn write_record(&self, state: &DraftState) -> Result<()> {
        match (&state.source, state.recorded) {
            (DataSource::Staged(staged), Some(completeness)) => {
                staged.put_record(&self.record(state, completeness))
            }
            _ => Ok(()),
        }
    }

    /// Like [`Self::write_record`], after a change in the store, so a failure is only logged. An
    /// outdated record leads to an upload only if its version is current.
    pub(crate) fn update_record(&self, state: &DraftState) {
        if let Err(error) = self.write_record(state) {
            let path = &state.path;
            tracing::warn!(%path, %error, "failed to update the record of a written file");
        }
    }

    /// Marks the file as complete in its on-disk record, if `trigger` shows that the program has
    /// finished writing.
    pub(crate) fn record_complete(&self, trigger: SaveTrigger) {
        let mut state = self.lock();
        if state.is_completed_by(trigger) {
            state.recorded = Some(Completeness::Whole);
            self.update_record(&state);
        }
    }

    pub(crate) fn record(&self, state: &DraftState, completeness: Completeness) -> DraftRecord {
        DraftRecord {
            path: state.path.clone(),
            location: self.location.clone(),
            replaces: state.target.base().cloned(),
            attributes: state.upload_attributes(),
            system: self.staging.boot_id().to_owned(),
            extent: completeness,
            user: state.user,
            queued: state.queue_place(),
        }
    }
}

impl DraftState {
    /// Adds a change to those that a merge would apply, before it is made to `staged`.
    pub(crate) fn record_edit(&mut self, kind: EditKind, range: Range<u64>, staged: &StagedFile) {
        if self.edits.mount.is_none() {
            return;
        }
        let covers = |lock: &Range<u64>| lock.start <= range.start && range.end <= lock.end;
        let kind = match kind {
            EditKind::Write | EditKind::Other if self.edits.locked.iter().any(covers) => {
                EditKind::Locked
            }
            kind => kind,
        };
        let base_length = self.base_length();
        if let Some(unsent) = &mut self.edits.unsent {
            let sent_length = self.target.own_attempt().map_or(base_length, |sent| sent.length);
            unsent.record(kind, range.clone(), sent_length, staged);
        }
        self.edits.unsaved.record(kind, range, base_length, staged);
    }

    pub(crate) fn base_length(&self) -> u64 {
        self.target.stored().map_or(0, |base| base.length)
    }

    /// Returns whether a save caused by `trigger` changes the file's on-disk record from partial to
    /// complete.
    pub(crate) fn is_completed_by(&self, trigger: SaveTrigger) -> bool {
        let is_part = self.recorded.is_some_and(|extent| extent != Completeness::Whole);
        let is_finished = trigger == SaveTrigger::Program || self.writers == 0;
        is_part && is_finished && !self.bytes.are_saved() && !self.is_incomplete()
    }

    /// Forgets the failures of earlier content after a truncation to zero.
    fn start_over_if_empty(&mut self) {
        if self.stat.length == 0 {
            self.refusal = None;
            self.target.apply(TargetEvent::Emptied);
        }
    }
}

/// Returns `offset + length`, which must fit in `off_t`.
///
/// Fails with `Invalid`, caused by [`io::ErrorKind::FileTooLarge`].
pub fn checked_end(offset: u64, length: u64) -> Result<u64> {
    let end = offset.checked_add(length).filter(|end| i64::try_from(*end).is_ok());
    let cause = || io::Error::from(io::ErrorKind::FileTooLarge);
    end.ok_or_else(|| {
        Error::invalid("the write exceeds the maximum file size").with_source(cause())
    })
}
