// SPDX-License-Identifier: Apache-2.0
//! Tracks the upload progress of a draft: since when it has been unsaved, and what blocks its
//! upload. A barrier follows that progress for a draft that is not queued.

use std::time::{Duration, SystemTime};

use larder_core::{Error, Result, TransferProgress, UnixMillis};

use larder_client::waiting::{WaitingFile, WaitingState};

use crate::draft::{Draft, DraftState};

/// How often a barrier checks a draft outside the upload queue.
const BARRIER_POLL: Duration = Duration::from_millis(20);
/// How long a barrier waits for such a draft while nothing of it is being sent.
const BARRIER_STALL_MAX: Duration = Duration::from_secs(600);
/// How long it waits for the kernel to release the draft's last writer, after a failed `close`.
const RELEASE_WAIT_MAX: Duration = Duration::from_secs(1);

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
    /// Whether a barrier waits for another attempt.
    retry: RetryDemand,
}

/// The attempt that a barrier has asked for, to save a draft outside the upload queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RetryDemand {
    None,
    Demanded,
    Running,
}

impl UploadProgress {
    pub(crate) fn since(since: SystemTime) -> Self {
        Self {
            since,
            upload_length: None,
            transfer: TransferProgress::default(),
            last_error: None,
            next_attempt: Some(UnixMillis(0)),
            retry: RetryDemand::None,
        }
    }

    /// Whether the last upload failed.
    pub(crate) fn is_refused(&self) -> bool {
        self.last_error.is_some()
    }
}

impl Draft {
    /// Records a failed upload that will be retried after `wait`.
    pub(crate) fn record_failure(&self, error: &Error, wait: Duration) {
        self.record_error(error, Some(UnixMillis::from_system_time(self.staging.now() + wait)));
    }

    /// Records a failed upload that is not retried until the file changes.
    pub(crate) fn record_permanent_failure(&self, error: &Error) {
        self.record_error(error, None);
    }

    fn record_error(&self, error: &Error, next_attempt: Option<UnixMillis>) {
        let mut state = self.lock();
        state.progress.last_error = Some(error.to_string());
        state.progress.next_attempt = next_attempt;
        if state.is_stranded() {
            self.staging.announce_stranded();
        }
    }

    /// Waits until the store has a draft that was closed or synced, and is not queued. If its
    /// upload has failed before, it is tried again at once.
    ///
    /// Fails with `Unavailable` if that attempt fails too, or a writer keeps it from being made.
    pub(crate) async fn wait_until_saved(&self) -> Result<()> {
        let clock = self.staging.filesystem.clock();
        let mut has_demanded = false;
        let mut last_sending = clock.elapsed();
        loop {
            {
                let mut state = self.lock();
                if !state.is_overdue_or_closed() {
                    return Ok(());
                }
                if state.progress.upload_length.is_some() {
                    last_sending = clock.elapsed();
                }
                let is_idle = state.progress.retry == RetryDemand::None;
                let has_failed = has_demanded && is_idle && state.progress.is_refused();
                let is_stalled = last_sending + BARRIER_STALL_MAX < clock.elapsed();
                let is_held =
                    state.writers > 0 && last_sending + RELEASE_WAIT_MAX < clock.elapsed();
                if has_failed || is_stalled || is_held {
                    return Err(state.not_saved());
                }
                if is_idle {
                    state.progress.retry = RetryDemand::Demanded;
                    self.upload_advanced.notify_waiters();
                }
            }
            has_demanded = true;
            clock.sleep(BARRIER_POLL).await;
        }
    }

    /// Waits, after a failed attempt, until a barrier asks for another.
    pub(crate) async fn wait_for_retry_demand(&self) {
        loop {
            let woken = self.upload_advanced.notified();
            {
                let mut state = self.lock();
                match state.progress.retry {
                    RetryDemand::Demanded => {
                        state.progress.retry = RetryDemand::Running;
                        return;
                    }
                    RetryDemand::Running => state.progress.retry = RetryDemand::None,
                    RetryDemand::None => {}
                }
            }
            woken.await;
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
    /// Returns whether the draft should be in the store by now, and no upload queue has it.
    pub(crate) fn is_overdue_or_closed(&self) -> bool {
        !self.is_saved() && !self.is_queued() && (self.writers == 0 || self.target.is_late())
    }

    /// Returns whether that is so because an upload has failed, or was cut off by a restart.
    pub(crate) fn is_stranded(&self) -> bool {
        self.is_overdue_or_closed() && (self.target.is_late() || self.progress.is_refused())
    }

    fn not_saved(&self) -> Error {
        let cause = self.progress.last_error.as_deref().unwrap_or("its upload has not begun");
        Error::unavailable(format!(
            "{} has not reached the store: {cause}; `larder status --verbose` has the remedy",
            self.path
        ))
    }

    /// Returns the number of bytes that the upload in progress has sent.
    fn sent_bytes(&self) -> Option<u64> {
        let length = self.progress.upload_length?;
        let read = if self.sending.is_empty() { length } else { self.sending.start };
        Some(read.saturating_sub(self.progress.transfer.buffered_bytes()))
    }
}
