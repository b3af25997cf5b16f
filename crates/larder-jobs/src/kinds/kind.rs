// SPDX-License-Identifier: Apache-2.0
//! What the engine needs to know about a kind of job.
//!
//! A [`Kind`] validates a job and opens it as [`Work`]. Work is either a [`FileWork`], whose files
//! the engine lists and spreads over all nodes, or one [`Operation`] on one node.

use larder_async_trait::async_trait;
use larder_core::{Error, Result};
use larder_protocol::wire::job::{JobCounters, JobError, JobOptions, JobReport};

use crate::{
    location::directory::{Entry, Location},
    state::{
        range_table::RangeTable,
        rounds::{FINISHED, FIRST, SECOND},
    },
    task::{
        context::JobContext,
        file_task::Task,
        progress::Progress,
        step::{Step, StepOutcome},
    },
};

/// A kind of job, with the parameters of one job.
#[async_trait]
pub(crate) trait Kind: Send + Sync {
    /// Returns how the engine treats jobs of this kind.
    fn properties(&self) -> Properties {
        Properties::default()
    }

    /// Rejects options that do not apply to this kind. `files` is the explicit file list.
    fn check_options(&self, options: &JobOptions, _files: Option<&[String]>) -> Result<()> {
        reject_copy_options(options)
    }

    /// Rejects a job that can't succeed, before it is recorded.
    async fn validate(&self, _context: &JobContext) -> Result<()> {
        Ok(())
    }

    /// Prepares the job's work, without contacting a store.
    fn open(&self, context: &JobContext) -> Result<Work>;

    /// Returns whether the job failed because of invalid arguments, and a waiting CLI command has
    /// shown that error to the user. Such a failure raises no alert.
    fn is_reported_mistake(&self, _report: &JobReport) -> bool {
        false
    }

    /// Combines the counters of all rounds for the job's report.
    fn counters(&self, table: &RangeTable) -> JobCounters {
        let mut counters = table.totals(FIRST).counters;
        (SECOND..FINISHED).for_each(|round| counters.add(&table.totals(round).counters));
        counters
    }
}

/// How the engine treats the jobs of one kind.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Properties {
    /// Whether the job modifies files, which a node may only do under a lease.
    pub(crate) changes_files: bool,
    /// Whether only the node that received the job may run it.
    pub(crate) is_node_bound: bool,
    /// Whether the job only accepts locations in mounts, and no local directories.
    pub(crate) needs_mounts: bool,
    /// Whether the job only affects the cache, and so starts even if it can't be persisted.
    pub(crate) is_cache_only: bool,
    /// Whether the files of an explicit list are processed in its order instead of in key order.
    pub(crate) keeps_list_order: bool,
    /// Whether the job calls [`Progress::commit`], after which it can't be paused or stopped.
    pub(crate) has_commit: bool,
    /// Whether scripts typically start many such jobs. These jobs have a separate history limit,
    /// their end is gossiped only once, and their failures raise no alert.
    pub(crate) is_frequent: bool,
    pub(crate) retry: RetryScope,
}

/// What `--retry-failed` processes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum RetryScope {
    /// The files that failed.
    #[default]
    FailedFiles,
    /// Retry the files that failed, except those written after the original job started.
    FailedOldFiles,
    /// The entire job.
    Everything,
    /// The job cannot be retried. The message tells the user what to do instead.
    Nothing(&'static str),
}

/// A job that is ready to run.
pub(crate) enum Work {
    /// The job processes each file by itself.
    PerFile(Box<dyn FileWork>),
    /// The job is a single operation.
    Single(Box<dyn Operation>),
}

/// Work on each file of a directory. A file may be processed twice, and on any node.
#[async_trait]
pub(crate) trait FileWork: Send + Sync {
    /// Returns the job's locations, filters and limits.
    fn task(&self) -> &Task;

    /// Processes a source file that the filters select.
    async fn process(&self, file: &Entry, step: Step<'_>) -> StepOutcome;

    /// Processes a file that only the destination has.
    async fn process_extra(&self, _extra: &Entry, _round: u8) -> StepOutcome {
        StepOutcome::default()
    }

    /// Returns every location that the job accesses.
    fn locations(&self) -> Vec<&Location> {
        std::iter::once(&self.task().from).chain(&self.task().to).collect()
    }

    /// Returns whether a later round is needed, given the counters of the first.
    fn needs_round(&self, _round: u8, _first: &JobCounters) -> bool {
        false
    }

    /// Returns why the job must stop instead of running `round`, if it must.
    fn round_blocker(&self, _round: u8, _table: &RangeTable) -> Option<JobError> {
        None
    }

    /// Prepares the planning of a round, and returns where its ranges come from.
    async fn begin_round(&self, _round: u8) -> Result<RangeSource> {
        Ok(RangeSource::Listing)
    }

    /// Fails if processing a file has revealed a problem that must stop the entire job.
    fn check_fatal(&self) -> Result<()> {
        Ok(())
    }
}

/// Where the ranges of a round come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RangeSource {
    /// The source is listed.
    Listing,
    /// The ranges of the first round are used again.
    FirstRound,
}

/// Work that is not split by file. It runs again from the start after a restart or a stop.
#[async_trait]
pub(crate) trait Operation: Send + Sync {
    /// Runs the operation to completion, or until `progress` reports that the job was stopped.
    async fn run(&self, context: &JobContext, progress: &Progress) -> Result<()>;
}

/// Rejects the options that only apply to copies.
pub(crate) fn reject_copy_options(options: &JobOptions) -> Result<()> {
    let message = if options.max_delete_files.is_some() {
        "--max-delete only applies to sync --delete"
    } else if options.backup_dir.is_some() {
        "--backup-dir only applies to copies"
    } else if options.drops_protection {
        "--drop-protection only applies to copies"
    } else if options.links {
        "--links only applies to copies and to verify with two locations"
    } else if options.same_by.is_some() || options.with_tags || options.with_storage_class {
        "--checksum, --size-only, --no-overwrite and --metadata only apply to copies"
    } else {
        return Ok(());
    };
    Err(Error::invalid(message))
}

/// Rejects all options, for an [`Operation`] that would otherwise ignore them, even `--dry-run`.
pub(crate) fn reject_all_options(options: &JobOptions, files: Option<&[String]>) -> Result<()> {
    if *options != JobOptions::default() || files.is_some() {
        return Err(Error::invalid(
            "this kind of job takes no filters, limits or dry run; omit them",
        ));
    }
    Ok(())
}
