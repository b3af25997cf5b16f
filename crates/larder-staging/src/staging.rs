// SPDX-License-Identifier: Apache-2.0
//! The staging directory on local disk, which has two files per draft.
//!
//! `NUMBER` holds the data. `NUMBER.json` is its record, which exists exactly while the data has
//! unsaved changes. So after a crash, data with a record is a complete or partial file, and data
//! without one is garbage. The record says whether the file is complete; a partial file is kept
//! aside (`kept`) instead of being uploaded. Data with holes also has a log, `NUMBER.ranges`.
//!
//! A copy for readers has no record. Its *label*, `NUMBER-label`, holds its path, so that a purge
//! finds the copy while no process has it open.
//!
//! Nothing is fsynced, which is safe if only the process is killed. After a machine crash the data
//! may be incomplete, which is detected by the boot id in the record.

use std::{
    collections::HashSet,
    ffi::OsStr,
    fs::{self, DirBuilder, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    path::{Path as LocalPath, PathBuf},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::SystemTime,
};

use larder_atomic_file::{AtomicFile, Durability, TEMPORARY_EXTENSION};
use larder_client::{
    Filesystem, directory,
    waiting::{WaitingFile, WaitingState},
};
use larder_core::{Attributes, Error, Path, Random, Result, Version};
use parking_lot::Mutex;
use rustix::fs::{StatVfs, statvfs};
use serde::{Deserialize, Serialize};
use tokio::runtime;

use crate::{
    lineage::EditLog,
    mount_journal::MountJournal,
    queue::{Losses, QueuePlace, QueuedNames, UpdateListener, UploadQueues},
    sparse::{RANGES, RangeMap, log_of},
};

/// The file that holds the kernel's boot id.
const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// Chunk size for reading and writing the staging disk.
pub(crate) const CHUNK: usize = 1 << 20;

/// The free space is checked whenever a file grows past a multiple of this.
const SPACE_CHECK_BYTES: u64 = 64 << 20;

/// The free space that data should leave for records and journals.
const FREE_BYTES_MIN: u64 = 8 << 20;

/// The file extension of a record.
pub(crate) const RECORD: &str = "json";
/// The suffix of a label. It is not an extension, so a label that is not adopted counts as garbage.
const LABEL: &str = "-label";

/// The staging directory, and the file system that its files are uploaded to.
#[derive(Debug)]
pub struct Staging {
    pub(crate) directory: PathBuf,
    pub(crate) filesystem: Arc<Filesystem>,
    /// Runs the uploads that begin during a write, which may come from any thread.
    pub(crate) runtime: runtime::Handle,
    random: Random,
    boot_id: String,
    pub(crate) copies: ReaderCopies,
    pub(crate) queues: UploadQueues,
    pub(crate) names: QueuedNames,
    pub(crate) update_listener: OnceLock<Weak<dyn UpdateListener>>,
    pub(crate) losses: Losses,
    /// Records all drafts.
    pub journal: MountJournal,
    /// The stand-in for data that an adopted mount refers to, but that is gone.
    pub(crate) lost: OnceLock<Arc<StagedFile>>,
    /// The key whose rights apply to all uploads, instead of those of the writing user.
    pub key: Option<Arc<str>>,
    /// A large file cannot grow once less of the disk is free.
    pub keep_free_percent: u32,
    /// Whether uploads record their lineage, for the other nodes of a cluster.
    pub is_shared: bool,
}

/// The on-disk description of a staged file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DraftRecord {
    /// The destination path.
    pub(crate) path: Path,
    /// The id of the store location that the path's mount referred to. Earlier releases did not
    /// record one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) location: Option<String>,
    /// The version in the store when the file was written; `None` if there was none.
    pub(crate) replaces: Option<Version>,
    /// The attributes to upload with the file.
    pub(crate) attributes: Attributes,
    /// The boot id at the time of writing.
    pub(crate) system: String,
    /// Whether the file is complete.
    #[serde(default)]
    pub(crate) extent: Completeness,
    /// The uid whose permissions apply to the upload. Earlier releases did not record one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<u32>,
    /// The file's place in the upload queue, if its close has returned without an upload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) queued: Option<QueuePlace>,
}

/// Whether a staged file is complete from its writer's point of view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Completeness {
    /// Not recorded: the first release had no such field.
    #[default]
    Unknown,
    /// Partial: a program may be in the middle of writing.
    #[serde(alias = "sparse-part")]
    Part,
    /// Complete: a program closed or synced the file, and nothing has been written since.
    #[serde(alias = "sparse-whole")]
    Whole,
}

impl DraftRecord {
    /// Encodes the record. That of a file with holes has an `extent` that releases without holes
    /// can't read, or they would upload the holes as zeros.
    fn to_json(&self, has_holes: bool) -> serde_json::Result<Vec<u8>> {
        if !has_holes {
            return serde_json::to_vec(self);
        }
        let mut record = serde_json::to_value(self)?;
        let is_whole = self.extent == Completeness::Whole;
        record["extent"] = if is_whole { "sparse-whole" } else { "sparse-part" }.into();
        serde_json::to_vec(&record)
    }
}

/// A data file in the staging directory.
#[derive(Debug)]
pub struct StagedFile {
    pub(crate) file: File,
    pub(crate) path: PathBuf,
    /// Whether a purge has erased, or is erasing, the data.
    pub(crate) is_purged: AtomicBool,
    /// Whether the file is removed when dropped.
    pub(crate) is_temporary: bool,
    /// How many bytes of a backing file its last digest has covered.
    pub(crate) digested: AtomicU64,
    /// Only [`crate::sparse`] can look into this.
    pub(crate) ranges: Mutex<RangeMap>,
}

impl Staging {
    /// Opens the staging directory, creating it if necessary.
    pub fn open(
        directory: PathBuf,
        filesystem: Arc<Filesystem>,
        runtime: runtime::Handle,
    ) -> Result<Self> {
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&directory);
        made.map_err(|error| failed(&directory, error))?;
        Ok(Self {
            queues: UploadQueues::default(),
            names: QueuedNames::default(),
            update_listener: OnceLock::new(),
            losses: Losses::read(&directory),
            directory,
            filesystem,
            runtime,
            random: Random::new(),
            boot_id: read_boot_id(),
            copies: Default::default(),
            journal: MountJournal::default(),
            lost: OnceLock::new(),
            key: None,
            keep_free_percent: 0,
            is_shared: false,
        })
    }

    /// Returns the empty log of a new draft of `path`.
    pub(crate) fn edit_log(&self, path: &Path) -> EditLog {
        let mount = self.filesystem.mount(&path.mount).ok().filter(|_| self.is_shared);
        let mount = mount.map(|it| it.store_uri(&directory::root(path.mount.clone()).key));
        EditLog { mount, seed: self.number(), ..EditLog::default() }
    }

    pub(crate) fn now(&self) -> SystemTime {
        self.filesystem.clock().now().to_system_time()
    }

    /// Returns the id of the store location that the mount of `path` refers to, if it exists.
    pub(crate) fn location_of(&self, path: &Path) -> Option<String> {
        self.filesystem.mount(&path.mount).ok().map(|mount| mount.location_id())
    }

    /// Returns a random number for a new draft. Zero and one are reserved as FUSE inode numbers.
    pub(crate) fn number(&self) -> u64 {
        self.random.next().max(2)
    }

    /// Creates an empty staged file.
    pub(crate) fn create(&self) -> Result<StagedFile> {
        let path = self.new_path();
        let mut new = OpenOptions::new();
        new.read(true).write(true).create_new(true).mode(0o600);
        let file = new.open(&path).map_err(|error| failed(&path, error))?;
        Ok(StagedFile::new(file, path))
    }

    pub(crate) fn new_path(&self) -> PathBuf {
        self.directory.join(format!("{:016x}", self.random.next()))
    }

    /// Returns the paths of all entries in the staging directory.
    pub(crate) fn entries(&self) -> Result<Vec<PathBuf>> {
        let entries = fs::read_dir(&self.directory);
        let paths = entries.and_then(|entries| {
            entries.map(|entry| entry.map(|entry| entry.path())).collect::<io::Result<_>>()
        });
        paths.map_err(|error| failed(&self.directory, error))
    }

    /// Returns the capacity and free space of the staging disk.
    pub fn space(&self) -> Result<StatVfs> {
        statvfs(&self.directory).map_err(|errno| failed(&self.directory, errno.into()))
    }

    /// Checks that `length` bytes may be written at `offset` of a file.
    pub(crate) fn check_room(&self, offset: u64, length: usize) -> Result<()> {
        let is_due = (offset + length as u64) / SPACE_CHECK_BYTES > offset / SPACE_CHECK_BYTES;
        let percent = u64::from(self.keep_free_percent);
        let is_short = |space: StatVfs| space.f_bavail * 100 < space.f_blocks * percent;
        if is_due && percent > 0 && is_short(self.space()?) {
            let cause = format!("keep_free_percent reserves the last {percent}% of it");
            return Err(failed(&self.directory, io::Error::new(io::ErrorKind::StorageFull, cause)));
        }
        Ok(())
    }

    /// Fails like a full disk unless `count` more bytes leave room for records and journals.
    pub(crate) fn check_fits(&self, count: u64) -> Result<()> {
        let space = self.space()?;
        match count.saturating_add(FREE_BYTES_MIN) <= space.f_bavail * space.f_frsize {
            true => Ok(()),
            false => Err(failed(&self.directory, io::ErrorKind::StorageFull.into())),
        }
    }

    /// Returns the current boot id.
    pub(crate) fn boot_id(&self) -> &str {
        &self.boot_id
    }

    /// Returns the unsaved files left by a previous process, and removes its garbage. Skips the
    /// data files in `adopted`.
    pub(crate) fn scan_unsaved(
        &self,
        adopted: &HashSet<PathBuf>,
    ) -> Result<Vec<(StagedFile, DraftRecord)>> {
        self.sweep_kept();
        let mut recovered = Vec::new();
        for path in self.entries()? {
            match path.extension().and_then(OsStr::to_str) {
                None if path.is_dir() || adopted.contains(&path) => continue,
                None => {}
                Some(TEMPORARY_EXTENSION) => {
                    remove(&path);
                    continue;
                }
                // The data was kept aside, but the process died before removing the record.
                Some(RECORD | RANGES) if path.with_extension("").symlink_metadata().is_err() => {
                    remove(&path);
                    continue;
                }
                Some(_) => continue,
            }
            let record = read_record(&path);
            let file = OpenOptions::new().read(true).write(true).open(&path);
            match (file, record) {
                (Ok(file), Some(record)) => {
                    recovered.push((StagedFile::new(file, path).load_holes()?, record));
                }
                (Err(error), record) if path.is_symlink() => {
                    let file = record.map(|it| it.path.to_string());
                    tracing::error!(file, %error, "an unsaved edit was lost with its cache disk");
                    remove(&record_of(&path));
                    remove_data(&path);
                }
                (Err(error), _) => return Err(failed(&path, error)),
                (Ok(file), None) => {
                    let staged = StagedFile::new(file, path).load_holes()?;
                    match record_of(&staged.path).exists() || staged.changed_digest()?.is_some() {
                        true => {
                            self.losses.record_unknown(&staged.path);
                            staged.keep_unknown();
                        }
                        false => staged.remove(),
                    }
                }
            }
        }
        Ok(recovered)
    }
}

/// Returns the kernel's boot id, which is empty if /proc does not show it.
pub(crate) fn read_boot_id() -> String {
    fs::read_to_string(BOOT_ID_PATH).unwrap_or_default().trim().to_owned()
}

/// Returns the staged files that are waiting for a mount to recover them.
pub(crate) fn records_in(directory: &LocalPath) -> impl Iterator<Item = (Path, WaitingFile)> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let record_path = entry.path();
        if record_path.extension() != Some(OsStr::new(RECORD)) {
            return None;
        }
        let record: DraftRecord = serde_json::from_slice(&fs::read(&record_path).ok()?).ok()?;
        let bytes = fs::metadata(record_path.with_extension("")).ok()?;
        let left = WaitingFile::new(bytes.len(), bytes.modified().ok(), WaitingState::Left);
        let file = WaitingFile { path: Some(record.path.to_string()), ..left };
        Some((record.path, file))
    })
}

/// Returns the data files of the copies for readers, with their paths in the namespace.
pub(crate) fn labelled_in(directory: &LocalPath) -> impl Iterator<Item = (PathBuf, Path)> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let data = entry.path().with_file_name(entry.file_name().to_str()?.strip_suffix(LABEL)?);
        Some((data, serde_json::from_slice(&fs::read(entry.path()).ok()?).ok()?))
    })
}

impl StagedFile {
    pub(crate) fn new(file: File, path: PathBuf) -> Self {
        Self {
            file,
            path,
            is_purged: false.into(),
            is_temporary: false,
            digested: 0.into(),
            ranges: Mutex::default(),
        }
    }

    /// Returns the file's name in the staging directory.
    pub fn name(&self) -> String {
        self.path.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// Reads what the disk has at `offset`, which is zeros for a hole. Blocks.
    pub(crate) fn read_raw(&self, into: &mut [u8], offset: u64) -> Result<usize> {
        let mut done = 0;
        while done < into.len() {
            match self.file.read_at(&mut into[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(self.failed(error)),
            }
        }
        if self.is_purged.load(Ordering::SeqCst) {
            return Err(Error::stale("the file was purged"));
        }
        Ok(done)
    }

    /// Atomically writes the file's record, which makes the data recoverable.
    pub(crate) fn put_record(&self, record: &DraftRecord) -> Result<()> {
        if self.is_volatile() {
            return Ok(());
        }
        let text = record.to_json(self.has_holes()).map_err(|error| self.failed(error.into()))?;
        let put = AtomicFile::new(&record_of(&self.path), Durability::Unsynced).write(text);
        put.map_err(|error| self.failed(error))
    }

    /// Labels an empty file as a copy of `path`.
    pub(crate) fn put_label(&self, path: &Path) -> Result<()> {
        let text = serde_json::to_vec(path).map_err(|error| self.failed(error.into()))?;
        fs::write(label_of(&self.path), text).map_err(|error| self.failed(error))
    }

    /// Removes the file's record, once the data no longer needs to be recovered.
    pub(crate) fn remove_record(&self) {
        remove(&record_of(&self.path));
    }

    /// Unlinks the file and its record. Open handles stay valid.
    pub(crate) fn remove(&self) {
        // Remove the record first, so that it never refers to missing data.
        self.remove_record();
        remove_data(&self.path);
        self.remove_log();
    }

    /// Removes the log of the file's holes, once the data has left the staging directory.
    pub(crate) fn remove_log(&self) {
        remove(&log_of(&self.path));
    }

    pub(crate) fn failed(&self, error: io::Error) -> Error {
        failed(&self.path, error)
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        if self.is_temporary {
            remove_data(&self.path);
            remove(&label_of(&self.path));
        }
    }
}

pub(crate) fn label_of(path: &LocalPath) -> PathBuf {
    let mut label = path.as_os_str().to_owned();
    label.push(LABEL);
    label.into()
}

/// Returns the record of the data file `path`, if it has one that can be read.
pub(crate) fn read_record(path: &LocalPath) -> Option<DraftRecord> {
    serde_json::from_slice(&fs::read(record_of(path)).ok()?).ok()
}

fn record_of(path: &LocalPath) -> PathBuf {
    path.with_extension(RECORD)
}

pub(crate) fn remove(path: &LocalPath) {
    if let Err(error) = larder_atomic_file::remove_if_exists(path) {
        tracing::warn!(path = %path.display(), %error, "failed to remove a staged file");
    }
}

/// Removes the data file at `path`, also from the cache's disk if it is there (see `backing`).
pub(crate) fn remove_data(path: &LocalPath) {
    if let Ok(in_cache) = fs::read_link(path) {
        remove(&in_cache);
    }
    remove(path);
}

pub(crate) fn failed(path: &LocalPath, error: io::Error) -> Error {
    let shown = path.display();
    let remedy = match rustix::io::Errno::from_io_error(&error) {
        Some(rustix::io::Errno::MFILE) => {
            "raise Larder's open file limit (ulimit -Hn, LimitNOFILE)"
        }
        _ => "check that disk",
    };
    Error::unavailable(format!("cannot stage written data in {shown}; {remedy}")).with_source(error)
}

/// Returns whether `error` says that the staging disk is full.
pub(crate) fn is_disk_full(error: &Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|it| it.downcast_ref::<io::Error>());
    let kind = cause.map(io::Error::kind);
    matches!(kind, Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
}

/// Local copies of versions that programs still read but the store no longer has.
#[derive(Debug, Default)]
pub(crate) struct ReaderCopies(Mutex<Vec<(Path, Weak<StagedFile>)>>);

impl ReaderCopies {
    pub(crate) fn add(&self, path: &Path, copy: &Arc<StagedFile>) {
        let mut all = self.0.lock();
        all.retain(|(_, copy)| copy.strong_count() > 0);
        all.push((path.clone(), Arc::downgrade(copy)));
    }

    pub(crate) fn below(&self, covers: impl Fn(&Path) -> bool) -> Vec<Arc<StagedFile>> {
        let all = self.0.lock();
        all.iter().filter(|(file, _)| covers(file)).filter_map(|(_, copy)| copy.upgrade()).collect()
    }
}
