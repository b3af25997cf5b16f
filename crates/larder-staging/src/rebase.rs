// SPDX-License-Identifier: Apache-2.0
//! Moves a draft to the version that another node has made by changing the same file in place.
//!
//! A draft without unsaved data just reads the new version from then on. If the kernel reads its
//! staged file directly, or it has unsaved data, it needs a `merge`.

use std::{ops::Range, sync::Arc};

use larder_core::{Error, FileStatus, Owners, Ownership, PosixMetadata, Result, Xattrs};

use crate::{
    change_set::ChangeSet,
    draft::{DataSource, Draft, DraftState, MergedAccess, attributes_to_keep},
    rewrite::KILLED,
    sparse::{StoredFile, add_range},
    stat::StatFields,
    upload_target::TargetEvent,
};

impl Draft {
    /// Returns the metadata of the last known version in the store.
    pub fn stored_status(&self) -> Option<FileStatus> {
        self.lock().target.stored().cloned()
    }

    /// Records that programs lock the file, and the ranges that no other node may write.
    pub fn set_locked(&self, ranges: impl Iterator<Item = Range<u64>>) {
        let mut state = self.lock();
        let mut locked = Vec::new();
        ranges.for_each(|it| add_range(&mut locked, it));
        if state.edits.locked != locked || !state.edits.is_lock_file {
            (state.edits.locked, state.edits.is_lock_file) = (locked, true);
            // Whoever locks a saved file builds on it.
            state.build_on_saved();
        }
    }

    /// Returns whether a program has changed the data since the last save.
    pub fn has_own_data(&self) -> bool {
        let state = self.lock();
        state.phase.is_linked()
            && !state.bytes.are_saved()
            && (state.target.base().is_some() || state.bytes.made > 1)
    }

    /// Returns whether several programs have the file open, and none has written or saved it yet.
    pub fn is_shared_creation(&self) -> bool {
        let state = self.lock();
        state.writers > 1 && !state.bytes.are_saved() && state.is_unwritten()
    }

    /// Returns whether [`Draft::rebase`] may succeed.
    pub fn can_rebase(&self) -> bool {
        let state = self.lock();
        state.phase.is_linked() && (state.is_unwritten() || self.may_merge(&state))
    }

    /// Takes the owners and permissions that another writer has given to the draft's `base`.
    pub fn rebase_metadata(&self, base: &FileStatus, found: &FileStatus, stat: StatFields) {
        let mut state = self.lock();
        if state.target.stored() == Some(base) && state.target.own_attempt().is_none() {
            state.merge_access(base, found);
            if base.version == found.version && base.attributes != found.attributes {
                state.take_base(found, stat);
            }
        }
    }

    /// Makes a truncated draft, which overwrites any version, continue the lineage of `found`. The
    /// node that has made that edit would otherwise take the upload for another file.
    pub fn rebase_overwrite(&self, base: &FileStatus, found: &FileStatus) {
        let mut state = self.lock();
        let is_overwrite = state.edits.emptied > state.bytes.saved && state.replaces_any_version();
        if is_overwrite && !state.target.is_late() && state.target.certainly_stored() == Some(base)
        {
            state.target.apply(TargetEvent::Followed(Some(found.clone())));
            self.update_record(&state);
        }
    }

    /// Replaces the draft's `base` with the version of `next`, unless that would lose data or the
    /// draft has another base by now. Must not be cancelled.
    ///
    /// Fails if reading from the store or writing to the staging disk fails.
    pub async fn rebase(
        self: &Arc<Self>,
        base: Option<FileStatus>,
        next: StoredFile,
        stat: StatFields,
    ) -> Result<()> {
        self.detect_mapped_writes().await?;
        let _lock = self.operation_lock.lock().await;
        let found = next.handle.status().clone();
        let is_backing = self.backing_number().is_some();
        {
            let mut state = self.lock();
            let is_same = state.target.base() == base.as_ref().map(|it| &it.version)
                && state.path == *next.handle.path();
            if !is_same || !state.phase.is_linked() {
                return Ok(());
            }
            state.edits.rebased = Some(state.bytes.made);
            if state.is_unwritten() && !is_backing {
                let before =
                    std::mem::replace(&mut state.source, DataSource::Stored(Arc::new(next)));
                state.bytes.saved = state.bytes.made;
                state.recorded = None;
                (state.stat.length, state.stat.modified) = (stat.length, stat.modified);
                state.take_base(&found, stat);
                state.target.apply(TargetEvent::Merged(found));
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
        let state = self.lock();
        state.phase.is_abandoned() || state.has_lost_name()
    }

    /// Makes a draft that was set aside or interrupted read `next`, and returns whether the draft's
    /// data has changed. Only an interrupted draft can be saved again.
    ///
    /// Fails if the kernel reads the draft directly.
    pub async fn read_stored(&self, next: StoredFile, stat: StatFields) -> Result<bool> {
        let _lock = self.operation_lock.lock().await;
        if self.backing_number().is_some() {
            return Err(Error::stale("its changes were set aside; open it again"));
        }
        let mut state = self.lock();
        let found = next.handle.status().clone();
        let is_current = state.bytes.are_saved() && state.target.base() == Some(&found.version);
        if is_current || (state.phase.is_linked() && !state.is_interrupted()) {
            return Ok(false);
        }
        if let DataSource::Staged(staged) = &state.source {
            if state.is_interrupted() {
                self.staging.keep_aside(staged, &state.path, KILLED);
            }
            staged.remove();
        }
        (state.recorded, state.streaming) = Default::default();
        state.edits.start_over(ChangeSet::default());
        state.source = DataSource::Stored(Arc::new(next));
        (state.stat, state.bytes.saved, state.metadata.saved) =
            (stat, state.bytes.made, state.metadata.made);
        state.take_base(&found, stat);
        state.target.apply(TargetEvent::Merged(found));
        Ok(true)
    }
}

impl DraftState {
    /// Returns whether the draft has no data of its own. That includes an empty new file whose
    /// creator would have opened an existing one.
    fn is_unwritten(&self) -> bool {
        let is_new = self.target.opens_existing() && self.bytes.made == 1 && self.stat.length == 0;
        (self.bytes.are_saved() || is_new) && !self.target.is_in_doubt()
    }

    /// Takes each owner, the mode and each extended attribute from `found`, unless the draft has
    /// changed it since `base`.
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
        let earlier = self.merged_access.take().filter(|it| Some(&it.base) == version);
        let (base, base_xattrs) =
            earlier.map_or_else(|| (base, Xattrs::of(old)), |it| (it.fields, it.xattrs));
        let xattrs = Xattrs::of(new);
        self.merge_xattrs(&base_xattrs, &xattrs);
        self.merged_access =
            version.map(|it| MergedAccess { base: it.clone(), fields: found, xattrs });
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

    /// Takes over the changes from `base` to `found`, for the names that the draft has not changed.
    fn merge_xattrs(&mut self, base: &Xattrs, found: &Xattrs) {
        let own = Xattrs::of(&self.attributes);
        let mut merged = own.clone();
        merged.merge(base, found);
        if merged != own {
            merged.apply_to(&mut self.attributes);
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
        self.target.apply(TargetEvent::Followed(Some(found.clone())));
    }
}
