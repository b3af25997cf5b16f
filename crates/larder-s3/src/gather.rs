// SPDX-License-Identifier: Apache-2.0
//! Gathers the many short frames of a reply body into few long ones.
//!
//! hyper sends each frame as an HTTP chunk, and writes to the socket whenever it holds 64 KiB. A
//! batch would so cost a system call for each entry, and two chunks for its client to parse. Here
//! all frames that are ready become one chunk and one vectored write. Long frames are not copied.

use std::{
    collections::VecDeque,
    io::IoSlice,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::{Buf, Bytes, BytesMut};
use http::Response;
use http_body::{Body, Frame, SizeHint};
use larder_core::MemoryBudget;
use s3s::StdError;

use crate::state::Reply;

/// A chunk ends once it has this many bytes. Longer ones would leave the CPU's cache.
const CHUNK_BYTES: usize = 512 << 10;
/// The length of a chunk while over half of the memory budget is in use.
const SHORT_CHUNK_BYTES: usize = 32 << 10;
/// Shorter frames are copied, which frees the much larger buffers that they may be part of.
const COPIED_MAX: usize = 32 << 10;

/// The extension of a reply whose frames are to be gathered. The body must have no trailers.
#[derive(Debug, Clone)]
pub(crate) struct Gather(pub(crate) MemoryBudget);

/// A reply body that gathers frames if the reply asks for it, and otherwise passes them on.
pub(crate) struct GatheredBody {
    body: s3s::Body,
    gather: Option<Gather>,
    /// How the body ended, if it did so while a chunk was being gathered.
    end: Option<Result<(), StdError>>,
}

/// Bytes in several buffers, of which only a lone `first` can be empty.
#[derive(Debug, Default)]
pub(crate) struct Pieces {
    first: Bytes,
    rest: VecDeque<Bytes>,
}

impl GatheredBody {
    pub(crate) fn wrap(mut reply: Reply) -> Response<Self> {
        let gather = reply.extensions_mut().remove();
        reply.map(|body| Self { body, gather, end: None })
    }

    /// Takes frames until they hold `limit` bytes, the body waits, or it ends.
    fn gather(&mut self, limit: usize, context: &mut Context<'_>) -> Pieces {
        let mut pieces = Pieces::default();
        let mut copied = BytesMut::new();
        let mut length = 0;
        while length < limit && self.end.is_none() {
            match Pin::new(&mut self.body).poll_frame(context) {
                Poll::Pending => break,
                Poll::Ready(None) => self.end = Some(Ok(())),
                Poll::Ready(Some(Err(error))) => self.end = Some(Err(error)),
                Poll::Ready(Some(Ok(frame))) => {
                    let bytes = frame.into_data().unwrap_or_default();
                    length += bytes.len();
                    if bytes.len() < COPIED_MAX {
                        copied.extend_from_slice(&bytes);
                    } else {
                        pieces.push(copied.split().freeze());
                        pieces.push(bytes);
                    }
                }
            }
        }
        pieces.push(copied.freeze());
        pieces
    }
}

impl Body for GatheredBody {
    type Data = Pieces;
    type Error = StdError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Pieces>, StdError>>> {
        let Some(Gather(budget)) = &self.gather else {
            let one = |first| Pieces { first, rest: VecDeque::new() };
            return Pin::new(&mut self.body).poll_frame(context).map_ok(|it| it.map_data(one));
        };
        let is_short = budget.used() > budget.total() / 2;
        let pieces = self.gather(if is_short { SHORT_CHUNK_BYTES } else { CHUNK_BYTES }, context);
        if pieces.has_remaining() {
            return Poll::Ready(Some(Ok(Frame::data(pieces))));
        }
        match self.end.as_mut().map(|end| std::mem::replace(end, Ok(()))) {
            None => Poll::Pending,
            Some(end) => Poll::Ready(end.err().map(Err)),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.gather.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Pieces {
    fn push(&mut self, bytes: Bytes) {
        if self.first.is_empty() {
            self.first = bytes;
        } else if !bytes.is_empty() {
            self.rest.push_back(bytes);
        }
    }

    fn iter(&self) -> impl Iterator<Item = &Bytes> {
        std::iter::once(&self.first).filter(|first| !first.is_empty()).chain(&self.rest)
    }
}

impl Buf for Pieces {
    fn remaining(&self) -> usize {
        self.iter().map(Bytes::len).sum()
    }

    fn chunk(&self) -> &[u8] {
        &self.first
    }

    fn chunks_vectored<'a>(&'a self, into: &mut [IoSlice<'a>]) -> usize {
        let mut count = 0;
        for (slot, piece) in into.iter_mut().zip(self.iter()) {
            (*slot, count) = (IoSlice::new(piece), count + 1);
        }
        count
    }

    fn advance(&mut self, mut count: usize) {
        while count >= self.first.len()
            && let Some(next) = self.rest.pop_front()
        {
            count -= std::mem::replace(&mut self.first, next).len();
        }
        self.first.advance(count);
    }
}
