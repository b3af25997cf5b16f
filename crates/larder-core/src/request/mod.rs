// SPDX-License-Identifier: Apache-2.0
//! Request timing: how long each request takes, and what it waits for.
//!
//! One mechanism feeds the latency histograms, the slow-request log, the list of waiting requests
//! and the traces:
//! - A front end creates a [`RequestTimer`] and polls the request's work through it. That makes the
//!   request the *current* one of the polling thread.
//! - Code at any depth marks its waits with [`wait`] or [`waiting`]. They are recorded in the
//!   current request's [`Activity`]. Without a current request they do nothing.
//! - A task that works for one request takes it along with [`inherit`]. A task that works for
//!   several, such as a fetch, has a [`SharedWork`]. A request that follows it is charged with
//!   whatever that task waits for meanwhile.
//!
//! A request that never waits costs two clock readings and two additions to per-thread counters. It
//! allocates nothing and takes no lock. Only its first wait creates its activity and its entry in
//! the table of waiting requests.
//!
//! Times come from the system's monotonic clock and not from an injected one, because waits are
//! marked in code that has no clock. They are only reported, and never affect a request.
//!
//! Lock order: a request's activity, then the activity of shared work. The table is locked alone.

mod activity;
mod current;
mod histogram;
pub(crate) mod labels;
mod report;
#[cfg(test)]
mod tests;
mod timeline;
mod timer;
mod trace_context;
mod tracker;

use std::{sync::LazyLock, time::Duration};

pub use activity::{Activity, SharedWork, WaitGuard};
pub use current::{
    PendingWait, WaitAccount, adopt_waits, count_bytes, describe_waits, inherit, note_account,
    note_path, note_payer, note_peer, trace_context, wait, waiting,
};
pub use histogram::{BUCKET_BOUNDS, LatencySeries};
pub use labels::{FrontEnd, Outcome, Phase, RequestClass, RequestInfo, Requester, Wait};
pub use report::{RequestReport, WaitInterval};
pub use timer::{Ending, RequestTimer};
pub use trace_context::{RequestTrace, TraceContext};
pub use tracker::{RequestTracker, Tracer};

use crate::Clock;

/// Returns the monotonic time on which all request timing is based.
fn now() -> Duration {
    static CLOCK: LazyLock<Clock> = LazyLock::new(Clock::system);
    CLOCK.elapsed()
}
