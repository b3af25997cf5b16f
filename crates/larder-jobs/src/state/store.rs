// SPDX-License-Identifier: Apache-2.0
//! Persistent job state: one file per job, replaced atomically.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Read, Seek, SeekFrom, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use larder_atomic_file::{AtomicFile, Durability};
use larder_core::{Error, Result, background::spawn_service};
use larder_protocol::wire::job::JobUpdate;

use crate::{select::file_list::FileList, state::registry::JobRegistry};

const EXTENSION: &str = "json";
const NATIVE_MARKER: &str = "native";
/// Maximum bytes of the per-file report to read at once.
const LINES_MAX: u64 = 1 << 20;
/// Maximum bytes of a file list in one message to a peer.
const LIST_PART_MAX: u64 = 512 << 10;
/// A file without a job record is considered orphaned after this long. A newer one may belong to a
/// job that is still starting.
const STRAY_AFTER: Duration = Duration::from_secs(60);

/// The directory where jobs are persisted.
#[derive(Debug)]
pub(crate) struct JobStore {
    directory: PathBuf,
    /// Held while job records are written or purged, so that writes keep their order. The value
    /// tells whether the last write failed.
    pub(crate) writing: tokio::sync::Mutex<bool>,
}

impl JobStore {
    /// Creates the store. The directory is created when the first job is written.
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory, writing: tokio::sync::Mutex::default() }
    }

    /// Runs a store operation on a blocking thread.
    pub(crate) async fn unblock<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let store = Arc::clone(self);
        larder_core::unblock(move || work(&store)).await?
    }

    /// Writes every job that has changed. The writes stay ordered even if the future is dropped.
    /// A job that fails to be written is written by the next call.
    pub(crate) async fn write_changed(self: &Arc<Self>, registry: &Arc<JobRegistry>) -> Result<()> {
        let store = Arc::clone(self);
        let registry = Arc::clone(registry);
        let write_all = move |store: &Self| {
            let mut result = Ok(());
            for update in registry.take_dirty() {
                if let Err(error) = store.write(&update) {
                    registry.with_job_mut(&update.job.id, |tracked| tracked.is_dirty = true);
                    result = Err(error);
                }
            }
            result
        };
        let writing = spawn_service(async move {
            let mut is_failing = store.writing.lock().await;
            let result = store.unblock(write_all).await;
            if let (Err(error), false) = (&result, *is_failing) {
                tracing::warn!(%error, "failed to persist job progress");
            }
            *is_failing = result.is_err();
            result
        });
        writing.await.map_err(Error::from_join)?
    }

    /// Returns whether a job has recorded that it created the store's native snapshot.
    pub(crate) fn owns_native_snapshot(&self, id: &str) -> bool {
        self.native_marker_path(id).exists()
    }

    /// Records whether a job created the store's native snapshot.
    pub(crate) fn set_owns_native_snapshot(&self, id: &str, is_owner: bool) -> Result<()> {
        let path = self.native_marker_path(id);
        if is_owner {
            return self.replace(path, b"");
        }
        match fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed
                .and_then(|()| File::open(&self.directory)?.sync_all())
                .map_err(|error| io_error(&path, error)),
        }
    }

    /// Reads all jobs. Unreadable job files are logged and left in place.
    pub(crate) fn read(&self) -> Result<Vec<JobUpdate>> {
        let mut jobs = Vec::new();
        let entries = match fs::read_dir(&self.directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(jobs),
            entries => entries.map_err(|error| io_error(&self.directory, error))?,
        };
        for entry in entries {
            let path = entry.map_err(|error| io_error(&self.directory, error))?.path();
            if path.extension().is_none_or(|ending| ending != EXTENSION) {
                continue;
            }
            let read = fs::read(&path).map_err(|error| error.to_string());
            match read.and_then(|it| serde_json::from_slice(&it).map_err(|e| e.to_string())) {
                Ok(update) => jobs.push(update),
                Err(error) => {
                    tracing::warn!(path = %path.display(), error, "skipping unreadable job file")
                }
            }
        }
        Ok(jobs)
    }

    /// Writes a job's state durably.
    pub(crate) fn write(&self, update: &JobUpdate) -> Result<()> {
        self.replace(self.path(&update.job.id), &serde_json::to_vec(update).expect("plain values"))
    }

    /// Writes a job's explicit file list durably.
    pub(crate) fn write_file_list(&self, id: &str, file_list: &FileList) -> Result<()> {
        self.replace(
            self.file_list_path(id),
            &serde_json::to_vec(&*file_list.keys).expect("plain values"),
        )
    }

    pub(crate) fn read_file_list(&self, id: &str) -> Result<FileList> {
        let path = self.file_list_path(id);
        let keys = fs::read(&path).and_then(|text| Ok(serde_json::from_slice(&text)?));
        FileList::in_given_order(keys.map_err(|error| io_error(&path, error))?)
    }

    /// Reads a part of a serialized file list, from a byte offset to the end of a character.
    pub(crate) fn read_file_list_part(&self, id: &str, offset: u64) -> Result<String> {
        let path = self.file_list_path(id);
        let mut bytes = Vec::new();
        let read = File::open(&path).and_then(|mut file| {
            file.seek(SeekFrom::Start(offset))?;
            file.take(LIST_PART_MAX).read_to_end(&mut bytes)
        });
        read.map_err(|error| io_error(&path, error))?;
        Ok(bytes.utf8_chunks().next().map(|it| it.valid().to_owned()).unwrap_or_default())
    }

    fn replace(&self, path: PathBuf, text: &[u8]) -> Result<()> {
        // The native snapshot marker and the job record may be written concurrently, so they use
        // different temporary files.
        let is_marker = path.extension().is_some_and(|it| it == NATIVE_MARKER);
        let temporary = if is_marker { "native-next" } else { "next" };
        let written = || {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
            AtomicFile::new(&path, Durability::SyncFileAndDirectory)
                .private()
                .with_temporary(path.with_extension(temporary))
                .write(text)
        };
        written().map_err(|error| io_error(&path, error))
    }

    pub(crate) fn remove(&self, id: &str) {
        self.remove_report(id);
        let _ = fs::remove_file(self.file_list_path(id));
        let _ = fs::remove_file(self.native_marker_path(id));
        if let Err(error) = fs::remove_file(self.path(id)) {
            tracing::debug!(id, %error, "failed to remove old job file");
        }
    }

    /// Removes a job's per-file report, if it has one.
    pub(crate) fn remove_report(&self, id: &str) {
        let _ = fs::remove_file(self.report_path(id));
    }

    /// Removes files left by a crash that have no job record. Recent files are kept, because a job
    /// that is still starting has no record yet.
    pub(crate) fn remove_strays(&self) -> Result<()> {
        for entry in fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            let path = entry.path();
            let age = entry.metadata().and_then(|it| it.modified()).ok().map(|it| it.elapsed());
            let is_old = matches!(age, Some(Ok(age)) if age > STRAY_AFTER);
            if is_old && path.is_file() && !path.with_extension(EXTENSION).exists() {
                fs::remove_file(&path).map_err(|error| io_error(&path, error))?;
            }
        }
        Ok(())
    }

    /// Whether `text` occurs in one of a job's files.
    pub(crate) fn contains(&self, id: &str, text: &str) -> Result<bool> {
        for path in [self.path(id), self.file_list_path(id), self.report_path(id)] {
            match File::open(&path).and_then(|file| search(file, text)) {
                Ok(true) => return Ok(true),
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(io_error(&path, error));
                }
                _ => {}
            }
        }
        Ok(false)
    }

    /// Appends lines to a job's per-file report.
    pub(crate) fn append_report(&self, id: &str, lines: &[u8]) -> Result<()> {
        let path = self.report_path(id);
        let mut options = OpenOptions::new();
        let opened = options.append(true).create(true).mode(0o600).open(&path);
        let added = opened.and_then(|mut file| file.write_all(lines));
        added.map_err(|error| io_error(&path, error))
    }

    /// Reads complete lines of the per-file report from byte offset `at`. Returns nothing at the
    /// end of the report.
    pub(crate) fn read_report(&self, id: &str, at: u64) -> Result<Vec<u8>> {
        let path = self.report_path(id);
        let mut lines = Vec::new();
        let mut read = || match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            file => {
                let mut file = file?;
                file.seek(SeekFrom::Start(at))?;
                file.take(LINES_MAX).read_to_end(&mut lines).map(drop)
            }
        };
        read().map_err(|error| io_error(&path, error))?;
        // Hold back a partial line (left by a crash, for example) until its newline is written.
        let end = lines.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        lines.truncate(end);
        Ok(lines)
    }

    fn file_list_path(&self, id: &str) -> PathBuf {
        self.directory.join(id).with_extension("named")
    }

    fn native_marker_path(&self, id: &str) -> PathBuf {
        self.directory.join(id).with_extension(NATIVE_MARKER)
    }

    fn report_path(&self, id: &str) -> PathBuf {
        self.directory.join(id).with_extension("files")
    }

    fn path(&self, id: &str) -> PathBuf {
        self.directory.join(id).with_extension(EXTENSION)
    }
}

fn search(file: File, text: &str) -> io::Result<bool> {
    let mut window = Vec::new();
    while (&file).take(LINES_MAX).read_to_end(&mut window)? > 0 {
        if String::from_utf8_lossy(&window).contains(text) {
            return Ok(true);
        }
        window.drain(..window.len().saturating_sub(text.len()));
    }
    Ok(false)
}

fn io_error(path: &Path, error: io::Error) -> Error {
    let message = format!("failed to access job state in {}", path.display());
    Error::unavailable(message).with_source(error)
}
