// SPDX-License-Identifier: Apache-2.0
//! Uploads that replace only the version that their draft was based on.
//!
//! The close of a file that was truncated or newly created replaces whatever the store has, because
//! the last close wins. Two kinds of uploads must not:
//! - An *edit*, such as an append, contains the bytes of its base, and would undo what another
//!   writer has changed since. If the file was removed, the edit creates it again, except in a
//!   cluster, where it fails as on NFS. A new or truncated file that another node edits or removes
//!   while it is open counts as an edit too.
//! - A *late* upload follows a failed save, or the end of the process that staged the file. Its
//!   program may have been run again elsewhere, and the newer file, or its removal, must survive.
//!
//! A draft that loses is kept aside, unless a `merge` can apply its changes to the new version. A
//! truncation to zero makes it a new write.
//!
//! The upload carries the version as a precondition. A late upload also checks it before each
//! attempt, so that a loser sends no data.

use larder_client::{Caller, write::Precondition};
use larder_core::{
    Error, ErrorKind, FileStatus, Path, PosixMetadata, Result, StoreKind, Version, identity,
};

use crate::{
    draft::{DataSource, Draft, DraftState},
    lineage::{Lineage, Succession},
    own_upload::{TimeMatch, has_same_content},
    staging::is_disk_full,
    upload_target::{Conflict, Creation, TargetEvent},
};

impl Draft {
    /// Returns the precondition of the next upload if it is an edit or late. The creation of a
    /// name has a precondition of its own.
    pub(crate) fn base_precondition(&self, state: &DraftState) -> Option<Precondition> {
        let has_data = state.phase.is_linked() && !state.bytes.are_saved();
        let is_edit = state.target.stored().is_some() && !state.replaces_any_version();
        // The check of `Absent` would cost each queued file a second request.
        let absent =
            if state.is_acknowledged() { Precondition::Unique } else { Precondition::Absent };
        ((state.is_delayed() || is_edit) && has_data && state.target.may_replace())
            .then(|| state.target.base().cloned().map_or(absent, Precondition::Matches))
    }

    /// Makes the next upload unconditional for an `O_TRUNC` writer, unless it is an edit by now.
    pub fn mark_overwritten(&self) {
        let mut state = self.lock();
        let DraftState { edits, bytes, .. } = &mut *state;
        let is_edit =
            edits.appended > bytes.saved || edits.rebased.max(edits.removed) >= Some(edits.emptied);
        edits.overwritten = if is_edit || edits.is_lock_file { 0 } else { bytes.made };
    }

    /// Makes the next uploads edits, because another node removes or replaces the file.
    pub fn expect_removal(&self) {
        let mut state = self.lock();
        state.target.apply(TargetEvent::BuiltOn);
        state.edits.overwritten = 0;
        state.edits.removed = Some(state.bytes.made);
    }

    /// Makes the next uploads conditional, because another node is about to change the file. They
    /// must keep its edits, but still win over an overwrite.
    pub fn expect_edit(&self) {
        let mut state = self.lock();
        state.edits.shared = Some(state.bytes.made);
    }

    /// Returns whether another node is known to have changed the file since its last upload.
    pub fn expects_conflict(&self) -> bool {
        let state = self.lock();
        let noticed = state.edits.removed.max(state.edits.shared);
        !state.is_acknowledged()
            && (noticed >= Some(state.bytes.saved) || state.edits.is_base_replaced)
    }

    /// Makes the next uploads of a truncated draft conditional, if another mount has edited its
    /// file or created another since the truncation. That mount may not have known of the draft.
    ///
    /// The time of the last write tells this from an older change that was saved or noticed late.
    pub fn respect_later_change(&self, found: &FileStatus, succession: Succession) {
        let Some(attributes) = found.attributes.as_deref() else { return };
        let written_at = PosixMetadata::from_attributes(attributes).modified;
        let emptied_at = {
            let state = self.lock();
            state.edits.emptied_at.filter(|_| state.edits.emptied > state.bytes.saved)
        };
        if emptied_at.is_none() || written_at <= emptied_at {
            return;
        }
        match succession {
            Succession::Appended | Succession::Edited => self.expect_edit(),
            Succession::Replaced if attributes.user_value(identity::FIELD).is_some() => {
                self.expect_removal();
            }
            Succession::Replaced | Succession::Overwritten => {}
        }
    }

    /// Returns the stored version that the draft's unsaved data replaces, if there is such data.
    pub fn unsaved_base(&self) -> Option<FileStatus> {
        let state = self.lock();
        state.target.certainly_stored().filter(|_| !state.bytes.are_saved()).cloned()
    }

    /// Returns whether the draft's writer began with an empty file, and so keeps no stored bytes.
    pub fn began_empty(&self) -> bool {
        self.lock().began_empty()
    }

    /// Returns whether the draft has been closed or synced, and its upload has failed.
    pub fn is_overdue(&self) -> bool {
        self.is_pending() && self.lock().target.is_late()
    }

    /// Records that another file has taken the draft's path, with the version of its base.
    pub fn mark_base_replaced(&self) {
        self.lock().edits.is_base_replaced = true;
    }

    /// If the next upload is late, or its base is in doubt, checks that the store still has the
    /// version that it replaces. The caller holds the operation lock.
    ///
    /// Fails with `Stale` if another client has changed the file. The draft is then abandoned.
    pub async fn check_not_superseded(&self) -> Result<()> {
        self.check_not_cancelled()?;
        let has_waited = self.is_acknowledged() && !self.has_fresh_permit();
        let is_due = {
            let state = self.lock();
            let is_in_doubt = state.target.is_in_doubt()
                || state.edits.is_base_replaced
                || (has_waited && state.target.base().is_some());
            (state.target.is_late() || is_in_doubt) && self.base_precondition(&state).is_some()
        };
        // Without its mount the file waits, and its upload reports why.
        let path = self.path();
        if !is_due || self.staging.location_of(&path).is_none() || self.is_relocated(&path) {
            return Ok(());
        }
        self.follow_store().await.map(drop)
    }

    /// Fails with `Stale` if a save of only metadata would change another file with equal content.
    pub(crate) async fn check_metadata_target(&self) -> Result<()> {
        if !(self.has_only_metadata_changes() && self.lock().edits.is_base_replaced) {
            return Ok(());
        }
        let path = self.path();
        let found = self.staging.current_status(&Caller::larder(), &path).await?;
        match self.has_lost_base_to(found.as_ref()) {
            true => Err(Error::stale(format!("{path} was replaced while it was open"))),
            false => Ok(()),
        }
    }

    /// Compares the draft's base with the store, and takes the store's state as the base if that
    /// loses nothing. Returns whether the next upload has another precondition.
    pub(crate) async fn follow_store(&self) -> Result<bool> {
        let path = self.path();
        let found = self.staging.current_status(&Caller::larder(), &path).await?;
        if self.has_lost_base_to(found.as_ref()) {
            return Err(self
                .lose_to_writer("another file has taken its name in the meantime")
                .await);
        }
        if let Some(found) = found.as_ref().filter(|it| self.is_overtaken_by(it))
            && !self.was_sent(self.staging.filesystem.kind(&path.mount), &path, found).await?
        {
            return Err(self
                .lose_to_writer("another client has written the file in the meantime")
                .await);
        }
        let (stored, is_late) = {
            let mut state = self.lock();
            if found.as_ref().map(|status| &status.version) == state.target.base() {
                return Ok(false);
            }
            if state.wins_over(found.as_ref()) {
                state.edits.shared = None;
                return Ok(true);
            }
            (state.target.stored().cloned(), state.is_delayed())
        };
        let kind = self.staging.filesystem.kind(&path.mount);
        match &found {
            None if is_late || (self.staging.is_shared && stored.is_some()) => {
                self.give_up_followers().await?;
                return Err(self
                    .lose_to_writer("another client removed the file in the meantime")
                    .await);
            }
            None => self.lock().target.apply(TargetEvent::Reserved(Creation::OpenOrCreate)),
            Some(found)
                if let Some(base) =
                    stored.as_ref().filter(|it| has_same_content(kind, it, found)) =>
            {
                self.lock().merge_access(base, found);
            }
            Some(found) if self.was_sent(kind, &path, found).await? => {}
            Some(found) if self.merge(found).await? => {}
            Some(found) if stored.is_none() && self.overwrites_older(found) => {
                let mut state = self.lock();
                state.target.apply(TargetEvent::FoundOlder(found.version.clone()));
                self.update_record(&state);
                return Ok(true);
            }
            Some(_) => {
                return Err(self.lose_to_writer("the store now has a different version").await);
            }
        }
        let mut state = self.lock();
        state.target.apply(TargetEvent::Followed(found));
        self.staging.follow_base(&state, stored.as_ref());
        self.update_record(&state);
        Ok(true)
    }

    /// Returns the error of a failed upload, unless the version that has the draft's holes is gone.
    /// Then the draft follows the store, or takes the bytes from the cache, or is set aside.
    pub(crate) async fn explain_by_base(&self, error: Error) -> Error {
        let path = self.path();
        let has_store = self.staging.location_of(&path).is_some() && !self.is_relocated(&path);
        if !(self.lock().has_holes() && has_store && self.has_unsaved_data()) {
            return error;
        }
        let Ok(found) = self.staging.current_status(&Caller::larder(), &path).await else {
            return error;
        };
        let lacks_holes = |version: Option<Version>| match self.source() {
            DataSource::Staged(staged) => {
                staged.has_holes() && !version.is_some_and(|it| staged.has_base(&it))
            }
            DataSource::Stored(_) => false,
        };
        if !lacks_holes(found.map(|it| it.version)) {
            return error;
        }
        let changed = Error::unavailable(format!("{path} changed during its upload"));
        if self.base_precondition(&self.lock()).is_some() {
            match self.follow_store().await {
                Ok(_) if !lacks_holes(self.stored()) => return changed,
                Ok(_) => {}
                Err(error) => return retry_if_changed(error),
            }
        }
        match self.download_all().await {
            Ok(()) => changed,
            Err(error) if error.is_transient() && !is_disk_full(&error) => error,
            Err(_) => self.lose_to_writer("the version that it changes is gone").await,
        }
    }

    /// Returns whether `found` has the version of the draft's base, but is another file. Empty
    /// files are exempt, because two nodes may each create the file that both mean to write.
    fn has_lost_base_to(&self, found: Option<&FileStatus>) -> bool {
        let mut state = self.lock();
        state.edits.is_base_replaced =
            state.target.stored().zip(found).is_some_and(|(base, found)| {
                base.length > 0 && base.version == found.version && identity::differs(base, found)
            });
        state.edits.is_base_replaced
    }

    /// Returns whether the stored file has the data of the last attempt, whoever uploaded it.
    async fn was_sent(&self, kind: StoreKind, path: &Path, status: &FileStatus) -> Result<bool> {
        let (sent, now) = {
            let state = self.lock();
            let sent = state.target.attempt().unwrap_or(state.stat);
            let may_be_own = state.target.is_in_doubt()
                && TimeMatch::of(kind, status, sent.modified) != TimeMatch::Different;
            // Two writers that append the same bytes expect to find them twice.
            if state.edits.appended > state.bytes.saved && !state.target.is_late() && !may_be_own {
                return Ok(false);
            }
            (sent, state.stat)
        };
        // If the draft was written since, only the time that was sent can tell.
        if sent.modified != now.modified
            && self.find_upload(path, sent).await?.is_some_and(|it| it.version == status.version)
        {
            return Ok(true);
        }
        let DataSource::Staged(staged) = self.source() else { return Ok(false) };
        // A queued file may have grown since an upload that its record does not know of.
        let may_be_start = {
            let state = self.lock();
            state.is_acknowledged()
                && state.target.is_in_doubt()
                && (1..now.length).contains(&status.length)
        };
        if status.length != sent.length && !may_be_start {
            return Ok(false);
        }
        let stored = self.staging.filesystem.reopen(&Caller::larder(), path, status.clone())?;
        self.staging.starts_with(&staged, stored, sent.modified).await
    }

    /// Records that the draft's data has not reached `link`, so that the next barrier fails.
    pub fn record_lost_link(&self, link: &Path) {
        self.staging.losses.record(&self.staging.new_path(), link);
        self.staging.announce_stranded();
    }

    /// Keeps the draft aside if it has data to upload.
    pub fn forfeit(&self, reason: &str) {
        if self.has_own_data() {
            self.give_way(reason);
        }
    }

    /// Like [`Self::give_way`], because another writer has changed the draft's base.
    /// The kept file is whole if the cache still has the base.
    async fn lose_to_writer(&self, reason: &str) -> Error {
        _ = self.download_all().await;
        let error = self.give_way(reason);
        let mut state = self.lock();
        if state.phase.is_abandoned() {
            state.target.apply(TargetEvent::Lost(Conflict::BaseChanged));
        }
        error
    }

    /// Keeps the draft aside, and returns the error for its save. If the data cannot be moved, the
    /// draft stays pending, unless its staged file is volatile.
    pub fn give_way(&self, reason: &str) -> Error {
        let mut state = self.lock();
        let message = format!("{} was not uploaded: {reason}", state.path);
        let DataSource::Staged(staged) = &state.source else { return Error::stale(message) };
        let is_kept = self.staging.keep_aside(staged, &state.path, reason).is_some();
        if !is_kept && !staged.is_volatile() {
            return Error::unavailable(message + "; free space on the state disk to keep it aside");
        }
        state.abandon_unsaved();
        let remedy = if is_kept { "; `larder status` shows where it is kept" } else { "" };
        Error::stale(message + remedy).permanent()
    }

    /// Gives up the unsaved changes, without keeping them aside.
    pub fn abandon_unsaved(&self) {
        self.lock().abandon_unsaved();
    }
}

impl DraftState {
    /// None of the unsaved changes reaches the store, so every later save must fail too.
    fn abandon_unsaved(&mut self) {
        self.mark_abandoned(self.bytes.saved);
    }

    /// Returns whether the next upload is late, or comes from the upload queue.
    fn is_delayed(&self) -> bool {
        self.target.is_late() || self.is_acknowledged()
    }

    /// Returns whether the last close wins, so that the next upload needs no precondition. A draft
    /// with holes can replace only the version that has their bytes.
    pub(crate) fn replaces_any_version(&self) -> bool {
        self.began_empty()
            && self.edits.shared.is_none_or(|at| at < self.edits.emptied)
            && !self.has_holes()
    }

    /// Returns whether the draft's writer began with an empty file.
    fn began_empty(&self) -> bool {
        self.target.began_empty() || self.edits.overwritten > self.bytes.saved
    }

    /// Returns whether the last close wins after all, because the store has no edit of the base.
    fn wins_over(&self, found: Option<&FileStatus>) -> bool {
        let is_edited = match (self.edits.uri(&self.path), self.target.stored(), found) {
            (Some(uri), Some(base), Some(found)) => {
                Lineage::succession(&uri, base, found) >= Succession::Edited
            }
            _ => false,
        };
        let is_removed = self.target.stored().is_some() && found.is_none();
        let is_contested = self.began_empty() && self.edits.shared.is_some();
        is_contested && !(self.target.is_late() || self.has_holes() || is_edited || is_removed)
    }
}

/// Makes an upload begin again if another writer has replaced or removed the stored file while the
/// draft was compared with it. The error of a draft that has lost is marked permanent.
pub(crate) fn retry_if_changed(error: Error) -> Error {
    match is_gone(&error) && !error.is_marked_permanent() {
        true => {
            Error::unavailable("the stored file changed during a comparison").with_source(error)
        }
        false => error,
    }
}

/// Returns whether `error` says that a version was replaced or removed.
pub(crate) fn is_gone(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound)
}

/// Returns whether `error` may mean that the precondition on a draft's base has failed.
pub(crate) fn may_be_conflict(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound | ErrorKind::AlreadyExists)
}
