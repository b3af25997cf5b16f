// SPDX-License-Identifier: Apache-2.0
//! Applies the unsaved changes of a draft to a version that another node has made of its file.
//!
//! | the draft has | it is merged if the other node has |
//! |---|---|
//! | only appended | changed the same file in any way; its bytes move to the new end |
//! | written at offsets | appended or edited, but left those ranges alone |
//! | truncated the file | never |
//!
//! An upload whose reply was lost may be part of that version. It is, if the version has its bytes
//! at their offset, and they are then not appended again.

use std::{ops::Range, sync::Arc};

use larder_client::Caller;
use larder_core::{
    Error, FileStatus, Owners, Ownership, PosixMetadata, Result, StoreKind, Xattrs, identity,
    unblock,
};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    cancellation::Cancellation,
    change_set::{ChangeSet, ChangeShape, ReplacedBytes},
    draft::{DataSource, Draft, DraftState, attributes_to_keep},
    lineage::{Lineage, Succession},
    sparse::StoredFile,
    staging::{CHUNK, StagedFile, Staging},
    upload_target::TargetEvent,
};

/// The two sides of a merge. Its methods block.
struct Merge {
    staging: Arc<Staging>,
    own: Arc<StagedFile>,
    found: Arc<StoredFile>,
    /// The lengths of the uploads whose outcome is unknown.
    doubts: Vec<u64>,
}

enum MergePlan {
    /// Moves these bytes to the end.
    Append(Range<u64>),
    /// Takes the other bytes, except for a `common` prefix.
    Fill { changes: ChangeSet, common: u64 },
}

/// The data of a draft after a merge.
struct Merged {
    staged: Arc<StagedFile>,
    changes: ChangeSet,
}

impl Draft {
    /// Returns whether the draft has unsaved data that may apply to a later version.
    pub(crate) fn may_merge(&self, state: &DraftState) -> bool {
        let changes = &state.edits.unsaved;
        let builds_on_file = match state.target.stored() {
            None => state.target.opens_existing(),
            Some(_) => changes.is_locked() || !state.replaces_any_version(),
        };
        state.edits.mount.is_some()
            && !state.bytes.are_saved()
            && changes.shape != ChangeShape::Unmergeable
            && builds_on_file
    }

    /// Makes `found` the base of a staged draft, and returns whether it could. The caller holds the
    /// operation lock.
    pub(crate) async fn merge(&self, found: &FileStatus) -> Result<bool> {
        let staging = Arc::clone(&self.staging);
        let handle = staging.filesystem.reopen(&Caller::larder(), &self.path(), found.clone())?;
        let DataSource::Staged(own) = self.source() else { return Ok(false) };
        let Some(plan) = self.begin_merge(found, &own) else { return Ok(false) };
        let doubts = self.lock().edits.doubts.clone();
        let file = Arc::new(StoredFile::with_own_permits(handle));
        let merge = Merge { staging, own: Arc::clone(&own), found: file, doubts };
        let merged = match plan {
            MergePlan::Append(tail) => self.move_tail(merge, tail).await.map(Some),
            MergePlan::Fill { changes, common } => {
                unblock(move || merge.fill(changes, common)).await.flatten()
            }
        };
        let mut state = self.lock();
        state.sending = 0..0;
        self.upload_advanced.notify_waiters();
        let failed =
            |cause| Error::unavailable("cannot read another node's edit").with_source(cause);
        let Some(merged) = merged.map_err(failed)? else {
            state.edits.unsaved = ChangeSet::unmergeable();
            return Ok(false);
        };
        let is_new_file = !Arc::ptr_eq(&merged.staged, &own);
        if is_new_file && !state.phase.is_linked() {
            merged.staged.remove();
            return Ok(false);
        }
        state.take_merged(found, merged);
        state.stat.modified = self.staging.now();
        // The journal names the new file before that has a record, or both could be uploaded.
        drop(state);
        self.update_record(&self.lock());
        if is_new_file {
            own.remove();
        }
        Ok(true)
    }

    /// Holds off writes if the changes may apply to `found`.
    fn begin_merge(&self, found: &FileStatus, own: &StagedFile) -> Option<MergePlan> {
        let mut state = self.lock();
        if state.target.stored().is_none()
            && !state.may_join(found, self.staging.filesystem.kind(&state.path.mount))
        {
            return None;
        }
        let has_changes = !state.bytes.are_saved();
        let plan = state.plan_merge(found).filter(|_| !has_changes || self.may_merge(&state))?;
        // What the staged file shares with any other version says nothing about `found`.
        if !own.has_base(&found.version) && !state.target.base().is_some_and(|it| own.has_base(it))
        {
            if own.has_holes() {
                return None;
            }
            own.forget_base();
        }
        state.sending = 0..u64::MAX;
        state.streaming.disable();
        Some(plan)
    }

    /// Builds the result in a new file, so that a crash leaves the draft whole. A file that the
    /// kernel reads directly must stay, so a crash while it is rewritten sets the draft aside.
    async fn move_tail(&self, merge: Merge, tail: Range<u64>) -> Result<Merged> {
        let own = Arc::clone(&merge.own);
        let found_length = merge.found.handle.status().length;
        let own_length = tail.end;
        let merged = unblock(move || merge.append_to_copy(tail)).await??;
        if self.backing_number().is_none() {
            return Ok(merged);
        }
        self.lock().edits.unsaved = ChangeSet::unmergeable();
        let rewrite = move || {
            merged.staged.remove();
            let length = merged.changes.end().max(found_length);
            // A full disk fails the first step, which leaves the unsaved bytes as they are.
            copy_range(&merged.staged, own_length..length, &own, own_length)?;
            copy_range(&merged.staged, 0..own_length.min(length), &own, 0)?;
            own.set_length(length)?;
            own.update_digest()?;
            Ok(Merged { staged: own, changes: merged.changes })
        };
        unblock(rewrite).await?
    }
}

impl DraftState {
    /// Returns whether a new file may continue `found`, which was created at the same time. That
    /// must come from a mount, and its mode must let this file's creator in.
    fn may_join(&self, found: &FileStatus, kind: StoreKind) -> bool {
        let Some(attributes) = found.attributes.as_deref() else { return false };
        let id = attributes.user_value(identity::FIELD);
        let is_own = id.is_some() && id == self.attributes.user_value(identity::FIELD);
        // After a failed save, the file may be the output of the program's next run.
        let is_concurrent =
            !self.target.is_late() && (id.is_some() || kind == StoreKind::Directory);
        let creator = Ownership::of(&self.attributes, Owners::Larder);
        let owner = Ownership::of(attributes, Owners::Larder);
        let needed = if creator.gid == owner.gid { 0o060 } else { 0o006 };
        let permissions = PosixMetadata::from_attributes(attributes).permissions.unwrap_or(0);
        let is_permitted = creator.uid == owner.uid || permissions & needed == needed;
        !found.is_link() && (is_own || (is_concurrent && is_permitted))
    }

    fn plan_merge(&self, found: &FileStatus) -> Option<MergePlan> {
        let uri = self.edits.uri(&self.path)?;
        let base_length = self.base_length();
        // The creator would have opened the file if it had existed.
        let relate = |base| Lineage::succession(&uri, base, found);
        let succession = self.target.stored().map_or(Succession::Appended, relate);
        let common = if succession == Succession::Appended { base_length } else { 0 };
        if self.bytes.are_saved() {
            return Some(MergePlan::Fill { changes: ChangeSet::default(), common });
        }
        let changes = &self.edits.unsaved;
        if changes.shape == ChangeShape::Appends {
            // After a failure, the new content may be that of the program's next run.
            let is_certain = !self.target.is_late() && self.edits.doubts.is_empty();
            let is_same_file = succession >= Succession::Overwritten || base_length == 0;
            let applies = succession >= Succession::Edited || (is_certain && is_same_file);
            return applies.then_some(MergePlan::Append(base_length..self.stat.length));
        }
        let is_cut_off = found.length < base_length.min(changes.end());
        let applies = succession >= Succession::Edited && !is_cut_off;
        applies.then(|| MergePlan::Fill { changes: changes.clone(), common })
    }

    /// Makes the result of a merge with `found` the draft's data, and `found` its base.
    fn take_merged(&mut self, found: &FileStatus, Merged { staged, changes }: Merged) {
        if !self.bytes.are_saved() {
            self.take_attributes_of(found);
            // Whatever earlier uploads have stored is part of the result.
            self.target.apply(TargetEvent::Settled);
        }
        if changes.written.first().is_some_and(|it| it.start < found.length) {
            self.edits.edited = self.bytes.made;
        }
        self.source = DataSource::Staged(staged);
        self.stat.length = changes.end().max(found.length);
        self.target.apply(TargetEvent::Merged(found.clone()));
        self.edits.start_over(changes);
    }

    /// An edit keeps the owners and the mode that it has changed. A new file keeps none. Both keep
    /// the extended attributes that they have set.
    fn take_attributes_of(&mut self, found: &FileStatus) {
        if let Some(base) = self.target.stored().cloned() {
            return self.merge_access(&base, found);
        }
        let mut xattrs = Xattrs::of(&self.attributes);
        self.attributes = attributes_to_keep(found);
        xattrs.merge(&Xattrs::default(), &Xattrs::of(&self.attributes));
        xattrs.apply_to(&mut self.attributes);
        let permissions = PosixMetadata::from_attributes(&self.attributes).permissions;
        self.stat.permissions = permissions.unwrap_or(self.stat.permissions);
    }
}

impl Merge {
    /// Stages the found version in a new file, followed by the part of `tail` that it lacks.
    fn append_to_copy(&self, mut tail: Range<u64>) -> Result<Merged> {
        let found_length = self.found.handle.status().length;
        for &sent in &self.doubts {
            if tail.start < sent && self.has_own_bytes(tail.start..sent)? {
                tail.start = sent;
            }
        }
        let moved = found_length..found_length + tail.end.saturating_sub(tail.start);
        let staged = self.staging.create()?;
        let all = 0..found_length;
        let copied = self.take_found(std::slice::from_ref(&all), &staged, found_length);
        if let Err(error) = copied.and_then(|()| copy_range(&self.own, tail, &staged, moved.start))
        {
            staged.remove();
            return Err(error);
        }
        Ok(Merged { staged: Arc::new(staged), changes: ChangeSet::appended(moved) })
    }

    /// Takes the found version around the written ranges. Returns `None` if it has changed one.
    fn fill(&self, changes: ChangeSet, common: u64) -> Result<Option<Merged>> {
        let found_length = self.found.handle.status().length;
        for replaced in changes.replaced.iter().filter(|it| it.range.end > common) {
            let is_intact = self.has_base_bytes(replaced)?
                || (!self.doubts.is_empty() && self.has_own_bytes(replaced.range.clone())?);
            if !is_intact {
                return Ok(None);
            }
        }
        let gaps = changes.unwritten_in(common..found_length);
        self.take_found(&gaps, &self.own, changes.end().max(found_length))?;
        self.own.update_digest()?;
        Ok(Some(Merged { staged: Arc::clone(&self.own), changes }))
    }

    fn has_base_bytes(&self, ReplacedBytes { range, digest }: &ReplacedBytes) -> Result<bool> {
        if let Some(digest) = digest {
            return Ok(xxh3_64(&self.read_found(range.clone())?) == *digest);
        }
        for chunk in chunks(range.start..range.end.min(self.found.handle.status().length)) {
            if self.read_found(chunk)?.iter().any(|byte| *byte != 0) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn has_own_bytes(&self, range: Range<u64>) -> Result<bool> {
        for chunk in chunks(range) {
            if self.read_found(chunk.clone())? != read_range(&self.own, chunk)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the part of `range` that the found version has.
    fn read_found(&self, range: Range<u64>) -> Result<Vec<u8>> {
        let end = range.end.min(self.found.handle.status().length);
        let mut bytes = vec![0; end.saturating_sub(range.start) as usize];
        let mut done = 0;
        while done < bytes.len() {
            let offset = range.start + done as u64;
            match self.staging.filesystem.read_at(&self.found.handle, offset, &mut bytes[done..])? {
                0 => return Err(Error::internal("a stored version is shorter than its length")),
                count => done += count,
            }
        }
        Ok(bytes)
    }

    fn take_found(&self, ranges: &[Range<u64>], to: &StagedFile, length: u64) -> Result<()> {
        self.staging.take_ranges(&self.found, ranges, to, length, &Cancellation::default())
    }
}

fn copy_range(from: &StagedFile, range: Range<u64>, to: &StagedFile, offset: u64) -> Result<()> {
    chunks(range.clone()).try_for_each(|chunk| {
        let position = offset + (chunk.start - range.start);
        to.write(&read_range(from, chunk)?, position)
    })
}

fn read_range(file: &StagedFile, range: Range<u64>) -> Result<Vec<u8>> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    let count = file.read(&mut bytes, range.start)?;
    bytes.truncate(count);
    Ok(bytes)
}

fn chunks(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let end = range.end;
    range.step_by(CHUNK).map(move |start| start..end.min(start + CHUNK as u64))
}
