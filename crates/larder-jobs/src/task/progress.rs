// SPDX-License-Identifier: Apache-2.0
//! The progress of a job that runs as one operation on one node. The progress is recorded as a
//! single range, so that it is persisted, gossiped and reported as for any other job.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use larder_core::{Error, Result, UnixMillis};
use larder_protocol::{
    member::WorkerId,
    wire::job::{JobState, KeyRange},
};
use parking_lot::Mutex;

use crate::{
    state::{range_table::range_id, store::JobStore, tracked::TrackedJob},
    task::handle::JobHandle,
};

/// How often a paused operation checks whether it may continue.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Lets an operation report its progress and notice that its job was stopped.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) job: JobHandle,
    range: Mutex<KeyRange>,
    /// Whether the operation was told to stop. Stays set even if the job is resumed meanwhile.
    is_cancelled: AtomicBool,
}

impl Progress {
    /// Creates zeroed progress for an attempt on `node`. If the previous attempt had committed, its
    /// progress is restored instead.
    pub(crate) fn new(job: JobHandle, node: WorkerId) -> Self {
        let committed = job.registry.with_job(&job.id, |it| it.committed_range().cloned());
        let range = committed.flatten().unwrap_or_else(|| empty_range(Some(node)));
        Self { job, range: Mutex::new(range), is_cancelled: AtomicBool::new(false) }
    }

    /// Changes the progress. The change becomes visible with the next [`Progress::publish`].
    pub(crate) fn update(&self, change: impl FnOnce(&mut KeyRange)) {
        change(&mut self.range.lock());
    }

    /// Makes the progress visible to reports and peers.
    pub(crate) fn publish(&self) {
        let range = self.range.lock().clone();
        self.job.registry.update(&self.job.id, |tracked| publish(tracked, range));
    }

    /// Passes the point after which the job can't be paused or stopped, and records the progress
    /// on disk. Waits and fails like [`Progress::checkpoint`]. `began` identifies the attempt.
    pub(crate) async fn commit(&self, began: UnixMillis) -> Result<()> {
        loop {
            self.checkpoint().await?;
            let range = self.range.lock().clone();
            // Pause and stop requests take the same lock, so either the commit or the request wins,
            // never both.
            let commit = |tracked: &mut TrackedJob| {
                (tracked.last_change.state == JobState::Running)
                    .then(|| publish(tracked, KeyRange { attempt_began: Some(began), ..range }))
            };
            if self.job.registry.update(&self.job.id, commit).flatten().is_some() {
                self.update(|range| range.attempt_began = Some(began));
                return self.job.persist().await;
            }
        }
    }

    /// Returns when the last attempt started, if it called [`Progress::commit`].
    pub(crate) fn last_attempt(&self) -> Option<UnixMillis> {
        self.range.lock().attempt_began
    }

    /// Records on disk that a new attempt starts, and drops the earlier per-file report.
    pub(crate) async fn begin_attempt(&self) -> Result<()> {
        let id = self.job.id.clone();
        let clear = move |store: &JobStore| {
            store.remove_report(&id);
            Ok(())
        };
        self.job.store.unblock(clear).await?;
        self.update(|range| *range = empty_range(range.by));
        self.publish();
        self.job.persist().await
    }

    /// Waits while the job is paused, then fails like [`Progress::check_stopped`].
    pub(crate) async fn checkpoint(&self) -> Result<()> {
        while self.job.state() == Some(JobState::Paused) {
            self.job.clock.sleep(POLL_INTERVAL).await;
        }
        self.check_stopped()
    }

    /// Waits until the job has ended, then returns the error from [`Progress::check_stopped`].
    pub(crate) async fn stopped(&self) -> Error {
        loop {
            match self.check_stopped() {
                Ok(()) => self.job.clock.sleep(POLL_INTERVAL).await,
                Err(error) => return error,
            }
        }
    }

    /// Fails if the job has ended. The operation must then clean up and return the error.
    pub(crate) fn check_stopped(&self) -> Result<()> {
        if self.job.state().is_none_or(JobState::has_ended) {
            self.is_cancelled.store(true, Ordering::Relaxed);
        }
        match self.is_cancelled() {
            true => Err(Error::unavailable("the job was stopped")),
            false => Ok(()),
        }
    }

    /// Returns whether [`Progress::check_stopped`] has failed.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed)
    }
}

/// Returns a range that covers no keys, which shows that the totals are not known yet.
fn empty_range(by: Option<WorkerId>) -> KeyRange {
    KeyRange { by, end: Some(String::new()), ..KeyRange::default() }
}

fn publish(tracked: &mut TrackedJob, range: KeyRange) {
    let turn = tracked.table.get(&range_id(&range)).map_or(0, |known| known.turn) + 1;
    tracked.publish(KeyRange { turn, ..range });
}
