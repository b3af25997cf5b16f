// SPDX-License-Identifier: Apache-2.0
//! Tracks the upload progress of a draft: since when it has been unsaved, and what blocks its
//! upload.

use std::time::{Duration, SystemTime};

use larder_core::{Error, TransferProgress, UnixMillis};

use larder_client::waiting::{WaitingFile, WaitingState};

use crate::draft::{Draft, DraftState};

/// The upload state of a draft, for status reports.
#[derive(Debug)]
pub(crate) struct UploadProgress {
    /// The time of the oldest unsaved change.
    pub(crate) since: SystemTime,
    /// The length of the upload in progress.
    pub(crate) upload_length: Option<u64>,
    /// Tells how much of the upload in progress is still in memory.
    pub(crate) transfer: TransferProgress,
    /// The error of the last attempt, if it failed.
    last_error: Option<String>,
    /// The time of the next attempt; `None` if there is no retry until the file changes.
    next_attempt: Option<UnixMillis>,
}

impl UploadProgress {
    pub(crate) fn since(since: SystemTime) -> Self {
        Self {
            since,
            upload_length: None,
            transfer: TransferProgress::default(),
            last_error: None,
            next_attempt: Some(UnixMillis(0)),
        }
    }

    /// Whether the last upload failed.
    pub(crate) fn is_refused(&self) -> bool {
        self.last_error.is_some()
    }
}

impl Draft {
    /// Records a failed upload that is retried after `wait`, or else when the file changes.
    pub(crate) fn record_failure(&self, error: &Error, wait: Option<Duration>) {
        let now = self.staging.now();
        let mut state = self.lock();
        state.progress.last_error = Some(error.to_string());
        state.progress.next_attempt = wait.map(|it| UnixMillis::from_system_time(now + it));
        if state.is_stranded() {
            self.staging.announce_stranded();
        }
    }

    /// Resets the progress if the upcoming change is the first unsaved one.
    pub(crate) fn record_change(&self, state: &mut DraftState) {
        if state.is_saved() {
            state.progress = UploadProgress::since(self.staging.now());
        }
    }

    /// Returns the draft's entry for the status report, or `None` if it is saved.
    pub(crate) fn waiting(&self) -> Option<WaitingFile> {
        let now = UnixMillis::from_system_time(self.staging.now());
        let state = self.lock();
        if state.is_saved() {
            return None;
        }
        let progress = &state.progress;
        let next_try =
            progress.next_attempt.filter(|next| *next > now && progress.upload_length.is_none());
        let waits_for = match next_try {
            _ if progress.upload_length.is_some() => WaitingState::Sending,
            Some(_) => WaitingState::Refused,
            None if state.writers > 0 => WaitingState::Open,
            None if progress.next_attempt.is_none() => WaitingState::Refused,
            None => WaitingState::Queued,
        };
        let bytes = if state.bytes.are_saved() { 0 } else { state.stat.length };
        Some(WaitingFile {
            path: Some(state.path.to_string()),
            sent_bytes: state.sent_bytes(),
            why: progress.last_error.clone(),
            next_try,
            ..WaitingFile::new(bytes, Some(progress.since), waits_for)
        })
    }
}

impl DraftState {
    /// Returns the number of bytes that the upload in progress has sent.
    fn sent_bytes(&self) -> Option<u64> {
        let length = self.progress.upload_length?;
        let read = if self.sending.is_empty() { length } else { self.sending.start };
        Some(read.saturating_sub(self.progress.transfer.buffered_bytes()))
    }
}
