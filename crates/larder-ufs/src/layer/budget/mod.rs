// SPDX-License-Identifier: Apache-2.0
//! Admission control for store requests: concurrency and rate limits, priorities, adaptive
//! throttling and hedging.
//!
//! Every request to a store is admitted here, readers before jobs.
//!
//! All mounts with the same endpoint share one queue and one estimate of the latency.
//!
//! These modules hold the policies, and do no I/O:
//! - `allowance`: a mount's configured rate limit
//! - `limits`: combines that rate limit with the concurrency limit
//! - `prefixes`: finds the prefixes that the store throttles; `rate`: the adaptive limit of one
//! - `queue`: picks the next request to admit
//! - `latency`: decides when to hedge
//!
//! `admission` applies the policies and wakes waiting requests. `share` is one mount's handle to
//! the budget, and `budgeted` is the middleware layer that wraps a store.
//!
//! This layer is below the retry layer, so each attempt is admitted separately. It is above the
//! metering layer, so store latencies exclude queueing time.
//!
//! Locking: the latency lock is taken before the admission controller's lock. No lock is held
//! across an await.

mod admission;
mod allowance;
mod budgeted;
mod latency;
mod limits;
mod prefixes;
mod queue;
mod rate;
mod share;

pub use admission::{BULK_WAIT_MAX, FOREGROUND_WAIT_MAX, MOVING_WAITS_MAX, WAITING_MAX};
pub use budgeted::Budgeted;
pub(crate) use prefixes::Access;
pub use share::{BudgetShare, Budgets, MountLimits, ShareSpec};
