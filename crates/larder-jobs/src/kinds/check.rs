// SPDX-License-Identifier: Apache-2.0
//! `larder check`: validates files by their format.
//!
//! Corrupt and empty files fail. Duplicates, and outliers within their
//! directory, get a remark. Files that cannot be validated count as unchecked, never as intact.

use std::{collections::HashMap, sync::Arc};

use futures::{FutureExt, TryStreamExt};
use larder_async_trait::async_trait;
use larder_client::message::ListStart;
use larder_core::{ByteSize, Error, ErrorKind, FixedCache, Result};
use larder_formats::CheckOutcome;
use larder_protocol::wire::job::{FileResult, JobCounters, JobError, ResultCode};
use parking_lot::Mutex;
use xxhash_rust::xxh3::Xxh3;

use crate::{
    kinds::kind::{FileWork, Kind, Work},
    location::directory::Entry,
    task::{
        context::JobContext,
        dry_run::RequestEstimate,
        file_task::{Task, counted},
        step::{Step, StepOutcome, count_processed, count_same},
    },
    transfer::checksums::have_same_etag,
};

/// Maximum number of files tracked for duplicate detection.
const TRACKED_FILES_MAX: usize = 1_000_000;
/// Minimum sample size for outlier detection.
const SAMPLE_MIN: usize = 8;
/// Maximum size of an object that represents a symbolic link.
const LINK_MAX: u64 = 4 << 10;
const MONTH: i64 = 30 * 86_400_000;

pub(super) struct Check;

struct Checker {
    task: Task,
    /// State for duplicate and outlier detection. Only set if the job has a per-file report, since
    /// the results appear only there.
    context: Option<CheckContext>,
}

/// State shared between files for duplicate and outlier detection.
#[derive(Debug, Default)]
struct CheckContext {
    first_by_hash: Mutex<HashMap<u128, Box<str>>>,
    /// The first listing page of each directory.
    samples: FixedCache<String, Arc<[Entry]>, 128>,
}

impl Kind for Check {
    fn open(&self, context: &JobContext) -> Result<Work> {
        let task = Task::open(context)?;
        let context = context.job.names_files.then(CheckContext::default);
        Ok(Work::PerFile(Box::new(Checker { task, context })))
    }
}

#[async_trait]
impl FileWork for Checker {
    fn task(&self) -> &Task {
        &self.task
    }

    async fn process(&self, file: &Entry, step: Step<'_>) -> StepOutcome {
        if self.task.options.is_dry_run {
            let counters = self.task.estimate(file, &RequestEstimate::read(file.status.length));
            return self.task.conclude(file, step, Ok(counters));
        }
        self.check(file, self.context.as_ref()).await
    }
}

impl Checker {
    async fn check(&self, file: &Entry, context: Option<&CheckContext>) -> StepOutcome {
        let path = self.task.from.name(&file.key);
        let length = file.status.length;
        let _permit = self.task.acquire_permit().await;
        match self.remarks(&path, file, context).await {
            Err(error) => StepOutcome::failed(JobError::new(path, &error)),
            Ok((outcome, mut remarks)) => {
                let (mark, counters) = match outcome {
                    CheckOutcome::Intact => (ResultCode::Same, count_same(length)),
                    CheckOutcome::Unchecked(_) | CheckOutcome::UnknownFormat => (
                        ResultCode::Unchecked,
                        JobCounters { unchecked_files: 1, ..count_processed(length) },
                    ),
                };
                let mark = if remarks.is_empty() { mark } else { ResultCode::Changed };
                // There may be millions of files in unknown formats, so they are counted without a
                // remark.
                if let CheckOutcome::Unchecked(why) = outcome {
                    remarks.push(format!("unchecked: {why}"));
                }
                let why = (!remarks.is_empty()).then(|| remarks.join("; "));
                let line = FileResult { mark, path, length, why };
                StepOutcome { counters, line: Some(line), ledger_entry: None }
            }
        }
    }

    async fn remarks(
        &self,
        path: &str,
        file: &Entry,
        context: Option<&CheckContext>,
    ) -> Result<(CheckOutcome, Vec<String>)> {
        // Files that may be empty: `_SUCCESS`, `__init__.py`, `.keep`, Hadoop's directory markers
        // and the like.
        let may_be_empty = file.is_marker()
            || path.ends_with("_$folder$")
            || path.rsplit('/').next().is_some_and(|it| it.starts_with(['_', '.']));
        if file.status.length == 0 {
            let intact = may_be_empty.then_some((CheckOutcome::Intact, Vec::new()));
            return intact.ok_or_else(|| Error::corrupt("file is empty"));
        }
        let both = Arc::new((self.task.clone(), file.clone()));
        let fetch = move |range| {
            let both = Arc::clone(&both);
            async move {
                let (task, file) = &*both;
                let part = task.throttled(task.from.read_part(file, range).await?);
                Ok(counted(part, range.start).body)
            }
            .boxed()
        };
        let outcome = match larder_formats::check(path, file.status.length, Box::new(fetch)).await {
            Ok(outcome) => outcome,
            Err(error) => {
                // A symbolic link may have a data file's extension but contain only a path, so do
                // not report it as corrupt.
                let may_be_link =
                    error.kind() == ErrorKind::Corrupt && file.status.length <= LINK_MAX;
                let is_link =
                    may_be_link && Box::pin(self.task.from.full_status(file)).await?.is_link();
                return is_link.then_some((CheckOutcome::UnknownFormat, Vec::new())).ok_or(error);
            }
        };
        let Some(context) = context.filter(|_| !may_be_empty && !file.key.is_empty()) else {
            return Ok((outcome, Vec::new()));
        };
        let mut remarks = self.outlier_remarks(file, context).await?;
        let original = self.find_duplicate(file, context).await?;
        remarks.extend(original.map(|it| format!("duplicate of {}", self.task.from.name(&it))));
        Ok((outcome, remarks))
    }

    async fn outlier_remarks(&self, file: &Entry, context: &CheckContext) -> Result<Vec<String>> {
        let (directory, _) = directory_and_extension(&file.key);
        let mut remarks = Vec::new();
        let start = if directory.is_empty() {
            ListStart::Beginning
        } else {
            ListStart::After(directory.to_owned())
        };
        let listed =
            async { Box::pin(self.task.from.list(&start)).await.map(|page| page.entries.into()) };
        let sample = context.samples.get_or_insert_async(directory, listed).await?;
        let group = directory_and_extension(&file.key);
        let alike = sample.iter().filter(|it| directory_and_extension(&it.key) == group);
        let alike: Vec<_> = alike.map(|it| &it.status).collect();
        if let Some((low, high)) = quartiles(alike.iter().map(|it| it.length))
            && !(low / 10..=high.saturating_mul(10)).contains(&file.status.length)
        {
            let [own, low, high] = [file.status.length, low, high].map(ByteSize);
            remarks.push(format!(
                "unusual size {own}; similar files in its directory are {low} to {high}"
            ));
        }
        if let Some((low, high)) = quartiles(alike.iter().map(|it| it.modified.0)) {
            let (apart, how) = (low - file.status.modified.0, "older")
                .max((file.status.modified.0 - high, "newer"));
            remarks.extend((apart > MONTH + 3 * (high - low)).then(|| {
                format!("{} days {how} than similar files in its directory", apart / 86_400_000)
            }));
        }
        Ok(remarks)
    }

    /// Returns an earlier file with the same content. Reads the file unless its version is a
    /// checksum.
    async fn find_duplicate(
        &self,
        file: &Entry,
        context: &CheckContext,
    ) -> Result<Option<Box<str>>> {
        let mut sum = Box::new(Xxh3::new());
        if have_same_etag(&file.status, &file.status) {
            sum.update(file.status.version.as_str().as_bytes());
        } else {
            let mut body = counted(self.task.throttled(self.task.from.read(file).await?), 0).body;
            while let Some(bytes) = body.try_next().await? {
                sum.update(&bytes);
            }
        }
        let mut known = context.first_by_hash.lock();
        if known.len() < TRACKED_FILES_MAX {
            known.entry(sum.digest128()).or_insert_with(|| file.key.as_str().into());
        }
        Ok(known.get(&sum.digest128()).filter(|first| ***first != *file.key).cloned())
    }
}

/// Returns a key's directory and file extension.
fn directory_and_extension(key: &str) -> (&str, &str) {
    let (directory, name) = key.split_at(key.rfind('/').map_or(0, |slash| slash + 1));
    (directory, name.rsplit_once('.').unwrap_or_default().1)
}

/// Returns the first and third quartiles, or `None` if there are too few values.
fn quartiles<T: Ord + Copy>(values: impl Iterator<Item = T>) -> Option<(T, T)> {
    let mut all: Vec<T> = values.collect();
    all.sort_unstable();
    (all.len() >= SAMPLE_MIN).then(|| (all[all.len() / 4], all[all.len() * 3 / 4]))
}
