// SPDX-License-Identifier: Apache-2.0
//! Reads cached bytes for reuse under another content id. Every page is verified first, because the
//! bytes get new checksums, which would hide a corruption from readers.

use std::{os::unix::fs::FileExt, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_core::{
    ByteRange, Error, Extent, FileContent, PAGE_SIZE, Result, crc32c, page, unblock,
};
use larder_pages::{PageStore, RangePart};
use larder_protocol::wire::write::ByteStream;

/// The size of the chunks of a stream.
const CHUNK_SIZE: u64 = 256 << 10;
/// The number of chunks that a stream reads at once, so that reading overlaps with their use.
const CHUNKS_AHEAD: usize = 4;

/// A range of one content that holds bytes of another.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Piece {
    /// The content that has the bytes.
    pub(crate) from: FileContent,
    /// Where they are in `from`.
    pub(crate) range: ByteRange,
    /// Where they belong in the other content.
    pub(crate) offset: u64,
}

impl Piece {
    pub(crate) fn whole(from: FileContent) -> Self {
        Self { from, range: ByteRange::new(0, from.length), offset: 0 }
    }

    /// Returns where the piece ends in the other content.
    pub(crate) fn end(&self) -> u64 {
        self.offset + self.range.length()
    }

    /// Returns the part of the piece that belongs in `window`.
    pub(super) fn within(&self, window: ByteRange) -> Option<Self> {
        let part = window.overlap(ByteRange::new(self.offset, self.end()))?;
        let start = self.range.start + (part.start - self.offset);
        let range = ByteRange::new(start, start + part.length());
        Some(Self { from: self.from, range, offset: part.start })
    }

    /// Returns the bytes that are cached and intact, with their offsets in the other content.
    /// Blocks on the disk.
    pub(super) fn read(&self, pages: &PageStore) -> impl Iterator<Item = (u64, Bytes)> {
        pages.peek(self.from, self.range).into_iter().filter_map(|part| {
            let RangePart::Resident { extent, part } = part else { return None };
            let offset = self.offset + (part.start - self.range.start);
            Some((offset, read_verified(&extent, part).ok()?))
        })
    }
}

/// Streams the cached prefix of `range` and returns where it ends, or `None` if the first byte is
/// not cached. The pages stay readable until the stream is dropped.
pub(crate) fn read_cached(
    pages: &PageStore,
    content: FileContent,
    range: ByteRange,
) -> Option<(ByteStream, u64)> {
    let mut chunks = Vec::new();
    for part in pages.peek(content, range) {
        let RangePart::Resident { extent, part } = part else { break };
        let extent = Arc::new(extent);
        for start in (part.start..part.end).step_by(CHUNK_SIZE as usize) {
            let chunk = ByteRange::new(start, part.end.min(start + CHUNK_SIZE));
            chunks.push((Arc::clone(&extent), chunk));
        }
    }
    let end = chunks.last().map(|(_, chunk)| chunk.end)?;
    let bytes = stream::iter(chunks).map(|(extent, chunk)| async move {
        unblock(move || read_verified(&extent, chunk)).await?
    });
    Some((bytes.buffered(CHUNKS_AHEAD).boxed(), end))
}

/// Reads `part` of an extent, and verifies the pages that contain it.
fn read_verified(extent: &Extent, part: ByteRange) -> Result<Bytes> {
    let pages = page::align(part, extent.range.end);
    let skipped = pages.start - extent.range.start;
    let mut bytes = vec![0; pages.length() as usize];
    let read = extent.file.read_exact_at(&mut bytes, extent.offset + skipped);
    read.map_err(|error| Error::unavailable("failed to read cached pages").with_source(error))?;
    let mut checksums = extent.checksums.iter().skip((skipped / PAGE_SIZE) as usize);
    if !bytes.chunks(PAGE_SIZE as usize).all(|page| checksums.next() == Some(&crc32c(page))) {
        return Err(Error::unavailable("a cached page does not match its checksum"));
    }
    let start = (part.start - pages.start) as usize;
    Ok(Bytes::from(bytes).slice(start..start + part.length() as usize))
}
