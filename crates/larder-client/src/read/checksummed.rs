// SPDX-License-Identifier: Apache-2.0
//! Checksummed chunks for peers. Complete pages are sent with their stored checksums and verified
//! by the receiver, since verifying them here too would cost as much as sending them.

use std::{mem::take, sync::Arc};

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{BoxStream, try_unfold},
};
use larder_core::{ByteRange, Extent, PAGE_SIZE, Result, crc32c, page};
use larder_protocol::wire::body::Chunk;

use super::{
    body::{BodyBytes, BodyReader, first_piece, leased, next_chunk},
    stream::ReadStream,
};
use crate::{
    buffer::{BUFFER_SIZE, BufferPool},
    extent::load_unchecked,
};

/// A chunk of bytes with its expected checksum.
#[derive(Debug)]
pub struct ChecksummedChunk {
    /// The bytes.
    pub bytes: BodyBytes,
    /// The CRC-32C, computed as `kind` specifies.
    pub checksum: u32,
    /// What the checksum covers: the chunk's bytes, or the checksums of its pages.
    pub kind: ChunkChecksumKind,
}

/// The input of a chunk's checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChunkChecksumKind {
    /// The bytes themselves.
    Bytes,
    /// The checksums of the chunk's pages, each as 4 little-endian bytes.
    Pages,
}

impl ChecksummedChunk {
    /// Creates a chunk by checksumming `bytes`.
    pub fn of(bytes: Bytes) -> Self {
        let checksum = crc32c(&bytes);
        Self { checksum, bytes: BodyBytes::Bytes(bytes), kind: ChunkChecksumKind::Bytes }
    }
}

impl ReadStream {
    /// Converts to a stream that yields exactly the bytes of `head.range`, or ends with an error.
    /// On a checksum mismatch the receiver reports it and requests the range again.
    pub fn into_checksummed(self) -> BoxStream<'static, Result<ChecksummedChunk>> {
        let (first, reader) = self.into_parts();
        let first = first.and_then(|first| match first {
            BodyBytes::Bytes(bytes) => Some(ChecksummedChunk::of(bytes)),
            // Discard a mapped first chunk. The chunk was not marked as sent, so the reader will
            // return the same bytes again.
            BodyBytes::Mapped(_) => None,
        });
        try_unfold((reader, first), |(mut reader, mut first)| async move {
            let chunk = match first.take() {
                None => reader.next_checksummed().await?,
                first => first,
            };
            Ok(chunk.map(|chunk| (chunk, (reader, None))))
        })
        .boxed()
    }
}

impl BodyReader {
    async fn checksum_piece(
        &mut self,
        extent: &Extent,
        piece: ByteRange,
        pages: ByteRange,
    ) -> Result<Option<ChecksummedChunk>> {
        if self.to_socket
            && piece == pages
            && let Some(mapped) = self.source.map_unverified(extent, pages)
        {
            return Ok(Some(of_pages(extent, pages, BodyBytes::Mapped(mapped))));
        }
        let length = usize::try_from(pages.length()).expect("a piece is one buffer at most");
        let lease = self.source.lease(BufferPool::size_for(length) as u64).await?;
        let buffer = self.source.buffers.take(length, lease);
        let (buffer, filled) = load_unchecked(extent, pages, buffer).await?;
        Ok((filled == length)
            .then(|| buffer.freeze())
            .and_then(|it| build_chunk(extent, piece, pages, &it)))
    }

    /// Returns the next chunk, or `None` at the end.
    async fn next_checksummed(&mut self) -> Result<Option<ChecksummedChunk>> {
        while !self.rest.is_empty() {
            let Some((extent, part)) = take(&mut self.resident) else {
                let source = Arc::clone(&self.source);
                match source.worker.with_timeout(next_chunk(&mut self.body)).await? {
                    Chunk::Bytes(streamed) => {
                        let bytes = leased(streamed);
                        self.take(bytes.clone())?;
                        return Ok(Some(ChecksummedChunk::of(bytes)));
                    }
                    Chunk::Resident { extent, part } => self.resident = Some((extent, part)),
                }
                continue;
            };
            let (piece, pages) = first_piece(&extent, part, BUFFER_SIZE as u64);
            let Some(chunk) = self.checksum_piece(&extent, piece, pages).await? else {
                self.report_and_resume(extent.range).await?;
                continue;
            };
            if piece.end < part.end {
                self.resident = Some((extent, ByteRange::new(piece.end, part.end)));
            }
            self.rest.start += piece.length();
            return Ok(Some(chunk));
        }
        Ok(None)
    }
}

/// Builds the chunk for `piece`. Partial pages are verified here, since the receiver cannot do it;
/// returns `None` if one is corrupt.
fn build_chunk(
    extent: &Extent,
    piece: ByteRange,
    pages: ByteRange,
    bytes: &Bytes,
) -> Option<ChecksummedChunk> {
    if piece == pages {
        return Some(of_pages(extent, pages, BodyBytes::Bytes(bytes.clone())));
    }
    let mut read = bytes.chunks(PAGE_SIZE as usize).map(crc32c);
    if !page_checksums(extent, pages).iter().all(|sum| read.next() == Some(*sum)) {
        return None;
    }
    let at = |position: u64| usize::try_from(position - pages.start).expect("within a buffer");
    Some(ChecksummedChunk::of(bytes.slice(at(piece.start)..at(piece.end))))
}

fn of_pages(extent: &Extent, pages: ByteRange, bytes: BodyBytes) -> ChecksummedChunk {
    let sums: Vec<u8> =
        page_checksums(extent, pages).iter().flat_map(|sum| sum.to_le_bytes()).collect();
    ChecksummedChunk { bytes, checksum: crc32c(&sums), kind: ChunkChecksumKind::Pages }
}

fn page_checksums(extent: &Extent, pages: ByteRange) -> &[u32] {
    let first = page::pages_of(extent.range).start;
    let known = page::pages_of(pages);
    &extent.checksums[(known.start - first) as usize..(known.end - first) as usize]
}
