// SPDX-License-Identifier: Apache-2.0
//! The input and the outcome of processing one key. Steps are idempotent, because a file may be
//! processed twice.

use larder_core::{Error, ErrorKind, Result};
use larder_protocol::wire::job::{FileResult, JobCounters, JobError, ResultCode};

use crate::{
    location::{
        directory::{Entry, Location},
        merge::MergedEntry,
    },
    retry::with_backoff,
    select::filter::Selection,
    state::{
        ledger::VersionDigest,
        rounds::{COPY_DEFERRED, FIRST},
    },
    task::{
        file_task::{SourceUse, Task},
        uploads::UploadTracker,
    },
};

/// One key in one round of a job.
#[derive(Clone, Copy)]
pub(crate) struct Step<'a> {
    pub(crate) item: &'a MergedEntry,
    pub(crate) round: u8,
    /// Tracks the multipart uploads of the key's range.
    pub(crate) uploads: &'a UploadTracker,
}

/// The outcome of processing one key.
#[derive(Default)]
pub(crate) struct StepOutcome {
    pub(crate) counters: JobCounters,
    /// The line for the per-file report.
    pub(crate) line: Option<FileResult>,
    /// The ledger entry to record, if source and destination are now identical.
    pub(crate) ledger_entry: Option<(String, VersionDigest)>,
}

impl StepOutcome {
    pub(crate) fn of(counters: JobCounters) -> Self {
        Self { counters, ..Self::default() }
    }

    pub(crate) fn failed(fault: JobError) -> Self {
        let path = fault.path.clone();
        let why = Some(fault.why.clone());
        let mut counters = JobCounters::default();
        counters.fail(fault);
        let line = FileResult { mark: ResultCode::Failed, path, length: 0, why };
        Self { counters, line: Some(line), ledger_entry: None }
    }

    /// Returns the outcome for a file that only the destination has.
    pub(crate) fn extra(to: &Location, extra: &Entry) -> Self {
        let counters =
            JobCounters { extra_files: 1, destination_files: 1, ..JobCounters::default() };
        let path = to.name(&extra.key);
        let length = extra.status.length;
        let line = FileResult { mark: ResultCode::Extra, path, length, why: None };
        Self { counters, line: Some(line), ledger_entry: None }
    }
}

impl Task {
    /// Converts a source file's result into counters and a report line.
    pub(crate) fn conclude(
        &self,
        file: &Entry,
        step: Step<'_>,
        result: Result<JobCounters>,
    ) -> StepOutcome {
        let path = self.from.name(&file.key);
        let length = file.status.length;
        let fault = result.as_ref().err().map(|error| JobError::new(&path, error));
        let mut counters = result.unwrap_or_default();
        if counters.excluded_files + counters.deferred_files > 0 {
            return StepOutcome::of(counters);
        }
        counters.spared_files = self.count_spared(file, step.round);
        counters.destination_files = u64::from(step.item.to.is_some());
        let mark = match &step.item.to {
            _ if fault.is_some() => ResultCode::Failed,
            _ if counters.same_files > 0 => ResultCode::Same,
            Some(_) => ResultCode::Changed,
            None => ResultCode::New,
        };
        let line = FileResult { mark, path, length, why: fault.as_ref().map(|it| it.why.clone()) };
        fault.into_iter().for_each(|fault| counters.fail(fault));
        let line = matches!(step.round, FIRST | COPY_DEFERRED).then_some(line);
        StepOutcome { counters, line, ledger_entry: None }
    }

    /// Returns whether `error` is due to a listed file that another program has removed since. A
    /// file that the user has named is missing instead, and so are those of a source that is gone
    /// as a whole, such as an unmounted disk.
    pub(crate) async fn has_vanished(&self, file: &Entry, error: &Error) -> bool {
        matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Stale)
            && self.file_list.is_none()
            && self.from.stat(&file.key).await.is_ok_and(|now| now.is_none())
            && !self.from.may_hide(&file.key).await
            && self.from.has_content("").await.is_ok_and(|has_files| has_files)
    }

    /// Returns the outcome for a source file that the filters exclude.
    pub(crate) fn exclude(&self, file: &Entry, round: u8) -> StepOutcome {
        let excluded_files = u64::from(round == FIRST);
        let spared_files = self.count_spared(file, round);
        StepOutcome::of(JobCounters { excluded_files, spared_files, ..JobCounters::default() })
    }

    /// Checks whether a destination-only entry is the marker of a directory that the source also
    /// has, and so must be kept. Returns an empty outcome if so, a failure if the lookup fails, and
    /// `None` if the entry really is extra.
    pub(crate) async fn skip_common_directory(
        &self,
        to: &Location,
        extra: &Entry,
    ) -> Option<StepOutcome> {
        match with_backoff(&self.clock, || self.from.has_directory(extra)).await {
            Ok(is_common) => is_common.then(StepOutcome::default),
            Err(error) => Some(StepOutcome::failed(JobError::new(to.name(&extra.key), &error))),
        }
    }

    /// Counts a file that a copy or removal spares because other tools would exclude it.
    fn count_spared(&self, file: &Entry, round: u8) -> u64 {
        let counts = round == FIRST && self.source_use != SourceUse::Read;
        u64::from(counts && !file.is_marker() && self.select(file) == Selection::Spared)
    }
}

pub(crate) fn count_processed(bytes: u64) -> JobCounters {
    JobCounters { files: 1, bytes, ..JobCounters::default() }
}

pub(crate) fn count_same(same_bytes: u64) -> JobCounters {
    JobCounters { same_files: 1, same_bytes, ..JobCounters::default() }
}
