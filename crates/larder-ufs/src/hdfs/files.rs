// SPDX-License-Identifier: Apache-2.0
//! The file system operations that both HDFS transports implement. Paths have no leading or
//! trailing slash.

use larder_async_trait::async_trait;
use larder_core::{ByteRange, Error, FileStatus, Result, UnixMillis, Version};

use super::umask::CreateMode;
use crate::{
    ByteStream,
    adapter::listing_status,
    http::{UploadSource, headers::sanitize},
};

/// The text of each combination of three permission bits in an ACL.
pub(super) const ACTIONS: [&str; 8] = ["---", "--x", "-w-", "-wx", "r--", "r-x", "rw-", "rwx"];

/// A file or a directory.
pub(crate) struct HdfsInode {
    pub(super) name: String,
    pub(super) is_directory: bool,
    /// The file id, or zero if the server does not report one.
    pub(super) id: u64,
    pub(super) length: u64,
    pub(super) modified: i64,
    pub(super) permissions: u16,
    pub(super) has_acl: bool,
    /// The owner, or empty if the server does not report one. So is the group.
    pub(super) owner: String,
    pub(super) group: String,
}

#[async_trait]
pub(crate) trait HdfsClient: Send + Sync {
    async fn status(&self, path: &str) -> Result<HdfsInode>;

    /// Lists a directory. For a file, returns a single entry with an empty name.
    async fn entries(&self, path: &str) -> Result<Vec<HdfsInode>>;

    /// Opens a byte range of the file as it is now. `version` is the version that the caller last
    /// saw; the file may have changed since.
    async fn open(&self, path: &str, version: &Version, range: ByteRange) -> Result<ByteStream>;

    /// Creates a file and any missing parent directories.
    async fn create(
        &self,
        path: &str,
        mode: CreateMode,
        source: UploadSource,
        length: u64,
    ) -> Result<()>;

    /// Creates a directory and any missing parents.
    async fn make_directory(&self, path: &str, mode: CreateMode) -> Result<()>;

    async fn rename(&self, from: &str, to: &str, replaces: bool) -> Result<()>;

    /// Deletes a file or an empty directory.
    async fn delete(&self, path: &str) -> Result<()>;

    /// Returns the entries of a file's ACL that its mode does not hold, such as `user:ana:r--`.
    async fn acl_entries(&self, path: &str) -> Result<Vec<String>>;

    /// Replaces a file's ACL and mode with the comma-separated entries in `acl`.
    async fn set_acl(&self, path: &str, acl: &str) -> Result<()>;

    /// Changes a file's owner, which only a superuser may, or its group.
    async fn set_owner(&self, path: &str, owner: Option<&str>, group: Option<&str>) -> Result<()>;

    /// Returns the user whom the NameNode takes this client for, if that is known.
    async fn user(&self) -> Result<Option<String>>;

    /// Creates or deletes a snapshot, and returns whether it succeeded.
    async fn snapshot(&self, _path: &str, _name: &str, _should_exist: bool) -> bool {
        false
    }

    /// Returns the CRC of the entire file as an S3 checksum header, if the cluster provides one.
    async fn checksum(&self, _path: &str) -> Option<(String, String)> {
        None
    }
}

impl HdfsInode {
    /// Converts to file metadata. A file that is being written gets a new mtime, and thus a new
    /// version, when it is closed.
    pub(super) fn status(&self) -> FileStatus {
        let Self { id, length, modified, .. } = *self;
        listing_status(length, &format!("{id:x}.{modified:x}.{length:x}"), UnixMillis(modified))
    }
}

/// Converts a Java exception from HDFS to an error.
pub(super) fn exception_to_error(class: &str, message: &str, path: &str) -> Error {
    let description = format!(
        "HDFS error for /{path}: {}",
        sanitize(message.lines().next().unwrap_or(class), 300)
    );
    match class.rsplit(['.', '$']).next().unwrap_or_default().trim_end_matches("Exception") {
        "FileNotFound" | "ParentNotDirectory" => Error::not_found(description),
        _ if message.contains("is not a directory") => Error::not_found(description),
        "FileAlreadyExists" => Error::already_exists(description),
        "PathIsNotEmptyDirectory" => Error::not_empty(description),
        "AccessControl" if message.starts_with("Permission denied") => Error::denied(format!(
            "{description}; grant that user access with `hdfs dfs -chmod` or `-setfacl`, or \
             mount as another user"
        )),
        "DSQuotaExceeded" | "NSQuotaExceeded" => Error::denied(format!(
            "{description}; remove files, or raise the quota with `hdfs dfsadmin`"
        )),
        "InvalidPath" | "IllegalArgument" | "HadoopIllegalArgument" | "PathComponentTooLong" => {
            Error::invalid(description)
        }
        "Standby" => Error::unavailable(
            "the NameNode is in standby; configure the nameservice, or list all NameNodes",
        ),
        "Retriable" => Error::exhausted(description),
        name if name == "InvalidToken" || message.contains("InvalidToken") => {
            Error::denied(format!("{description}; get a new delegation token with `hdfs fetchdt`"))
        }
        "AccessControl" | "Security" | "Authentication" | "Authorization" => {
            Error::denied(format!("{description}; check the mount's user and credentials"))
        }
        "SnapshotAccessControl" => Error::denied(description),
        _ => Error::unavailable(description),
    }
}
