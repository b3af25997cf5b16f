// SPDX-License-Identifier: Apache-2.0
//! The public interface for listing and watching jobs.

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures::{
    Stream, StreamExt,
    stream::{BoxStream, unfold},
};
use larder_client::Filesystem;
use larder_core::{Error, Result};
use larder_protocol::{
    member::WorkerId,
    wire::job::{JobKind, JobReport, JobState},
};
use larder_snapshots::Snapshots;
use larder_ufs::mount::StoreContext;
use tokio::sync::watch;

use crate::{
    engine::scheduler::{Scheduler, report_of},
    state::{
        ledger::SyncLedger, pins::Pins, registry::JobRegistry, store::JobStore,
        tombstones::Tombstones,
    },
};

/// Polling interval for progress reports.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum number of progress polls before an unchanged report is sent again as a keepalive.
const SILENT_MAX: u32 = 25;

/// Dependencies of [`Jobs`].
pub struct JobsConfig {
    /// This node's id.
    pub id: WorkerId,
    /// Where jobs are persisted: a subdirectory of the node's state directory.
    pub directory: PathBuf,
    /// The file system that jobs operate on.
    pub filesystem: Arc<Filesystem>,
    /// Dependencies for opening local directories as stores.
    pub seams: StoreContext,
}

/// Handle to this node's job scheduler. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Jobs(pub(crate) Arc<Scheduler>);

impl Jobs {
    /// Loads the persisted jobs. Nothing runs until [`Jobs::spawn`] is called.
    ///
    /// Fails if the job directory cannot be read.
    pub fn open(config: JobsConfig) -> Result<Self> {
        let JobsConfig { id, directory, filesystem, seams } = config;
        let ledger = SyncLedger::new(directory.join("ledger"));
        let state = directory.parent().unwrap_or(&directory).to_owned();
        let store = Arc::new(JobStore::new(directory));
        let clock = filesystem.clock();
        let registry = Arc::new(JobRegistry::new(Tombstones::open(&state, clock)?));
        for update in store.read()? {
            registry.merge(update);
        }
        Ok(Self(Arc::new(Scheduler {
            pins: Pins::open(id, &state, &filesystem)?,
            id,
            started: clock.since_boot(),
            instance: seams.random.next(),
            registry,
            filesystem,
            state,
            mountpoint: OnceLock::new(),
            snapshots: OnceLock::new(),
            ledger,
            peers: OnceLock::new(),
            replicator: OnceLock::new(),
            store,
            starting_once: tokio::sync::Mutex::default(),
            is_closed: watch::Sender::new(false),
            seams,
        })))
    }

    /// Sets this node's FUSE mount point. Call once, before starting jobs.
    pub fn set_mountpoint(&self, mountpoint: larder_core::MountPoint) {
        // A second call would be a wiring bug, and is ignored.
        let _ = self.0.mountpoint.set(mountpoint);
    }

    /// Sets the service that creates snapshots. Call once, before starting jobs.
    pub fn set_snapshots(&self, snapshots: &Arc<Snapshots>) {
        // A second call would be a wiring bug, and is ignored.
        let _ = self.0.snapshots.set(Arc::downgrade(snapshots));
    }

    /// Flushes job state to disk, and fails the requests that wait for a job. `has_left` means that
    /// this node has finished its handoff, which completes its leave job.
    pub async fn close(&self, has_left: bool) {
        if has_left {
            for report in self.reports() {
                if report.job.work == JobKind::Leave && report.job.node == self.0.id {
                    self.0.end(&report.job.id, None);
                }
            }
            // No later push or anti-entropy will tell the peers.
            self.0.push_unsent(&self.0.live_peers()).await;
        }
        self.0.is_closed.send_replace(true);
        self.0.flush().await;
    }

    /// Returns reports for all jobs, oldest first.
    pub fn reports(&self) -> Vec<JobReport> {
        self.0.registry.reports(report_of)
    }

    /// Returns the report for one job, by id or id prefix.
    ///
    /// Fails with `NotFound` if no job matches, `Invalid` if several do.
    pub fn report(&self, id: &str) -> Result<JobReport> {
        let id = self.0.registry.find(id)?;
        let report = self.0.registry.with_job(&id, report_of);
        report.ok_or_else(|| Error::not_found(format!("job {id} not found")))
    }

    /// Waits until a job has ended. Returns its report if it ran to completion, even with failed
    /// files.
    ///
    /// # Errors
    /// The job's fatal error, `Stale` if a user stopped it, or `Unavailable` if the node shuts down
    /// first; otherwise see [`Jobs::report`].
    pub async fn wait(&self, id: &str) -> Result<JobReport> {
        let id = self.0.registry.find(id)?;
        self.0.wait_while_open(&id).await?;
        let report = self.report(&id)?;
        match (&report.why, report.state) {
            (Some(fault), _) => Err(Error::new(fault.kind, &fault.why)),
            (None, JobState::Done) => Ok(report),
            (None, _) => Err(Error::stale(format!(
                "the job was stopped; continue it with `larder jobs resume {id}`"
            ))),
        }
    }

    /// Streams a job's progress until it finishes.
    pub fn follow(&self, id: &str) -> Result<BoxStream<'static, JobReport>> {
        let id = self.report(id)?.job.id;

        let reports = unfold(Some((self.clone(), None)), move |state| {
            let id = id.clone();
            async move {
                let (jobs, mut last) = state?;
                let mut silence = 0;
                loop {
                    let report = jobs.report(&id).ok()?;
                    // Also repeat an unchanged report now and then: clients time out on silence,
                    // and a large file can take long.
                    if last.as_ref() != Some(&report) || silence > SILENT_MAX {
                        let has_ended = report.state.has_ended();
                        last = Some(report.clone());
                        return Some((report, (!has_ended).then_some((jobs, last))));
                    }
                    silence += 1;
                    jobs.0.clock().timeout(POLL_INTERVAL, jobs.0.wait_until_ended(&id)).await;
                }
            }
        });
        Ok(reports.boxed())
    }

    /// Streams the per-file report until the job finishes, one JSON
    /// [`FileResult`](larder_protocol::wire::job::FileResult) per file.
    ///
    /// Fails with `Invalid` if the job has no per-file report; otherwise see [`Jobs::report`].
    pub fn files(&self, id: &str) -> Result<BoxStream<'static, Result<Bytes>>> {
        let job = self.report(id)?.job;
        if !job.names_files {
            return Err(Error::invalid(format!(
                "job {} was started without a per-file report",
                job.id
            )));
        }
        Ok(self.0.clone().follow_lines(job.id).boxed())
    }
}

impl Scheduler {
    /// Waits until a job has ended.
    ///
    /// Fails if the node shuts down first.
    async fn wait_while_open(&self, id: &str) -> Result<()> {
        let mut is_closed = self.is_closed.subscribe();
        tokio::select! {
            biased;
            () = self.wait_until_ended(id) => Ok(()),
            _ = is_closed.wait_for(|is_closed| *is_closed) => Err(Error::unavailable(format!(
                "larder shut down before the job finished; the job resumes on the next start, and \
                 you can watch it with `larder jobs {id} --follow`"
            ))),
        }
    }

    fn follow_lines(self: Arc<Self>, id: String) -> impl Stream<Item = Result<Bytes>> + Send {
        futures::stream::try_unfold((self, id, 0), |(scheduler, id, at)| async move {
            loop {
                let has_ended = scheduler
                    .registry
                    .with_job(&id, |tracked| tracked.last_change.state.has_ended());
                let name = id.clone();
                let lines =
                    scheduler.store.unblock(move |store| store.read_report(&name, at)).await?;
                if !lines.is_empty() {
                    let at = at + lines.len() as u64;
                    return Ok(Some((lines.into(), (scheduler, id, at))));
                }
                if has_ended != Some(false) {
                    let failure = scheduler.registry.with_job(&id, |it| it.report_failure.clone());
                    return failure.flatten().map_or(Ok(None), |why| Err(Error::unavailable(why)));
                }
                tokio::select! {
                    () = scheduler.clock().sleep(POLL_INTERVAL) => {}
                    ended = scheduler.wait_while_open(&id) => ended?,
                }
            }
        })
    }
}
