// SPDX-License-Identifier: Apache-2.0
//! The state of a copy, move or sync job, which the other modules of this folder operate on.

use larder_core::{Result, attribute::Carried};
use larder_protocol::wire::job::{CopySpec, JobOptions, SkipCriterion};
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use tokio::sync::OnceCell;

use crate::{
    location::{
        directory::{Entry, Location, LocationView},
        merge::MergedEntry,
    },
    safety::overlap::OverlapGuard,
    select::file_list::FileList,
    task::{
        context::JobContext,
        emptied::KeptDirectories,
        file_task::{SourceUse, Task},
        uploads::UploadTracker,
    },
    transfer::{attributes::Carrier, directories::PREPARED_MAX},
};

/// Copies files from a task's source to one destination.
#[derive(Debug)]
pub(crate) struct Copier {
    pub(crate) task: Task,
    pub(crate) to: Location,
    /// Whether source files are removed once they are copied.
    pub(super) moves: bool,
    /// Whether files that exist only at the destination are removed.
    pub(super) removes_extra: bool,
    /// Whether the job may use the rounds after the second. This is `false` for a stored job
    /// without a revision, which resumes as it began.
    pub(crate) has_late_rounds: bool,
    pub(super) match_policy: MatchPolicy,
    /// Copies from the destination to `--backup-dir`, if that is set.
    pub(crate) backup: Option<Box<Copier>>,
    /// Whether this is such a copier.
    pub(super) is_backup: bool,
    pub(crate) overlap: OverlapGuard,
    pub(super) carrier: Carrier,
    /// The directories that have got the attributes of their sources.
    pub(super) prepared: Cache<String, ()>,
    /// Whether an object `a` exists for the destination prefix `a/`. Looked up at most once.
    pub(super) is_root_a_file: OnceCell<bool>,
}

/// The criteria by which two files are considered identical.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MatchPolicy {
    pub(crate) by_date: bool,
    pub(crate) chosen: Option<SkipCriterion>,
}

/// A file being copied.
#[derive(Clone, Copy)]
pub(crate) struct Transfer<'a> {
    pub(crate) from: &'a Entry,
    pub(crate) to: &'a Location,
    pub(crate) item: &'a MergedEntry,
    pub(crate) round: u8,
    /// Records multipart uploads. Without it, an upload cannot be resumed.
    pub(crate) uploads: Option<&'a UploadTracker>,
}

/// The destination of a file copy.
#[derive(Clone, Copy)]
pub(crate) struct CopyTarget<'a> {
    pub(crate) location: &'a Location,
    /// The key of the copy.
    pub(crate) key: &'a str,
    /// The file that was listed at the destination, if any.
    pub(crate) existing: Option<&'a Entry>,
    /// Receives the attributes with which the copy is written.
    pub(crate) carried: &'a Mutex<Carried>,
    /// Tracks the multipart uploads of the file's range.
    pub(crate) uploads: Option<&'a UploadTracker>,
}

impl Copier {
    /// Creates the copier for a task that has a destination.
    pub(crate) fn new(task: Task, spec: &CopySpec, backup: Option<Self>) -> Result<Self> {
        let to = task.destination()?.clone();
        let options = &task.options;
        let backup_directory = backup.as_ref().map(|backup| backup.to.clone());
        Ok(Self {
            moves: spec.moves,
            removes_extra: spec.removes_extra.is_some(),
            has_late_rounds: options.revision.is_some() && !options.is_dry_run,
            match_policy: MatchPolicy { by_date: spec.by_date, chosen: options.same_by },
            backup: backup.map(|backup| Box::new(Self { is_backup: true, ..backup })),
            is_backup: false,
            overlap: OverlapGuard::new(task.clone(), to.clone(), backup_directory, spec),
            carrier: Carrier::new(&task)?,
            prepared: Cache::new(PREPARED_MAX),
            is_root_a_file: OnceCell::new(),
            task,
            to,
        })
    }

    /// Creates the copier that saves a task's destination files to `--backup-dir`, if that is set.
    pub(crate) fn for_backup(task: &Task, context: &JobContext) -> Result<Option<Self>> {
        let Some(directory) = &task.options.backup_dir else { return Ok(None) };
        let from = task.destination()?;
        let is_one_file = task.file_list.as_ref().is_some_and(FileList::is_one_file);
        let name = if is_one_file { from.parent()?.1 } else { String::new() };
        let to = context.open(&format!("{}/{name}", directory.trim_end_matches('/')))?;
        let to = to.with_view(LocationView { filter: None, ..from.view().clone() }).keeping_links();
        let task = Task {
            from: from.clone(),
            to: Some(to),
            source_use: SourceUse::Copy,
            options: JobOptions { links: true, backup_dir: None, ..task.options.clone() },
            ..task.clone()
        };
        let mut backup = Self {
            has_late_rounds: false,
            match_policy: MatchPolicy { by_date: false, chosen: Some(SkipCriterion::Checksum) },
            ..Self::new(task, &CopySpec::default(), None)?
        };
        // The original is about to go, so even a local backup is no mere download.
        backup.carrier.route.drops_protection = backup.task.options.drops_protection;
        backup.carrier.route.removes_source = true;
        Ok(Some(backup))
    }

    /// Returns which local directories stay when the job has emptied them.
    pub(super) fn kept_directories(&self) -> KeptDirectories {
        if self.removes_extra { KeptDirectories::InSource } else { KeptDirectories::Root }
    }
}
