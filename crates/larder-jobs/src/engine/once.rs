// SPDX-License-Identifier: Apache-2.0
//! Starts one job for many callers that ask at the same time, on any nodes.
//!
//! As with a schedule, the nodes' starts are staggered, so the others usually learn of the first
//! job in time. If several have started all the same, each but the earliest is stopped.

use std::time::Duration;

use larder_core::Result;
use larder_protocol::wire::job::{Job, JobOptions, JobReport, JobState};

use crate::engine::{jobs::Jobs, start::JobSpec};

/// The delay between consecutive nodes. The last of a hundred starts after 25 seconds.
const STAGGER: Duration = Duration::from_millis(250);
/// How long a job takes to reach all nodes, even if a push is lost.
const GOSSIP_TIME: Duration = Duration::from_secs(4);

impl Jobs {
    /// Starts a job, unless the same one is running or has begun within `interval`.
    ///
    /// Fails like [`Jobs::start`].
    pub async fn start_once(&self, uid: u32, spec: JobSpec, interval: Duration) -> Result<()> {
        let scheduler = &self.0;
        let clock = scheduler.clock();
        let is_recent =
            |it: &JobReport| !it.state.has_ended() || clock.now().since(it.job.began) < interval;
        let rank = scheduler.live_peers().iter().map(|it| u32::from(*it < scheduler.id)).sum();
        clock.sleep(STAGGER.saturating_mul(rank)).await;
        let own = {
            let _only_starter = scheduler.starting_once.lock().await;
            if self.reports_of(&spec).iter().any(is_recent) {
                return Ok(());
            }
            self.start_for(uid, spec.clone(), None).await?.job
        };
        clock.sleep(GOSSIP_TIME).await;
        let is_earlier = |it: &Job| (it.began, &it.id) < (own.began, &own.id);
        let is_redundant =
            self.reports_of(&spec).iter().any(|it| !it.state.has_ended() && is_earlier(&it.job));
        if is_redundant && !self.report(&own.id)?.state.has_ended() {
            self.set_state(&own.id, JobState::Stopped).await?;
        }
        Ok(())
    }

    /// Returns the jobs of `spec` whose work this node benefits from.
    pub(super) fn reports_of(&self, spec: &JobSpec) -> Vec<JobReport> {
        let mut reports = self.reports();
        reports.retain(|JobReport { job, .. }| {
            job.work == spec.work
                && JobOptions { revision: None, ..job.options.clone() } == spec.options
                && (!job.is_local || job.node == self.0.id)
        });
        reports
    }
}
