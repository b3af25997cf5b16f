// SPDX-License-Identifier: Apache-2.0
//! Request and response bodies of the control API that `larder-protocol` does not define.

use std::{
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use larder_core::{Attribute, FileStatus};
use larder_protocol::wire::{
    job::{JobKind, JobOptions, JobState, LoadProgress},
    message::CacheOutcome,
};
use serde::{Deserialize, Serialize};

use crate::Problem;

/// A request to start a job.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobBody {
    /// The operation to perform.
    pub work: JobKind,
    /// The identity of the local directory as the client sees it. The server compares this with its
    /// own view, because the same path may resolve differently in the server process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen: Option<DirectoryIdentity>,
    /// Whether to record a result for each file.
    #[serde(default)]
    pub names_files: bool,
    /// The job's filters and other options.
    #[serde(default)]
    #[serde(rename = "choice")]
    pub options: JobOptions,
    /// Restricts the job to these keys, relative to its directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<Vec<String>>,
    /// Whether `files` may also hold full paths, and paths that start with `./` or `/`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_full_paths: bool,
    /// Whether to remove extra files even if the source is a snapshot that may lack files.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub trusts_history: bool,
    /// Whether the job may remove or move the files of a whole mount.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "yes")]
    pub is_confirmed: bool,
}

impl JobBody {
    /// The maximum body size in bytes. It is this large to allow for long file lists.
    pub const BYTES_MAX: usize = 1 << 30;
}

/// A request to start a job that retries the failed files of another job.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RetryBody {
    /// The id of the job to retry, or a prefix of the id.
    pub id: String,
    /// Whether to record a result for each file.
    #[serde(default)]
    pub names_files: bool,
}

/// Uniquely identifies a directory on this machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DirectoryIdentity {
    /// The absolute path.
    pub path: PathBuf,
    /// The device number of the file system.
    pub device: u64,
    /// The inode number.
    pub inode: u64,
}

impl DirectoryIdentity {
    /// Returns the identity of the directory at `path`, as this process sees it.
    ///
    /// Fails if `path` does not exist or is inaccessible.
    pub fn from_path(path: &Path) -> io::Result<Self> {
        let metadata = path.metadata()?;
        let path = path.to_owned();
        let device = metadata.dev();
        let inode = metadata.ino();
        Ok(Self { path, device, inode })
    }
}

/// A request to pause, resume or stop a job.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobStateBody {
    /// The job id, or a prefix of it.
    pub id: String,
    /// `running`, `paused` or `stopped`.
    #[serde(rename = "course")]
    pub state: JobState,
}

/// A request that names only a file or a prefix, such as one to load, remove or purge it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PathBody {
    /// `/mount/key`.
    pub path: String,
}

/// A request to measure how much of a file or directory is cached.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DatasetBody {
    /// `/mount/key`.
    pub path: String,
    /// The zones to measure. If empty, those of the path's pins, or else all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<String>,
}

/// A request to evict data from the cache.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FreeBody {
    /// `/mount/key`.
    pub path: String,
    /// Whether to evict the files below the path too.
    #[serde(default)]
    pub recursive: bool,
    /// Whether to evict pinned files, and to release the pins at and below the path.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unpin: bool,
}

/// One line of the streamed response to a load request.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LoadLine {
    /// A progress update.
    Progress(LoadProgress),
    /// The entire load failed. This is the last line.
    Failed(Problem),
}

/// The response to a stat request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StatResponse {
    /// `/mount/key`.
    pub path: String,
    /// The file's metadata.
    pub status: FileStatus,
    /// The time since the store confirmed the metadata.
    pub age: Duration,
    /// Whether the lookup needed the store.
    pub outcome: CacheOutcome,
}

/// A request to copy or move a file.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CopyBody {
    /// `/mount/key`.
    pub from: String,
    /// `/mount/key`, in the same mount or another.
    pub to: String,
}

/// The response to a [`CopyBody`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CopyResponse {
    /// The metadata of the copy.
    #[serde(flatten)]
    pub status: FileStatus,
    /// The attributes that the source had and the copy could not keep.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped_attributes: Vec<String>,
}

impl From<(FileStatus, Vec<Attribute>)> for CopyResponse {
    fn from((status, dropped): (FileStatus, Vec<Attribute>)) -> Self {
        Self { status, dropped_attributes: dropped.iter().map(Attribute::to_string).collect() }
    }
}

/// The response of `GET /v1/transfer`: the progress of an upload, copy or move of one file.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct TransferReport {
    /// The progress of a copy. Bytes that were read but not yet sent count half.
    pub moved_bytes: u64,
    /// Bytes sent to the destination.
    pub sent_bytes: u64,
}
