// SPDX-License-Identifier: Apache-2.0
//! How a close is acknowledged before its upload, and how the draft changes until then.

use std::{
    mem::{replace, take},
    ops::Range,
};

use larder_client::{Grant, QueuePermit};
use larder_core::{
    Error, FileStatus, Path, Result,
    request::{Wait, waiting},
};

use super::{
    draft_entries::{Entered, QueuedClose},
    entries::{QueuePlace, Standing},
    times::{PERMIT_AGE_MAX, is_written_after, is_written_before},
    upload_queue::{FOLLOWS_LOST_UPLOAD, Order, Ticket},
};
use crate::{
    change_set::EditKind,
    draft::{DataSource, Draft, DraftState},
    phase::Phase,
    staging::{Completeness, DraftRecord, StagedFile},
    upload_target::{NewName, TargetEvent},
    writer::user_of,
};

impl Draft {
    /// Records a file that a program has closed, so that the close can return before the upload.
    /// Returns `false` if it must wait after all.
    pub fn acknowledge(&self, permit: QueuePermit) -> bool {
        let mut state = self.lock();
        if state.is_acknowledged() {
            let is_recorded = self.add_appends(&mut state).is_ok();
            state.keep_permit(&permit);
            return is_recorded;
        }
        let DataSource::Staged(staged) = state.source.clone() else { return false };
        if !self.may_be_queued(&state, &staged) {
            return false;
        }
        state.take_time_of_parts();
        let place = self.staging.queue_of(&state.path.mount).last_place(state.is_ordered());
        self.join_queue(&mut state, place);
        if staged.put_record(&self.record(&state, Completeness::Whole)).is_err() {
            state.entries.0 = Entered::No;
            return false;
        }
        state.recorded = Some(Completeness::Whole);
        // The upload's precondition follows from the draft's base.
        state.target.apply(TargetEvent::Named);
        state.keep_permit(&permit);
        true
    }

    /// Gives the draft the permit of its directory, after a restart or a rename. Returns `false` if
    /// it is not acknowledged, and so has no use for one.
    pub fn keep_permit(&self, permit: &QueuePermit) -> bool {
        let mut state = self.lock();
        state.keep_permit(permit);
        state.is_acknowledged()
    }

    /// Returns whether a `close` has returned, although the store lacks its data.
    pub fn is_acknowledged(&self) -> bool {
        self.lock().is_acknowledged()
    }

    /// Returns whether the draft was queued a moment ago, so that no other node has used its name.
    pub fn has_fresh_permit(&self) -> bool {
        let state = self.lock();
        let now = self.staging.filesystem.clock().elapsed();
        let is_fresh = |it: &QueuedClose| now < it.ticket.queued_at() + PERMIT_AGE_MAX;
        !state.target.is_late() && state.entries.closes().first().is_some_and(is_fresh)
    }

    /// Returns whether `found` has the version of the draft's base, but was stored after the draft
    /// was queued. Only an ordered draft can tell, because it takes no appends during its upload.
    pub(crate) fn is_overtaken_by(&self, found: &FileStatus) -> bool {
        let state = self.lock();
        let time = state.queue_place().filter(|it| it.is_ordered).and_then(|it| it.time);
        state.target.base() == Some(&found.version)
            && time.is_some_and(|it| is_written_after(found, it.to_system_time()))
    }

    /// Waits for the upload of the draft if its queue is over a limit.
    pub async fn wait_if_queue_is_full(&self) -> Result<()> {
        let is_full =
            self.acknowledged_entries().is_some_and(|(queue, _)| self.staging.is_full(&queue));
        if is_full { self.wait_for_upload().await } else { Ok(()) }
    }

    /// Has the draft uploaded if it is queued, and waits for the upload.
    ///
    /// Fails with `Stale` if the draft is set aside instead, and with `Unavailable` if it stays
    /// queued.
    pub async fn wait_for_upload(&self) -> Result<()> {
        let Some((queue, ids)) = self.acknowledged_entries() else { return Ok(()) };
        waiting(Wait::Store, queue.wait_for(&ids)).await?;
        if self.is_abandoned() {
            let path = self.path();
            let message = format!("{path} was set aside; `larder status` shows why and where");
            return Err(Error::stale(message).permanent());
        }
        Ok(())
    }

    /// Waits for the turn of a save that its caller sends. That comes after the draft's own
    /// acknowledged upload, and after the earlier ones if the draft is ordered.
    ///
    /// Fails if one of those does. The save then counts as failed.
    pub async fn wait_for_turn(&self) -> Result<()> {
        self.wait_for_upload().await?;
        if !(self.has_unsaved_data() && self.lock().is_ordered()) {
            return Ok(());
        }
        let error = match self.staging.wait_in_line(&self.path().mount, Order::AfterAll).await {
            Ok(()) => return Ok(()),
            Err(error) => error,
        };
        self.mark_failed();
        Err(if error.is_marked_permanent() { self.give_way(FOLLOWS_LOST_UPLOAD) } else { error })
    }

    /// Records that a save has failed before its upload.
    pub fn mark_failed(&self) {
        self.lock().target.apply(TargetEvent::Failed);
    }

    /// Returns whether the store knows nothing of the draft, and no queued change waits for it.
    /// It can then be renamed or removed without a request. The caller holds the operation lock.
    pub fn is_local(&self) -> bool {
        let state = self.lock();
        let is_free = |it: &QueuedClose| !it.ticket.has_follower(&[]);
        !state.target.may_be_stored()
            && !state.has_dropped_parts()
            && state.entries.closes().first().is_none_or(is_free)
    }

    /// Returns whether the upload of this draft can be dropped, because `other` takes its place.
    /// That must be queued itself, or a crash could lose both.
    pub fn may_be_superseded_by(&self, other: &Self) -> bool {
        let Some((_, successors)) = other.acknowledged_entries() else {
            return !self.is_acknowledged();
        };
        let state = self.lock();
        let is_untried = state.target.attempt().is_none() && !state.target.is_late();
        let is_free =
            |it: &Ticket| (is_untried || it.is_rejected()) && !it.has_follower(&successors);
        state.entries.closes().first().is_none_or(|it| is_free(&it.ticket))
    }

    /// Takes over the time that `superseded` has waited. Otherwise a file that is replaced again
    /// and again would never be uploaded.
    pub fn inherit_delay(&self, superseded: &Self) {
        let time = superseded.lock().entries.closes().first().map(|it| it.ticket.queued_at());
        if let Some((own, time)) = self.lock().entries.closes().first().zip(time) {
            own.ticket.backdate(time);
        }
    }

    /// Moves a [local](Self::is_local) draft to `path`, and to the tail of its queue.
    ///
    /// Fails without any effect if the staging disk can't record that.
    pub fn rename_locally(
        &self,
        renamer: &Grant,
        path: Path,
        name: NewName,
        replaced: Option<&Self>,
    ) -> Result<()> {
        let supersedes = replaced.and_then(|it| it.lock().queue_place()).map(|it| it.sequence);
        let mut state = self.lock();
        let old_target = state.target.clone();
        let old_path = replace(&mut state.path, path);
        let old_user = replace(&mut state.user, user_of(renamer));
        state.target.apply(TargetEvent::RenamedLocally(name));
        if state.is_acknowledged() {
            state.target.apply(TargetEvent::Named);
        }
        let last_place = |it: &QueuedClose| QueuePlace {
            supersedes,
            ..it.ticket.queue.last_place(state.is_ordered())
        };
        let places = Vec::from_iter(state.entries.closes().iter().map(last_place));
        if let (DataSource::Staged(staged), Some(completeness)) = (&state.source, state.recorded)
            && let Err(error) = staged.put_record(&DraftRecord {
                queued: places.first().copied(),
                ..self.record(&state, completeness)
            })
        {
            state.target = old_target;
            state.path = old_path;
            state.user = old_user;
            return Err(error);
        }
        state.entries.closes().iter().zip(places).for_each(|(it, place)| it.ticket.move_to(place));
        state.restart_streaming();
        Ok(())
    }

    /// Returns whether this draft was renamed over the `other`, which only a crash has left.
    pub(crate) fn supersedes(&self, other: &Self) -> bool {
        let [own, other] = [self, other].map(|it| it.lock().queue_place());
        own.zip(other).is_some_and(|(own, other)| own.supersedes == Some(other.sequence))
    }

    /// Returns whether a queued draft that is meant to overwrite any file is newer than `found`.
    /// That follows a stale negative lookup. If so, the draft becomes ordered.
    pub(crate) fn overwrites_older(&self, found: &FileStatus) -> bool {
        let state = self.lock();
        let Some(QueuedClose { ticket, .. }) = state.entries.closes().first() else { return false };
        let waited = self.staging.filesystem.clock().elapsed().saturating_sub(ticket.queued_at());
        let is_newer =
            state.target.began_empty() && is_written_before(found, self.staging.now() - waited);
        if is_newer {
            ticket.move_to(QueuePlace { is_ordered: true, ..ticket.place() });
        }
        is_newer
    }

    /// Gives the draft an acknowledged entry at `place`.
    pub(crate) fn join_queue(&self, state: &mut DraftState, place: QueuePlace) {
        let mut closes = match take(&mut state.entries.0) {
            Entered::Acknowledged(closes) => closes,
            Entered::No | Entered::Overdue(_) => Vec::new(),
        };
        let length = state.stat.length;
        let ticket = self.staging.queue_of(&state.path.mount).insert(Standing::Acknowledged, place);
        ticket.add_bytes(length.saturating_sub(closes.last().map_or(0, |it| it.length)));
        closes.push(QueuedClose { ticket, changes: state.bytes.made, length });
        state.entries.0 = Entered::Acknowledged(closes);
    }

    /// A backing file can change at any time, and a volatile one can't be recovered. After
    /// a failed save, the next close should report the outcome.
    fn may_be_queued(&self, state: &DraftState, staged: &StagedFile) -> bool {
        let is_tried = state.target.is_late() || state.target.attempt().is_some();
        matches!(state.phase, Phase::Creating | Phase::Linked)
            && !state.bytes.are_saved()
            && !(is_tried || state.is_incomplete())
            && !(staged.is_volatile() || staged.is_backing())
            && !state.has_lost_name()
            && self.check_not_lost(state).is_ok()
    }

    /// Includes what was appended since the last close. If an upload has begun without it, that
    /// must still end the earlier entry, or a barrier could wait for a busy log forever.
    fn add_appends(&self, state: &mut DraftState) -> Result<()> {
        let DraftState { entries, bytes, stat, target, .. } = state;
        let Entered::Acknowledged(closes) = &mut entries.0 else { return Ok(()) };
        let Some(last) = closes.last_mut().filter(|it| it.changes < bytes.made) else {
            return Ok(());
        };
        if target.own_attempt().is_some_and(|sent| sent.length >= last.length) {
            let place = last.ticket.queue.last_place(false);
            self.join_queue(state, place);
        } else {
            last.ticket.add_bytes(stat.length.saturating_sub(last.length));
            last.changes = bytes.made;
            last.length = stat.length;
        }
        self.write_record(state)
    }
}

impl DraftState {
    /// The permit keeps other nodes from the name, so the claim of its creation ends.
    fn keep_permit(&mut self, permit: &QueuePermit) {
        self.entries.closes().iter().for_each(|it| it.ticket.keep(vec![permit.clone()]));
        if self.is_acknowledged() {
            self.name_claim = None;
        }
    }

    pub(crate) fn queue_place(&self) -> Option<QueuePlace> {
        self.entries.closes().first().map(|it| it.ticket.place())
    }

    /// Returns whether the draft is queued, and no earlier upload holds it back. A rename may have
    /// changed that since its turn came.
    pub(crate) fn is_due_in_queue(&self) -> bool {
        self.entries.closes().first().is_some_and(|it| !it.ticket.is_blocked())
    }

    /// Returns whether a change must wait for the draft's upload. An append to an ordered file
    /// does, because it would have to follow the files that follow that.
    pub(crate) fn must_leave_queue_for(&self, kind: EditKind, range: &Range<u64>) -> bool {
        let is_append = kind == EditKind::Append && range.start == self.stat.length;
        self.queue_place().is_some_and(|it| it.is_ordered || !is_append)
    }
}
