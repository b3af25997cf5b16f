// SPDX-License-Identifier: Apache-2.0
//! `larder snapshot create`. `larder-snapshots` writes the manifest; running it as a job lets the
//! creation be paused, stopped and restarted. Each problem it reports, such as a file that changed
//! meanwhile, counts as a failure of the job.
//!
//! An interrupted creation starts over, and reuses the copies already made for `--keep`. If the
//! manifest was already written, the job recognizes the manifest by its creation time and finishes.
//! It then reports the findings that were persisted before the manifest.

use std::time::Duration;

use larder_async_trait::async_trait;
use larder_core::{Error, ErrorKind, MountName, Path, Result, SnapshotName, UnixMillis, optional};
use larder_protocol::wire::job::{
    FileResult, JobError, JobKind, JobOptions, JobReport, JobState, ResultCode,
};
use larder_snapshots::{
    CreationObserver, Finding, NewSnapshot, Protection, SnapshotInfo, Snapshots, is_lease_refusal,
};

use crate::{
    kinds::kind::{Kind, Operation, Properties, RetryScope, Work, reject_all_options},
    state::tracked::TrackedJob,
    task::{context::JobContext, handle::JobHandle, progress::Progress},
};

/// The kinds of [`Finding`], and their codes in the per-file report.
const FINDINGS: [(&str, ResultCode); 3] =
    [("came", ResultCode::New), ("went", ResultCode::Extra), ("changed", ResultCode::Changed)];
/// The kind of finding that has the code [`ResultCode::Failed`].
const UNREADABLE: &str = "unreadable";
/// Timeout for checking whether the snapshot name is already in use, before the job is recorded.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone)]
pub(super) struct CreateSnapshot {
    pub(super) path: String,
    pub(super) name: String,
    pub(super) keep: bool,
    pub(super) no_keep: bool,
    pub(super) at: Option<UnixMillis>,
    pub(super) trusts_history: bool,
}

/// Records the events of a creation in its job.
struct JobObserver<'a> {
    context: &'a JobContext,
    progress: &'a Progress,
    mount: &'a MountName,
    /// When this attempt started.
    created: UnixMillis,
}

/// Returns the finding that a line in the per-file report of a snapshot job stands for.
pub fn snapshot_finding(mount: &MountName, line: FileResult) -> Finding {
    let what =
        FINDINGS.iter().find(|(_, mark)| *mark == line.mark).map_or(UNREADABLE, |(what, _)| *what);
    // Strip the mount: report lines use `/mount/key`, but findings use only the key.
    let key = line.path.strip_prefix(&mount.directory()).unwrap_or_default();
    Finding { what: what.to_owned(), path: key.to_owned(), why: line.why.unwrap_or_default() }
}

impl CreateSnapshot {
    /// Returns the parameters of an attempt that starts at `created`.
    fn attempt(&self, context: &JobContext, created: UnixMillis) -> Result<NewSnapshot> {
        let Path { mount, key } = context.filesystem.resolve(&self.path)?;
        let protection = match (self.keep, self.no_keep) {
            (true, true) => return Err(Error::invalid("--keep excludes --no-keep; omit one")),
            (true, false) => Protection::Copies,
            // A snapshot of a past time consists of old versions, and has no copies to choose.
            (false, false) if self.at.is_none() => Protection::StoreHistory,
            (false, _) => Protection::Optional,
        };
        let name = SnapshotName::new(&mount, &self.name)?;
        let Self { at, trusts_history, .. } = *self;
        let path = key.as_str().to_owned();
        Ok(NewSnapshot { name, path, protection, created, at, trusts_history })
    }
}

#[async_trait]
impl Kind for CreateSnapshot {
    fn properties(&self) -> Properties {
        let retry = RetryScope::Nothing("a snapshot never changes, so create another one");
        Properties {
            is_node_bound: true,
            needs_mounts: true,
            has_commit: true,
            retry,
            ..Properties::default()
        }
    }

    fn check_options(&self, options: &JobOptions, files: Option<&[String]>) -> Result<()> {
        reject_all_options(options, files)
    }

    async fn validate(&self, context: &JobContext) -> Result<()> {
        let new = self.attempt(context, context.job.began)?;
        let snapshots = context.snapshot_service()?;
        let late = || {
            Error::unavailable(format!(
                "the store of mount {} did not respond within {} s, so no snapshot was \
                     started; see `larder status`",
                new.name.origin(),
                VALIDATION_TIMEOUT.as_secs()
            ))
        };
        let clock = context.filesystem.clock();
        clock.timeout(VALIDATION_TIMEOUT, snapshots.check_creation(&new)).await.ok_or_else(late)?
    }

    fn is_reported_mistake(&self, report: &JobReport) -> bool {
        let is_mistake = |error: &JobError| match error.kind {
            ErrorKind::NotFound | ErrorKind::NotADirectory => report.files_found == 0,
            ErrorKind::AlreadyExists | ErrorKind::Invalid => true,
            ErrorKind::Unsupported => self.at.is_some(),
            _ => is_lease_refusal(&error.why),
        };
        // A per-file report shows that a CLI command is waiting for the job, since only such a
        // command requests one.
        report.job.names_files && report.why.as_ref().is_some_and(is_mistake)
    }

    fn open(&self, _context: &JobContext) -> Result<Work> {
        Ok(Work::Single(Box::new(self.clone())))
    }
}

#[async_trait]
impl Operation for CreateSnapshot {
    async fn run(&self, context: &JobContext, progress: &Progress) -> Result<()> {
        let snapshots = context.snapshot_service()?;
        let mount = context.filesystem.resolve(&self.path)?.mount;
        let name = SnapshotName::new(&mount, &self.name)?;
        progress.checkpoint().await?;
        let info = match written_earlier(&snapshots, &name, progress).await? {
            Some(info) => {
                if self.keep {
                    snapshots.release_stale_lease(&name).await?;
                }
                info
            }
            None => {
                progress.begin_attempt().await?;
                let created = context.filesystem.clock().now();
                let observer = JobObserver { context, progress, mount: &mount, created };
                let result = snapshots.create(self.attempt(context, created)?, &observer).await;
                result.map_err(|error| name_lease_holder(error, &mount, progress))?;
                snapshots.describe(&name).await?
            }
        };
        progress.update(|range| {
            (range.files, range.bytes, range.counters.bytes) = (info.files, info.bytes, info.bytes);
            range.counters.files = info.files.saturating_sub(range.counters.failed_files);
        });
        Ok(())
    }
}

#[async_trait]
impl CreationObserver for JobObserver<'_> {
    async fn checkpoint(&self) -> Result<()> {
        self.progress.checkpoint().await
    }

    async fn commit(&self) -> Result<()> {
        self.progress.commit(self.created).await
    }

    async fn owns_native_snapshot(&self) -> Result<bool> {
        let id = self.context.job.id.clone();
        self.progress.job.store.unblock(move |store| Ok(store.owns_native_snapshot(&id))).await
    }

    async fn set_owns_native_snapshot(&self, is_owner: bool) -> Result<()> {
        let store = &self.progress.job.store;
        let id = self.context.job.id.clone();
        store.unblock(move |store| store.set_owns_native_snapshot(&id, is_owner)).await
    }

    async fn cancelled(&self) -> Error {
        self.progress.stopped().await
    }

    fn on_file(&self, length: u64) {
        self.progress.update(|range| {
            (range.files, range.bytes) = (range.files + 1, range.bytes + length);
            (range.counters.files, range.counters.bytes) = (range.files, range.bytes);
        });
    }

    async fn on_finding(&self, Finding { what, path, why }: Finding) {
        let mark = FINDINGS
            .iter()
            .find(|(finding, _)| *finding == what)
            .map_or(ResultCode::Failed, |(_, mark)| *mark);
        let error = match mark {
            ResultCode::Failed => Error::unsupported(&why),
            _ => Error::stale(format!("{what} {why}")),
        };
        let path = self.mount.join(&path);
        self.progress.update(|range| range.counters.fail(JobError::new(&path, &error)));
        if self.context.job.names_files {
            let line = FileResult { mark, path, length: 0, why: Some(why) };
            let mut text = serde_json::to_vec(&line).expect("plain values");
            text.push(b'\n');
            self.progress.job.append_report(text).await;
        }
    }
}

/// If `error` says that the snapshot lease on `mount` is taken, adds the job that holds the lease
/// (if any) to the message.
fn name_lease_holder(error: Error, mount: &MountName, progress: &Progress) -> Error {
    if !is_lease_refusal(&error.to_string()) {
        return error;
    }
    let JobHandle { id: own, registry, .. } = &progress.job;
    let hint = |tracked: &TrackedJob| {
        let job = &tracked.job;
        let id = &tracked.job.id;
        let keeps = matches!(job.work, JobKind::Snapshot { keep: true, .. });
        (keeps && id != own && job.places.contains_key(mount)).then(|| {
            match tracked.last_change.state {
                JobState::Paused => format!(
                    "its job {id} is paused, so run `larder jobs resume {id}` or `larder jobs \
                     stop {id}`"
                ),
                _ => format!("wait for its job with `larder jobs {id} --follow`"),
            }
        })
    };
    let hint = registry.active_ids().iter().find_map(|id| registry.with_job(id, hint).flatten());
    let Some(hint) = hint else { return error };
    let message = error.to_string();
    let cause = message.split(';').next().unwrap_or_default();
    Error::new(error.kind(), format!("{cause}; {hint}"))
}

/// Returns the snapshot if an earlier attempt of this job wrote its manifest.
async fn written_earlier(
    snapshots: &Snapshots,
    name: &SnapshotName,
    progress: &Progress,
) -> Result<Option<SnapshotInfo>> {
    let Some(began) = progress.last_attempt() else { return Ok(None) };
    Ok(optional(snapshots.describe(name).await)?.filter(|info| info.created == began))
}
