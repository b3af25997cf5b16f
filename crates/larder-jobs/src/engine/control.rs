// SPDX-License-Identifier: Apache-2.0
//! Pauses, resumes and stops jobs. A change is acknowledged only once it is on disk, and is refused
//! if it comes too late to have an effect. A pause or a stop must be confirmed by every member,
//! until the expiry of the job's leases proves that the silent members have stopped too.

use std::time::Duration;

use larder_core::{Error, Result};
use larder_protocol::wire::job::{Job, JobReport, JobState};
use larder_replication::{Confirmation, describe_unconfirmed};

use crate::{
    engine::{jobs::Jobs, scheduler::Scheduler},
    kinds,
    state::{lease::GRANT_DURATION, tracked::TrackedJob},
};

/// How long a stop waits for the answers to a node's requests, and then for the job's end.
const STOP_WAIT_MAX: Duration = GRANT_DURATION.saturating_add(Duration::from_secs(10));
/// For how long, and how often, a change is sent again before nodes are named as unconfirmed.
const CONFIRM_PATIENCE: Duration = Duration::from_secs(4);
const CONFIRM_RETRY_DELAY: Duration = Duration::from_millis(500);
/// How often a stop checks whether this node is idle.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Jobs {
    /// Pauses, resumes or stops a job. Once a stop has succeeded, the job changes nothing more.
    ///
    /// # Errors
    /// `Invalid` if the job is done, is publishing its result, or has stopped and is being paused.
    /// `Unavailable` if a node has not confirmed the change, which is then in effect on the others
    /// and can be repeated. Otherwise see [`Jobs::report`].
    pub async fn set_state(&self, id: &str, state: JobState) -> Result<JobReport> {
        let scheduler = &self.0;
        let job = self.report(id)?.job;
        let id = job.id.as_str();
        let change = |tracked: &mut TrackedJob| {
            let is_repeated = tracked.is_over() && tracked.last_change.target() == state;
            if !is_repeated {
                check_change(tracked, state)?;
                scheduler.set_state(tracked, state, None);
            }
            Ok::<_, Error>(())
        };
        scheduler.registry.update(id, change).transpose()?;
        match state {
            JobState::Running => scheduler.handle(id).persist().await.map_err(|error| {
                let message =
                    format!("job {id} is resumed, but a restart would undo that: {error}");
                Error::unavailable(message)
            })?,
            _ => scheduler.confirm_change(&job, state).await?,
        }
        self.report(id)
    }
}

impl Scheduler {
    /// Waits until a pause or a stop is in effect on every node that can run the job.
    async fn confirm_change(&self, job: &Job, state: JobState) -> Result<()> {
        let id = &job.id;
        let verb = if state == JobState::Paused { "paused" } else { "stopped" };
        let mut confirmation = self.confirm_patiently(job).await;
        if state == JobState::Stopped && self.is_fenced(job) {
            return self.handle(id).persist().await;
        }
        if kinds::of(&job.work).properties().has_commit {
            // The job's node may have passed its commit point before it received the change.
            self.registry.with_job(id, check_uncommitted).transpose()?;
        }
        confirmation.peers.retain(|(peer, _)| !job.is_local || peer.id == job.node.to_string());
        let unconfirmed = confirmation.unconfirmed();
        if !unconfirmed.is_empty() {
            let nodes = describe_unconfirmed(&unconfirmed);
            return Err(Error::unavailable(format!(
                "job {id} is being {verb}, but may still be at work: {nodes}"
            )));
        }
        let ended = self.wait_until(id, |tracked| tracked.last_change.ending.is_none());
        self.clock().timeout(STOP_WAIT_MAX, ended).await;
        let outcome = |tracked: &TrackedJob| match (&tracked.last_change, &tracked.waiting) {
            (last, why) if last.ending.is_some() => Err(Error::unavailable(format!(
                "job {id} has not ended yet: {}",
                why.as_deref().unwrap_or("try again")
            ))),
            (last, _) if last.state < state => Err(Error::unavailable(format!(
                "job {id} was resumed while it was being {verb}; try again"
            ))),
            _ => Ok(()),
        };
        self.registry.with_job(id, outcome).transpose()?;
        self.handle(id).persist().await
    }

    /// Asks again for a while, because a busy node can seem unreachable for a moment.
    async fn confirm_patiently(&self, job: &Job) -> Confirmation {
        let deadline = self.clock().elapsed() + CONFIRM_PATIENCE;
        loop {
            let confirmation = self.confirm(&job.id).await;
            let is_settled = confirmation.unconfirmed().is_empty() || self.is_fenced(job);
            if is_settled || self.clock().elapsed() >= deadline {
                return confirmation;
            }
            self.clock().sleep(CONFIRM_RETRY_DELAY).await;
        }
    }

    /// Returns whether a job with fixed voters has stopped. None of its leases is live then.
    fn is_fenced(&self, job: &Job) -> bool {
        let is_fenced = |it: &TrackedJob| {
            !it.job.voters.is_empty() && it.last_change.state == JobState::Stopped
        };
        self.registry.with_job(&job.id, is_fenced) == Some(true)
    }

    /// Waits until this node has nothing in flight for a job, if the job is over.
    pub(crate) async fn wait_until_idle(&self, id: &str) -> Result<()> {
        let me = self.process();
        let deadline = self.clock().elapsed() + STOP_WAIT_MAX;
        let is_busy = |it: &mut TrackedJob| it.is_over() && !it.answer_poll(&me, None).is_idle;
        while self.registry.with_job_mut(id, is_busy) == Some(true) {
            if self.clock().elapsed() >= deadline {
                return Err(Error::unavailable(
                    "the store has not answered its last requests, so repeat this command",
                ));
            }
            self.clock().sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

fn check_change(tracked: &TrackedJob, wanted: JobState) -> Result<()> {
    let id = &tracked.job.id;
    let state = tracked.last_change.target();
    match (state, wanted) {
        (JobState::Done, JobState::Running) => {
            Err(Error::invalid(format!("job {id} is already done")))
        }
        (_, JobState::Running) => Ok(()),
        _ if state.has_ended() => Err(Error::invalid(format!("job {id} has already ended"))),
        _ => check_uncommitted(tracked),
    }
}

fn check_uncommitted(tracked: &TrackedJob) -> Result<()> {
    if tracked.committed_range().is_none() {
        return Ok(());
    }
    let id = &tracked.job.id;
    Err(Error::invalid(format!(
        "too late: job {id} is already publishing its result; see `larder jobs {id} --follow`"
    )))
}
