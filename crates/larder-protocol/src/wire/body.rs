// SPDX-License-Identifier: Apache-2.0
//! The body of a read reply.

use bytes::Bytes;
use futures::stream::BoxStream;
use larder_core::{ByteRange, Extent, MemoryLease, Result};

/// A chunk of a body. Chunks arrive in file order, without gaps or overlaps.
#[derive(Debug)]
pub enum Chunk {
    /// Bytes streamed from the backing store.
    Bytes(StreamedBytes),
    /// Cached pages on local disk. The reader reads them from the extent's file, verifies their
    /// checksums, and returns only the range `part`.
    Resident {
        /// The location of the pages: `part`, expanded to page boundaries.
        extent: Extent,
        /// The requested byte range.
        part: ByteRange,
    },
}

/// In-memory bytes that count against the memory budget until they are dropped.
#[derive(Debug)]
pub struct StreamedBytes {
    /// The bytes.
    pub bytes: Bytes,
    /// The memory lease for these bytes, if the sender holds one.
    pub lease: Option<std::sync::Arc<MemoryLease>>,
}

/// An ordered stream of chunks. An error ends the stream, and a truncated stream always ends with
/// an error.
pub type Body = BoxStream<'static, Result<Chunk>>;
