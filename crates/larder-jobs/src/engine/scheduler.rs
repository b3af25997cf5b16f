// SPDX-License-Identifier: Apache-2.0
//! The state that all parts of the engine share on one node.

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock, Weak},
};

use larder_client::Filesystem;
use larder_core::Clock;
use larder_protocol::{
    member::WorkerId,
    wire::job::{Job, JobError, JobPeers, JobReport, JobState},
};
use larder_replication::Replicator;
use larder_snapshots::Snapshots;
use larder_ufs::{layer::budget::Budgets, mount::StoreContext};
use tokio::sync::watch;

use crate::{
    kinds,
    state::{
        ledger::Ledger,
        pins::TablePins,
        registry::{JobRegistry, TrackedJob},
        store::JobStore,
    },
    task::{context::JobContext, handle::JobHandle},
};

pub(crate) struct Scheduler {
    pub(crate) id: WorkerId,
    pub(crate) registry: Arc<JobRegistry>,
    pub(crate) filesystem: Arc<Filesystem>,
    /// This node's state directory.
    pub(crate) state: PathBuf,
    /// This node's FUSE mount point, if any.
    pub(crate) mountpoint: OnceLock<PathBuf>,
    /// The snapshot service. The reference is weak because the service holds the worker, which
    /// shuts down before the scheduler.
    pub(crate) snapshots: OnceLock<Weak<Snapshots>>,
    pub(crate) ledger: Ledger,
    pub(crate) pins: Arc<TablePins>,
    /// The peers, if this node is part of a cluster.
    pub(crate) peers: OnceLock<Arc<dyn JobPeers>>,
    pub(crate) replicator: OnceLock<Arc<Replicator>>,
    pub(crate) store: Arc<JobStore>,
    /// Whether the node is shutting down, so that no job will make progress.
    pub(crate) is_closed: watch::Sender<bool>,
    pub(crate) seams: StoreContext,
}

impl std::fmt::Debug for Scheduler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Scheduler").field(&self.id).finish()
    }
}

impl Scheduler {
    pub(crate) fn clock(&self) -> &Clock {
        self.filesystem.clock()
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

    /// Writes changed job state to disk, and drops the oldest finished jobs.
    pub(crate) async fn flush(&self) {
        self.log_ended();
        self.store.write_changed(&self.registry).await;
        let _guard = self.store.writing.lock().await;
        let old = self.registry.evict_old(|job| kinds::of(&job.work).properties().is_frequent);
        if !old.is_empty() {
            let remove = move |store: &JobStore| {
                old.iter().for_each(|id| store.remove(id));
                Ok(())
            };
            // A panic was already reported.
            let _ = self.store.unblock(remove).await;
        }
    }

    pub(crate) fn set_state(&self, id: &str, state: JobState, why: Option<JobError>) {
        let now = self.clock().now();
        self.registry.update(id, |tracked| tracked.set_state(state, why, now));
    }

    /// Waits until a job has finished, on any node.
    pub(crate) async fn wait_until_ended(&self, id: &str) {
        let mut changes = self.registry.changes();
        while self.registry.with_job(id, |tracked| tracked.last_change.state.has_ended())
            == Some(false)
        {
            let _ = changes.changed().await;
        }
    }
}

/// Returns a job's report, with the counters of its rounds combined as its kind requires.
pub(crate) fn report_of(tracked: &TrackedJob) -> JobReport {
    tracked.report(kinds::of(&tracked.job.work).counters(&tracked.table))
}
