// SPDX-License-Identifier: Apache-2.0
//! Records drafts in the mount journal, and restores them in the process that adopts the mount.
//!
//! A draft's record is replaced whenever its state lock is released after a change. The staging
//! disk may therefore be one step ahead of the record, but the kernel resends the request that took
//! that step. The store may be ahead too: a restored draft checks whether its last upload arrived.

use std::{fs::OpenOptions, ops::DerefMut, sync::Arc, time::SystemTime};

use larder_client::Caller;
use larder_core::{Attributes, Error, FileStatus, MountName, Path, Result, Version};
use parking_lot::MutexGuard;
use tokio::sync::Semaphore;

use crate::{
    change_set::ChangeSet,
    draft::{ChangeCounter, DataSource, Draft, DraftState, OpenMode},
    drafts::Drafts,
    journal_field,
    mount_journal::{JournalField, Record, RecordKind},
    phase::{Phase, PhaseRecord},
    refusal::WriteRefusal,
    rewrite::RewriteMarks,
    sparse::StoredFile,
    staging::{Completeness, StagedFile, Staging, read_record},
    stat::StatFields,
    upload_target::{NameRule, TargetEvent, TargetRecord},
};

/// What follows the name of a staged file with holes in the journal.
const SPARSE: &str = "-sparse";

/// A draft's state as the journal holds it. The fields are those of [`DraftState`], of its
/// [`PhaseRecord`] and of its [`TargetRecord`].
#[derive(Debug)]
struct DraftSnapshot {
    number: u64,
    name: NameRule,
    path: Path,
    location: Option<String>,
    /// The name of the data file in the staging directory.
    staged: Option<String>,
    stat: StatFields,
    attributes: Attributes,
    stored: Option<FileStatus>,
    replaces: Option<Version>,
    attempt: Option<StatFields>,
    bytes: ChangeCounter,
    metadata: ChangeCounter,
    recorded: Option<Completeness>,
    rewrite: RewriteMarks,
    abandoned: Option<u64>,
    user: Option<u32>,
    since: SystemTime,
    is_linked: bool,
    is_retired: bool,
    /// Ignored, and written as `false`.
    is_reserved: bool,
    is_stored_uncertain: bool,
    is_being_created: bool,
    additions: Additions,
}

/// The last fields of a [`DraftSnapshot`]. Those at the end are omitted while they have their
/// default, so that the records of releases without them have the same encoding.
#[derive(Debug, Default, PartialEq, Eq)]
struct Additions {
    refusal: Option<WriteRefusal>,
    is_late: bool,
    is_displaced: bool,
    /// Whether the draft is an edit although stored data was cut off, or an overwrite although none
    /// was.
    is_exception: bool,
    /// See [`ChangeSet::to_journal`].
    mergeable: Option<Vec<(u64, u64)>>,
}

impl JournalField for Additions {
    fn encode(&self, out: &mut Vec<u8>) {
        if *self != Self::default() {
            (self.refusal, self.is_late).encode(out);
            let flags = [self.is_displaced, self.is_exception, self.mergeable.is_some()];
            let count = flags.iter().rposition(|it| *it).map_or(0, |last| last + 1);
            flags[..count].iter().for_each(|it| it.encode(out));
            self.mergeable.iter().for_each(|it| it.encode(out));
        }
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        if input.is_empty() {
            return Some(Self::default());
        }
        let (refusal, is_late) = JournalField::decode(input)?;
        let mut flag = || bool::decode(input).unwrap_or(false);
        let is_displaced = flag();
        let is_exception = flag();
        let mergeable = if flag() { Some(Vec::decode(input)?) } else { None };
        Some(Self { refusal, is_late, is_displaced, is_exception, mergeable })
    }
}

journal_field!(struct DraftSnapshot {
    number, name, path, staged, stat, attributes, stored, replaces, attempt, bytes, metadata,
    recorded, rewrite, abandoned, user, since, is_linked, is_retired, is_reserved,
    is_stored_uncertain, is_being_created, location, additions,
});
journal_field!(struct ChangeCounter { made, saved });
journal_field!(
    enum OpenMode {
        Read = 0,
        Write = 1,
    }
);
journal_field!(
    enum Completeness {
        Unknown = 0,
        Part = 1,
        Whole = 2,
    }
);

/// The locked state of a draft. If it was borrowed mutably, it is journaled when unlocked.
#[derive(derive_more::Deref)]
pub(crate) struct StateGuard<'a> {
    draft: &'a Draft,
    #[deref(forward)]
    state: MutexGuard<'a, DraftState>,
    is_changed: bool,
}

impl<'a> StateGuard<'a> {
    pub(crate) fn new(draft: &'a Draft, state: MutexGuard<'a, DraftState>) -> Self {
        Self { draft, state, is_changed: false }
    }
}

impl DerefMut for StateGuard<'_> {
    fn deref_mut(&mut self) -> &mut DraftState {
        self.is_changed = true;
        &mut self.state
    }
}

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        let Self { draft, state, is_changed } = self;
        let DraftState { name_claim, path, target, phase, .. } = &mut **state;
        name_claim
            .take_if(|it| it.path != *path || target.stored().is_some() || !phase.is_linked());
        if !*is_changed {
            return;
        }
        draft.update_entries(state);
        if state.slot.is_some() {
            let encode = |out: &mut Vec<u8>| draft.snapshot(state).encode(out);
            let slot = draft.staging.journal.put(RecordKind::Draft, draft.id, 0, encode);
            state.slot = Some(slot);
        }
    }
}

impl Drafts {
    /// Restores a draft from its journal record, with no open handles. `read_permits` returns the
    /// semaphore of a mount. Must be called inside a Tokio runtime.
    ///
    /// Fails if the record is damaged, or the staging disk fails.
    pub fn restore(
        &self,
        record: Record,
        read_permits: impl FnOnce(&MountName) -> Arc<Semaphore>,
    ) -> Result<Arc<Draft>> {
        let mut it: DraftSnapshot = record.read()?;
        let source = self.staging.restore_source(&mut it, read_permits)?;
        let mut draft = Draft::new(&self.staging, it.path, source, it.stat, it.attributes);
        (draft.id, draft.number, draft.location) = (record.key, it.number, it.location);
        let mut state = draft.lock();
        state.user = it.user;
        (state.bytes, state.metadata, state.rewrite) = (it.bytes, it.metadata, it.rewrite);
        let DraftSnapshot { abandoned, is_linked, is_retired, is_being_created, .. } = it;
        let is_displaced = it.additions.is_displaced;
        state.phase =
            PhaseRecord { abandoned, is_linked, is_retired, is_being_created, is_displaced }.into();
        state.refusal = it.additions.refusal;
        // If in doubt, an upload is an edit: it then fails rather than replace another's version.
        let began_empty = it.stored.is_none() || state.is_truncated() != it.additions.is_exception;
        let DraftSnapshot { name, stored, replaces, attempt, is_stored_uncertain, .. } = it;
        let is_in_doubt = is_stored_uncertain;
        let is_late = it.additions.is_late;
        state.target =
            TargetRecord { name, stored, replaces, attempt, is_in_doubt, is_late, began_empty }
                .into();
        if !it.bytes.are_saved() {
            let tail = state.base_length()..it.stat.length;
            state.edits.unsaved = ChangeSet::from_journal(it.additions.mergeable, tail);
            state.edits.doubts.extend(it.attempt.map(|sent| sent.length));
            state.edits.edited = it.bytes.made;
            state.edits.appended = it.bytes.made;
            state.edits.emptied =
                if began_empty && state.is_truncated() { it.bytes.made } else { 0 };
        }
        (state.edits.inherited, state.edits.inherited_length) = (it.bytes.made, it.stat.length);
        (state.recorded, state.progress.since) = (it.recorded, it.since);
        state.slot = Some(record.slot);
        if let (DataSource::Staged(staged), Some(Completeness::Whole)) =
            (&state.source, it.recorded)
            && let Some(place) = read_record(&staged.path).and_then(|it| it.queued)
        {
            draft.join_queue(&mut state, place);
        }
        draft.update_record(&state);
        drop(state);
        let draft = Arc::new(draft);
        if it.is_linked && !it.is_retired {
            self.restore_linked(&draft);
        }
        Ok(draft)
    }
}

impl Draft {
    /// Registers an open that a previous process had confirmed.
    pub fn restore_open(&self, access: OpenMode) {
        let mut state = self.lock();
        state.opens += 1;
        state.writers += u32::from(access == OpenMode::Write);
    }

    /// Returns the length that the previous process has left, or zero for a draft of this one.
    pub fn inherited_length(&self) -> u64 {
        self.lock().edits.inherited_length
    }

    /// Returns whether this restored draft belongs to a `create` that was not answered. It must
    /// be discarded, because the request is resent. Call this after restoring its opens.
    pub fn is_unconfirmed(&self) -> bool {
        let state = self.lock();
        state.phase == Phase::Creating && state.writers == 0 && !state.is_saved()
    }

    /// Fails if the draft's data has ended with the previous process.
    pub(crate) fn check_not_lost(&self, state: &DraftState) -> Result<()> {
        match (&state.source, self.staging.lost.get()) {
            (DataSource::Staged(staged), Some(lost))
                if Arc::ptr_eq(staged, lost) && !state.phase.is_retired() =>
            {
                let message =
                    format!("a restart has lost the data of {}; write it again", state.path);
                Err(Error::unavailable(message).permanent())
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the draft is a new file that no writer has closed yet.
    pub fn is_being_created(&self) -> bool {
        self.lock().phase == Phase::Creating
    }

    /// Returns the path and the stored version that took the place of a retired draft.
    pub fn retired_version(&self) -> Option<(Path, FileStatus)> {
        let state = self.lock();
        let status = state.target.stored().filter(|_| state.phase == Phase::Stored)?.clone();
        Some((state.path.clone(), status))
    }

    /// If the previous process was saving this draft, checks whether the store has received it. If
    /// so, that object is the version that the next save replaces.
    pub(crate) async fn resolve_inherited_attempt(&self) {
        let Some(attempt) = self.lock().target.inherited_attempt() else { return };
        let Ok(found) = self.find_upload(&self.path(), attempt).await else { return };
        let mut state = self.lock();
        if state.target.inherited_attempt().is_some() && found.is_some() {
            let earlier = state.target.stored().cloned();
            state.target.apply(TargetEvent::Named);
            state.target.apply(TargetEvent::Followed(found));
            self.staging.follow_base(&state, earlier.as_ref());
        }
        state.target.apply(TargetEvent::InheritedChecked);
    }

    /// If only a copy with new permissions or times has an unknown outcome, finds that out. The
    /// caller holds the operation lock.
    pub async fn resolve_metadata_attempt(&self) {
        let attempt = {
            let state = self.lock();
            let is_due = state.target.is_in_doubt() && state.bytes.are_saved();
            state.target.attempt().filter(|_| is_due)
        };
        let Some(attempt) = attempt else { return };
        let Ok(found) = self.find_upload(&self.path(), attempt).await else { return };
        let mut state = self.lock();
        if found.is_some() {
            let earlier = state.target.stored().cloned();
            state.target.apply(TargetEvent::Followed(found));
            self.staging.follow_base(&state, earlier.as_ref());
        }
        state.target.apply(TargetEvent::DoubtResolved);
    }

    fn snapshot(&self, state: &DraftState) -> DraftSnapshot {
        let PhaseRecord { abandoned, is_linked, is_retired, is_being_created, is_displaced } =
            state.phase.into();
        let TargetRecord { name, stored, replaces, attempt, is_in_doubt, is_late, began_empty } =
            (&state.target).into();
        let is_exception = stored.is_some()
            && (state.writers > 0 || !state.bytes.are_saved())
            && state.is_truncated() != began_empty;
        let is_recorded = |length: &u64| attempt.is_some_and(|sent| sent.length == *length);
        let is_mergeable = self.may_merge(state) && state.edits.doubts.iter().all(is_recorded);
        DraftSnapshot {
            number: self.number,
            name,
            path: state.path.clone(),
            location: self.location.clone(),
            staged: match &state.source {
                // No file has this name, so a release without holes takes the data to be lost.
                DataSource::Staged(staged) if staged.has_holes() => Some(staged.name() + SPARSE),
                DataSource::Staged(staged) => Some(staged.name()),
                DataSource::Stored(_) => None,
            },
            stat: state.stat,
            attributes: state.attributes.clone(),
            stored,
            replaces,
            attempt,
            bytes: state.bytes,
            metadata: state.metadata,
            recorded: state.recorded,
            rewrite: state.rewrite,
            user: state.user,
            since: state.progress.since,
            abandoned,
            is_linked,
            is_retired,
            is_reserved: false,
            is_stored_uncertain: is_in_doubt,
            is_being_created,
            additions: Additions {
                refusal: state.refusal,
                is_late,
                is_displaced,
                is_exception,
                mergeable: is_mergeable.then(|| state.edits.unsaved.to_journal()).flatten(),
            },
        }
    }
}

impl Staging {
    /// Reopens the copy of `path` that a previous process made for its readers.
    pub fn restore_copy(&self, name: &str, path: &Path, length: u64) -> Result<Arc<StagedFile>> {
        let Some(mut copy) = self.reopen(name, &self.directory.join(name))? else {
            return self.lost_file();
        };
        let metadata = copy.file.metadata().map_err(|error| copy.failed(error))?;
        // A purge truncates the copy.
        (copy.is_purged, copy.is_temporary) = ((metadata.len() != length).into(), true);
        let copy = Arc::new(copy);
        self.copies.add(path, &copy);
        Ok(copy)
    }

    /// Finds a draft's data. If the previous process had just moved or removed it, updates `draft`
    /// to match.
    fn restore_source(
        &self,
        draft: &mut DraftSnapshot,
        read_permits: impl FnOnce(&MountName) -> Arc<Semaphore>,
    ) -> Result<DataSource> {
        if draft.is_retired {
            return self.lost_file().map(DataSource::Staged);
        }
        if let Some(name) = draft.staged.as_deref().map(|it| it.trim_end_matches(SPARSE)) {
            if let Some(staged) = self.reopen(name, &self.directory.join(name))? {
                let staged = staged.load_holes()?;
                staged.open_base(self.opener(&draft.path));
                return Ok(DataSource::Staged(Arc::new(staged)));
            }
            draft.recorded = None;
            if let Some(kept) = self.reopen(name, &self.kept_path(name, &draft.path))? {
                draft.is_linked = false;
                draft.abandoned.get_or_insert(draft.bytes.made);
                return Ok(DataSource::Staged(Arc::new(kept)));
            }
        }
        if let Some(status) = draft.stored.clone().filter(|_| draft.bytes.are_saved())
            && (draft.location.is_none() || draft.location == self.location_of(&draft.path))
            && let Ok(handle) = self.filesystem.reopen(&Caller::larder(), &draft.path, status)
        {
            let read_permits = read_permits(&draft.path.mount);
            return Ok(DataSource::Stored(Arc::new(StoredFile { handle, read_permits })));
        }
        // Writes to the lost file must fail, or they would be lost too.
        draft.is_linked = false;
        draft.name = NameRule::Taken;
        self.lost_file().map(DataSource::Staged)
    }

    /// Opens the data of the staged file `name`, which is at `place`, if it exists.
    fn reopen(&self, name: &str, place: &std::path::Path) -> Result<Option<StagedFile>> {
        match OpenOptions::new().read(true).write(true).open(place) {
            Ok(file) => Ok(Some(StagedFile::new(file, self.directory.join(name)))),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(crate::staging::failed(place, error)),
        }
    }

    /// Returns the stand-in for data that is gone. Reading it fails.
    pub(crate) fn lost_file(&self) -> Result<Arc<StagedFile>> {
        if let Some(lost) = self.lost.get() {
            return Ok(Arc::clone(lost));
        }
        let mut lost = self.create()?;
        lost.remove();
        lost.is_purged = true.into();
        Ok(Arc::clone(self.lost.get_or_init(|| Arc::new(lost))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_additions_of_every_release_keep_their_encoding() {
        let of = |is_late, is_displaced, is_exception| Additions {
            refusal: None,
            is_late,
            is_displaced,
            is_exception,
            mergeable: None,
        };
        let examples: [(&[u8], _); 5] = [
            (&[], of(false, false, false)),
            (&[0, 1], of(true, false, false)),
            (&[0, 0, 1], of(false, true, false)),
            (&[0, 0, 0, 1], of(false, false, true)),
            (
                &[0, 0, 0, 0, 1, 1, 2, 3],
                Additions { mergeable: Some(vec![(2, 3)]), ..Additions::default() },
            ),
        ];
        for (mut packed, additions) in examples {
            let mut encoded = Vec::new();
            additions.encode(&mut encoded);
            assert_eq!(encoded, packed);
            assert_eq!(Additions::decode(&mut packed), Some(additions));
        }
    }
}
