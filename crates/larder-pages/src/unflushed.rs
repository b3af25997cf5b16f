// SPDX-License-Identifier: Apache-2.0
//! Bounds the bytes that a crash can leave on disk without a record.
//!
//! Every fill registers its bytes before writing them. If the bytes written since the last index
//! flush would exceed the limit, the fill thread flushes the index first. A crash therefore leaves
//! at most this limit of unrecorded bytes in a directory. After a crash, that amount is withheld
//! from the directory's quota until reconciliation finishes.

use std::sync::Arc;

use larder_core::Result;
use parking_lot::Mutex;

use crate::RecordIndex;

#[derive(Debug, Default)]
struct UnflushedCounts {
    /// Bytes of writes in progress, which have no segment record yet.
    writing: u64,
    /// Bytes whose segment record is in the index but has not been flushed yet.
    recorded: u64,
}

/// Counts bytes whose records are not yet durable, and flushes the index at the limit.
#[derive(Debug)]
pub(crate) struct UnflushedBytes {
    index: Arc<dyn RecordIndex>,
    limit: u64,
    counts: Mutex<UnflushedCounts>,
    /// Held while flushing; taken before `counts`.
    flushing: Mutex<()>,
}

impl UnflushedBytes {
    pub(crate) fn new(index: Arc<dyn RecordIndex>, limit: u64) -> Self {
        Self { index, limit, counts: Mutex::default(), flushing: Mutex::default() }
    }

    pub(crate) fn limit(&self) -> u64 {
        self.limit
    }

    /// Registers `bytes` that are about to be written, flushing the index first if necessary.
    pub(crate) fn begin_write(&self, bytes: u64) -> Result<()> {
        if self.try_begin_write(bytes) {
            return Ok(());
        }
        let _flushing = self.flushing.lock();
        if self.try_begin_write(bytes) {
            return Ok(());
        }
        let recorded = self.counts.lock().recorded;
        self.index.flush()?;
        let mut counts = self.counts.lock();
        counts.recorded -= recorded;
        // No need to check the limit again: the thread count and batch size are chosen so that all
        // concurrent writes fit within it.
        counts.writing += bytes;
        Ok(())
    }

    /// Ends a write of `bytes`, after its record was stored or the write was rolled back.
    pub(crate) fn end_write(&self, bytes: u64) {
        let mut counts = self.counts.lock();
        counts.writing -= bytes;
        counts.recorded += bytes;
    }

    fn try_begin_write(&self, bytes: u64) -> bool {
        let mut counts = self.counts.lock();
        let fits = counts.writing + counts.recorded + bytes <= self.limit;
        if fits {
            counts.writing += bytes;
        }
        fits
    }
}
