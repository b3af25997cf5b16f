// SPDX-License-Identifier: Apache-2.0
//! What a barrier covers in the staging directories that no FUSE mount uses: the changes that an
//! earlier process has left there, and its losses. Nothing uploads those, so the barrier fails.

use std::path::{Path as LocalPath, PathBuf};

use larder_async_trait::async_trait;
use larder_client::filesystem::{Barrier, BarrierKind, StrandedChange, UnsavedChanges};
use larder_core::{Error, Path, Result, unblock};

use super::{
    losses::Losses,
    name_record::{NAME_RECORD, files_with_extension},
    name_table::NameRecord,
};
use crate::{
    backlog::StagingBacklog,
    key_directories::staging_directories,
    staging::{RECORD, read_record},
};

/// A change that has a record on the disk.
struct LeftChange {
    /// `None` if the record is unreadable.
    path: Option<Path>,
    location: Option<String>,
    is_queued: bool,
}

#[async_trait]
impl UnsavedChanges for StagingBacklog {
    async fn wait_until_stored(&self, barrier: &Barrier) -> Result<()> {
        let barrier = barrier.clone();
        self.with_unused_directories(move |directories| check_none_left(directories, &barrier))
            .await?
    }

    async fn report_losses(&self, barrier: &Barrier) -> Result<()> {
        // This process has had no part in them, so they do not fail its end.
        if barrier.kind == BarrierKind::Exit {
            return Ok(());
        }
        let barrier = barrier.clone();
        let report = move |directories: &[PathBuf]| {
            let reports = directories.iter().map(|it| Losses::read(it).report(&barrier));
            Vec::from_iter(reports).into_iter().collect()
        };
        self.with_unused_directories(report).await?
    }

    async fn stranded(&self) -> Result<Vec<StrandedChange>> {
        let list = |directories: &[PathBuf]| {
            let changes = directories.iter().flat_map(|it| changes_in(it)).map(|it| it.path);
            let losses = directories.iter().flat_map(|it| Losses::read(it).paths());
            changes.chain(losses).map(|path| StrandedChange { path }).collect()
        };
        self.with_unused_directories(list).await
    }
}

impl StagingBacklog {
    /// Fails if a server that has exited has left a change for the next one. Blocks.
    pub fn check_nothing_left(&self) -> Result<()> {
        let directories = staging_directories(&self.staging);
        check_none_left(&directories, &Barrier::whole_node(BarrierKind::Stop))
    }

    /// Fails, once, for the changes that were given up and have left no file behind. Blocks.
    pub fn report_dropped_changes(&self) -> Result<()> {
        let directories = staging_directories(&self.staging);
        let reports = directories.iter().map(|it| Losses::read(it).report_unkept());
        Vec::from_iter(reports).into_iter().collect()
    }

    /// Runs `work` on a blocking thread, with the directories that no mount uses.
    async fn with_unused_directories<T: Send + 'static>(
        &self,
        work: impl FnOnce(&[PathBuf]) -> T + Send + 'static,
    ) -> Result<T> {
        let backlog = self.clone();
        let run = move || {
            let unused = backlog.areas().into_iter().filter(|it| it.drafts.is_none());
            work(&Vec::from_iter(unused.map(|it| it.directory)))
        };
        unblock(run).await
    }
}

fn check_none_left(directories: &[PathBuf], barrier: &Barrier) -> Result<()> {
    let is_covered = |change: &LeftChange| {
        (change.is_queued || barrier.kind.awaits_closed_files())
            && change.path.as_ref().is_none_or(|it| barrier.covers(it, change.location.as_deref()))
    };
    let Some(change) = directories.iter().flat_map(|it| changes_in(it)).find(is_covered) else {
        return Ok(());
    };
    let path = change.path.map_or_else(|| "a file".to_owned(), |it| it.to_string());
    Err(Error::unavailable(format!(
        "the change of {path} has not reached the store, and waits in the state directory; start \
         Larder with --fuse and --writable to upload it"
    )))
}

fn changes_in(directory: &LocalPath) -> impl Iterator<Item = LeftChange> + use<> {
    let unreadable = || LeftChange { path: None, location: None, is_queued: false };
    let files = files_with_extension(directory, RECORD).map(move |file| {
        read_record(&file).map_or_else(unreadable, |it| LeftChange {
            path: Some(it.path),
            location: it.location,
            is_queued: it.queued.is_some(),
        })
    });
    let names = files_with_extension(directory, NAME_RECORD).map(move |file| {
        NameRecord::read(&file).map_or_else(unreadable, |it| LeftChange {
            path: Some(it.path),
            location: it.location,
            is_queued: true,
        })
    });
    files.chain(names)
}
