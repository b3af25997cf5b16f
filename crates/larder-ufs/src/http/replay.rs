// SPDX-License-Identifier: Apache-2.0
//! A request body that can be taken back from a connection, and sent again on another.
//!
//! A small body is recorded while it is sent. A large one can be replayed only if none of it has
//! left, which `Expect: 100-continue` usually ensures for a rejected request.
//!
//! Taking the body back also frees its source at once. An S3 client that is still sending is then
//! not left waiting for a store that has refused its upload and stopped reading.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use larder_core::{Clock, Error, Result};
use parking_lot::Mutex;

use super::{
    OutgoingBody,
    expect::{ContinueGate, EXPECT_THRESHOLD},
};

/// Bodies up to this size are recorded. Larger ones are sent with `Expect`.
pub(super) const REPLAY_MAX: u64 = EXPECT_THRESHOLD;

/// Owns a request body, and lends it to one attempt at a time. An empty body needs no state.
pub(super) struct ReplayableBody(Option<SharedRecording>);

#[derive(Clone)]
struct SharedRecording(Arc<Mutex<Recording>>);

struct Recording {
    /// The bytes that no attempt has read yet.
    rest: OutgoingBody,
    length: u64,
    /// The chunks that have been read; `None` if some of them were not kept.
    chunks: Option<Vec<Bytes>>,
    /// The gate of the attempt that may read. Closing it ends that attempt.
    gate: ContinueGate,
    is_paused: bool,
}

/// The body of one attempt.
struct LentBody {
    recording: SharedRecording,
    gate: ContinueGate,
    /// The index of the next chunk.
    next: usize,
    left: u64,
}

impl ReplayableBody {
    /// Takes over `body`, and returns the body of the first attempt with it.
    pub(super) fn new(body: OutgoingBody) -> (Self, OutgoingBody) {
        let length = body.size_hint().lower();
        if length == 0 {
            return (Self(None), body);
        }
        let chunks = Some(Vec::new());
        let gate = ContinueGate::default();
        let recording = Recording { rest: body, length, chunks, gate, is_paused: false };
        let recording = SharedRecording(Arc::new(Mutex::new(recording)));
        let first = recording.lend();
        (Self(Some(recording)), first)
    }

    /// Stops the current attempt, because the store has responded.
    pub(super) fn pause(&self, clock: &Clock) {
        if let Some(mut recording) = self.0.as_ref().map(|recording| recording.0.lock()) {
            recording.is_paused = true;
            recording.gate.interrupt(clock);
        }
    }

    /// Returns the whole body for another attempt, unless a part of it is gone.
    pub(super) fn replay(&self) -> Option<OutgoingBody> {
        let Some(recording) = &self.0 else { return Some(OutgoingBody::empty()) };
        let is_whole = recording.0.lock().chunks.is_some();
        is_whole.then(|| recording.lend())
    }
}

impl Drop for ReplayableBody {
    fn drop(&mut self) {
        if let Some(mut recording) = self.0.as_ref().map(|recording| recording.0.lock())
            && recording.is_paused
        {
            (recording.rest, recording.chunks) = (OutgoingBody::empty(), None);
        }
    }
}

impl SharedRecording {
    fn lend(&self) -> OutgoingBody {
        let mut recording = self.0.lock();
        let gate = ContinueGate::default();
        gate.open();
        (recording.gate, recording.is_paused) = (gate.clone(), false);
        let left = recording.length;
        OutgoingBody::new(LentBody { recording: self.clone(), gate, next: 0, left })
    }
}

impl Recording {
    fn poll_chunk(
        &mut self,
        index: usize,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes>>> {
        if let Some(chunk) = self.chunks.as_ref().and_then(|chunks| chunks.get(index)) {
            return Poll::Ready(Some(Ok(chunk.clone())));
        }
        let frame = ready!(Pin::new(&mut self.rest).poll_frame(context));
        let chunk = frame.map(|frame| frame.map(|it| it.into_data().unwrap_or_default()));
        match (&chunk, &mut self.chunks) {
            (Some(Ok(chunk)), Some(chunks)) if self.length <= REPLAY_MAX => {
                chunks.push(chunk.clone());
            }
            _ => self.chunks = None,
        }
        Poll::Ready(chunk)
    }
}

impl Body for LentBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>>>> {
        let Self { recording, gate, next, left } = self.get_mut();
        if *left == 0 {
            return Poll::Ready(None);
        }
        // The gate is checked under the lock, so that a paused attempt reads nothing more.
        let mut recording = recording.0.lock();
        ready!(gate.poll(context))?;
        let Some(chunk) = ready!(recording.poll_chunk(*next, context)).transpose()? else {
            return Poll::Ready(None);
        };
        (*next, *left) = (*next + 1, left.saturating_sub(chunk.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.left == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}
