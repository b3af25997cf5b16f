// SPDX-License-Identifier: Apache-2.0
//! Reads a stored version through the cache, on behalf of a staged file.

use std::{ops::Range, sync::Arc};

use larder_client::{FileHandle, Filesystem};
use larder_core::{ByteRange, Error, Result, page::SEGMENT_SIZE};
use tokio::{runtime, sync::Semaphore};

/// The reads of a version that Larder itself has opened that may wait for the store.
const WAITING_READS_MAX: usize = 16;

/// An open version of a stored file.
#[derive(Debug)]
pub struct StoredFile {
    /// The handle for reading it.
    pub handle: FileHandle,
    /// Limits the mount's reads that wait for the store.
    pub read_permits: Arc<Semaphore>,
}

/// Reads one stored version.
#[derive(derive_more::Debug, Clone)]
#[debug("BaseReader({file:?})")]
pub(crate) struct BaseReader {
    pub(crate) file: Arc<StoredFile>,
    pub(crate) filesystem: Arc<Filesystem>,
    pub(crate) runtime: runtime::Handle,
}

impl StoredFile {
    pub(crate) fn with_own_permits(handle: FileHandle) -> Self {
        Self { handle, read_permits: Arc::new(Semaphore::new(WAITING_READS_MAX)) }
    }
}

impl BaseReader {
    /// Fills `into` from `offset`. With `until`, nothing is read ahead beyond that position. Polls
    /// may block on a disk.
    pub(crate) async fn read(
        &self,
        into: &mut [u8],
        offset: u64,
        until: Option<u64>,
    ) -> Result<()> {
        let ahead = until.map(|it| it.saturating_sub(offset + into.len() as u64));
        let read = self.filesystem.handles().read_into(&self.file.handle, offset, into, ahead);
        match Box::pin(read).await? == into.len() {
            true => Ok(()),
            false => Err(Error::internal("a stored version is shorter than its reported length")),
        }
    }

    /// Like [`Self::read`], and blocks.
    pub(crate) fn read_blocking(
        &self,
        into: &mut [u8],
        offset: u64,
        until: Option<u64>,
    ) -> Result<()> {
        self.runtime.block_on(self.read(into, offset, until))
    }

    /// Returns whether `range` can be read without a request to the store.
    pub(super) async fn is_cached(&self, mut range: Range<u64>) -> bool {
        while !range.is_empty() {
            // The cache answers for one segment at a time.
            let end = range.end.min((range.start + 1).next_multiple_of(SEGMENT_SIZE));
            let piece = ByteRange::new(range.start, end);
            if !self.filesystem.handles().is_cached(&self.file.handle, piece).await {
                return false;
            }
            range.start = end;
        }
        true
    }
}
