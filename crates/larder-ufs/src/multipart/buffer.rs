// SPDX-License-Identifier: Apache-2.0
//! Holds the body of an upload request in memory, so that it can be sent again, and in parallel
//! with the bytes that follow it.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_core::{Error, MemoryBudget, MemoryLease, Result, TransferProgress};

use crate::{
    ByteStream,
    http::{StoreHttpClient, UploadSource},
};

/// Uploads are only buffered while total memory use stays within `1 / BUFFER_MEMORY_DIVISOR` of the
/// budget, which leaves plenty for readers.
const BUFFER_MEMORY_DIVISOR: u64 = 4;

/// The bytes of one request, leased from the memory budget.
pub(crate) struct UploadBuffer {
    chunks: Vec<Bytes>,
    length: u64,
    /// The most bytes that any attempt has sent.
    sent: Arc<AtomicU64>,
    _lease: MemoryLease,
}

impl UploadBuffer {
    /// Buffers the next `length` bytes of `source`, and shows each chunk to `inspect`. Returns
    /// `None` if there is not enough free memory.
    pub(crate) async fn try_read(
        source: &UploadSource,
        length: u64,
        memory: &MemoryBudget,
        http: &StoreHttpClient,
        mut inspect: impl FnMut(&[u8]),
    ) -> Result<Option<Self>> {
        let is_free =
            memory.used().saturating_add(length) <= memory.total() / BUFFER_MEMORY_DIVISOR;
        let lease = is_free.then(|| memory.try_acquire_for_fetch(length)).flatten();
        let Some(lease) = lease else { return Ok(None) };
        if length == 0 {
            source.expect_end().await?;
        }
        let progress = TransferProgress::current();
        let mut chunks = Vec::new();
        let mut left = length;
        while left > 0 {
            let late = || Error::unavailable("timed out waiting for upload data");
            let next = http.clock().timeout(http.read_timeout(), source.next_chunk(left));
            let chunk = next.await.ok_or_else(late)??;
            left -= chunk.len() as u64;
            progress.record_buffered(chunk.len() as u64);
            inspect(&chunk);
            chunks.push(chunk);
        }
        Ok(Some(Self { chunks, length, sent: Arc::default(), _lease: lease }))
    }

    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    /// Returns the body of one attempt, which reports the transfer's progress.
    pub(crate) fn source(&self) -> UploadSource {
        let progress = TransferProgress::current();
        let sent = Arc::clone(&self.sent);
        let mut end = 0;
        let chunks = stream::iter(self.chunks.clone()).map(move |chunk| {
            end += chunk.len() as u64;
            progress.record_sent(end.saturating_sub(sent.fetch_max(end, Ordering::Relaxed)));
            Ok(chunk)
        });
        UploadSource::new(chunks.boxed(), self.length)
    }

    /// Returns the bytes, without counting them as sent.
    pub(crate) fn chunks(&self) -> ByteStream {
        stream::iter(self.chunks.clone()).map(Ok).boxed()
    }
}
