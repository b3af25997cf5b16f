// SPDX-License-Identifier: Apache-2.0
//! The data of a request to a store, or of its response.

use std::sync::Arc;

use futures::{future::BoxFuture, stream::BoxStream};

use crate::{ByteRange, Result};

/// A streaming body. A truncated stream yields an error instead of ending silently, and a stream
/// never yields more than its declared length. An error, or dropping it, cancels the transfer.
pub type ByteStream = BoxStream<'static, Result<bytes::Bytes>>;
/// Reads a range of one fixed version of a file.
///
/// Fails with `Stale` if the file has changed.
pub type ReadPart = Arc<dyn Fn(ByteRange) -> BoxFuture<'static, Result<ByteStream>> + Send + Sync>;

/// One part of an upload.
pub struct FilePart {
    /// The part number, starting at 1.
    pub number: u32,
    /// The part's position in the file.
    pub range: ByteRange,
    /// Reads the bytes that are sent.
    pub read: ReadPart,
    /// Reads the same bytes, if the store needs their checksum before the body. They are neither
    /// cached nor rate-limited.
    pub read_for_checksum: ReadPart,
    /// The file's length, if none of its bytes can change any more. `read_for_checksum` can then
    /// read all of them. At most one part of an upload has this.
    pub final_length: Option<u64>,
}

/// A trailing checksum, whose value is known only after the body has been received.
pub struct Trailer {
    /// The trailer's header name.
    pub name: String,
    /// Returns the value once the body has ended.
    pub value: Box<dyn Fn() -> Option<String> + Send + Sync>,
}
