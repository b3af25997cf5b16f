// SPDX-License-Identifier: Apache-2.0
//! Protects the kernel's retry of a stale open from a second replacement.
//!
//! A lookup and an open are two requests, and the file may be replaced between them. The open then
//! fails with `ESTALE`, and the kernel repeats both, but only once. So the lookup of the retry does
//! the work of the open too, and returns the version that it has opened.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::TryStreamExt;
use larder_client::{Grant, ReadOptions};
use larder_core::{FileStatus, Path, Result, page::SMALL_FILE_MAX};

use crate::{
    inode::Inode,
    namespace::ResolvedEntry,
    program::{CallingProcess, current_grant, with_grant},
    small_files::small_base,
    tree::{EntryName, Tree},
    write_state::{OpenTarget, OpenedEarly},
};

impl Tree {
    /// Finishes an open of the inode `number`. If it was stale, the kernel will retry it.
    pub(crate) fn finish_open(
        &self,
        (program, number): (CallingProcess, u64),
        writer: Option<Grant>,
        is_stale: bool,
    ) {
        let inode = is_stale.then(|| self.inodes.get(number)).flatten();
        let path = match inode.as_deref() {
            Some(Inode::File(path, _)) => path.clone(),
            Some(Inode::Draft(draft)) => draft.path(),
            _ => return self.pending_changes.open_finished(program),
        };
        let now = self.namespace.filesystem().clock().elapsed();
        self.pending_changes.expect_retry(program, OpenTarget { path, writer }, now);
    }

    /// Looks up a name for a program that may be retrying an open.
    pub(crate) async fn lookup_in_retry(
        self: &Arc<Self>,
        program: CallingProcess,
        name: EntryName<'_>,
    ) -> Result<ResolvedEntry> {
        self.protect_retry(program, name).await;
        let resolved = self.lookup_visible(name).await?;
        let now = self.namespace.filesystem().clock().elapsed();
        let Some(OpenTarget { path, writer }) = self.pending_changes.retry_target(program, now)
        else {
            return Ok(resolved);
        };
        let found = match &resolved.inode {
            Inode::File(at, status) if *at == path && !status.is_link() => Some(status.clone()),
            Inode::Draft(draft) if writer.is_none() && draft.path() == path => small_base(draft),
            _ => None,
        };
        let inode = match (found, writer) {
            (None, _) => return Ok(resolved),
            (Some(_), Some(grant)) => {
                Inode::Draft(with_grant(grant, self.begin_writing(&path, None)).await?)
            }
            (Some(found), None) => {
                let opened = self.open_early(&path, &found).await?;
                let status = opened.handle.status().clone();
                self.pending_changes.keep_for_retry(program, opened);
                // A lookup has the attributes, which a read may lack.
                Inode::File(path, if status.version == found.version { found } else { status })
            }
        };
        Ok(ResolvedEntry { inode, ttl: Duration::ZERO })
    }

    /// Opens the current version of a file. One request gets both version and bytes of a small one.
    async fn open_early(&self, path: &Path, listed: &FileStatus) -> Result<OpenedEarly> {
        let (filesystem, grant) = (self.namespace.filesystem(), current_grant());
        if listed.length > SMALL_FILE_MAX {
            return Ok(OpenedEarly { handle: filesystem.open(&grant, path).await?, bytes: None });
        }
        let stream = filesystem.read(&grant, path, ReadOptions::default()).await?;
        let handle = filesystem.reopen(&grant, path, stream.head.status.clone())?;
        if handle.status().length > SMALL_FILE_MAX {
            return Ok(OpenedEarly { handle, bytes: None });
        }
        let chunks: Vec<Bytes> = stream.into_stream().try_collect().await?;
        Ok(OpenedEarly { handle, bytes: Some(chunks.concat().into()) })
    }
}
