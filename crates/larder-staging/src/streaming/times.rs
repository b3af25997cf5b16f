// SPDX-License-Identifier: Apache-2.0
//! Decides the modification time of a file that is uploaded while it is written.
//!
//! A store fixes an object's metadata when its upload begins, so the completed file has that time.
//! Only a copy of the whole object can store the time of the last write. That is worth its cost if
//! the program wrote much more slowly than a store copies. After a fast writer, the copy would take
//! as long as the writing did, and correct only a few seconds.

use std::time::{Duration, SystemTime};

use super::{
    layout::PART_SIZE,
    state::{LastWrite, StreamedUpload},
};
use crate::{
    draft::{Draft, DraftState},
    upload_target::TargetEvent,
};

/// The parts that a file has when its upload begins.
const PARTS_AT_START: u64 = 2;
/// A time that is at most this much before the last write stands for it, plus
/// [`TOLERANCE_PER_PART`] for each further part. That is a rate of 32 MiB a second.
const TOLERANCE: Duration = Duration::from_secs(2);
const TOLERANCE_PER_PART: Duration = Duration::from_millis(500);

/// A change of the time that [`Draft::restore_write_time`] has made.
#[derive(Debug, Clone, Copy)]
pub struct RestoredTime {
    uploaded: SystemTime,
    /// The draft's count of metadata changes, with this one.
    changes: u64,
}

impl Draft {
    /// Returns whether [`Draft::restore_write_time`] may have something to do.
    pub fn has_upload_time(&self) -> bool {
        self.lock().last_write.is_some()
    }

    /// Gives a saved file the time of its last write back, as a change that is yet to be saved.
    pub fn restore_write_time(&self) -> Option<RestoredTime> {
        let mut state = self.lock();
        let LastWrite { written, uploaded } = state.last_write.take()?;
        if !state.is_saved() || !state.phase.is_linked() || state.stat.modified != uploaded {
            return None;
        }
        state.stat.modified = written;
        state.metadata.made += 1;
        Some(RestoredTime { uploaded, changes: state.metadata.made })
    }

    /// Takes a restored time back because the store can't copy the file, unless a program has
    /// changed the file since.
    pub fn keep_upload_time(&self, restored: RestoredTime) {
        let mut state = self.lock();
        if state.metadata.made == restored.changes && state.bytes.are_saved() {
            state.stat.modified = restored.uploaded;
            state.metadata.saved = state.metadata.made;
            state.target.apply(TargetEvent::Withdrawn);
        }
    }
}

impl DraftState {
    /// Gives the file the time of the upload that is about to be completed.
    pub(super) fn take_upload_time(&mut self, uploaded: SystemTime) {
        let written = self.stat.modified;
        self.last_write = (!self.may_show(uploaded)).then_some(LastWrite { written, uploaded });
        self.stat.modified = uploaded;
    }

    /// Sets the time of a closed file to that of its running upload in parts, which the stored
    /// object will have. Otherwise the time would change when the queue completes that upload.
    pub(crate) fn take_time_of_parts(&mut self) {
        if let Some(StreamedUpload { time, .. }) = self.streaming.upload
            && self.may_show(time)
        {
            self.stat.modified = time;
        }
    }

    /// Returns whether `time` is close enough to the last write to stand for it.
    fn may_show(&self, time: SystemTime) -> bool {
        let parts = (self.stat.length / PART_SIZE).saturating_sub(PARTS_AT_START);
        let tolerance = TOLERANCE + TOLERANCE_PER_PART * u32::try_from(parts).unwrap_or(u32::MAX);
        self.stat.modified.duration_since(time).unwrap_or_default() <= tolerance
    }
}
