// SPDX-License-Identifier: Apache-2.0
//! Reads and verifies the body of a reply, one buffer at a time.

use std::{pin::pin, sync::Arc};

use bytes::Bytes;
use futures::StreamExt;
use larder_core::{ByteRange, Error, Extent, FileStatus, PAGE_SIZE, Path, Result, page};
use larder_protocol::wire::{
    body::{Body, Chunk, StreamedBytes},
    message::{ReadOrigin, ReadRequest},
};

use super::source::BodySource;
use crate::{
    access::AccessRecord,
    auth::TransferGuard,
    buffer::{BUFFER_SIZE, BufferPool, SMALL_BUFFER_SIZE},
    corruption::CorruptionRetries,
    extent::{VerifyResult, load},
    map::MappedBytes,
    prefetch::ActiveRead,
};

/// A chunk of a response body.
#[derive(Debug)]
pub enum BodyBytes {
    /// Bytes owned by the caller.
    Bytes(Bytes),
    /// Mapped bytes that must be sent immediately. Report the amount sent with
    /// [`super::ReadStream::sent`]; the next chunk starts there.
    Mapped(MappedBytes),
}

/// The state of a body: the remaining range and its source.
pub(crate) struct BodyReader {
    pub(super) source: Arc<BodySource>,
    pub(super) path: Path,
    pub(super) status: FileStatus,
    pub(super) body: Body,
    /// The extent being read and its remaining range.
    pub(super) resident: Option<(Extent, ByteRange)>,
    pub(super) rest: ByteRange,
    pub(super) retries: CorruptionRetries,
    pub(super) to_socket: bool,
    pub(super) wants_sendfile: bool,
    pub(super) origin: ReadOrigin,
    /// Marks this range read as active until the body is dropped.
    pub(super) _active: Option<ActiveRead>,
    pub(super) access: AccessRecord,
    pub(super) guard: Option<TransferGuard>,
    /// The file offset up to which bytes have been counted against the transfer guard's rate limit.
    pub(super) counted: u64,
}

impl BodyReader {
    /// Returns the next bytes, with a timeout.
    pub(crate) async fn next_with_timeout(&mut self) -> Result<Option<BodyBytes>> {
        let source = Arc::clone(&self.source);
        self.throttle().await?;
        // Pin the future here and pass a reference. Passed by value, it would be embedded again in
        // each nested future.
        source.worker.with_timeout(pin!(self.next())).await
    }

    /// Counts the next chunk against the caller's rate limit before it is read, and rechecks the
    /// caller's permission.
    pub(super) async fn throttle(&mut self) -> Result<()> {
        let Some(guard) = &self.guard else { return Ok(()) };
        let end = self.rest.end.min(self.rest.start + BUFFER_SIZE as u64);
        let bytes = end.saturating_sub(std::mem::replace(&mut self.counted, end));
        let rights = &self.source.rights;
        let clock = &self.source.clock;
        let passed = guard.throttle(rights, clock, &self.path, bytes).await;
        self.access.record_result(passed)
    }

    /// Returns the next bytes, or `None` at the end.
    async fn next(&mut self) -> Result<Option<BodyBytes>> {
        while !self.rest.is_empty() {
            if let Some((extent, part)) = self.resident.take() {
                let mapped = self.map_next(&extent, part);
                if std::mem::take(&mut self.wants_sendfile) {
                    self.enable_sendfile().await;
                }
                if let Some(mapped) = mapped {
                    self.resident = Some((extent, part));
                    return Ok(Some(BodyBytes::Mapped(mapped)));
                }
                match self.read_next(extent, part).await? {
                    Some(bytes) => return self.take(bytes).map(Some),
                    None => continue,
                }
            }
            match next_chunk(&mut self.body).await? {
                Chunk::Bytes(streamed) => return self.take(leased(streamed)).map(Some),
                Chunk::Resident { extent, part } => self.resident = Some((extent, part)),
            }
        }
        Ok(None)
    }

    /// Accounts for bytes that are returned to the caller.
    pub(crate) fn take(&mut self, bytes: Bytes) -> Result<BodyBytes> {
        if bytes.len() as u64 > self.rest.length() {
            return Err(Error::internal("the worker sent more bytes than requested"));
        }
        self.rest.start += bytes.len() as u64;
        self.source.corrupt_parquet.check_footer(
            &self.path,
            self.status.length,
            self.rest.start,
            &bytes,
        );
        self.access.add_bytes_sent(bytes.len() as u64);
        Ok(BodyBytes::Bytes(bytes))
    }

    /// Advances past bytes that were sent directly from a mapping.
    pub(super) fn skip(&mut self, bytes: u64) {
        self.access.add_bytes_sent(bytes);
        self.rest.start += bytes.min(self.rest.length());
        self.resident = self.resident.take().and_then(|(extent, part)| {
            let rest = ByteRange::new(part.start + bytes.min(part.length()), part.end);
            (!rest.is_empty()).then_some((extent, rest))
        });
    }

    /// Reads up to one buffer of `part`. If a page is corrupt, requests the remaining range from
    /// the worker again and returns `None`.
    async fn read_next(&mut self, extent: Extent, part: ByteRange) -> Result<Option<Bytes>> {
        let (piece, pages) = first_piece(&extent, part, self.piece_size());
        let length = usize::try_from(pages.length()).expect("a piece is one buffer at most");
        let lease = self.source.lease(BufferPool::size_for(length) as u64).await?;
        let buffer = self.source.buffers.take(length, lease);
        let (buffer, verdict) = load(&extent, pages, buffer).await?;
        if let VerifyResult::Bad(_) = verdict {
            self.report_and_resume(extent.range).await?;
            return Ok(None);
        }
        if piece.end < part.end {
            self.resident = Some((extent, ByteRange::new(piece.end, part.end)));
        }
        let from = usize::try_from(piece.start - pages.start).expect("within the buffer");
        let to = usize::try_from(piece.end - pages.start).expect("within the buffer");
        Ok(Some(buffer.freeze().slice(from..to)))
    }

    /// Returns the buffer size to use: small once half of the memory budget is in use, so that many
    /// slow readers can share the rest.
    fn piece_size(&self) -> u64 {
        let budget = &self.source.budget;
        let short = budget.used() > budget.total() / 2;
        if short { SMALL_BUFFER_SIZE as u64 } else { BUFFER_SIZE as u64 }
    }

    /// Reports an extent with corrupt pages to the worker, and restarts the read of the same file
    /// version at the current offset.
    pub(crate) async fn report_and_resume(&mut self, extent: ByteRange) -> Result<()> {
        let suspects = self.retries.suspects(extent, self.rest.start, &self.path)?;
        let request = ReadRequest::pinned(&self.path, &self.status, self.rest);
        let request = ReadRequest { suspects, origin: self.origin, ..request };
        self.body = self.source.worker.with_timeout(self.source.worker.read(request)).await?.body;
        Ok(())
    }
}

/// Returns the leading range of `part` to read next, and the page-aligned range that contains it.
/// Both are at most `size` bytes.
pub(crate) fn first_piece(extent: &Extent, part: ByteRange, size: u64) -> (ByteRange, ByteRange) {
    let aligned = part.start - part.start % PAGE_SIZE;
    let piece = ByteRange::new(part.start, part.end.min(aligned + size));
    (piece, page::align(piece, extent.range.end))
}

/// Converts streamed bytes to `Bytes` that keep their lease, if they have one.
pub(crate) fn leased(StreamedBytes { bytes, lease }: StreamedBytes) -> Bytes {
    match lease {
        Some(lease) => Bytes::from_owner(Leased(bytes, lease)),
        None => bytes,
    }
}

/// Bytes that keep their lease.
struct Leased(
    Bytes,
    #[expect(dead_code, reason = "held for its drop")] Arc<larder_core::MemoryLease>,
);

impl AsRef<[u8]> for Leased {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Returns the next chunk of a body that must have more data.
pub(crate) async fn next_chunk(body: &mut Body) -> Result<Chunk> {
    let chunk = body.next().await;
    let chunk =
        chunk.ok_or_else(|| Error::unavailable("the reply ended before its last byte"))??;
    if let Chunk::Resident { extent, part } = &chunk
        && !(extent.is_consistent() && extent.range.contains(*part) && !part.is_empty())
    {
        return Err(Error::internal("the worker sent an extent that does not fit its range"));
    }
    Ok(chunk)
}
