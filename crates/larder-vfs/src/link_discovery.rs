// SPDX-License-Identifier: Apache-2.0
//! Finds the symlinks of mounts that do not fetch each file's metadata.
//!
//! A listing does not tell a link from a file, so such a mount starts by showing every object as a
//! file. A small file is read when it is opened, and that response reveals a link at no cost. The
//! open then fails as stale, and the kernel repeats the lookup, gets the link and follows it.
//!
//! From its first link on, a mount checks each object that is small enough to be one when it is
//! looked up. Only that makes `stat` and paths through links to directories right.

use larder_client::{Caller, message::StatRequest};
use larder_core::{Error, FileStatus, Path, Result};

use crate::{inodes::Inode, store::ResolvedEntry, vfs::Vfs};

impl Vfs {
    /// Records that `path` is a link, and has the kernel check the names that it has cached.
    pub(crate) fn record_link(&self, path: &Path) {
        if self.namespace.start_showing_links(path) {
            self.invalidate(&path.mount, false);
        }
    }

    /// Returns `resolved`, with its attributes if only they tell whether it is a link.
    pub(crate) async fn identify(&self, resolved: ResolvedEntry) -> Result<ResolvedEntry> {
        match resolved.inode {
            Inode::File(path, status)
                if self.namespace.may_be_link(&path, &status)
                    && !self.namespace.shows_posix(&path) =>
            {
                let status = self.with_user_metadata(&path).await?;
                Ok(ResolvedEntry { inode: Inode::File(path, status), ..resolved })
            }
            _ => Ok(resolved),
        }
    }

    /// Returns whether a version that the kernel takes for a regular file is a link.
    ///
    /// Fails if the store does not tell; `Stale` if it has another version.
    pub(crate) async fn turns_out_link(&self, path: &Path, status: &FileStatus) -> Result<bool> {
        let mut is_link = self.namespace.is_link_object(path, status);
        if self.namespace.may_be_link(path, status) {
            let complete = Box::pin(self.with_user_metadata(path)).await?;
            if complete.version != status.version {
                return Err(Error::stale(format!("{path} was overwritten")));
            }
            is_link = complete.is_link();
        }
        if is_link {
            self.record_link(path);
        }
        Ok(is_link)
    }

    async fn with_user_metadata(&self, path: &Path) -> Result<FileStatus> {
        let request = StatRequest::with_user_metadata(path.clone());
        let status = self.namespace.filesystem.stat(&Caller::larder(), request).await?.status;
        // Metadata that bridges an outage may lack them.
        match status.attributes {
            Some(_) => Ok(status),
            None => Err(Error::unavailable(format!(
                "cannot tell whether {path} is a symbolic link while its store is unreachable"
            ))),
        }
    }
}

/// Returns the error that makes the kernel look up a name again, and find it to be a link.
pub(crate) fn is_a_link() -> Error {
    Error::stale("the file has turned out to be a symbolic link")
}
