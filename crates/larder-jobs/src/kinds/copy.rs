// SPDX-License-Identifier: Apache-2.0
//! `larder cp -r`, `mv -r`, `put -r`, `sync` and `snapshot restore`. This file decides what happens
//! in which round; `transfer` does the work on each file.

use futures::TryStreamExt;
use larder_async_trait::async_trait;
use larder_core::{Error, ErrorKind, Result};
use larder_protocol::wire::job::{CopySpec, JobCounters, JobError, JobOptions, SkipCriterion};

use crate::{
    kinds::kind::{FileWork, Kind, Properties, RangeSource, RetryScope, Work},
    location::directory::{Entry, Location},
    retry::with_backoff,
    safety::nesting::{
        Nesting, canonical_location, refuse_backup_nesting, refuse_nesting, refuse_snapshot_folder,
    },
    state::{
        ledger::LocationPair,
        range_table::{RangeTable, RoundTotals},
        rounds::{COPY_DEFERRED, FIRST, REMOVE_MARKERS, REMOVE_SOURCES, SECOND},
    },
    task::{
        context::JobContext,
        file_task::{SourceUse, Task},
        step::{Step, StepOutcome},
    },
    transfer::{
        copier::{Copier, Transfer},
        restore::is_snapshot_of,
    },
};

pub(super) struct CopyFiles(pub(super) CopySpec);

struct CopyWork {
    spec: CopySpec,
    copier: Copier,
}

#[async_trait]
impl Kind for CopyFiles {
    fn properties(&self) -> Properties {
        let retry = match self.0.removes_extra {
            Some(_) => RetryScope::Everything,
            None => RetryScope::FailedFiles,
        };
        Properties { changes_files: true, retry, ..Properties::default() }
    }

    fn check_options(&self, options: &JobOptions, files: Option<&[String]>) -> Result<()> {
        let guesses = matches!(options.same_by, Some(SkipCriterion::Name | SkipCriterion::Length));
        let deletes = self.0.removes_extra.is_some();
        let message = if self.0.moves && guesses {
            "a move only removes files with a verified copy; omit --size-only and --no-overwrite"
        } else if self.0.removes_extra.is_some_and(|percent| percent > 100) {
            "removes_extra is a percentage; give a count as max_delete_files"
        } else if deletes && files.is_some() {
            "--delete compares entire directories; omit it when naming individual files"
        } else if !deletes && options.max_delete_files.is_some() {
            "--max-delete only applies to sync --delete"
        } else {
            return Ok(());
        };
        Err(Error::invalid(message))
    }

    async fn validate(&self, context: &JobContext) -> Result<()> {
        let CopySpec { from, to, moves, removes_extra, .. } = &self.0;
        let source = canonical_location(from, context).await?;
        let target = canonical_location(to, context).await?;
        if let Some(nesting) = Nesting::of(&source, &target) {
            let from = context.open(from)?;
            let to = context.open(to)?;
            refuse_nesting(&nesting, &from, &to, removes_extra.is_some()).await?;
        }
        context.check_writable(to)?;
        if removes_extra.is_some() {
            refuse_snapshot_folder(to, &target.uri).await?;
        }
        if *moves {
            context.check_writable(from)?;
            refuse_snapshot_folder(from, &source.uri).await?;
        }
        let Some(name) = &context.job.options.backup_dir else { return Ok(()) };
        let backup = canonical_location(name, context).await?;
        for (other, resolved) in [(from, &source), (to, &target)] {
            if Nesting::of(resolved, &backup).is_some() {
                return Err(refuse_backup_nesting(name, other));
            }
        }
        refuse_snapshot_folder(name, &backup.uri).await?;
        context.check_writable(name)
    }

    fn open(&self, context: &JobContext) -> Result<Work> {
        let mut task = Task::open(context)?;
        let to = task.destination()?;
        // A snapshot stores the targets of links, so a restore must compare the targets.
        let to = if is_snapshot_of(&task.from, to) { to.clone() } else { to.keeping_links() };
        // `--links` changes what counts as an up-to-date copy, so jobs with and without it use
        // separate ledger entries.
        let links = if task.options.links { "\0links" } else { "" };
        task.ledger_pair = Some(LocationPair::of(&task.from.name(""), &(to.name("") + links)));
        task.source_use = if self.0.moves { SourceUse::Remove } else { SourceUse::Copy };
        task.to = Some(to);
        let backup = Copier::for_backup(&task, context)?;
        let copier = Copier::new(task, &self.0, backup)?;
        Ok(Work::PerFile(Box::new(CopyWork { spec: self.0.clone(), copier })))
    }
}

#[async_trait]
impl FileWork for CopyWork {
    fn task(&self) -> &Task {
        &self.copier.task
    }

    async fn process(&self, file: &Entry, step: Step<'_>) -> StepOutcome {
        match step.round {
            FIRST => self.copy(file, step).await,
            COPY_DEFERRED if step.item.to.is_none() => self.copy(file, step).await,
            REMOVE_SOURCES => self.remove_source(file, step).await,
            REMOVE_MARKERS if self.spec.moves && file.is_marker() => {
                self.remove_source(file, step).await
            }
            _ => StepOutcome::default(),
        }
    }

    async fn process_extra(&self, extra: &Entry, round: u8) -> StepOutcome {
        self.copier.process_extra(extra, round).await
    }

    fn locations(&self) -> Vec<&Location> {
        let Copier { task, to, backup, .. } = &self.copier;
        [&task.from, to].into_iter().chain(backup.as_ref().map(|backup| &backup.to)).collect()
    }

    fn needs_round(&self, round: u8, first: &JobCounters) -> bool {
        match round {
            SECOND => self.spec.removes_extra.is_some() && first.extra_files > 0,
            COPY_DEFERRED | REMOVE_MARKERS => first.deferred_files > 0,
            REMOVE_SOURCES => self.spec.moves && self.copier.has_late_rounds,
            _ => false,
        }
    }

    /// Refuses to remove extra files after failures, or if there are too many.
    fn round_blocker(&self, round: u8, table: &RangeTable) -> Option<JobError> {
        let (SECOND, CopySpec { removes_extra: Some(most), from, to, .. }) = (round, &self.spec)
        else {
            return None;
        };
        let RoundTotals { files, counters: first, .. } = table.totals(FIRST);
        let JobCounters { extra_files, destination_files: there_files, failed_files, .. } = first;
        let too_many = |limit: String| {
            format!(
                "{extra_files} of the {there_files} files in {to} are not in {from}, more than \
                 {limit}: nothing was removed; raise the limit with --max-delete, or with \
                 max_delete in a schedule"
            )
        };
        let why = if files == 0 {
            format!("{from} is empty, so nothing was removed from {to}")
        } else if failed_files > 0 {
            format!("{failed_files} files failed, so nothing was removed from {to}")
        } else if extra_files * 100 > there_files * u64::from(*most) {
            too_many(format!("{most} %"))
        } else {
            let most =
                self.copier.task.options.max_delete_files.filter(|most| extra_files > *most)?;
            too_many(format!("{most} files"))
        };
        Some(JobError { path: String::new(), kind: ErrorKind::Invalid, why })
    }

    async fn begin_round(&self, round: u8) -> Result<RangeSource> {
        if round == SECOND {
            ensure_not_empty(&self.copier.task.from, &self.copier.to).await?;
        }
        Ok(if round == FIRST { RangeSource::Listing } else { RangeSource::FirstRound })
    }

    fn check_fatal(&self) -> Result<()> {
        self.copier.overlap.result()
    }
}

impl CopyWork {
    async fn copy(&self, from: &Entry, step: Step<'_>) -> StepOutcome {
        let Step { item, round, uploads } = step;
        let Copier { task, to, .. } = &self.copier;
        let transfer = Transfer { from, to, item, round, uploads: Some(uploads) };
        let copy = || Box::pin(self.copier.copy_or_move(transfer));
        let (result, digest) = match with_backoff(&task.clock, copy).await {
            // Do not count an up-to-date file again; the first round already counted it.
            Ok((counters, _)) if round == COPY_DEFERRED && counters.same_files > 0 => {
                return StepOutcome::default();
            }
            Ok((counters, digest)) => (Ok(counters), digest),
            Err(error) if Box::pin(task.has_vanished(from, &error)).await => {
                // An earlier copy is now an extra file, and counts against `--max-delete`.
                let mut outcome = match &item.to {
                    Some(copy) if self.spec.removes_extra.is_some() => StepOutcome::extra(to, copy),
                    _ => StepOutcome::default(),
                };
                outcome.counters.vanished_files = 1;
                return outcome;
            }
            Err(error) => (Err(error), None),
        };
        let mut outcome = task.conclude(from, step, result);
        if let Some(line) = &mut outcome.line {
            line.path = to.name(&from.key);
        }
        StepOutcome { ledger_entry: digest.map(|digest| (from.key.clone(), digest)), ..outcome }
    }

    async fn remove_source(&self, from: &Entry, step: Step<'_>) -> StepOutcome {
        let Copier { task, to, .. } = &self.copier;
        let remove = || Box::pin(self.copier.remove_moved(from, to, step.item, step.round));
        match with_backoff(&task.clock, remove).await {
            Ok(counters) => StepOutcome::of(counters),
            Err(error) => StepOutcome::failed(JobError::new(task.from.name(&from.key), &error)),
        }
    }
}

/// Rejects a source that contains only directories, as an unmounted disk does.
async fn ensure_not_empty(from: &Location, to: &Location) -> Result<()> {
    let mut entries = from.entries("", None);
    while let Some(entry) = entries.try_next().await? {
        if !entry.is_marker() {
            return Ok(());
        }
    }
    let from = from.name("");
    let to = to.name("");
    Err(Error::invalid(format!("{from} is empty, so nothing was removed from {to}")))
}
