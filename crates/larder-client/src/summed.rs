// SPDX-License-Identifier: Apache-2.0
//! Bytes for another node, each part with its checksum. Whole pages go with the one that they were
//! kept under, and the other node compares: comparing here too would cost as much as sending.

use std::{mem::take, sync::Arc};

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{BoxStream, try_unfold},
};
use larder_core::{ByteRange, Extent, PAGE_SIZE, Result, crc32c, page};
use larder_protocol::wire::body::Chunk;

use crate::{
    buffer::{BUFFER_SIZE, BufferPool},
    extent::load_unchecked,
    read::{BodyBytes, BodyReader, Reading, cut, lease, leased, next_chunk},
};

/// Some bytes and what checksum they must have.
#[derive(Debug)]
pub struct Summed {
    /// The bytes.
    pub bytes: BodyBytes,
    /// As `sums` says.
    pub checksum: u32,
    /// What it is the checksum of.
    pub sums: Sums,
}

/// What a checksum is of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sums {
    /// The bytes.
    Bytes,
    /// The checksums of the pages that the bytes are, 4 bytes little-endian each.
    Pages,
}

impl Summed {
    /// Sums the bytes.
    #[must_use]
    pub fn of(bytes: Bytes) -> Self {
        Self { checksum: crc32c(&bytes), bytes: BodyBytes::Bytes(bytes), sums: Sums::Bytes }
    }
}

impl Reading {
    /// Exactly the bytes of `head.range`, or an error instead of the rest. Who finds that a part
    /// has another checksum says so and asks again.
    #[must_use]
    pub fn into_summed(self) -> BoxStream<'static, Result<Summed>> {
        let (first, reader) = self.into_parts();
        let first = first.and_then(|first| match first {
            BodyBytes::Bytes(bytes) => Some(Summed::of(bytes)),
            // Not sent, so it comes again.
            BodyBytes::Mapped(_) => None,
        });
        try_unfold((reader, first), |(mut reader, mut first)| async move {
            let summed = match first.take() {
                None => reader.next_summed().await?,
                first => first,
            };
            Ok(summed.map(|summed| (summed, (reader, None))))
        })
        .boxed()
    }
}

impl BodyReader {
    async fn sum_piece(
        &mut self,
        extent: &Extent,
        piece: ByteRange,
        pages: ByteRange,
    ) -> Result<Option<Summed>> {
        if self.to_socket
            && piece == pages
            && let Some(mapped) = self.filesystem.map_uncompared(extent, pages)
        {
            return Ok(Some(of_pages(extent, pages, BodyBytes::Mapped(mapped))));
        }
        let length = usize::try_from(pages.length()).expect("a piece is one buffer at most");
        let lease = lease(&self.filesystem, BufferPool::size_for(length) as u64).await?;
        let buffer = self.filesystem.buffers.take(length, lease);
        let (buffer, filled) = load_unchecked(extent, pages, buffer).await?;
        Ok(Some(buffer.freeze())
            .filter(|_| filled == length)
            .and_then(|it| summed(extent, piece, pages, &it)))
    }

    /// The next part; `None` behind the last.
    async fn next_summed(&mut self) -> Result<Option<Summed>> {
        while !self.rest.is_empty() {
            let Some((extent, part)) = take(&mut self.resident) else {
                let filesystem = Arc::clone(&self.filesystem);
                match filesystem.bounded(next_chunk(&mut self.body)).await? {
                    Chunk::Bytes(streamed) => {
                        let bytes = leased(streamed);
                        self.take(bytes.clone())?;
                        return Ok(Some(Summed::of(bytes)));
                    }
                    Chunk::Resident { extent, part } => self.resident = Some((extent, part)),
                }
                continue;
            };
            let (piece, pages) = cut(&extent, part, BUFFER_SIZE as u64);
            let Some(summed) = self.sum_piece(&extent, piece, pages).await? else {
                self.ask_again(extent.range).await?;
                continue;
            };
            if piece.end < part.end {
                self.resident = Some((extent, ByteRange::new(piece.end, part.end)));
            }
            self.rest.start += piece.length();
            return Ok(Some(summed));
        }
        Ok(None)
    }
}

/// The bytes of `piece`; `None` when only some of a page are wanted and it is not what it should
/// be: of that nobody else can tell.
fn summed(extent: &Extent, piece: ByteRange, pages: ByteRange, bytes: &Bytes) -> Option<Summed> {
    if piece == pages {
        return Some(of_pages(extent, pages, BodyBytes::Bytes(bytes.clone())));
    }
    let mut read = bytes.chunks(PAGE_SIZE as usize).map(crc32c);
    if !sums(extent, pages).iter().all(|sum| read.next() == Some(*sum)) {
        return None;
    }
    let at = |position: u64| usize::try_from(position - pages.start).expect("within a buffer");
    Some(Summed::of(bytes.slice(at(piece.start)..at(piece.end))))
}

fn of_pages(extent: &Extent, pages: ByteRange, bytes: BodyBytes) -> Summed {
    let sums: Vec<u8> = sums(extent, pages).iter().flat_map(|sum| sum.to_le_bytes()).collect();
    Summed { bytes, checksum: crc32c(&sums), sums: Sums::Pages }
}

fn sums(extent: &Extent, pages: ByteRange) -> &[u32] {
    let (first, known) = (page::pages_of(extent.range).start, page::pages_of(pages));
    &extent.checksums[(known.start - first) as usize..(known.end - first) as usize]
}
