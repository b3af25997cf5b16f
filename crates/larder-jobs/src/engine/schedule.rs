// SPDX-License-Identifier: Apache-2.0
//! Recurring jobs.
//!
//! Any number of nodes may have the same schedule. A node starts a job once the last run it knows
//! of has finished and is old enough. The nodes' start times are staggered, so one node starts the
//! job and the others learn of it through gossip. If the gossip arrives too late, two jobs do the
//! same work, which only costs extra listings.

use std::time::Duration;

use larder_core::Result;
use xxhash_rust::xxh3::xxh3_64;

use crate::engine::{jobs::Jobs, start::JobSpec};

/// How often to check whether a job is due.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Delay between the start times of consecutive nodes, so that only one node starts a scheduled
/// job.
const STAGGER: Duration = Duration::from_secs(1);
/// How long a starting node waits to learn of its peers' jobs.
const STARTUP_DELAY: Duration = Duration::from_secs(6);
/// Maximum delay before retrying a job that failed to start.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);

/// A job and the interval at which it runs.
#[derive(Debug, Clone)]
pub struct Schedule {
    /// The job to run.
    pub spec: JobSpec,
    /// The interval between starts. A run that takes longer delays the next one.
    pub every: Duration,
}

impl Jobs {
    /// Runs a schedule forever, starting its jobs as user `uid`.
    pub async fn run_schedule(self, uid: u32, schedule: Schedule) {
        let clock = self.0.clock();
        if self.0.peers.get().is_some() {
            clock.sleep(STARTUP_DELAY).await;
        }
        let key = format!("{schedule:?}");
        loop {
            if let Err(error) = self.start_next(uid, &schedule, &key).await {
                tracing::error!(%error, "failed to start scheduled job");
                self.0.registry.schedules.start_failed(
                    &key,
                    &schedule.spec.work,
                    &error,
                    clock.now(),
                );
                clock.sleep(schedule.every.min(RETRY_DELAY_MAX)).await;
            }
            clock.tick(POLL_INTERVAL).await;
        }
    }

    /// Starts the schedule's next job. If that fails, the failure is recorded under `key`.
    async fn start_next(&self, uid: u32, schedule: &Schedule, key: &str) -> Result<()> {
        let scheduler = &self.0;
        let Schedule { spec, every } = schedule;
        scheduler.discover(&spec.work).await?;
        let (places, is_alone) = scheduler.resolve_mounts(&spec.work, &spec.options)?;
        let all = (&spec.work, &spec.options, places, is_alone.then_some(scheduler.id));
        let name = format!("{:016x}", xxh3_64(&serde_json::to_vec(&all).expect("plain values")));
        scheduler.registry.schedules.register(&name);
        let is_due = || {
            let (began, have_ended) = scheduler.registry.last_run(&name);
            have_ended && began.is_none_or(|began| scheduler.clock().now().since(began) >= *every)
        };
        if !is_due() {
            scheduler.registry.schedules.started(key);
            return Ok(());
        }
        let last = scheduler.registry.last_run(&name);
        let before = scheduler
            .live_peers()
            .iter()
            .map(|it| u32::from(!is_alone && *it < scheduler.id))
            .sum();
        scheduler.clock().sleep(STAGGER.saturating_mul(before)).await;
        if scheduler.registry.last_run(&name) != last {
            return Ok(());
        }
        let id = self.start_for(uid, spec.clone(), Some(name)).await?.job.id;
        scheduler.registry.schedules.started(key);
        scheduler.wait_until_ended(&id).await;
        let report = self.report(&id)?;
        if let Err(error) = scheduler.evict_dead_files(&report.job).await {
            tracing::warn!(id, %error, "failed to evict the files that a table no longer has");
        }
        let why = report.why.as_ref().or(report.counters.errors.first()).map(|it| it.why.as_str());
        let is_empty = report.files_found + report.counters.excluded_files == 0;
        if let Some(why) = why.or(is_empty.then_some("the source is empty")) {
            tracing::warn!(
                id,
                why,
                "scheduled job did not complete all its work; see `larder jobs`"
            );
        }
        Ok(())
    }
}
