// SPDX-License-Identifier: Apache-2.0
//! `larder rm -r`: removes files. A job may run days after it was started, and must not remove
//! files written since.

use std::time::Duration;

use larder_async_trait::async_trait;
use larder_core::{FileStatus, RemovalCondition, Result};
use larder_protocol::wire::job::JobCounters;

use crate::{
    kinds::kind::{FileWork, Kind, Properties, RangeSource, RetryScope, Work},
    location::{
        directory::{Entry, concurrent_write_error},
        metadata::written_at,
    },
    retry::with_backoff,
    safety::nesting::{canonical_location, refuse_snapshot_folder},
    state::rounds::{FIRST, REMOVE_DEFERRED},
    task::{
        context::JobContext,
        dry_run::RequestEstimate,
        emptied::KeptDirectories,
        file_task::{SourceUse, Task},
        step::{Step, StepOutcome, count_processed},
    },
};

/// Tolerated clock skew between a store and this machine.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(2);

pub(super) struct Remove {
    pub(super) path: String,
}

struct Remover {
    task: Task,
}

#[async_trait]
impl Kind for Remove {
    fn properties(&self) -> Properties {
        Properties {
            changes_files: true,
            needs_mounts: true,
            retry: RetryScope::FailedOldFiles,
            ..Properties::default()
        }
    }

    async fn validate(&self, context: &JobContext) -> Result<()> {
        context.check_writable(&self.path)?;
        let location = canonical_location(&self.path, context).await?;
        refuse_snapshot_folder(&self.path, &location.uri).await
    }

    fn open(&self, context: &JobContext) -> Result<Work> {
        let task = Task::open(context)?;
        let task = Task { from: task.from.keeping_links(), source_use: SourceUse::Remove, ..task };
        Ok(Work::PerFile(Box::new(Remover { task })))
    }
}

#[async_trait]
impl FileWork for Remover {
    fn task(&self) -> &Task {
        &self.task
    }

    async fn process(&self, file: &Entry, step: Step<'_>) -> StepOutcome {
        let task = &self.task;
        if step.round == REMOVE_DEFERRED && !file.is_marker() {
            return StepOutcome::default();
        }
        let result = with_backoff(&task.clock, || async {
            if let Some(counters) = self.hold_back_marker(file, step).await? {
                Ok(counters)
            } else if task.options.is_dry_run {
                let requests = 1 + u64::from(task.filters_by_metadata());
                Ok(task.estimate(file, &RequestEstimate::cheap(requests)))
            } else {
                self.remove(file).await
            }
        });
        task.conclude(file, step, result.await)
    }

    fn needs_round(&self, round: u8, first: &JobCounters) -> bool {
        round == REMOVE_DEFERRED && first.deferred_files > 0
    }

    async fn begin_round(&self, round: u8) -> Result<RangeSource> {
        Ok(if round == FIRST { RangeSource::Listing } else { RangeSource::FirstRound })
    }
}

impl Remover {
    /// Returns what to count for a marker that has to stay, for now or for good.
    async fn hold_back_marker(&self, file: &Entry, step: Step<'_>) -> Result<Option<JobCounters>> {
        let task = &self.task;
        let kept = || JobCounters { excluded_files: 1, ..JobCounters::default() };
        if step.round == REMOVE_DEFERRED {
            return Ok(task.has_remaining(&task.from, file).await?.then(kept));
        }
        let is_empty =
            task.file_list.is_none() && step.item.conflict.is_source_directory == Some(false);
        if is_empty || !task.is_guarding_marker(&task.from, file).await? {
            Ok(None)
        } else if task.options.is_dry_run {
            Ok(task.has_unselected(&task.from, file).await?.then(kept))
        } else {
            Ok(Some(JobCounters { deferred_files: 1, ..JobCounters::default() }))
        }
    }

    async fn remove(&self, listed: &Entry) -> Result<JobCounters> {
        let key = &listed.key;
        let done = count_processed(listed.status.length);
        let mut file = listed.clone();
        let mut only_if = RemovalCondition::None;
        if self.task.filters_by_metadata() {
            let Some(now) = self.task.from.stat(key).await? else { return Ok(done) };
            if !self.task.includes(&now) {
                return Ok(JobCounters { excluded_files: 1, ..JobCounters::default() });
            }
            (only_if, file) = (RemovalCondition::JustSeen(now.status.version.clone()), now);
        }
        if !listed.is_marker() && self.is_newer_than_job(&file.status) {
            return Err(concurrent_write_error(&self.task.from, key));
        }
        self.task.from.remove(&file, only_if).await?;
        self.task.remove_emptied(&self.task.from, key, KeptDirectories::None).await;
        Ok(done)
    }

    /// Returns whether a file was definitely written after the job started. A timestamp in the
    /// future does not count, because it indicates clock skew at the store. A newer ctime alone
    /// does not count either, because this job changes the ctime when it removes another hard link
    /// to the file.
    fn is_newer_than_job(&self, status: &FileStatus) -> bool {
        let date = status.modified.min(written_at(status));
        date.since(self.task.began) > CLOCK_SKEW_MAX
            && date.since(self.task.clock.now()) <= CLOCK_SKEW_MAX
    }
}
