// SPDX-License-Identifier: Apache-2.0
//! Multipart uploads for stores without native support, such as a directory. The parts are kept in
//! the state directory, and concatenated when the upload is completed.
//!
//! Each upload is a directory named after its id. It contains a file `path` with the destination,
//! one file per part named after its number and tag, and a symlink from each number to its part.
//! After a crash, the client can resume the upload or start another.

use std::{
    collections::VecDeque,
    io,
    path::{Path as Directory, PathBuf},
    sync::{Arc, OnceLock},
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use larder_client::write::ByteStream;
use larder_core::{Attributes, Clock, Error, Key, MountName, Path, Random, Result, unblock};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{
    fs::{self, File},
    io::{AsyncReadExt, AsyncSeekExt, AsyncWriteExt},
};
use tokio_util::io::ReaderStream;

use crate::{
    CompletedUpload, ListedUpload, UploadPeers, UploadQuery, lease::LeaseTable, protocol::CHUNK_MAX,
};

/// Uploads that have been inactive for this long are removed at the next start.
const EXPIRY: Duration = Duration::from_secs(7 * 24 * 3_600);
/// The file that holds an upload's destination path.
const PATH_FILE: &str = "path";
/// The name of the mount, unless that is the first directory of the path.
const MOUNT_FILE: &str = "mount";
/// The file that holds the id of the store location that an upload is for. Earlier releases did not
/// write it.
const LOCATION: &str = "location";
/// The file that holds an upload's attributes as JSON. It is absent if there are none.
const ATTRIBUTES: &str = "attributes";
/// Number of recently completed uploads to remember.
const COMPLETED_MAX: usize = 1_024;
/// Chunk size for reading a part.
const CHUNK: usize = 256 << 10;

/// The multipart uploads staged on this node.
#[derive(Debug)]
pub struct Uploads {
    directory: PathBuf,
    ids: Random,
    /// Newest first.
    completed: Mutex<VecDeque<RecentUpload>>,
    pub(crate) leases: LeaseTable,
    peers: OnceLock<Arc<dyn UploadPeers>>,
}

/// A multipart upload in progress.
#[derive(Debug, Clone)]
pub struct Upload {
    pub(crate) directory: PathBuf,
    /// The upload id.
    pub id: String,
    /// The destination path.
    pub path: Path,
    /// When the upload was created.
    pub begun: SystemTime,
}

/// A stored part of an upload.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Part {
    /// The part number.
    pub number: u32,
    /// The entity tag by which the client identifies the part.
    pub tag: String,
    /// The length in bytes.
    pub length: u64,
    /// When the part was written.
    pub modified: SystemTime,
}

/// A part that is being received. It is removed if dropped before it is committed or suspended.
#[derive(Debug)]
pub struct NewPart<'a> {
    upload: &'a Upload,
    number: u32,
    file: File,
    /// The temporary path, used until the part is complete.
    temporary: PathBuf,
    is_suspended: bool,
}

/// An upload that was completed a moment ago, for a client that repeats its request.
#[derive(Debug)]
struct RecentUpload {
    id: String,
    path: Path,
    outcome: CompletedUpload,
}

impl Uploads {
    /// Opens the uploads in `directory`, and removes expired ones.
    pub fn open(directory: PathBuf) -> Self {
        remove_expired(&directory);
        let leases = LeaseTable::open(&directory, Clock::system());
        Self {
            directory,
            ids: Random::new(),
            completed: Mutex::default(),
            leases,
            peers: OnceLock::new(),
        }
    }

    /// Shares uploads with the other nodes of a cluster. Only the first call has an effect.
    pub fn share(&self, peers: Arc<dyn UploadPeers>) {
        self.peers.get_or_init(|| peers);
    }

    pub(crate) fn peers(&self) -> Option<&Arc<dyn UploadPeers>> {
        self.peers.get()
    }

    /// Creates an upload to the store location with the id `location`, and returns its id.
    pub async fn begin(
        &self,
        path: &Path,
        location: &str,
        attributes: &Attributes,
    ) -> Result<String> {
        let node = self.peers().map(|peers| format!("{:016x}", peers.local_node()));
        let id =
            format!("{}{:016x}{:016x}", node.unwrap_or_default(), self.ids.next(), self.ids.next());
        let upload_directory = self.directory.join(&id);
        fs::create_dir_all(&upload_directory).await.map_err(disk_error)?;
        if *attributes != Attributes::default() {
            let text = serde_json::to_vec(attributes).expect("plain values");
            fs::write(upload_directory.join(ATTRIBUTES), text).await.map_err(disk_error)?;
        }
        fs::write(upload_directory.join(LOCATION), location).await.map_err(disk_error)?;
        if !path.mount.is_plain() {
            let name = path.mount.as_str();
            fs::write(upload_directory.join(MOUNT_FILE), name).await.map_err(disk_error)?;
        }
        fs::write(upload_directory.join(PATH_FILE), path.to_string()).await.map_err(disk_error)?;
        Ok(id)
    }

    /// Returns the local upload with this id, if it is for `path`.
    pub async fn find(&self, id: &str, path: &Path) -> Option<Upload> {
        let is_id = !id.is_empty() && id.bytes().all(|c| c.is_ascii_hexdigit());
        let directory = is_id.then(|| self.directory.join(id))?;
        let upload = unblock(move || Upload::load(directory)).await.ok()??;
        (upload.path == *path).then_some(upload)
    }

    /// Removes an upload, and remembers that it was completed as `version`.
    pub async fn complete(&self, upload: Upload, outcome: CompletedUpload) {
        self.record_completion(&upload.id, &upload.path, outcome);
        upload.remove().await;
    }

    /// Records the outcome of a completion, so that retried requests can return it, and then
    /// removes the upload's lease.
    pub(crate) fn record_completion(&self, id: &str, path: &Path, outcome: CompletedUpload) {
        {
            let mut completed = self.completed.lock();
            completed.retain(|it| it.id != id);
            completed.truncate(COMPLETED_MAX - 1);
            completed.push_front(RecentUpload { id: id.to_owned(), path: path.clone(), outcome });
        }
        self.leases.remove(id);
    }

    /// Returns the resulting version if the upload was recently completed.
    pub fn completed(&self, id: &str, path: &Path) -> Option<CompletedUpload> {
        let completed = self.completed.lock();
        completed.iter().find(|it| it.id == id && it.path == *path).map(|it| it.outcome.clone())
    }

    /// Returns all uploads in progress on this node.
    pub async fn all(&self) -> Vec<Upload> {
        let directory = self.directory.clone();
        unblock(move || uploads_in(&directory)).await.unwrap_or_default()
    }

    /// Returns a page of this node's uploads, with one entry beyond the limit if more follow.
    pub(crate) async fn list_local(
        &self,
        mount: &MountName,
        query: &UploadQuery,
    ) -> Vec<ListedUpload> {
        let UploadQuery { prefix, after_key, after_id, limit } = query;
        let is_after = |it: &ListedUpload| {
            it.key > *after_key
                || (it.key == *after_key && after_id.as_ref().is_some_and(|id| it.id > *id))
        };
        let of_mount = self.all().await.into_iter().filter(|upload| upload.path.mount == *mount);
        let mut page: Vec<ListedUpload> = of_mount
            .map(|it| ListedUpload {
                key: it.path.key.as_str().to_owned(),
                id: it.id,
                begun: it.begun,
            })
            .filter(|it| it.key.starts_with(prefix) && is_after(it))
            .collect();
        page.sort();
        page.truncate(limit.saturating_add(1));
        page
    }
}

/// Returns the uploads in `directory`, or none if it does not exist.
pub fn uploads_in(directory: &Directory) -> Vec<Upload> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| Upload::load(entry.path())).collect()
}

fn remove_expired(directory: &Directory) {
    let Ok(entries) = std::fs::read_dir(directory) else { return };
    for entry in entries.flatten() {
        let last = entry.metadata().and_then(|metadata| metadata.modified()).ok();
        if last.is_some_and(|last| last.elapsed().is_ok_and(|age| age > EXPIRY)) {
            // On failure, the next start retries.
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

impl Upload {
    fn load(directory: PathBuf) -> Option<Self> {
        let about = directory.join(PATH_FILE);
        let text = std::fs::read_to_string(&about).ok()?;
        let path = match std::fs::read_to_string(directory.join(MOUNT_FILE)) {
            Ok(name) => {
                let mount = MountName::new(&name).ok()?;
                let key = Key::new(text.strip_prefix(&mount.directory())?).ok()?;
                Path::new(mount, key)
            }
            Err(_) => text.parse().ok()?,
        };
        let begun = std::fs::metadata(&about).and_then(|about| about.modified()).ok()?;
        let id = directory.file_name()?.to_str()?.to_owned();
        Some(Self { directory, id, path, begun })
    }

    /// Fails with `NotFound` if the upload was created for another store location.
    pub(crate) async fn check_location(&self, location: &str) -> Result<()> {
        match fs::read_to_string(self.directory.join(LOCATION)).await {
            Ok(own) if own != location => Err(Error::not_found(format!(
                "mount '{}' points to another store than when the upload was created; start a new \
                 upload",
                self.path.mount
            ))),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns the attributes for the completed file.
    pub async fn attributes(&self) -> Attributes {
        let text = fs::read(self.directory.join(ATTRIBUTES)).await.unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// Starts writing a part.
    pub async fn part(&self, number: u32) -> Result<NewPart<'_>> {
        // A client may resend a part while its first upload is still in flight, so each upload of
        // the part gets its own file.
        self.resume_part(number, Random::new().next(), 0).await
    }

    /// Opens a part upload to append to it. `attempt` identifies this upload among other uploads of
    /// the same part. Exactly `offset` bytes must already be stored.
    pub(crate) async fn resume_part(
        &self,
        number: u32,
        attempt: u64,
        offset: u64,
    ) -> Result<NewPart<'_>> {
        let new = self.file_of_attempt(attempt);
        let file = File::options().append(true).create(offset == 0).open(&new).await;
        let file = file.map_err(disk_error)?;
        if file.metadata().await.map_err(disk_error)?.len() != offset {
            return Err(Error::unavailable("bytes of the part were lost; send it again"));
        }
        Ok(NewPart { upload: self, number, file, temporary: new, is_suspended: false })
    }

    pub(crate) async fn discard_attempt(&self, attempt: u64) {
        // Ignore errors: a leftover part file is removed later along with the upload.
        let _ = fs::remove_file(self.file_of_attempt(attempt)).await;
    }

    /// Reads one chunk of a part.
    pub(crate) async fn read(&self, number: u32, tag: &str, offset: u64) -> Result<Vec<u8>> {
        let mut file = File::open(self.file_of(number, tag)).await.map_err(disk_error)?;
        file.seek(io::SeekFrom::Start(offset)).await.map_err(disk_error)?;
        let mut chunk = Vec::with_capacity(CHUNK_MAX);
        file.take(CHUNK_MAX as u64).read_to_end(&mut chunk).await.map_err(disk_error)?;
        Ok(chunk)
    }

    /// Returns the stored parts, ordered by number.
    pub async fn parts(&self) -> Result<Vec<Part>> {
        let directory = self.directory.clone();
        let read = unblock(move || parts_in(&directory)).await;
        read.map_err(io::Error::other).flatten().map_err(disk_error)
    }

    /// Blocking variant of [`Upload::parts`]. Returns no parts on error.
    pub fn parts_blocking(&self) -> Vec<Part> {
        parts_in(&self.directory).unwrap_or_default()
    }

    /// Streams the concatenated data of `parts`.
    pub fn joined(&self, parts: &[Part]) -> ByteStream {
        let files: Vec<PathBuf> =
            parts.iter().map(|part| self.file_of(part.number, &part.tag)).collect();
        let body = stream::iter(files).then(|file| async move {
            let file = File::open(file).await.map_err(disk_error)?;
            Ok::<_, Error>(ReaderStream::with_capacity(file, CHUNK).map_err(disk_error))
        });
        body.try_flatten().boxed()
    }

    /// Removes a completed or aborted upload with all its parts.
    pub async fn remove(self) {
        if let Err(error) = fs::remove_dir_all(&self.directory).await {
            let directory = self.directory.display();
            tracing::warn!(%directory, %error, "failed to remove the parts of an upload");
        }
    }

    fn file_of(&self, number: u32, tag: &str) -> PathBuf {
        self.directory.join(format!("{number}-{tag}"))
    }

    fn file_of_attempt(&self, attempt: u64) -> PathBuf {
        self.directory.join(format!("{attempt:016x}.new"))
    }
}

fn parts_in(directory: &Directory) -> io::Result<Vec<Part>> {
    let mut parts = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some((number, tag)) = name.split_once('-') else { continue };
        let (Ok(number), Ok(metadata)) = (number.parse(), entry.metadata()) else { continue };
        let length = metadata.len();
        let modified = metadata.modified()?;
        parts.push(Part { number, tag: tag.to_owned(), length, modified });
    }
    // A crash may have left two parts with the same number. Clients use the last one.
    parts.sort_by_key(|part| (part.number, part.modified));
    Ok(parts)
}

impl NewPart<'_> {
    /// Appends `chunk` to the part.
    pub async fn write(&mut self, chunk: &Bytes) -> Result<()> {
        self.file.write_all(chunk).await.map_err(disk_error)
    }

    /// Flushes the data and keeps it for [`Upload::resume_part`].
    pub(crate) async fn suspend(mut self) -> Result<()> {
        self.file.flush().await.map_err(disk_error)?;
        self.is_suspended = true;
        Ok(())
    }

    /// Makes the part durable, replacing any earlier part with the same number.
    pub async fn commit(mut self, tag: &str) -> Result<()> {
        // Flush before syncing, because only `flush` reports a failure of the last write.
        self.file.flush().await.map_err(disk_error)?;
        self.file.sync_all().await.map_err(disk_error)?;
        let name = format!("{}-{tag}", self.number);
        let kept = self.upload.directory.join(&name);
        fs::rename(&self.temporary, kept).await.map_err(disk_error)?;
        // Remove the previous part with this number only after the new one is durable. Until then,
        // the client may know only the previous part's tag.
        let link = self.upload.directory.join(self.number.to_string());
        if let Ok(previous) = fs::read_link(&link).await
            && previous != Directory::new(&name)
        {
            // Ignore errors: a concurrent upload of the same part may have removed the file and its
            // link already.
            let _ = fs::remove_file(self.upload.directory.join(previous)).await;
            let _ = fs::remove_file(&link).await;
        }
        // Ignore errors: a missing link only means that this part is not removed when the same part
        // number is uploaded again. A crash can have the same effect.
        let _ = fs::symlink(name, link).await;
        Ok(())
    }
}

impl Drop for NewPart<'_> {
    fn drop(&mut self) {
        // Remove the temporary file. For a committed part this does nothing, because the file has
        // been renamed.
        if !self.is_suspended {
            let _ = std::fs::remove_file(&self.temporary);
        }
    }
}

fn disk_error(error: io::Error) -> Error {
    let what = "cannot store upload parts in the state directory";
    match error.kind() {
        io::ErrorKind::StorageFull => Error::exhausted(format!("{what}: its disk is full")),
        _ => Error::unavailable(what).with_source(error),
    }
}
