// SPDX-License-Identifier: Apache-2.0
//! Middleware layers, each of which wraps a backing store and adds one concern.
//!
//! A layer never changes the semantics of a call, and passes the same conformance suite as the
//! store it wraps. Layers implement [`Layer`].

pub mod budget;
pub mod meter;
mod middleware;
pub mod retry;

pub use middleware::{Layer, Operation};
