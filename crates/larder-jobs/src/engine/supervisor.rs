// SPDX-License-Identifier: Apache-2.0
//! The background tasks of the scheduler. One task per active job opens its work and runs it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use larder_core::{Error, Result, TaskKind};
use larder_protocol::wire::job::{Job, JobError, JobKind};
use tokio::task::JoinSet;

use crate::{
    engine::{jobs::Jobs, lease::JobLease, run::JobRunner, scheduler::Scheduler},
    kinds::{
        self,
        kind::{Operation, Work},
    },
    safety::own_directories::hide_internal_directories,
    state::tracked::TrackedJob,
    task::{context::JobContext, progress::Progress},
};

/// Interval between writes of changed job state to disk.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between progress updates for a job that is a single operation.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// How often the node of another node's job is checked for having left.
const ORPHAN_INTERVAL: Duration = Duration::from_secs(1);

impl Jobs {
    /// Spawns the tasks that run, persist and push jobs. They stop when the returned set is
    /// dropped.
    pub fn spawn(&self) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        tasks.spawn(self.clone().run());
        tasks.spawn(self.clone().flush_periodically());
        tasks.spawn(self.clone().push_changes());
        let scheduler = Arc::clone(&self.0);
        tasks.spawn(async move { scheduler.pins.run(|| scheduler.live_peers()).await });
        tasks.spawn(self.clone().reload_pins());
        tasks
    }

    async fn run(self) {
        let scheduler = &self.0;
        scheduler.catch_up().await;
        let mut running = BTreeSet::new();
        let mut tasks = JoinSet::new();
        let mut changes = scheduler.registry.changes();
        loop {
            changes.borrow_and_update();
            for id in scheduler.registry.active_ids() {
                if running.insert(id.clone()) {
                    let scheduler = Arc::clone(scheduler);
                    tasks.spawn(TaskKind::Job.track(async move {
                        scheduler.run_job(&id).await;
                        id
                    }));
                }
            }
            tokio::select! {
                _ = changes.changed() => {}
                Some(ended) = tasks.join_next() => match ended {
                    Ok(id) => drop(running.remove(&id)),
                    Err(error) => tracing::error!(
                        %error,
                        "job task failed; the job will resume after the next restart"
                    ),
                },
            }
        }
    }

    async fn flush_periodically(self) {
        loop {
            self.0.clock().tick(FLUSH_INTERVAL).await;
            self.0.registry.sample_progress(self.0.clock().elapsed());
            self.0.flush().await;
        }
    }
}

impl Scheduler {
    async fn run_job(self: Arc<Self>, id: &str) {
        let Some(job) = self.registry.with_job(id, |tracked| tracked.job.clone()) else { return };
        if !self.can_run(&job) {
            tokio::select! {
                () = self.wait_until(id, TrackedJob::is_over) => {}
                why = self.wait_until_orphaned(&job) => self.end(id, Some(why)),
            }
        } else if self.wait_for_file_list(&job).await {
            self.registry.update(id, |tracked| tracked.leases.is_running = true);
            if let Err(error) = self.open_and_run(job.clone()).await {
                self.end(id, Some(JobError::new("", &error)));
            }
            self.registry.update(id, |tracked| tracked.leases.is_running = false);
        }
        self.end_when_fenced(&job).await;
    }

    /// Returns once the only node that can run a job is no longer a member.
    async fn wait_until_orphaned(&self, job: &Job) -> JobError {
        let is_bound = job.is_local && job.work != JobKind::Leave;
        let has_left = || self.peers.get().is_some_and(|peers| peers.has_left(job.node));
        while !is_bound || !has_left() || self.live_peers().contains(&job.node) {
            self.clock().tick(ORPHAN_INTERVAL).await;
        }
        let error = Error::unavailable(format!(
            "only node {} can run this job, and it has left the cluster; start a new job",
            job.node
        ));
        JobError::new("", &error)
    }

    async fn open_and_run(self: &Arc<Self>, job: Job) -> Result<()> {
        self.check_mounts(&job)?;
        let context = JobContext { file_list: self.file_list(&job).await?, ..self.context(&job) };
        match kinds::of(&job.work).open(&context)? {
            Work::PerFile(work) => {
                hide_internal_directories(work.locations(), &context).await?;
                let scheduler = Arc::clone(self);
                let handle = self.handle(&job.id);
                let lease = kinds::needs_lease(&job).then(|| JobLease::new(self, &job.id));
                let peers = self.serving_peers(Duration::ZERO);
                JobRunner { scheduler, job, handle, work, lease, peers }.run().await;
                Ok(())
            }
            Work::Single(operation) => self.run_operation(&*operation, &context).await,
        }
    }

    /// Runs a job that is a single operation, and publishes its progress meanwhile.
    async fn run_operation(&self, operation: &dyn Operation, context: &JobContext) -> Result<()> {
        let progress = Progress::new(self.handle(&context.job.id), self.id);
        let mut running = operation.run(context, &progress);
        let result = loop {
            tokio::select! {
                result = &mut running => break result,
                () = self.clock().sleep(PROGRESS_INTERVAL) => progress.publish(),
            }
        };
        match result {
            Ok(()) => {
                progress.update(|range| (range.end, range.is_done) = (None, true));
                progress.publish();
                self.end(&context.job.id, None);
                Ok(())
            }
            // If the job has been resumed meanwhile, the supervisor starts it again.
            Err(_) if progress.is_cancelled() => Ok(()),
            Err(error) => {
                progress.publish();
                Err(error)
            }
        }
    }
}
