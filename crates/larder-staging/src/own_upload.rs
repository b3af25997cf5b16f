// SPDX-License-Identifier: Apache-2.0
//! Recognizes a draft's own upload in the store, after a crash or a lost response.
//!
//! Versions and ETags are no help, because the store chooses them. The evidence is the length, the
//! modification time that was sent, and the data. HDFS does not keep that time, so only the data
//! counts there, and an empty file is never recognized.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use larder_client::{Caller, FileHandle, message::StatRequest};
use larder_core::{ErrorKind, FileStatus, Path, PosixMetadata, Result, StoreKind};
use tokio::task::spawn_blocking;

use crate::{
    draft::{DataSource, Draft, StatFields},
    staging::{CHUNK, StagedFile, Staging, join_error},
};

/// The coarsest resolution of modification times among file systems.
const COARSE_RESOLUTION: Duration = Duration::from_secs(2);

/// What a stored file's modification time says about who wrote it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TimeMatch {
    Same,
    /// The store has rounded or ignored the time that was sent.
    Unknown,
    Different,
}

impl TimeMatch {
    fn of(kind: StoreKind, status: &FileStatus, sent: SystemTime) -> Self {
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
    /// Returns the metadata of the file at `path` if it is this draft's upload of `sent`.
    pub(crate) async fn find_upload(
        &self,
        path: &Path,
        sent: StatFields,
    ) -> Result<Option<FileStatus>> {
        let filesystem = &self.staging.filesystem;
        let request = StatRequest { now: true, ..StatRequest::with_attributes(path.clone()) };
        let status = match filesystem.stat(&Caller::larder(), request).await {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            reply => reply?.status,
        };
        let time = TimeMatch::of(filesystem.kind(&path.mount), &status, sent.modified);
        if status.length != sent.length || time == TimeMatch::Different {
            return Ok(None);
        }
        // Reading the data back is worthwhile only if the name may belong to another client, and
        // possible only if the draft has not been written since.
        let (is_contested, now) = (self.claim.precondition().is_some(), self.stat());
        let is_unchanged = (now.length, now.modified) == (sent.length, sent.modified);
        let is_own = match self.source() {
            DataSource::Staged(staged) if is_contested && is_unchanged && sent.length > 0 => {
                let handle = filesystem.reopen(&Caller::larder(), path, status.clone())?;
                self.staging.starts_with(&staged, handle).await?
            }
            _ => time == TimeMatch::Same,
        };
        Ok(is_own.then_some(status))
    }
}

impl Staging {
    /// Returns whether `staged` starts with all the data of `stored`.
    pub(crate) async fn starts_with(
        &self,
        staged: &Arc<StagedFile>,
        stored: FileHandle,
    ) -> Result<bool> {
        let (filesystem, staged) = (Arc::clone(&self.filesystem), Arc::clone(staged));
        let compared = spawn_blocking(move || {
            let (mut local, mut remote, mut position) = (vec![0; CHUNK], vec![0; CHUNK], 0);
            while position < stored.status().length {
                let count = filesystem.read_at(&stored, position, &mut remote)?;
                let local_count = staged.read(&mut local[..count], position)?;
                if count == 0 || local[..local_count] != remote[..count] {
                    return Ok(false);
                }
                position += count as u64;
            }
            Ok(true)
        });
        compared.await.unwrap_or_else(|error| Err(join_error(error)))
    }
}
