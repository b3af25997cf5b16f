// SPDX-License-Identifier: Apache-2.0
//! Symbolic links in local directories: reads, creates and removes the link itself, never its
//! target.

use std::{
    ffi::OsString,
    os::unix::ffi::{OsStrExt, OsStringExt},
};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use larder_client::write::FetchReply;
use larder_core::{
    Error, FileStatus, Result,
    link::{EntryOperation, SymlinkEntry},
    optional,
};

use crate::location::{
    directory::{Entry, Location, concurrent_write_error},
    metadata::date,
};

/// Maximum length of a link target, as on Linux.
pub(crate) const TARGET_MAX: u64 = 4_095;

impl Location {
    /// Returns the symbolic link at `key`, or `None` if there is none.
    pub(crate) async fn link(&self, key: &str) -> Result<Option<SymlinkEntry>> {
        let links = optional(self.by_name(key, EntryOperation::ReadLink).await)?;
        Ok(links.and_then(|links| links.into_iter().next()))
    }

    /// Reads a link in its object form, with the target path as content.
    pub(crate) async fn read_link(&self, listed: &Entry) -> Result<FetchReply> {
        let link = self.link(&listed.key).await?;
        let link = link.filter(|link| self.is_unchanged(&listed.status, &link.status));
        let SymlinkEntry { target, status, .. } =
            link.ok_or_else(|| Error::stale("the symbolic link has changed"))?;
        let body = stream::iter([Ok(Bytes::copy_from_slice(target.as_bytes()))]).boxed();
        Ok(FetchReply { status, body })
    }

    /// Creates the link that `file` represents. `key` must not exist yet.
    pub(crate) async fn make_link(&self, key: &str, file: FetchReply) -> Result<FileStatus> {
        let invalid = || {
            Error::invalid(
                "object is marked as a symbolic link, but its content is not a valid path",
            )
        };
        if !(1..=TARGET_MAX).contains(&file.status.length) {
            return Err(invalid());
        }
        let target = file.body.try_collect::<Vec<Bytes>>().await?.concat();
        if target.contains(&0) {
            return Err(invalid());
        }
        self.by_name(key, EntryOperation::CreateLink(OsString::from_vec(target))).await?;
        let dated = self.by_name(key, EntryOperation::SetTime(date(&file.status))).await?;
        dated
            .into_iter()
            .next()
            .map(|link| link.status)
            .ok_or_else(|| concurrent_write_error(self, key))
    }

    pub(crate) async fn remove_link(&self, key: &str) -> Result<()> {
        optional(self.by_name(key, EntryOperation::RemoveLink).await).map(drop)
    }

    pub(crate) async fn by_name(
        &self,
        key: &str,
        call: EntryOperation,
    ) -> Result<Vec<SymlinkEntry>> {
        match self {
            Self::Mount { filesystem, caller, .. } => {
                filesystem.writer().by_name(caller, self.path(key)?, call).await
            }
            Self::Local { store, .. } => store.namespace_call(self.store_key(key)?, call).await,
        }
    }
}
