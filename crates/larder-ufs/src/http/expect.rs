// SPDX-License-Identifier: Apache-2.0
//! `Expect: 100-continue` for large request bodies.
//!
//! Waiting for `100 Continue` lets Larder see why an upload is rejected. A store that rejects an
//! upload often responds immediately and closes the connection. A client that is already sending
//! the body then sees a broken connection instead of the error response, and retries the entire
//! upload.

use std::{
    future::Future,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use larder_core::{Clock, Error, Result};
use parking_lot::Mutex;

/// Bodies up to this size are sent without `Expect`.
pub(super) const EXPECT_THRESHOLD: u64 = 1 << 20;
/// The body is sent anyway if `100 Continue` does not arrive within this time.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long `Expect` stays disabled for a store that ignored or rejected it.
const DISABLE_DURATION: Duration = Duration::from_secs(600);
/// Delay before closing the connection of a rejected upload, which leaves time to read the error
/// response.
pub(super) const CLOSE_DELAY: Duration = Duration::from_secs(10);

/// Returns how long to wait for `100 Continue`, given the store's `read_timeout`.
pub(super) fn continue_timeout(read_timeout: Duration) -> Duration {
    CONTINUE_TIMEOUT.min(read_timeout / 2)
}

/// Tracks whether a store supports `Expect: 100-continue`. Support is assumed until the store
/// ignores or rejects the header.
#[derive(Debug, Clone, Default)]
pub(super) struct ExpectSupport {
    /// Clock time in milliseconds until which `Expect` is not sent.
    disabled_until: Arc<AtomicU64>,
}

impl ExpectSupport {
    pub(super) fn is_enabled(&self, clock: &Clock) -> bool {
        millis(clock.elapsed()) >= self.disabled_until.load(Ordering::Relaxed)
    }

    /// Temporarily disables `Expect` after the store ignored or rejected it.
    pub(super) fn disable(&self, clock: &Clock) {
        self.disabled_until.store(millis(clock.elapsed() + DISABLE_DURATION), Ordering::Relaxed);
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Holds back a request body until the store sends `100 Continue`, and after its final response.
#[derive(Clone, Default)]
pub(super) struct ContinueGate(Arc<Mutex<GateState>>);

#[derive(Default)]
struct GateState {
    decision: GateDecision,
    waker: Option<Waker>,
}

#[derive(Default)]
enum GateDecision {
    #[default]
    Pending,
    Send,
    /// The store responded without reading the body. The connection must be closed, because the
    /// store would mistake the next request for the body.
    Refused(Pin<Box<dyn Future<Output = ()> + Send>>),
}

impl ContinueGate {
    /// Allows the request body to be sent. Returns whether the body was still being held back.
    pub(super) fn open(&self) -> bool {
        let mut state = self.0.lock();
        let is_pending = matches!(state.decision, GateDecision::Pending);
        if is_pending {
            state.decide(GateDecision::Send);
        }
        is_pending
    }

    /// Cancels a body that is still waiting, because the store has already responded.
    pub(super) fn close(&self, clock: &Clock) {
        let mut state = self.0.lock();
        if matches!(state.decision, GateDecision::Pending) {
            state.refuse(clock);
        }
    }

    /// Like [`ContinueGate::close`], but also cancels the rest of a body that is being sent.
    pub(super) fn interrupt(&self, clock: &Clock) {
        self.0.lock().refuse(clock);
    }

    /// Returns whether the body has been cancelled.
    pub(super) fn is_closed(&self) -> bool {
        matches!(self.0.lock().decision, GateDecision::Refused(_))
    }

    /// Is ready while the body may be sent. For a cancelled body, fails once its connection may be
    /// closed.
    pub(super) fn poll(&self, context: &mut Context<'_>) -> Poll<Result<()>> {
        let mut state = self.0.lock();
        state.waker = Some(context.waker().clone());
        match &mut state.decision {
            GateDecision::Pending => Poll::Pending,
            GateDecision::Send => Poll::Ready(Ok(())),
            GateDecision::Refused(end) => {
                ready!(end.as_mut().poll(context));
                let message = "the store responded before the request body was sent";
                Poll::Ready(Err(Error::unavailable(message)))
            }
        }
    }
}

impl GateState {
    fn refuse(&mut self, clock: &Clock) {
        let clock = clock.clone();
        self.decide(GateDecision::Refused(Box::pin(async move { clock.sleep(CLOSE_DELAY).await })));
    }

    fn decide(&mut self, decision: GateDecision) {
        self.decision = decision;
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}
