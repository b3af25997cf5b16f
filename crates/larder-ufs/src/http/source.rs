// SPDX-License-Identifier: Apache-2.0
//! The data source of an upload: one stream of known length.
//!
//! The parts of a multipart upload share one source and read it in order. Each part is either
//! streamed to the store or read into a buffer first. A source that is too short or too long fails
//! the request, so the store never receives a complete upload with the wrong data.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures::{StreamExt, stream};
use hyper::body::{Body, Frame, SizeHint};
use larder_core::{Error, Result};
use parking_lot::Mutex;

use crate::ByteStream;

use super::OutgoingBody;

/// A shared stream of upload data with a known length.
#[derive(Clone)]
pub(crate) struct UploadSource(Arc<Mutex<UploadSourceState>>);

struct UploadSourceState {
    stream: ByteStream,
    /// The remainder of a chunk that crossed a part boundary.
    rest: Bytes,
    /// Bytes not yet read from the stream.
    left: u64,
    /// Whether the stream has ended.
    ended: bool,
}

impl UploadSource {
    pub(crate) fn new(stream: ByteStream, length: u64) -> Self {
        let state = UploadSourceState { stream, rest: Bytes::new(), left: length, ended: false };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Returns the next `length` bytes as a stream.
    pub(crate) fn stream(&self, length: u64) -> ByteStream {
        let next = |(source, left): (Self, u64)| async move {
            if left == 0 {
                return Ok(None);
            }
            let chunk = source.next_chunk(left).await?;
            let left = left - chunk.len() as u64;
            Ok(Some((chunk, (source, left))))
        };
        stream::try_unfold((self.clone(), length), next).boxed()
    }

    /// Returns the next `length` bytes as a request body.
    pub(crate) fn body(&self, length: u64) -> OutgoingBody {
        OutgoingBody::new(SourceBody { source: self.clone(), left: length })
    }

    fn poll(&self, context: &mut Context<'_>, max: u64) -> Poll<Result<Bytes>> {
        let mut state = self.0.lock();
        futures::ready!(state.poll_fill(context))?;
        let length = usize::try_from(max).map_or(state.rest.len(), |max| max.min(state.rest.len()));
        Poll::Ready(Ok(state.rest.split_to(length)))
    }

    /// Reads the next chunk, of at most `max` bytes.
    pub(crate) async fn next_chunk(&self, max: u64) -> Result<Bytes> {
        futures::future::poll_fn(|context| self.poll(context, max)).await
    }

    /// Waits for the end of the stream, and fails if it has more data. Used for empty uploads.
    pub(crate) async fn expect_end(&self) -> Result<()> {
        futures::future::poll_fn(|context| self.0.lock().poll_end(context)).await
    }
}

impl UploadSourceState {
    /// Refills `rest` if it is empty. The last chunk is held back until the stream has ended, so an
    /// oversized stream fails before the store has a complete body.
    fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        while self.rest.is_empty() {
            let next = futures::ready!(self.stream.poll_next_unpin(context));
            let wrong = "the upload has fewer bytes than declared; nothing was written";
            self.rest = next.unwrap_or_else(|| Err(Error::invalid(wrong)))?;
            let Some(left) = self.left.checked_sub(self.rest.len() as u64) else {
                return Poll::Ready(Err(too_many()));
            };
            self.left = left;
        }
        if self.left == 0 { self.poll_end(context) } else { Poll::Ready(Ok(())) }
    }

    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        while !self.ended {
            match futures::ready!(self.stream.poll_next_unpin(context)) {
                None => self.ended = true,
                Some(Err(error)) => return Poll::Ready(Err(error)),
                Some(Ok(chunk)) if chunk.is_empty() => {}
                Some(Ok(_)) => return Poll::Ready(Err(too_many())),
            }
        }
        Poll::Ready(Ok(()))
    }
}

fn too_many() -> Error {
    Error::invalid("the upload has more bytes than declared; nothing was written")
}

/// The portion of a source that forms the body of one request.
struct SourceBody {
    source: UploadSource,
    left: u64,
}

impl Body for SourceBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>>>> {
        if self.left == 0 {
            return Poll::Ready(None);
        }
        let chunk = futures::ready!(self.source.poll(context, self.left))?;
        self.left -= chunk.len() as u64;
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}
