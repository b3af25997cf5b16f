// SPDX-License-Identifier: Apache-2.0
//! Keeps the bytes of small files in memory while they are open.
//!
//! A version that is replaced leaves the store and the caches, so a later read of it would fail as
//! stale. An open can be retried and a read cannot, so a small file is read when it is opened. On a
//! read-only mount that is skipped if the kernel has read it before, although the kernel may have
//! evicted the pages. A draft is copied to the staging disk instead.
//!
//! On a writable mount the bytes stay for later opens, which hold them in *reserve*: the kernel
//! rarely asks for them again, and they are used only if their version is gone by then.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::Poll,
};

use bytes::Bytes;
use futures::poll;
use larder_core::{
    ContentId, Error, MemoryBudget, Result,
    page::SMALL_FILE_MAX,
    request::{Wait, waiting},
};
use larder_staging::{DataSource, Draft};
use quick_cache::{Weighter, sync::Cache};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{
    open_file::OpenFile,
    open_files::{OpenFiles, PendingOpen},
};

/// The bytes of all open files are limited to the memory budget divided by this.
const BUDGET_DIVISOR: u64 = 4;
/// The bytes that stay after a close are limited to the memory budget divided by this.
const RECENT_DIVISOR: u64 = 16;
/// The memory that an entry takes besides its bytes, and the usual number of its bytes.
const ENTRY_BYTES: u64 = 128;
const USUAL_BYTES: u64 = 16 << 10;

/// The memory for the bytes of open files. Beyond it, they are read like large files.
#[derive(Debug)]
pub(crate) struct SmallFileMemory {
    open: Arc<Semaphore>,
    recent: Cache<ContentId, Bytes, ByLength>,
}

#[derive(Debug, Clone)]
struct ByLength;

impl Weighter<ContentId, Bytes> for ByLength {
    fn weight(&self, _: &ContentId, bytes: &Bytes) -> u64 {
        ENTRY_BYTES + bytes.len() as u64
    }
}

/// The content of an open file.
#[derive(Debug)]
pub(crate) struct HeldBytes {
    bytes: Bytes,
    is_reserve: bool,
    /// How many of them the kernel has read into its page cache.
    cached: AtomicU64,
    _memory: OwnedSemaphorePermit,
}

impl SmallFileMemory {
    pub(crate) fn new(budget: &MemoryBudget) -> Self {
        let bytes = usize::try_from(budget.total() / BUDGET_DIVISOR).unwrap_or(usize::MAX);
        let capacity = budget.total() / RECENT_DIVISOR;
        Self {
            open: Arc::new(Semaphore::new(bytes.min(Semaphore::MAX_PERMITS))),
            recent: Cache::with_weighter((capacity / USUAL_BYTES) as usize, capacity, ByLength),
        }
    }
}

/// Returns whether `draft` still reads from a stored version that is a small file.
pub(crate) fn has_small_base(draft: &Draft) -> bool {
    matches!(draft.source(), DataSource::Stored(it) if is_small(it.handle.status().length))
}

fn is_small(length: u64) -> bool {
    (1..=SMALL_FILE_MAX).contains(&length)
}

impl OpenFiles {
    /// Reads a file into memory, if it is small.
    pub(crate) async fn hold_if_small(&self, opening: &PendingOpen) -> Result<()> {
        let file = &opening.file;
        let length = opening.stored.handle.status().length;
        if !is_small(length) || file.held.get().is_some() || file.copy().is_some() {
            return Ok(());
        }
        let content = opening.stored.handle.content_id();
        if let Some(bytes) = self.memory.recent.get(&content) {
            self.set_held(file, bytes, true);
            return Ok(());
        }
        let bytes = self.read_all(opening).await?;
        if self.filesystem().is_writable(&opening.stored.handle.path().mount) {
            self.memory.recent.insert(content, bytes.clone());
        }
        self.hold(file, bytes);
        Ok(())
    }

    /// Reads all of a short file.
    pub(super) async fn read_all(&self, opening: &PendingOpen) -> Result<Bytes> {
        let filesystem = Arc::clone(self.filesystem());
        let stored = Arc::clone(&opening.stored);
        let permits = Arc::clone(&stored.read_permits);
        let mut bytes = vec![0; stored.handle.status().length as usize];
        // Cached data is served even while all permits wait for the store.
        if permits.available_permits() == 0
            && let Poll::Ready(Some(_)) =
                poll!(Box::pin(filesystem.handles().read_resident(&stored.handle, 0, &mut bytes)))
        {
            return Ok(bytes.into());
        }
        let permit = waiting(Wait::Threads, permits.acquire_owned()).await;
        let mut read = Box::pin(async move {
            let _permit = permit;
            filesystem.read_into(&stored.handle, 0, &mut bytes).await.map(|_| bytes.into())
        });
        // Every later poll may block on a disk.
        match poll!(&mut read) {
            Poll::Ready(bytes) => bytes,
            Poll::Pending => {
                let runtime = self.runtime.clone();
                let reading = self.runtime.spawn_blocking(move || runtime.block_on(read));
                waiting(Wait::Store, reading).await.map_err(Error::from_join)?
            }
        }
    }

    /// Keeps the content of `file` until it is closed.
    pub(crate) fn hold(&self, file: &OpenFile, bytes: Bytes) {
        self.set_held(file, bytes, false);
    }

    fn set_held(&self, file: &OpenFile, bytes: Bytes, is_reserve: bool) {
        let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        if let Ok(memory) = Arc::clone(&self.memory.open).try_acquire_many_owned(length) {
            file.held.get_or_init(|| HeldBytes {
                bytes,
                is_reserve,
                cached: 0.into(),
                _memory: memory,
            });
        }
    }
}

impl OpenFile {
    pub(crate) fn has_reserve(&self) -> bool {
        self.held.get().is_some_and(|it| it.is_reserve)
    }

    /// Returns the content, if the open has read it.
    pub(super) fn bytes_just_read(&self) -> Option<Bytes> {
        self.held.get().filter(|it| !it.is_reserve).map(|it| it.bytes.clone())
    }

    /// Returns a range of the file if its content is held, and whether the kernel has now cached
    /// all of it. `is_buffered` says whether it will cache this range.
    pub(crate) fn read_held(
        &self,
        offset: u64,
        size: usize,
        is_buffered: bool,
    ) -> Option<(Bytes, bool)> {
        let HeldBytes { bytes, cached, .. } =
            self.held.get().filter(|_| !self.is_edited.load(Ordering::Acquire))?;
        let rest = usize::try_from(offset).ok().and_then(|it| bytes.get(it..)).unwrap_or_default();
        let part = &rest[..rest.len().min(size)];
        let length = if is_buffered { part.len() as u64 } else { 0 };
        let is_cached = cached.fetch_add(length, Ordering::Relaxed) + length >= bytes.len() as u64;
        Some((bytes.slice_ref(part), is_cached))
    }
}
