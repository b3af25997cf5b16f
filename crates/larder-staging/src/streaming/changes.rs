// SPDX-License-Identifier: Apache-2.0
//! Starts, restarts and hands over a draft's upload in parts as the draft changes.
//!
//! A store fixes an object's key and metadata when its upload begins. So a rename, or setting the
//! permissions or the time, starts another upload. The modification time that writes imply is the
//! exception; see `times`.
//! After an `overflow` there can be no other upload, so a copy applies the new metadata.

use std::{
    ops::Range,
    sync::Arc,
    time::{Duration, SystemTime},
};

use larder_core::{FileStatus, StoreKind};

use super::{
    layout::{Layout, MULTIPART_LENGTH_MIN, PART_SIZE},
    parts::PartTable,
    sender::{PartSender, SharedParts, UploadSpec},
    state::StreamedUpload,
    state::Streaming,
};
use crate::{
    draft::{DataSource, Draft, DraftState},
    staging::StagedFile,
    upload::Destination,
};

/// Maximum number of uploads that are begun between two saves.
const UPLOADS_MAX: u8 = 3;
/// How much older than the last write an upload may become, plus [`TIME_ERROR_PER_PART`]. A slower
/// writer's file is uploaded when it is saved, or when the disk runs short.
const TIME_ERROR_MAX: Duration = Duration::from_secs(600);
const TIME_ERROR_PER_PART: Duration = Duration::from_secs(1);

impl Draft {
    /// Records that `bytes` were written, and sends the parts that are due.
    pub(crate) fn stream_written(&self, state: &mut DraftState, bytes: &Range<u64>) {
        let may_restart = !state.has_dropped_parts();
        let streaming = &mut state.streaming;
        let is_small = bytes.end <= PART_SIZE && streaming.parts.is_none();
        if is_small || streaming.is_disabled || !state.phase.is_linked() {
            return;
        }
        let new = || SharedParts::new(PartTable::new(Layout::Growing));
        let parts = Arc::clone(streaming.parts.get_or_insert_with(new));
        let mut table = parts.table.lock();
        table.record_write(bytes, state.stat.length);
        let is_due = table.has_next();
        let started = table.started();
        drop(table);
        let has_room = || self.staging.check_fits(0).is_ok();
        match &streaming.upload {
            Some(upload)
                if may_restart
                    && is_too_old(upload.time, state.stat.modified, started)
                    && has_room() =>
            {
                streaming.restart(state.stat.length);
                streaming.is_slow = true;
            }
            _ if !is_due => {}
            Some(_) => parts.queued.notify_one(),
            None if streaming.is_slow && has_room() => {}
            None if streaming.uploads == UPLOADS_MAX => streaming.disable(),
            None => self.begin_streaming(state, parts),
        }
    }

    pub(super) fn begin_streaming(&self, state: &mut DraftState, parts: Arc<SharedParts>) {
        // The file must never have shown this time. A program that has seen it with the final
        // length would miss the later writes.
        let time = state.stat.modified + Duration::from_nanos(1);
        match self.upload_spec(state, time) {
            Some(spec) => {
                let sender = PartSender::spawn(&self.staging, spec, parts);
                state.streaming.upload = Some(StreamedUpload { sender, time });
                state.streaming.uploads += 1;
                state.streaming.is_slow = false;
            }
            None => state.streaming.disable(),
        }
    }

    /// Returns whether the store is receiving the draft's unsaved data under its present name.
    pub fn is_streaming(&self) -> bool {
        self.lock().streaming.running_parts().is_some()
    }

    /// Returns the upload in parts that a save completes: the one in progress if it is usable, or
    /// else a new one. Returns `None` if the file is small or its store is not an object store.
    pub(crate) fn take_part_sender(
        &self,
        state: &mut DraftState,
        to: &Destination,
    ) -> Option<PartSender> {
        let Streaming { upload, has_outdated_metadata, .. } = std::mem::take(&mut state.streaming);
        let length = state.stat.length;
        if length < MULTIPART_LENGTH_MIN {
            return None;
        }
        if state.has_dropped_parts() {
            let StreamedUpload { sender, time } =
                upload.filter(|it| it.sender.spec.path == to.path)?;
            if !has_outdated_metadata {
                state.take_upload_time(time);
            }
            return Some(sender);
        }
        if let Some(StreamedUpload { sender, time }) = upload
            && !sender.has_failed()
            && !is_too_old(time, state.stat.modified, (length / PART_SIZE) as u32)
            && length <= Layout::Growing.capacity()
            && sender.spec.path == to.path
            && sender.spec.attributes == state.attributes_at(time)
        {
            state.take_upload_time(time);
            return Some(sender);
        }
        let spec = self.upload_spec(state, state.stat.modified)?;
        let base = spec.base.filter(|_| to.path == spec.path);
        let layout = match &base {
            Some(base) if base.length < length => Layout::for_append(base.length, length),
            _ => Layout::for_length(length),
        };
        let parts = SharedParts::new(PartTable::new(layout));
        let spec = UploadSpec { path: to.path.clone(), writer: to.writer.clone(), base, ..spec };
        Some(PartSender::spawn(&self.staging, spec, parts))
    }

    /// Describes an upload with the modification time `time`, if the draft can be sent in parts.
    fn upload_spec(&self, state: &DraftState, time: SystemTime) -> Option<UploadSpec> {
        let DataSource::Staged(staged) = &state.source else { return None };
        let has_parts = self.staging.filesystem.kind(&state.path.mount) == StoreKind::Objects;
        (has_parts && !self.is_relocated(&state.path)).then(|| UploadSpec {
            staged: Arc::clone(staged),
            writer: self.staging.grant_of(state.user),
            path: state.path.clone(),
            attributes: state.attributes_at(time),
            base: state.target.stored().cloned().filter(|base| shares_a_part(staged, base)),
        })
    }
}

impl DraftState {
    /// Aborts the upload in parts if it can be repeated, because the key or metadata has changed.
    pub(crate) fn restart_streaming(&mut self) {
        match self.has_dropped_parts() {
            true => self.streaming.has_outdated_metadata = true,
            false => self.streaming.restart(self.stat.length),
        }
    }
}

/// Returns whether the store could copy at least one part of `staged` from `base`.
fn shares_a_part(staged: &StagedFile, base: &FileStatus) -> bool {
    let mut parts = (0..base.length / PART_SIZE).map(|it| it * PART_SIZE..(it + 1) * PART_SIZE);
    !staged.is_backing() && parts.any(|it| staged.is_in(&base.version, &it))
}

/// Returns whether `time` is too far before `modified` to stand for it, in a file of `parts` parts.
fn is_too_old(time: SystemTime, modified: SystemTime, parts: u32) -> bool {
    modified.duration_since(time).is_ok_and(|it| it > TIME_ERROR_MAX + TIME_ERROR_PER_PART * parts)
}
