// SPDX-License-Identifier: Apache-2.0
//! A read in progress, as the front ends see it.

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{BoxStream, try_unfold},
};
use larder_core::Result;
use larder_protocol::wire::message::ReadHead;

use super::body::{BodyBytes, BodyReader};

/// A read in progress. Dropping it cancels the read.
pub struct ReadStream {
    /// Metadata of the read. `range` is `None` if the requested range is entirely past the end.
    pub head: ReadHead,
    /// The first chunk, returned before `reader` is polled.
    pub(super) first: Option<BodyBytes>,
    pub(super) reader: BodyReader,
}

impl ReadStream {
    /// Returns the next bytes of `head.range`, or `None` at the end.
    ///
    /// Fails if the remaining bytes cannot be read, or do not arrive within
    /// [`crate::filesystem::REPLY_WAIT_MAX`].
    pub async fn next(&mut self) -> Result<Option<BodyBytes>> {
        match self.first.take() {
            None => self.reader.next_with_timeout().await,
            first => Ok(first),
        }
    }

    /// Records how many bytes of the last [`BodyBytes::Mapped`] were sent.
    pub fn sent(&mut self, bytes: usize) {
        self.reader.skip(bytes as u64);
    }

    /// Returns the buffered first chunk and the reader for the rest.
    pub(crate) fn into_parts(self) -> (Option<BodyBytes>, BodyReader) {
        (self.first, self.reader)
    }

    /// Converts to a stream that yields exactly the bytes of `head.range`, or ends with an error.
    pub fn into_stream(self) -> BoxStream<'static, Result<Bytes>> {
        let Self { first, mut reader, .. } = self;
        reader.to_socket = false;
        let first = first.and_then(|first| match first {
            BodyBytes::Bytes(bytes) => Some(Ok(bytes)),
            // Discard a mapped first chunk. The chunk was not marked as sent, so the reader will
            // return the same bytes again.
            BodyBytes::Mapped(_) => None,
        });
        let rest = try_unfold(reader, |mut reader| async move {
            Ok(match reader.next_with_timeout().await? {
                Some(BodyBytes::Bytes(bytes)) => Some((bytes, reader)),
                Some(BodyBytes::Mapped(_)) | None => None,
            })
        });
        futures::stream::iter(first).chain(rest).boxed()
    }
}
