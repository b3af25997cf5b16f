// SPDX-License-Identifier: Apache-2.0
//! A request body that counts the bytes sent, so that an upload does not time out while it makes
//! progress.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Full, combinators::UnsyncBoxBody};
use hyper::body::{Body, Frame, SizeHint};
use larder_core::{Error, Result};

use super::expect::ContinueGate;

/// An HTTP request body with progress tracking.
pub(crate) struct OutgoingBody {
    body: UnsyncBoxBody<Bytes, Error>,
    progress: BytesSent,
    /// Holds back the body until `100 Continue`, if set.
    gate: Option<ContinueGate>,
}

/// The number of body bytes sent so far.
#[derive(Debug, Clone, Default)]
pub(super) struct BytesSent(Arc<AtomicU64>);

impl BytesSent {
    pub(super) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl OutgoingBody {
    pub(crate) fn new(body: impl Body<Data = Bytes, Error = Error> + Send + 'static) -> Self {
        Self { body: body.boxed_unsync(), progress: BytesSent::default(), gate: None }
    }

    /// Creates an empty body.
    pub(crate) fn empty() -> Self {
        Self::new(Empty::new().map_err(|never| match never {}))
    }

    /// Creates a body from bytes in memory.
    pub(crate) fn from_bytes(bytes: impl Into<Bytes>) -> Self {
        Self::new(Full::new(bytes.into()).map_err(|never| match never {}))
    }

    pub(super) fn progress(&self) -> BytesSent {
        self.progress.clone()
    }

    /// Holds back the body until `gate` opens.
    pub(super) fn set_gate(&mut self, gate: ContinueGate) {
        self.gate = Some(gate);
    }
}

impl Body for OutgoingBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>>>> {
        if let Some(gate) = self.gate.clone() {
            if gate.is_closed() {
                // Release the body's resources now, before waiting for the connection to close.
                self.body = Empty::new().map_err(|never| match never {}).boxed_unsync();
            }
            futures::ready!(gate.poll(context))?;
            self.gate = None;
        }
        let frame = futures::ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame {
            let bytes = frame.data_ref().map_or(0, Bytes::len);
            self.progress.0.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
