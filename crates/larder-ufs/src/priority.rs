// SPDX-License-Identifier: Apache-2.0
//! Request priorities: foreground (a client is waiting) or bulk (a background job).
//!
//! A [`Priority`] is shared by all parts of one operation: the request, its retries and its
//! response body. The priority can be raised while the operation is in flight. This happens when a
//! client starts waiting for data that a background job is already fetching.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use tokio::sync::Notify;

/// The priority class of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Urgency {
    /// A client is waiting for the request.
    Foreground,
    /// The request belongs to a background job over many files.
    Bulk,
}

impl Urgency {
    /// All classes, highest priority first.
    pub(crate) const ALL: [Self; 2] = [Self::Foreground, Self::Bulk];

    /// Returns the metric label value.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Foreground => "foreground",
            Self::Bulk => "bulk",
        }
    }
}

/// The current priority of one operation. Clones share the same state.
#[derive(Debug, Clone)]
pub struct Priority(Arc<PriorityState>);

#[derive(Debug)]
struct PriorityState {
    foreground: AtomicBool,
    raised: Notify,
    /// Whether a response body keeps the permit of its request.
    holds_permit: bool,
}

impl Priority {
    /// Creates a priority that starts at `urgency`.
    pub fn new(urgency: Urgency) -> Self {
        let foreground = AtomicBool::new(urgency == Urgency::Foreground);
        Self(Arc::new(PriorityState { foreground, raised: Notify::new(), holds_permit: true }))
    }

    /// Creates the bulk priority of a read that feeds an upload to the same mount. The read's body
    /// holds no permit. Otherwise such reads could take all permits, and each read would wait for
    /// its upload.
    pub fn feeding_upload() -> Self {
        let foreground = AtomicBool::new(false);
        let raised = Notify::new();
        Self(Arc::new(PriorityState { foreground, raised, holds_permit: false }))
    }

    /// Returns whether a response body keeps the permit of its request.
    pub(crate) fn holds_permit(&self) -> bool {
        self.0.holds_permit
    }

    /// Returns the current priority class.
    pub fn urgency(&self) -> Urgency {
        if self.0.foreground.load(Ordering::SeqCst) { Urgency::Foreground } else { Urgency::Bulk }
    }

    /// Records that a caller with this urgency is waiting for the operation. A foreground caller
    /// raises the priority permanently.
    pub fn join(&self, urgency: Urgency) {
        if urgency == Urgency::Foreground && !self.0.foreground.swap(true, Ordering::SeqCst) {
            self.0.raised.notify_waiters();
        }
    }

    /// Waits until the priority is foreground.
    pub async fn raised(&self) {
        let raised = self.0.raised.notified();
        tokio::pin!(raised);
        raised.as_mut().enable();
        if self.urgency() == Urgency::Bulk {
            raised.await;
        }
    }
}
