// SPDX-License-Identifier: Apache-2.0
//! Charges the chunks received from a store to the memory budget, and assembles them into pages for
//! the page store.
//!
//! A large chunk is passed on without copying, and its pages are slices of it. A small chunk is
//! copied into a page-sized buffer, because it may pin a larger allocation. While over half of the
//! memory budget is in use, every chunk is copied, so that a slow reader pins at most one page.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use larder_core::{MemoryBudget, MemoryLease, PAGE_SIZE, PageIndex};
use larder_pages::PageBytes;

use super::fetch::ReceivedChunk;

/// Minimum size of a chunk that is passed on without copying.
const ZERO_COPY_MIN: usize = 32 << 10;

/// Charges incoming chunks to the memory budget.
pub(super) struct ChunkIntake<'a> {
    budget: &'a MemoryBudget,
    /// The unused part of the buffer that small chunks are copied into.
    buffer: BytesMut,
    remaining: usize,
    lease: Option<Arc<MemoryLease>>,
}

impl<'a> ChunkIntake<'a> {
    pub(super) fn new(budget: &'a MemoryBudget) -> Self {
        Self { budget, buffer: BytesMut::new(), remaining: 0, lease: None }
    }

    /// Leases memory for the next chunk. Call this before reading from the store.
    pub(super) async fn reserve(&mut self) -> Arc<MemoryLease> {
        if let Some(lease) = self.lease.as_ref().filter(|_| self.remaining > 0) {
            return Arc::clone(lease);
        }
        // Drop our reference to the previous lease. Chunks from its buffer keep the lease alive for
        // as long as they need the memory.
        self.lease = None;
        let lease = Arc::new(self.budget.acquire_for_fetch(PAGE_SIZE).await);
        self.lease = Some(Arc::clone(&lease));
        self.buffer = BytesMut::new();
        self.remaining = PAGE_SIZE as usize;
        lease
    }

    /// Releases the buffer and its lease, so that a paused fetch holds no spare memory.
    pub(super) fn release(&mut self) {
        self.lease = None;
        self.remaining = 0;
        self.buffer = BytesMut::new();
    }

    /// Takes the longest prefix of `chunk` that fits in the memory budget, and at least one byte.
    pub(super) fn take(
        &mut self,
        chunk: &mut Bytes,
        start: u64,
        lease: Arc<MemoryLease>,
    ) -> ReceivedChunk {
        let plenty = self.budget.used() <= self.budget.total() / 2;
        if plenty
            && chunk.len() >= ZERO_COPY_MIN
            && let Some(lease) = self.budget.try_acquire_for_fetch(chunk.len() as u64)
        {
            return ReceivedChunk { start, bytes: std::mem::take(chunk), lease: Arc::new(lease) };
        }
        let count = chunk.len().min(self.remaining);
        if self.buffer.capacity() == 0 {
            self.buffer.reserve(self.remaining);
        }
        self.buffer.extend_from_slice(&chunk.split_to(count));
        self.remaining -= count;
        ReceivedChunk { start, bytes: self.buffer.split().freeze(), lease }
    }
}

/// A complete page and the leases for its memory.
pub(crate) struct CompletePage {
    pub(crate) index: PageIndex,
    pub(crate) bytes: PageBytes,
    pub(crate) leases: Vec<Arc<MemoryLease>>,
}

/// Assembles received chunks into pages.
pub(crate) struct PageAssembler {
    /// End offset of the last page, which may be short.
    end: u64,
    reached: u64,
    bytes: PageBytes,
    leases: Vec<Arc<MemoryLease>>,
}

impl PageAssembler {
    /// Creates an assembler for `start..end`. `start` must be page-aligned.
    pub(crate) fn new(start: u64, end: u64) -> Self {
        Self { end, reached: start, bytes: PageBytes::default(), leases: Vec::new() }
    }

    /// Consumes bytes from `received` up to the end of the current page; any later bytes remain in
    /// `received`. Returns the page if it is now complete.
    pub(crate) fn add(&mut self, received: &mut ReceivedChunk) -> Option<CompletePage> {
        let index = PageIndex::at(self.reached);
        let page_end = index.range(self.end).end;
        let left = usize::try_from(page_end - self.reached).expect("a page fits in memory");
        let part = received.bytes.split_to(received.bytes.len().min(left));
        received.start += part.len() as u64;
        self.reached = received.start;
        self.bytes.push(part);
        self.leases.push(Arc::clone(&received.lease));
        if self.reached < page_end {
            return None;
        }
        let bytes = std::mem::take(&mut self.bytes);
        Some(CompletePage { index, bytes, leases: std::mem::take(&mut self.leases) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: usize = PAGE_SIZE as usize;

    /// Feeds chunks of the given lengths. Returns the concatenated output chunks and the
    /// concatenated pages.
    async fn feed(budget: &MemoryBudget, bytes: &[u8], mut lengths: Vec<usize>) -> [Vec<u8>; 2] {
        let mut delivered = Vec::new();
        let mut whole = Vec::new();
        let mut intake = ChunkIntake::new(budget);
        let mut pages = PageAssembler::new(0, bytes.len() as u64);
        let mut rest = bytes;
        let mut position = 0;
        lengths.push(bytes.len());
        for length in lengths {
            let (chunk, behind) = rest.split_at(length.min(rest.len()));
            rest = behind;
            let mut chunk = Bytes::copy_from_slice(chunk);
            while !chunk.is_empty() {
                let lease = intake.reserve().await;
                let mut received = intake.take(&mut chunk, position, lease);
                position = received.end();
                delivered.extend_from_slice(&received.bytes);
                while !received.bytes.is_empty() {
                    if let Some(page) = pages.add(&mut received) {
                        assert_eq!(page.index.start(), whole.len() as u64);
                        assert_eq!(
                            page.bytes.checksum(),
                            larder_core::crc32c(
                                &bytes[whole.len()..(whole.len() + PAGE).min(bytes.len())]
                            )
                        );
                        page.bytes.parts().for_each(|part| whole.extend_from_slice(part));
                    }
                }
            }
        }
        [delivered, whole]
    }

    #[tokio::test]
    async fn chunk_size_does_not_affect_output() {
        let bytes: Vec<u8> = (0..5 * PAGE + 777).map(|at| (at % 251) as u8).collect();
        let budget = MemoryBudget::new(8 << 20);
        for lengths in [vec![], vec![1], vec![PAGE], vec![PAGE - 1, 2, 3 * PAGE], vec![9000; 30]] {
            assert_eq!(feed(&budget, &bytes, lengths).await, [bytes.clone(), bytes.clone()]);
        }
        assert_eq!(budget.used(), 0, "all memory is released");
    }

    #[tokio::test]
    async fn large_chunk_is_not_copied_unless_memory_is_low() {
        let budget = MemoryBudget::new(1 << 20);
        let chunk = Bytes::from(vec![7; 3 * PAGE]);
        let mut intake = ChunkIntake::new(&budget);
        let lease = intake.reserve().await;
        let received = intake.take(&mut chunk.clone(), 0, lease);
        assert_eq!(received.bytes.as_ptr(), chunk.as_ptr());
        assert_eq!(budget.used(), 4 * PAGE_SIZE, "the chunk plus the reserved page");
        intake.release();
        assert_eq!(budget.used(), 3 * PAGE_SIZE, "only the chunk");
        let _others = budget.try_acquire(16 * PAGE_SIZE).expect("the budget has capacity");
        let lease = intake.reserve().await;
        let received = intake.take(&mut chunk.clone(), 0, lease);
        assert_eq!(received.bytes.len(), PAGE, "one page at a time when memory is low");
        assert_ne!(received.bytes.as_ptr(), chunk.as_ptr());
    }
}
