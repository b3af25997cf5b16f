// SPDX-License-Identifier: Apache-2.0
//! Keeps the bytes of small files in memory while they are open.
//!
//! A version that is replaced leaves the store and the caches, so a later read of it would fail as
//! stale. An open can be retried and a read cannot, so a small file is read when it is opened. On a
//! read-only mount that is skipped if the kernel has read it before, although the kernel may have
//! evicted the pages. A draft is copied to the staging disk instead.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use larder_core::{FileStatus, MemoryBudget, page::SMALL_FILE_MAX};
use larder_staging::{DataSource, Draft};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{open_file::OpenFile, tree::Tree};

/// The bytes of all open files are limited to the memory budget divided by this.
const BUDGET_DIVISOR: u64 = 4;

/// The memory for the bytes of open files. Beyond it, they are read like large files.
#[derive(Debug)]
pub(crate) struct SmallFileMemory(Arc<Semaphore>);

/// The content of an open file.
#[derive(Debug)]
pub(crate) struct HeldBytes {
    bytes: Bytes,
    /// How many of them the kernel has read into its page cache.
    cached: AtomicU64,
    _memory: OwnedSemaphorePermit,
}

impl SmallFileMemory {
    pub(crate) fn new(budget: &MemoryBudget) -> Self {
        let bytes = usize::try_from(budget.total() / BUDGET_DIVISOR).unwrap_or(usize::MAX);
        Self(Arc::new(Semaphore::new(bytes.min(Semaphore::MAX_PERMITS))))
    }
}

/// Returns the stored version that `draft` still reads from, if that is a small file.
pub(crate) fn small_base(draft: &Draft) -> Option<FileStatus> {
    let DataSource::Stored(file) = draft.source() else { return None };
    Some(file.handle.status().clone()).filter(|it| (1..=SMALL_FILE_MAX).contains(&it.length))
}

impl Tree {
    /// Returns the length of `file`, if it should be read before its open is answered.
    pub(crate) fn length_to_hold(&self, file: &OpenFile) -> Option<u32> {
        let length = file.handle().status().length;
        let is_wanted = (1..=SMALL_FILE_MAX).contains(&length)
            && file.held.get().is_none()
            && file.copy.get().is_none()
            && (self.namespace.filesystem().is_writable(&file.handle().path().mount)
                || !self.inodes.has_pages(file.inode));
        u32::try_from(length).ok().filter(|_| is_wanted)
    }

    /// Keeps the content of `file` until it is closed.
    pub(crate) fn hold(&self, file: &OpenFile, bytes: Bytes) {
        let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        if let Ok(memory) = Arc::clone(&self.small_files.0).try_acquire_many_owned(length) {
            file.held.get_or_init(|| HeldBytes { bytes, cached: 0.into(), _memory: memory });
        }
    }

    /// Returns a range of `file` if its content is held. `is_buffered` says whether the kernel will
    /// cache it.
    pub(crate) fn read_held<'a>(
        &self,
        file: &'a OpenFile,
        (offset, size): (u64, u32),
        is_buffered: bool,
    ) -> Option<&'a [u8]> {
        let HeldBytes { bytes, cached, .. } = file.held.get()?;
        let rest = usize::try_from(offset).ok().and_then(|it| bytes.get(it..)).unwrap_or_default();
        let part = &rest[..rest.len().min(size as usize)];
        let length = if is_buffered { part.len() as u64 } else { 0 };
        if cached.fetch_add(length, Ordering::Relaxed) + length >= bytes.len() as u64 {
            self.inodes.set_has_pages(file.inode);
        }
        Some(part)
    }
}
