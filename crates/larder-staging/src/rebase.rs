// SPDX-License-Identifier: Apache-2.0
//! Moves a draft to the version that another node has made by changing the same file in place.
//!
//! A draft without unsaved data just reads the new version from then on. If the kernel reads its
//! staged file directly, or it has unsaved data under a lock, the new bytes are copied into it.

use std::{ops::Range, sync::Arc};

use larder_client::Caller;
use larder_core::{Error, FileStatus, Owners, Ownership, PosixMetadata, Result, unblock};

use crate::{
    cancellation::Cancellation,
    claim::ClaimState,
    download::copy,
    draft::{DataSource, Draft, DraftState, StatFields, StoredFile, attributes_to_keep},
    lineage::{Lineage, Succession, add_range},
    rewrite::KILLED,
};

impl Draft {
    /// Returns the metadata of the last known version in the store.
    pub fn stored_status(&self) -> Option<FileStatus> {
        self.lock().stored.clone()
    }

    /// Records that programs lock the file, and the ranges that no other node may write.
    pub fn set_locked(&self, ranges: impl Iterator<Item = Range<u64>>) {
        let (mut state, mut locked) = (self.lock(), Vec::new());
        ranges.for_each(|it| add_range(&mut locked, it));
        if state.edits.locked != locked || !state.edits.is_lock_file {
            (state.edits.locked, state.edits.is_lock_file) = (locked, true);
            // Whoever locks a saved file builds on it.
            state.is_overwrite &= !state.bytes.are_saved();
        }
    }

    /// Returns whether a program has changed the data since the last save.
    pub fn has_own_data(&self) -> bool {
        let state = self.lock();
        state.phase.is_linked()
            && !state.bytes.are_saved()
            && (state.base().is_some() || state.bytes.made > 1)
    }

    /// Returns whether several programs have the file open, and none has written or saved it yet.
    pub fn is_shared_creation(&self) -> bool {
        let state = self.lock();
        state.writers > 1 && !state.bytes.are_saved() && self.is_unwritten(&state)
    }

    /// Returns whether [`Draft::rebase`] would lose nothing.
    pub fn can_rebase(&self) -> bool {
        let state = self.lock();
        state.phase.is_linked() && (self.is_unwritten(&state) || state.edits.is_mergeable())
    }

    /// Takes the owners and permissions that another writer has given to the draft's `base`.
    pub fn rebase_metadata(&self, base: &FileStatus, found: &FileStatus, stat: StatFields) {
        let mut state = self.lock();
        if state.stored.as_ref() == Some(base) && state.attempt.is_none() {
            state.merge_access(base, found);
            if base.version == found.version && base.attributes != found.attributes {
                state.take_base(found, stat);
            }
        }
    }

    /// Replaces the draft's `base` with the version of `next`, unless that would lose data or the
    /// draft has another base by now. Must not be cancelled.
    /// Fails if reading from the store or writing to the staging disk fails.
    pub async fn rebase(
        self: &Arc<Self>,
        base: Option<FileStatus>,
        next: StoredFile,
        stat: StatFields,
    ) -> Result<()> {
        self.detect_mapped_writes().await?;
        let _lock = self.operation_lock.lock().await;
        let (found, is_backing) = (next.handle.status().clone(), self.backing_number().is_some());
        {
            let mut state = self.lock();
            let is_same = state.base() == base.as_ref().map(|it| &it.version)
                && state.path == *next.handle.path();
            if !is_same || !state.phase.is_linked() {
                return Ok(());
            }
            state.edits.rebased = Some(state.bytes.made);
            if self.is_unwritten(&state) && !is_backing {
                let before =
                    std::mem::replace(&mut state.source, DataSource::Stored(Arc::new(next)));
                (state.bytes.saved, state.recorded, state.is_overwrite) =
                    (state.bytes.made, None, false);
                (state.stat.length, state.stat.modified) = (stat.length, stat.modified);
                state.take_base(&found, stat);
                self.claim.set(ClaimState::Overwrite);
                drop(state);
                if let DataSource::Staged(staged) = before {
                    staged.remove();
                }
                return Ok(());
            }
        }
        if self.merge(&found).await? {
            self.lock().take_base(&found, stat);
        }
        Ok(())
    }

    /// Returns whether the draft's data was given up, and its name belongs to the stored file.
    pub fn is_set_aside(&self) -> bool {
        self.is_abandoned() || matches!(self.claim.get(), ClaimState::Lost | ClaimState::LostEmpty)
    }

    /// Makes a draft that was set aside or interrupted read `next`, and returns whether its data
    /// has changed. Only the latter can be saved again. Fails if the kernel reads it directly.
    pub async fn read_stored(&self, next: StoredFile, stat: StatFields) -> Result<bool> {
        let _lock = self.operation_lock.lock().await;
        if self.backing_number().is_some() {
            return Err(Error::stale("its changes were set aside; open it again"));
        }
        let (mut state, found) = (self.lock(), next.handle.status().clone());
        let is_current = state.bytes.are_saved() && state.base() == Some(&found.version);
        if is_current || (state.phase.is_linked() && !state.is_interrupted()) {
            return Ok(false);
        }
        if let DataSource::Staged(staged) = &state.source {
            if state.is_interrupted() {
                staged.keep_aside(&state.path, KILLED);
                self.claim.set(ClaimState::Overwrite);
            }
            staged.remove();
        }
        (state.recorded, state.is_overwrite, state.streaming, state.edits.unsaved) =
            Default::default();
        state.source = DataSource::Stored(Arc::new(next));
        (state.stat, state.bytes.saved, state.metadata.saved) =
            (stat, state.bytes.made, state.metadata.made);
        state.take_base(&found, stat);
        Ok(true)
    }

    /// Copies the bytes of `found` around the unsaved ranges, and returns whether it could.
    /// The caller holds the operation lock.
    pub(crate) async fn merge(&self, found: &FileStatus) -> Result<bool> {
        let handle =
            self.staging.filesystem.reopen(&Caller::larder(), &self.path(), found.clone())?;
        let (DataSource::Staged(staged), staging) = (self.source(), Arc::clone(&self.staging))
        else {
            return Ok(false);
        };
        let Some((gaps, length)) = self.lock().begin_merge(found) else { return Ok(false) };
        let copied = unblock(move || {
            let never = Cancellation::default();
            let copied =
                gaps.into_iter().try_for_each(|gap| copy(&staging, &handle, &staged, gap, &never));
            copied.and_then(|()| staged.set_length(length)).and(staged.update_digest())
        });
        let copied = copied.await.flatten();
        let mut state = self.lock();
        state.sending = 0..0;
        self.upload_advanced.notify_waiters();
        copied
            .map_err(|it| Error::unavailable("cannot read another node's edit").with_source(it))?;
        (state.stat.length, state.stat.modified) = (length, self.staging.now());
        (state.stored, state.is_overwrite) = (Some(found.clone()), false);
        self.update_record(&state);
        Ok(true)
    }

    /// Returns whether the draft has no data of its own. That includes an empty new file whose
    /// creator would have opened an existing one.
    fn is_unwritten(&self, state: &DraftState) -> bool {
        let is_new = self.claim.get() == ClaimState::OpenOrCreate
            && state.bytes.made == 1
            && state.stat.length == 0;
        (state.bytes.are_saved() || is_new) && !state.is_stored_uncertain
    }
}

impl DraftState {
    /// Holds off writes, and returns the ranges to copy from `found` and the resulting length.
    fn begin_merge(&mut self, found: &FileStatus) -> Option<(Vec<Range<u64>>, u64)> {
        let base = self.stored.as_ref()?;
        let succession = Lineage::succession(&self.edits.uri(&self.path)?, base, found);
        let unsaved = match self.bytes.are_saved() {
            true => &[][..],
            false if succession >= Succession::Edited && self.edits.is_mergeable() => {
                &self.edits.unsaved
            }
            false => return None,
        };
        let (mut start, mut gaps) =
            (if succession == Succession::Appended { base.length } else { 0 }, Vec::new());
        for range in unsaved {
            gaps.push(start..range.start.min(found.length));
            start = start.max(range.end);
        }
        gaps.push(start..found.length);
        self.sending = 0..u64::MAX;
        self.streaming.disable();
        Some((gaps, start.max(found.length)))
    }

    /// Takes each owner and the mode from `found`, unless the draft has changed it since `base`.
    pub(crate) fn merge_access(&mut self, base: &FileStatus, found: &FileStatus) {
        let version = (base.version != found.version).then_some(&base.version);
        let (Some(old), Some(new)) = (&base.attributes, &found.attributes) else { return };
        let own = self.upload_attributes();
        let [own, base, found] = [(&own, base), (old, base), (new, found)].map(|(it, status)| {
            let Ownership { uid, gid, mode, .. } = Ownership::of(it, Owners::Larder);
            let permissions = PosixMetadata::from_attributes(it).permissions;
            let permissions = permissions.unwrap_or(0o644 | status.execute_permissions());
            [uid, gid, mode.map(|it| it & !0o777), Some(permissions.into())]
        });
        let base =
            self.merged_access.take().filter(|it| Some(&it.0) == version).map_or(base, |it| it.1);
        self.merged_access = version.cloned().zip(Some(found));
        let merged =
            std::array::from_fn(|at| if own[at] == base[at] { found[at] } else { own[at] });
        if let [uid, gid, mode, Some(permissions)] = merged
            && merged != own
        {
            let mode = mode.map(|it| it | permissions);
            Ownership { uid, gid, mode, ..Ownership::default() }.apply_to(&mut self.attributes);
            self.stat.permissions = permissions as u16;
            self.restart_streaming();
        }
    }

    fn take_base(&mut self, found: &FileStatus, stat: StatFields) {
        if self.metadata.are_saved() {
            (self.attributes.user, self.stat.permissions) =
                (attributes_to_keep(found).user, stat.permissions);
            if self.bytes.are_saved() {
                self.stat.modified = stat.modified;
            }
        }
        self.stored = Some(found.clone());
    }
}
