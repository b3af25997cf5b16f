// SPDX-License-Identifier: Apache-2.0
//! A change of a name: its record in the staging directory, and its request to the store.

use std::{
    fs,
    path::{Path as LocalPath, PathBuf},
    time::SystemTime,
};

use futures::stream;
use larder_atomic_file::{AtomicFile, Durability};
use larder_client::{
    Caller, Grant,
    waiting::{WaitingFile, WaitingState},
    write::{Precondition, WriteRequest},
};
use larder_core::{
    Attributes, Error, ErrorKind, FileStatus, Key, Path, Result, RetryPolicy, UnixMillis, Validator,
};

use super::{
    name_table::{NameChange, NameRecord},
    retry::is_permanent,
    times::{CLOCK_SKEW_MAX, PERMIT_AGE_MAX, is_written_after, is_written_before},
};
use crate::staging::{Staging, failed};

/// The file extension of a record.
pub(super) const NAME_RECORD: &str = "name";

impl NameChange {
    /// Returns whether the change stays queued after `error`. If the store denies it, it is given
    /// up, because nothing else could end it. Only a new directory can still be removed.
    pub(super) fn is_retried_after(&self, error: &Error) -> bool {
        let awaits_permission = error.kind() == ErrorKind::Denied && self.is_creation();
        !is_permanent(error) && (error.is_transient() || awaits_permission)
    }
}

impl NameRecord {
    pub(super) fn write(&self, file: &LocalPath) -> Result<()> {
        let text = serde_json::to_vec(self).map_err(|error| failed(file, error.into()))?;
        AtomicFile::new(file, Durability::Unsynced).write(text).map_err(|error| failed(file, error))
    }

    /// Returns `None` if the record is damaged.
    pub(super) fn read(file: &LocalPath) -> Option<Self> {
        serde_json::from_slice(&fs::read(file).ok()?).ok()
    }
}

impl Staging {
    pub(super) fn new_name_record(&self) -> PathBuf {
        self.new_path().with_extension(NAME_RECORD)
    }

    pub(super) fn name_records(&self) -> Result<Vec<PathBuf>> {
        let mut files = self.entries()?;
        files.retain(|it| it.extension().is_some_and(|it| it == NAME_RECORD));
        Ok(files)
    }

    /// Makes an acknowledged change in the store. A repeat has no further effect. Returns what an
    /// update has made of the object that its call has seen.
    pub(super) async fn apply(&self, record: &NameRecord) -> Result<Option<FileStatus>> {
        let NameRecord { path, change, .. } = record;
        let location = self.location_of(path);
        if location.is_none() {
            return Err(Error::unavailable(format!("there is no mount {}", path.mount)));
        }
        if record.location.is_some() && record.location != location {
            return Err(Error::stale("its mount has been pointed to another location"));
        }
        let time = record.time.to_system_time();
        if time + PERMIT_AGE_MAX <= self.now() {
            self.check_not_overtaken(record).await?;
        }
        let grant = &self.grant_of(record.user);
        match change {
            NameChange::UpdateMetadata(update) => self.send_update(grant, path, update, time).await,
            _ => self.send_name(grant, path, change, Some(time)).await.map(|()| None),
        }
    }

    /// Sends the request of a change. If that was `acknowledged` at some time, what other clients
    /// have done since stays.
    pub(super) async fn send_name(
        &self,
        grant: &Grant,
        path: &Path,
        change: &NameChange,
        acknowledged: Option<SystemTime>,
    ) -> Result<()> {
        match (change, acknowledged) {
            (NameChange::CreateDirectory(marker), None) => {
                self.put_marker(grant, path, marker).await
            }
            (NameChange::CreateDirectory(marker), Some(_)) => {
                match self.put_marker(grant, path, marker).await {
                    Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
                    put => put,
                }
            }
            (NameChange::RemoveFile(Some(seen)), Some(time)) => {
                self.remove_older(grant, path, seen, time).await
            }
            (NameChange::RemoveFile(_) | NameChange::RemoveDirectory, _) => {
                self.filesystem.remove(grant, path.clone()).await
            }
            (NameChange::UpdateMetadata(update), _) => {
                self.send_update(grant, path, update, self.now()).await.map(drop)
            }
        }
    }

    /// Fails with `Stale` if another client has used the name of a directory since its change. No
    /// precondition covers that.
    async fn check_not_overtaken(
        &self,
        NameRecord { path, change, time, .. }: &NameRecord,
    ) -> Result<()> {
        let larder = &Caller::larder();
        let is_overtaken = match change {
            NameChange::CreateDirectory(_) => {
                let name = Key::new(path.key.as_str().trim_end_matches('/'))?;
                self.current_status(larder, &Path::new(path.mount.clone(), name)).await?.is_some()
            }
            NameChange::RemoveDirectory => {
                let marker = self.current_status(larder, path).await?;
                marker.is_some_and(|it| is_written_after(&it, time.to_system_time()))
            }
            NameChange::RemoveFile(_) | NameChange::UpdateMetadata(_) => false,
        };
        match is_overtaken {
            true => Err(Error::stale("another client has used that name in the meantime")),
            false => Ok(()),
        }
    }

    async fn put_marker(&self, grant: &Grant, path: &Path, attributes: &Attributes) -> Result<()> {
        let write = || {
            let request = WriteRequest {
                path: path.clone(),
                length: 0,
                body: Box::pin(stream::empty()),
                attributes: attributes.clone(),
                only_if: Some(Precondition::Unique),
                is_bulk: false,
            };
            self.filesystem.write(grant, request)
        };
        RetryPolicy::THROTTLED_WRITE.retry(self.filesystem.clock(), write).await.map(drop)
    }

    /// Removes the file that was `seen`, or another one that the store already had at `time`,
    /// because the mount may have had outdated metadata.
    ///
    /// Fails with `Stale` if another client has written the file since, even with equal content.
    async fn remove_older(
        &self,
        grant: &Grant,
        path: &Path,
        seen: &Validator,
        time: SystemTime,
    ) -> Result<()> {
        let remove = |seen| self.filesystem.remove_unchanged(grant, path.clone(), seen);
        // The response to the mount's own upload has no time.
        let modified = seen.modified.unwrap_or(UnixMillis::from_system_time(time + CLOCK_SKEW_MAX));
        let changed = match remove(Validator::new(seen.version.clone(), Some(modified))).await {
            Err(error) if error.kind() == ErrorKind::Stale => error,
            removed => return removed,
        };
        match self.current_status(&Caller::larder(), path).await? {
            Some(found) if is_written_before(&found, time) => remove(Validator::of(&found)).await,
            Some(_) => Err(changed),
            None => Ok(()),
        }
    }
}

/// Returns the changes of names that have records in a staging directory.
pub(crate) fn left_names(directory: &LocalPath) -> impl Iterator<Item = WaitingFile> {
    files_with_extension(directory, NAME_RECORD).filter_map(|file| {
        let NameRecord { path, time, .. } = NameRecord::read(&file)?;
        let left = WaitingFile::new(0, Some(time.to_system_time()), WaitingState::Left);
        Some(WaitingFile { path: Some(path.to_string()), ..left })
    })
}

pub(super) fn files_with_extension(
    directory: &LocalPath,
    extension: &'static str,
) -> impl Iterator<Item = PathBuf> + use<> {
    let files = fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
    files.filter(move |it| it.extension().is_some_and(|it| it == extension))
}
