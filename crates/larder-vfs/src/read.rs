// SPDX-License-Identifier: Apache-2.0
//! Reads open files.

use std::{fmt::Debug, ops::Range, pin::pin, sync::Arc};

use bytes::Bytes;
use larder_core::{ByteRange, Error, Result};
use larder_staging::{DataSource, StagedFile, StoredFile, Succession};
use tokio::sync::Semaphore;

use crate::{
    handles::{OpenFile, ReadDecision},
    inodes::PeerDraftId,
    refusal::is_outdated,
    rename_locks::Intent,
    request::Request,
    vfs::Vfs,
};

/// A read request.
#[derive(Debug, Clone, Copy)]
pub struct ReadArgs {
    /// The handle number.
    pub handle: u64,
    /// The position in the file.
    pub offset: u64,
    /// The number of bytes.
    pub length: usize,
    /// Whether the kernel reads a data file into its page cache, and may be reading ahead.
    pub is_buffered: bool,
}

/// Where the data of a read is. The caller chooses a thread that may wait for it.
#[derive(Debug)]
pub enum ReadSource {
    /// In memory; these are the requested bytes.
    Memory(Bytes),
    /// On the staging disk.
    Staged(Arc<StagedFile>),
    /// In the cache, in the store, or on the node that is writing it.
    Stored(StoredRead),
}

/// A read of a stored version.
#[derive(Debug, Clone)]
pub struct StoredRead {
    vfs: Arc<Vfs>,
    request: Request,
    handle: u64,
    offset: u64,
    file: Arc<StoredFile>,
    /// The staged file that is read, if `file` only fills its holes.
    sparse: Option<Arc<StagedFile>>,
    /// The open file, if the read may be declined.
    buffered: Option<Arc<OpenFile>>,
}

impl Vfs {
    /// Finds the data of a read.
    pub fn read(self: &Arc<Self>, request: Request, args: ReadArgs) -> Result<ReadSource> {
        let ReadArgs { handle, offset, length, is_buffered } = args;
        let (source, open) = self.handles.source(handle)?;
        let file = match source {
            DataSource::Staged(staged) => {
                let Some(file) = staged.base_for(&range_at(offset, length)) else {
                    return Ok(ReadSource::Staged(staged));
                };
                let vfs = Arc::clone(self);
                let sparse = Some(staged);
                let read =
                    StoredRead { vfs, request, handle, offset, file, sparse, buffered: None };
                return Ok(ReadSource::Stored(read));
            }
            DataSource::Stored(file) => file,
        };
        if let Some(open) = open.as_ref().filter(|_| is_buffered) {
            self.handles.files.record_buffered_read(open);
        }
        if let Some(open) = &open
            && !open.has_reserve()
            && let Some((bytes, is_cached)) = open.read_held(offset, length, is_buffered)
        {
            if is_cached {
                self.names.inodes.set_has_pages(open.inode);
            }
            return Ok(ReadSource::Memory(bytes));
        }
        let vfs = Arc::clone(self);
        let buffered = open.filter(|_| is_buffered);
        Ok(ReadSource::Stored(StoredRead {
            vfs,
            request,
            handle,
            offset,
            file,
            sparse: None,
            buffered,
        }))
    }

    /// Returns where a range of a handle's data is now, if it has moved away from `old`.
    async fn moved_source(
        &self,
        handle: u64,
        range: &Range<u64>,
        old: &Arc<StoredFile>,
    ) -> Option<DataSource> {
        let find = || {
            self.handles
                .files
                .get(handle)
                .and_then(|open| self.handles.files.follow_inode(&open))
                .ok();
            let (source, _) = self.handles.source(handle).ok()?;
            source.base_for(range).is_none_or(|it| !Arc::ptr_eq(&it, old)).then_some(source)
        };
        if find().is_none() {
            self.handles.files.changes.all_settled(old.handle.path()).await;
            let number = self.handles.inode_of(handle).ok()?;
            self.names.lock_paths(Intent::Read, &[number]).await;
            if self.coordinator.follows_edits()
                && self.versions.follow(number, Succession::Edited).await.is_ok()
            {
                self.caches.expire_inode(number);
            }
        }
        find()
    }

    /// Delays the `reply` to a short read until the truncation that cut it has reached the kernel.
    pub fn after_truncation(
        &self,
        handle: u64,
        read: Range<u64>,
        reply: impl FnOnce() + Send + 'static,
    ) {
        self.caches.after_truncation(handle, read, reply);
    }
}

impl StoredRead {
    /// Returns the semaphore of which [`Self::read`] needs a permit.
    pub fn permits(&self) -> &Arc<Semaphore> {
        &self.file.read_permits
    }

    /// Returns whether the file is being written, so that a truncation can cut the read short.
    pub fn is_of_staged_file(&self) -> bool {
        self.sparse.is_some()
    }

    /// Reads the range if all of it is cached, and returns the byte count. Poll this only once.
    pub async fn read_cached(&self, into: &mut [u8]) -> Option<usize> {
        if PeerDraftId::of(self.file.handle.status()).is_some() {
            return None;
        }
        let file = match &self.sparse {
            Some(staged) => &staged.base_for_all(&range_at(self.offset, into.len()))?,
            None => &self.file,
        };
        let handles = self.vfs.namespace.filesystem.handles();
        handles.read_resident(&file.handle, self.offset, into).await
    }

    /// Reads the range and returns the byte count, or `None` if it is declined as the read-around
    /// of a page fault. Every poll but the first may block on a disk.
    pub async fn read(&self, into: &mut [u8]) -> Result<Option<usize>> {
        let Self { vfs, request, offset, file, buffered, .. } = self;
        let filesystem = &*vfs.namespace.filesystem;
        let range = ByteRange::new(*offset, offset.saturating_add(into.len() as u64));
        let read = pin!(async {
            if PeerDraftId::of(file.handle.status()).is_some() {
                return Box::pin(self.read_view(into)).await.map(Some);
            }
            if let Some(staged) = &self.sparse {
                return Box::pin(self.read_sparse(staged, into)).await.map(Some);
            }
            let mut ahead = None;
            if let Some(open) = buffered.as_ref().filter(|it| it.faults.applies_to(range)) {
                match Box::pin(open.faults.decide(filesystem, &file.handle, request.task(), range))
                    .await
                {
                    ReadDecision::Serve => {}
                    ReadDecision::ServeWithAhead(bytes) => ahead = Some(bytes),
                    ReadDecision::Decline => {
                        let now = filesystem.clock().elapsed();
                        vfs.handles.files.declined.record(open.inode, range.length(), now);
                        return Ok(None);
                    }
                }
            }
            match filesystem.handles().read_into(&file.handle, *offset, into, ahead).await {
                Err(error) if is_outdated(&error) => {
                    Box::pin(self.read_moved(into, error)).await.map(Some)
                }
                read => read.map(Some),
            }
        });
        match request.id.is_resent() {
            true => Box::pin(vfs.context.requests.supervise(request.id, read)).await,
            false => read.await,
        }
    }

    async fn read_sparse(&self, staged: &StagedFile, into: &mut [u8]) -> Result<usize> {
        match staged.read_async(into, self.offset).await {
            Err(error) if is_outdated(&error) => self.read_moved(into, error).await,
            read => read,
        }
    }

    async fn read_view(&self, into: &mut [u8]) -> Result<usize> {
        match self.read_from(&self.file, into).await {
            // The holder may have saved the file before it was lost.
            Err(error) => self.read_moved(into, error).await,
            read => read,
        }
    }

    async fn read_from(&self, file: &StoredFile, into: &mut [u8]) -> Result<usize> {
        match PeerDraftId::of(file.handle.status()) {
            Some(id) => self.vfs.versions.read_peer_draft(id, self.offset, into).await,
            None => self.vfs.namespace.filesystem.read_into(&file.handle, self.offset, into).await,
        }
    }

    fn read_reserve(&self, into: &mut [u8]) -> Option<usize> {
        let open =
            self.vfs.handles.files.get(self.handle).ok().filter(|_| self.sparse.is_none())?;
        let (bytes, _) = open.read_held(self.offset, into.len(), false)?;
        into[..bytes.len()].copy_from_slice(&bytes);
        Some(bytes.len())
    }

    /// Repeats a read that has failed with `error`, for as long as its data has moved.
    async fn read_moved(&self, into: &mut [u8], mut error: Error) -> Result<usize> {
        let mut file = Arc::clone(&self.file);
        let range = range_at(self.offset, into.len());
        loop {
            let Some(source) = self.vfs.moved_source(self.handle, &range, &file).await else {
                return self.read_reserve(into).ok_or(error);
            };
            let base = source.base_for(&range);
            let read = match &source {
                DataSource::Staged(staged) => staged.read_async(into, self.offset).await,
                DataSource::Stored(moved) => self.read_from(moved, into).await,
            };
            match (read, base) {
                (Err(again), Some(base)) if is_outdated(&again) => {
                    error = again;
                    file = base;
                }
                (read, _) => return read,
            }
        }
    }
}

fn range_at(offset: u64, length: usize) -> Range<u64> {
    offset..offset.saturating_add(length as u64)
}
