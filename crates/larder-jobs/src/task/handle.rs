// SPDX-License-Identifier: Apache-2.0
//! Gives running work access to the state of its own job, and to nothing else of the scheduler.

use std::{sync::Arc, time::Duration};

use larder_core::{Clock, Result, fence};
use larder_protocol::wire::job::JobState;

use crate::{
    state::{registry::JobRegistry, store::JobStore},
    task::window::TimeWindow,
};

/// How often a waiting job checks whether it may continue.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Access to one job's state. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct JobHandle {
    pub(crate) id: String,
    pub(crate) registry: Arc<JobRegistry>,
    pub(crate) store: Arc<JobStore>,
    pub(crate) clock: Clock,
}

impl JobHandle {
    /// Returns the job's run state, or `None` if the job is no longer known.
    pub(crate) fn state(&self) -> Option<JobState> {
        self.registry.with_job(&self.id, |tracked| tracked.last_change.target())
    }

    /// Returns whether the current time is within the job's time window.
    pub(crate) fn is_in_window(&self, window: Option<TimeWindow>) -> bool {
        window.is_none_or(|window| window.is_open(self.clock.now()))
    }

    /// Waits until the job is running and within its time window. If the job finishes instead, the
    /// waiting task is dropped, or returns to be refused by its fence.
    pub(crate) async fn wait_until_running(&self, window: Option<TimeWindow>) {
        let may_run = || self.state() == Some(JobState::Running) && self.is_in_window(window);
        while !may_run() && fence::check().is_ok() {
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Writes the job's state to disk now, rather than with the next periodic flush.
    pub(crate) async fn persist(&self) -> Result<()> {
        self.store.write_changed(&self.registry).await
    }

    /// Appends lines to the job's per-file report. After a failure the job goes on, but a reader of
    /// the report gets an error at its end.
    pub(crate) async fn append_report(&self, lines: Vec<u8>) {
        if lines.is_empty() {
            return;
        }
        let id = self.id.clone();
        if let Err(error) = self.store.unblock(move |store| store.append_report(&id, &lines)).await
        {
            tracing::warn!(id = self.id, %error, "failed to write per-file job report");
            let failure = Some(error.to_string());
            self.registry.with_job_mut(&self.id, |tracked| tracked.report_failure = failure);
        }
    }
}
