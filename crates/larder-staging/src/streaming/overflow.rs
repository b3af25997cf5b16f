// SPDX-License-Identifier: Apache-2.0
//! Lets a file that is written in order outgrow the staging disk.
//!
//! A write that finds the disk full *drops* the parts that the store has: they become holes in the
//! staged file. From then on, only the running upload can save the draft. Whatever needs a dropped
//! byte fails with the error that the write would have had.
//!
//! Such a file is unlinked before its first hole, so no later process takes the holes for data.

use std::{io, sync::Arc, time::Duration};

use larder_client::Caller;
use larder_core::{Error, Result};
use rustix::fs::{FallocateFlags, StatVfs, fallocate};
use tokio::sync::Semaphore;

use crate::{
    change_set::{ChangeSet, add_range},
    draft::{DataSource, Draft, DraftState, StoredFile},
    staging::{StagedFile, Staging},
};

/// The free space that writes leave until the store has an upload's first part.
const FREE_BYTES_MIN: u64 = 8 << 20;
/// How often a write checks whether the store has received another part.
const ROOM_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The reads of such a file that may wait for the store, between its save and its last close.
const WAITING_READS_MAX: usize = 16;
const PUNCH: FallocateFlags = FallocateFlags::PUNCH_HOLE.union(FallocateFlags::KEEP_SIZE);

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

    /// Makes a saved draft with dropped parts read its stored version. Returns whether it did.
    pub(crate) fn leave_dropped_file(&self, caller: &Caller) -> Result<bool> {
        let mut state = self.lock();
        let is_due = state.has_dropped_parts() && state.bytes.are_saved();
        let Some(stored) = state.target.stored().filter(|_| is_due) else { return Ok(false) };
        let handle = self.staging.filesystem.reopen(caller, &state.path, stored.clone())?;
        let read_permits = Arc::new(Semaphore::new(WAITING_READS_MAX));
        state.source = DataSource::Stored(Arc::new(StoredFile { handle, read_permits }));
        state.recorded = None;
        Ok(true)
    }
}

impl DraftState {
    /// Returns whether a write should wait, because it may fill the disk before the upload has
    /// written its journal entry there.
    pub(crate) fn awaits_first_part(&mut self, staging: &Staging) -> bool {
        let is_full = |space: StatVfs| space.f_bavail * space.f_frsize < FREE_BYTES_MIN;
        self.streaming.needs_room = self.streaming.running_parts().is_some_and(|parts| {
            let has_sent = parts.table.lock().sent().next().is_some();
            !has_sent && staging.space().is_ok_and(is_full) && parts.keep_sending()
        });
        self.streaming.needs_room
    }

    /// Drops the sent parts if `error` says that the disk is full. Returns whether the failed write
    /// should be repeated, because there is more room now or soon will be.
    pub(crate) fn make_room(&mut self, staged: &StagedFile, error: &Error) -> bool {
        let Some(parts) = self.streaming.running_parts() else { return false };
        let punch = |start, length| fallocate(&staged.file, PUNCH, start, length).is_ok();
        if !is_disk_full(error) || staged.is_backing() || !punch(self.stat.length, 1) {
            return false;
        }
        // The failed write has been recorded, and a merge would take it for done.
        self.edits.unsaved = ChangeSet::unmergeable();
        // Ask in this order, so that a part that arrives in between is not missed.
        let is_sending = parts.keep_sending();
        let mut sent = Vec::from_iter(parts.table.lock().sent());
        sent.retain(|part| staged.check_not_dropped(part).is_ok());
        if sent.is_empty() {
            self.streaming.needs_room = is_sending;
            return is_sending;
        }
        if !staged.has_dropped_parts() {
            let path = &self.path;
            tracing::warn!(%path, "the state disk is full; dropping the uploaded parts of a file");
            staged.remove();
        }
        sent.into_iter().all(|part| {
            add_range(&mut staged.dropped.lock(), part.clone());
            punch(part.start, part.end - part.start)
        })
    }

    pub(crate) fn has_dropped_parts(&self) -> bool {
        matches!(&self.source, DataSource::Staged(staged) if staged.has_dropped_parts())
    }
}

fn is_disk_full(error: &Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|it| it.downcast_ref::<io::Error>());
    let kind = cause.map(io::Error::kind);
    matches!(kind, Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
}
