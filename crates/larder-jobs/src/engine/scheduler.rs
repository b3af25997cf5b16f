// SPDX-License-Identifier: Apache-2.0
//! The state that all parts of the engine share on one node.

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use larder_client::Filesystem;
use larder_core::{ByteSize, Clock, Error, Result};
use larder_protocol::{
    member::WorkerId,
    wire::job::{Job, JobError, JobKind, JobPeers, JobReport, JobState, Voter},
    wire::job_health::JobOutcome,
};
use larder_replication::{Replica, Replicator};
use larder_snapshots::Snapshots;
use larder_ufs::{layer::budget::Budgets, mount::StoreContext};
use tokio::sync::watch;

use crate::{
    kinds,
    safety::cycles::Move,
    state::{
        lease::Process, ledger::SyncLedger, pins::Pins, registry::JobRegistry,
        rounds::ZONE_REVISION, store::JobStore, tracked::TrackedJob,
    },
    task::{context::JobContext, handle::JobHandle},
};

#[derive(derive_more::Debug)]
#[debug("Scheduler({id:?})")]
pub(crate) struct Scheduler {
    pub(crate) id: WorkerId,
    /// When this process started, on [`Clock::since_boot`].
    pub(crate) started: Duration,
    /// Identifies this process if the node is not part of a cluster.
    pub(crate) instance: u64,
    pub(crate) registry: Arc<JobRegistry>,
    pub(crate) filesystem: Arc<Filesystem>,
    /// This node's state directory.
    pub(crate) state: PathBuf,
    /// This node's FUSE mount point, if any.
    pub(crate) mountpoint: OnceLock<larder_core::MountPoint>,
    /// The snapshot service. The reference is weak because the service holds the worker, which
    /// shuts down before the scheduler.
    pub(crate) snapshots: OnceLock<Weak<Snapshots>>,
    pub(crate) ledger: SyncLedger,
    pub(crate) pins: Arc<Pins>,
    /// The peers, if this node is part of a cluster.
    pub(crate) peers: OnceLock<Arc<dyn JobPeers>>,
    pub(crate) replicator: OnceLock<Arc<Replicator>>,
    pub(crate) store: Arc<JobStore>,
    /// Held between the search for an equal job and the start of a new one.
    pub(crate) starting_once: tokio::sync::Mutex<()>,
    /// Whether the node is shutting down, so that no job will make progress.
    pub(crate) is_closed: watch::Sender<bool>,
    pub(crate) seams: StoreContext,
}

impl Scheduler {
    pub(crate) fn clock(&self) -> &Clock {
        self.filesystem.clock()
    }

    pub(crate) fn process(&self) -> Process {
        let instance = self.peers.get().map_or(self.instance, |peers| peers.instance());
        let id = Voter { node: self.id, instance };
        Process { id, clock: self.clock().clone(), started: self.started }
    }

    pub(crate) fn evicted_pages(&self) -> u64 {
        self.filesystem.metrics().pages_evicted.get()
    }

    /// Returns what a job's kind needs to validate or open it. The file list is not loaded.
    pub(crate) fn context(&self, job: &Job) -> JobContext {
        JobContext {
            job: job.clone(),
            file_list: None,
            filesystem: Arc::clone(&self.filesystem),
            // A request budget keeps a queue for every store ever opened with it. To avoid leaking
            // queues, give the job's local directories a separate budget, which is dropped with the
            // job.
            seams: StoreContext { budgets: Budgets::default(), ..self.seams.clone() },
            state: self.state.clone(),
            pins: Arc::clone(&self.pins),
            mountpoint: self.mountpoint.get().cloned(),
            snapshots: self.snapshots.get().cloned().unwrap_or_default(),
        }
    }

    pub(crate) fn handle(&self, id: &str) -> JobHandle {
        JobHandle {
            id: id.to_owned(),
            registry: Arc::clone(&self.registry),
            store: Arc::clone(&self.store),
            clock: self.clock().clone(),
        }
    }

    /// Rejects a move whose files other unfinished moves would bring back.
    pub(crate) async fn check_no_cycle(&self, job: &Job) -> Result<()> {
        let is_other_move = |it: &TrackedJob| {
            it.job.id != job.id
                && !it.last_change.state.has_ended()
                && Move::ends(&it.job).is_some()
        };
        if Move::ends(job).is_none() {
            return Ok(());
        }
        let mut others = Vec::new();
        for other in self.registry.filter_map(|it| is_other_move(it).then(|| it.job.clone())) {
            others.extend(Move::of(&self.context(&other)).await);
        }
        if others.is_empty() {
            return Ok(());
        }
        Move::of(&self.context(job)).await.map_or(Ok(()), |own| own.check_no_cycle(others))
    }

    /// Writes changed job state to disk, and drops the oldest finished jobs.
    pub(crate) async fn flush(&self) {
        self.log_ended();
        self.registry.sync_tombstones(|job| !is_frequent(job));
        // Failures are logged, and the next flush tries again.
        let _ = self.store.write_changed(&self.registry).await;
        if let Err(error) = self.registry.tombstones.0.save().await {
            tracing::debug!(%error, "failed to save the tombstones of jobs");
        }
        let _guard = self.store.writing.lock().await;
        let old = self.registry.evict_old(is_frequent);
        if !old.is_empty() {
            let remove = move |store: &JobStore| {
                old.iter().for_each(|id| store.remove(id));
                Ok(())
            };
            // A panic was already reported.
            let _ = self.store.unblock(remove).await;
        }
    }

    /// Ends a job because its work is done or has failed. A failure does not replace another end.
    pub(crate) fn end(&self, id: &str, failure: Option<JobError>) {
        self.registry.update(id, |tracked| match failure {
            None => self.set_state(tracked, JobState::Done, None),
            Some(_) if tracked.is_over() => {}
            Some(_) => self.set_state(tracked, JobState::Stopped, failure),
        });
    }

    /// Changes a job's state. A job with leases reports its end only when none can be live.
    pub(crate) fn set_state(
        &self,
        tracked: &mut TrackedJob,
        state: JobState,
        why: Option<JobError>,
    ) {
        tracked.set_state(state, why, self.clock().now());
        if !kinds::needs_lease(&tracked.job) {
            tracked.end(self.clock().now());
        }
    }

    /// Waits until a job has finished, on any node.
    pub(crate) async fn wait_until_ended(&self, id: &str) {
        self.wait_until(id, |tracked| tracked.last_change.state.has_ended()).await;
    }

    /// Waits until a job meets a condition or is no longer known.
    pub(crate) async fn wait_until(&self, id: &str, is_met: impl Fn(&TrackedJob) -> bool) {
        let mut changes = self.registry.changes();
        while self.registry.with_job(id, &is_met) == Some(false) {
            let _ = changes.changed().await;
        }
    }
}

fn is_frequent(job: &Job) -> bool {
    kinds::of(&job.work).properties().is_frequent
}

/// Returns a job's report, with the counters of its rounds combined as its kind requires.
pub(crate) fn report_of(tracked: &TrackedJob) -> JobReport {
    let mut report = tracked.report(kinds::of(&tracked.job.work).counters(&tracked.table));
    if let Some(error) = shortfall(&report).filter(|_| report.outcome == JobOutcome::Done) {
        (report.why, report.outcome) = (Some(JobError::new("", &error)), JobOutcome::Failed);
    }
    report
}

/// Returns why a job has missed its purpose, although no file has failed.
fn shortfall(JobReport { job, counters, .. }: &JobReport) -> Option<Error> {
    let lost = counters.not_kept_bytes.saturating_sub(counters.uncacheable_bytes);
    let is_empty =
        counters.files + counters.same_files + counters.excluded_files + counters.vanished_files
            == 0;
    match &job.work {
        JobKind::Leave | JobKind::Free { .. } | JobKind::Snapshot { .. } => None,
        JobKind::Load { .. } if counters.not_kept_bytes > 0 && job.options.is_everywhere => {
            Some(Error::internal(format!(
                "{} not cached on every node: one is unreachable or has no room, \
                 or a rule keeps the files out of its cache; see `larder status --verbose`",
                ByteSize(counters.not_kept_bytes)
            )))
        }
        JobKind::Load { path } if lost > 0 && job.options.revision >= Some(ZONE_REVISION) => {
            Some(Error::internal(format!(
                "{} not cached: a zone is unreachable, or a node's part of the files does not fit \
                 in its cache, quota or share; see `larder explain {path}`",
                ByteSize(lost)
            )))
        }
        JobKind::Load { path } if lost > 0 => Some(Error::internal(format!(
            "{} not cached: a node's part of the files does not fit in its cache, quota or share; \
             see `larder explain {path}`",
            ByteSize(lost)
        ))),
        work if is_empty && job.schedule.is_none() => Some(Error::not_found(format!(
            "no files found at or under {}",
            work.command_line().1.first()?
        ))),
        _ => None,
    }
}
