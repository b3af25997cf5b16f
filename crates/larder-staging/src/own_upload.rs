// SPDX-License-Identifier: Apache-2.0
//! Recognizes a draft's own upload in the store, after a crash or a lost response.
//!
//! Versions and ETags are no help, because the store chooses them. The evidence is the length, the
//! modification time that was sent, and the data. HDFS does not keep that time, so only the data
//! counts there, and an empty file is never recognized.

use std::{
    ops::Range,
    sync::Arc,
    time::{Duration, SystemTime},
};

use larder_client::{Caller, FileHandle, message::StatRequest};
use larder_core::{
    Error, FileStatus, Path, PosixMetadata, Result, StoreKind, Version, identity, optional,
};
use tokio::task::spawn_blocking;

use crate::{
    draft::{DataSource, Draft},
    staging::{CHUNK, StagedFile, Staging},
    stat::StatFields,
};

/// The coarsest resolution of modification times among file systems.
const COARSE_RESOLUTION: Duration = Duration::from_secs(2);

/// What a stored file's modification time says about who wrote it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimeMatch {
    Same,
    /// The store has rounded or ignored the time that was sent.
    Unknown,
    Different,
}

impl TimeMatch {
    pub(crate) fn of(kind: StoreKind, status: &FileStatus, sent: SystemTime) -> Self {
        let posix = status.attributes.as_deref().map(PosixMetadata::from_attributes);
        let earlier_by = sent.duration_since(status.modified.to_system_time());
        let is_within = |bound| earlier_by.as_ref().is_ok_and(|it| *it < bound);
        match kind {
            StoreKind::Hdfs => Self::Unknown,
            StoreKind::Directory if is_within(Duration::from_millis(1)) => Self::Same,
            StoreKind::Directory
                if status.modified.0 % 1000 == 0 && is_within(COARSE_RESOLUTION) =>
            {
                Self::Unknown
            }
            _ if posix.and_then(|it| it.modified) == Some(sent) => Self::Same,
            _ => Self::Different,
        }
    }
}

impl Draft {
    /// Returns the version at the draft's path that its rename may remove: its own, or the one that
    /// it replaces. The store is asked only if the draft can't know.
    ///
    /// Fails if the store is unavailable.
    pub async fn own_version(&self) -> Result<Option<Version>> {
        let (path, target) = {
            let state = self.lock();
            (state.path.clone(), state.target.clone())
        };
        let stored = target.stored();
        let kind = self.staging.filesystem.kind(&path.mount);
        if !target.is_in_doubt() && (stored.is_none() || kind != StoreKind::Directory) {
            return Ok(stored.map(|it| it.version.clone()));
        }
        let found = match self.staging.current_status(&Caller::larder(), &path).await {
            Ok(Some(found)) => found,
            Err(error) if error.is_transient() => return Err(error),
            Ok(None) | Err(_) => return Ok(None),
        };
        let is_sent = |sent: StatFields| {
            found.length == sent.length
                && TimeMatch::of(kind, &found, sent.modified) != TimeMatch::Different
        };
        let is_own = stored.is_some_and(|it| has_same_content(kind, it, &found))
            || (target.has_foreign_base() && target.base() == Some(&found.version))
            || target.attempt().is_some_and(is_sent);
        Ok(is_own.then_some(found.version))
    }

    /// Returns the metadata of the file at `path` if it is this draft's upload of `sent`.
    pub(crate) async fn find_upload(
        &self,
        path: &Path,
        sent: StatFields,
    ) -> Result<Option<FileStatus>> {
        let filesystem = &self.staging.filesystem;
        let Some(status) = self.staging.current_status(&Caller::larder(), path).await? else {
            return Ok(None);
        };
        let time = TimeMatch::of(filesystem.kind(&path.mount), &status, sent.modified);
        if status.length != sent.length || time == TimeMatch::Different {
            return Ok(None);
        }
        // Reading the data back is worthwhile only if the name may belong to another client, and
        // possible only if the draft has not been written since.
        let is_contested = self.lock().target.creation().is_some();
        let now = self.stat();
        let is_unchanged = (now.length, now.modified) == (sent.length, sent.modified);
        let is_own = match self.source() {
            DataSource::Staged(staged) if is_contested && is_unchanged && sent.length > 0 => {
                let handle = filesystem.reopen(&Caller::larder(), path, status.clone())?;
                self.staging.starts_with(&staged, handle, sent.modified).await?
            }
            _ => time == TimeMatch::Same,
        };
        Ok(is_own.then_some(status))
    }
}

/// Returns whether `now` is the same file as `before`, with the same content. In a directory, a new
/// mode or link changes the version too.
pub fn has_same_content(kind: StoreKind, before: &FileStatus, now: &FileStatus) -> bool {
    identity::is_unchanged(before, now)
        || (kind == StoreKind::Directory
            && (before.length, before.modified) == (now.length, now.modified))
}

impl Staging {
    /// Asks the store for the file at `path`.
    pub(crate) async fn current_status(
        &self,
        caller: &Caller,
        path: &Path,
    ) -> Result<Option<FileStatus>> {
        let request = StatRequest { now: true, ..StatRequest::with_attributes(path.clone()) };
        optional(self.filesystem.stat(caller, request).await.and_then(|it| it.unless_stale(path)))
    }

    /// Returns whether `staged` starts with all the data of `stored`. The bytes of holes may be
    /// gone with their version, so for them the modification time that was `sent` is the evidence.
    pub(crate) async fn starts_with(
        &self,
        staged: &Arc<StagedFile>,
        stored: FileHandle,
        sent: SystemTime,
    ) -> Result<bool> {
        let status = stored.status();
        let holes = staged.holes();
        let has_holes_too = staged.has_base(&status.version)
            || (TimeMatch::of(StoreKind::Objects, status, sent) == TimeMatch::Same
                && holes.iter().all(|it| it.end <= status.length));
        if !holes.is_empty() && !has_holes_too {
            return Ok(false);
        }
        let starts = std::iter::once(0).chain(holes.iter().map(|it| it.end));
        let ends = holes.iter().map(|it| it.start.min(status.length)).chain([status.length]);
        let ranges = starts.zip(ends).map(|(start, end)| start..end).collect();
        let staged = Arc::clone(staged);
        self.has_bytes_in(move |into, position| staged.read(into, position), stored, ranges).await
    }

    /// Returns whether `read`, which may block, starts with all the data of `stored`.
    pub(crate) async fn has_bytes_of(
        &self,
        read: impl Fn(&mut [u8], u64) -> Result<usize> + Send + 'static,
        stored: FileHandle,
    ) -> Result<bool> {
        let all = std::iter::once(0..stored.status().length).collect();
        self.has_bytes_in(read, stored, all).await
    }

    async fn has_bytes_in(
        &self,
        read: impl Fn(&mut [u8], u64) -> Result<usize> + Send + 'static,
        stored: FileHandle,
        ranges: Vec<Range<u64>>,
    ) -> Result<bool> {
        let filesystem = Arc::clone(&self.filesystem);
        let compared = spawn_blocking(move || {
            let mut local = vec![0; CHUNK];
            let mut remote = vec![0; CHUNK];
            for Range { start: mut position, end } in ranges {
                while position < end {
                    let size = (end - position).min(CHUNK as u64) as usize;
                    let count = filesystem.read_at(&stored, position, &mut remote[..size])?;
                    let local_count = read(&mut local[..count], position)?;
                    if count == 0 || local[..local_count] != remote[..count] {
                        return Ok(false);
                    }
                    position += count as u64;
                }
            }
            Ok(true)
        });
        compared.await.map_err(Error::from_join)?
    }
}
