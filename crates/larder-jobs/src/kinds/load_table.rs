// SPDX-License-Identifier: Apache-2.0
//! `larder load --table`: a load whose file list is a table's current snapshot.
//!
//! A key of the list is relative to the table's directory, or starts with a slash and is a whole
//! path, because a table may have files anywhere. The files that are loaded whole come first.

use std::{collections::HashSet, sync::Arc};

use futures::future::join_all;
use larder_async_trait::async_trait;
use larder_client::{message::StatRequest, zone::Zone};
use larder_core::{ByteRange, Error, FileStatus, Path, Result};
use larder_protocol::wire::{
    job::{JobCounters, JobOptions},
    table::{ColumnId, LoadedSnapshot, TableFile, TableOptions},
};
use larder_tables::{SnapshotRef, TableReader, column_ranges};

use crate::{
    kinds::{
        kind::FileWork,
        load::{Loader, count_loaded, count_unreachable, sum_zones},
    },
    location::directory::Entry,
    state::{pins::Pins, rounds::COUNT_UNCACHED},
    task::{
        dry_run::RequestEstimate,
        file_task::Task,
        step::{Step, StepOutcome, count_processed},
    },
};

/// A table that is ready to be loaded.
pub(crate) struct ResolvedTable {
    pub(crate) directory: String,
    pub(crate) options: TableOptions,
    pub(crate) keys: Vec<String>,
}

pub(super) struct TableLoader {
    loader: Loader,
    reader: TableReader,
    /// If empty, all files are loaded whole.
    columns: Vec<ColumnId>,
    whole_files: HashSet<String>,
}

/// Rejects the options that contradict `--table`.
pub(super) fn check_options(options: &JobOptions, files: Option<&[String]>) -> Result<()> {
    let JobOptions { min_size, max_size, min_age_seconds, max_age_seconds, .. } = *options;
    if files.is_some() || min_size.or(max_size).or(min_age_seconds).or(max_age_seconds).is_some() {
        return Err(Error::invalid(
            "--table takes its files from the table; omit --files-from and the filters by size \
             and age",
        ));
    }
    Ok(())
}

/// Reads the current snapshot of the table at `path`, and pins or releases it as `options` say.
pub(crate) async fn resolve(
    reader: &TableReader,
    pins: Option<&Pins>,
    path: &str,
    options: &TableOptions,
    job: &JobOptions,
) -> Result<ResolvedTable> {
    let path = reader.filesystem.resolve(options.metadata_file.as_deref().unwrap_or(path))?;
    let TableOptions { delta_version, external_files, .. } = *options;
    let wanted = SnapshotRef { path, delta_version, external_files };
    let snapshot = reader.snapshot(&wanted).await?;
    if snapshot.skipped_files > 0 {
        tracing::warn!(
            table = %snapshot.directory,
            files = snapshot.skipped_files,
            "skipping files outside the table's directory; load them with --external-files"
        );
    }
    let columns = snapshot.columns(&options.columns)?;
    match pins.zip(options.pin) {
        Some((pins, true)) => {
            // The size of single columns is known only once they are loaded.
            let parquet_files = snapshot.parquet_files.iter().filter(|_| columns.is_empty());
            let bytes = snapshot.whole_files.iter().chain(parquet_files).map(|it| it.length).sum();
            pins.check_room(&snapshot.directory, bytes, job)?;
            pins.pin(&snapshot.directory, 0, Some(&snapshot), job).await?;
        }
        Some((pins, false)) => pins.release(|it| *it == snapshot.directory).await?,
        None => {}
    }
    let directory = snapshot.directory.to_string();
    let key = |file: &TableFile| {
        let path = file.path.to_string();
        let relative = path.strip_prefix(&directory).filter(|it| !it.starts_with('/'));
        relative.unwrap_or(&path).to_owned()
    };
    let keys = snapshot.whole_files.iter().chain(&snapshot.parquet_files).map(key).collect();
    let options = TableOptions {
        metadata_file: (wanted == snapshot.reference).then(|| wanted.path.to_string()),
        delta_version: None,
        snapshot: Some(LoadedSnapshot {
            whole_files: snapshot.whole_files.len() as u64,
            description: snapshot.description,
            is_guess: snapshot.is_guess,
            columns,
            skipped_files: snapshot.skipped_files,
        }),
        ..options.clone()
    };
    Ok(ResolvedTable { directory, options, keys })
}

/// Returns the path of a key in the list of the table in `directory`.
pub(crate) fn path_of(directory: &str, key: &str) -> String {
    if key.starts_with('/') { key.to_owned() } else { format!("{directory}{key}") }
}

impl TableLoader {
    pub(super) fn new(mut loader: Loader, snapshot: &LoadedSnapshot) -> Self {
        loader.task.skips_lookups = true;
        let keys = loader.task.file_list.iter().flat_map(|list| list.keys.iter());
        let whole_files = keys.take(snapshot.whole_files as usize).cloned().collect();
        let reader = TableReader::new(Arc::clone(&loader.filesystem), loader.caller.clone());
        Self { loader, reader, columns: snapshot.columns.clone(), whole_files }
    }

    async fn load(&self, path: Path, file: &Entry, round: u8) -> Result<JobCounters> {
        let Loader { task, filesystem, caller, .. } = &self.loader;
        let is_whole = self.columns.is_empty() || self.whole_files.contains(&file.key);
        if is_whole && !task.options.is_dry_run && task.throttle.is_none() {
            return self.loader.run(path, file, round).await;
        }
        let status =
            filesystem.stat(caller, StatRequest::with_attributes(path.clone())).await?.status;
        let file = Entry { key: file.key.clone(), status };
        if is_whole {
            return self.loader.run(path, &file, round).await;
        }
        let ranges = column_ranges(&self.reader, &path, &file.status, &self.columns).await?;
        let zones = self.loader.zones(&path);
        let loads = zones.iter().map(|zone| self.load_columns(zone, &path, &file.status, &ranges));
        sum_zones(join_all(loads).await)
    }

    async fn load_columns(
        &self,
        zone: &Zone,
        path: &Path,
        status: &FileStatus,
        ranges: &[ByteRange],
    ) -> Result<JobCounters> {
        let task = &self.loader.task;
        let read_bytes = ranges.iter().copied().map(ByteRange::length).sum();
        if !task.options.is_dry_run {
            if !zone.is_reachable() {
                return Ok(count_unreachable(read_bytes));
            }
            return self
                .loader
                .load_ranges(zone, path, status, ranges.to_vec())
                .await
                .map(count_loaded);
        }
        let requests = RequestEstimate { cheap: ranges.len() as u64, expensive: 0, read_bytes };
        let mut counters = JobCounters { fetched_bytes: read_bytes, ..count_processed(read_bytes) };
        task.from.charge(&requests, &mut counters);
        Ok(counters)
    }
}

#[async_trait]
impl FileWork for TableLoader {
    fn task(&self) -> &Task {
        &self.loader.task
    }

    async fn process(&self, file: &Entry, step: Step<'_>) -> StepOutcome {
        let path = path_of(&self.task().from.name(""), &file.key);
        let result =
            async { self.load(self.loader.filesystem.resolve(&path)?, file, step.round).await }
                .await;
        let mut outcome = self.loader.conclude(file, step, result);
        let reported = outcome.counters.errors.iter_mut().map(|error| &mut error.path);
        reported
            .chain(outcome.line.as_mut().map(|line| &mut line.path))
            .for_each(|it| it.clone_from(&path));
        outcome
    }

    fn needs_round(&self, round: u8, first: &JobCounters) -> bool {
        // Only whole files can be counted.
        (self.columns.is_empty() || round != COUNT_UNCACHED)
            && self.loader.needs_round(round, first)
    }
}
