// SPDX-License-Identifier: Apache-2.0
//! A pool of reusable buffers for reading resident pages.
//!
//! A fresh 256 KiB allocation causes page faults that measurably raise CPU time per GB; a reused
//! buffer does not. Each buffer in use holds a lease on the memory budget.

use std::sync::Arc;

use bytes::Bytes;
use larder_core::MemoryLease;
use parking_lot::Mutex;

/// Size of a large buffer, suited to a single socket write.
pub(crate) const BUFFER_SIZE: usize = 256 << 10;
/// Size of a small buffer (two pages), used for small reads and under memory pressure.
pub(crate) const SMALL_BUFFER_SIZE: usize = 64 << 10;

/// A bounded stack of idle buffers.
#[derive(Debug, Clone)]
pub(crate) struct BufferPool(Arc<Pool>);

#[derive(Debug)]
struct Pool {
    idle: Mutex<Idle>,
    idle_max: usize,
}

#[derive(Debug, Default)]
struct Idle {
    small: Vec<Box<[u8]>>,
    large: Vec<Box<[u8]>>,
}

impl Idle {
    fn stack(&mut self, size: usize) -> &mut Vec<Box<[u8]>> {
        if size == SMALL_BUFFER_SIZE { &mut self.small } else { &mut self.large }
    }
}

/// A pooled buffer. Dropping it returns it to the pool and releases its lease.
#[derive(Debug)]
pub(crate) struct Buffer {
    bytes: Option<Box<[u8]>>,
    length: usize,
    pool: Arc<Pool>,
    lease: MemoryLease,
}

impl BufferPool {
    /// Creates a pool that keeps at most a sixteenth of the budget in idle buffers.
    pub(crate) fn new(budget: u64) -> Self {
        let idle_max = usize::try_from(budget / 16).unwrap_or(usize::MAX) / BUFFER_SIZE;
        Self(Arc::new(Pool { idle: Mutex::default(), idle_max: idle_max.clamp(4, 1024) }))
    }

    /// Returns the size of the buffer that is allocated for `length` bytes. The caller must lease
    /// this much memory.
    pub(crate) fn size_for(length: usize) -> usize {
        if length <= SMALL_BUFFER_SIZE { SMALL_BUFFER_SIZE } else { BUFFER_SIZE }
    }

    /// Returns a buffer of `length` bytes (at most [`BUFFER_SIZE`]) with unspecified contents.
    pub(crate) fn take(&self, length: usize, lease: MemoryLease) -> Buffer {
        assert!(length <= BUFFER_SIZE, "requested length exceeds the buffer size");
        let size = Self::size_for(length);
        let idle = self.0.idle.lock().stack(size).pop();
        let bytes = idle.unwrap_or_else(|| vec![0; size].into_boxed_slice());
        Buffer { bytes: Some(bytes), length, pool: Arc::clone(&self.0), lease }
    }
}

impl Buffer {
    pub(crate) fn as_mut_slice(&mut self) -> &mut [u8] {
        &mut self.bytes.as_mut().expect("taken only by drop")[..self.length]
    }

    /// Converts to `Bytes`. The buffer and its lease are released when the last slice is dropped.
    pub(crate) fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes.as_ref().expect("taken only by drop")[..self.length]
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        let Some(bytes) = self.bytes.take() else { return };
        let mut idle = self.pool.idle.lock();
        let stack = idle.stack(bytes.len());
        if stack.len() < self.pool.idle_max {
            stack.push(bytes);
        }
        let _held_until_now = &self.lease;
    }
}
