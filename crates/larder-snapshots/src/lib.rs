// SPDX-License-Identifier: Apache-2.0
//! Named, immutable versions of a mount. A snapshot is a `manifest` kept in the backing store. It
//! is read as a separate mount (`view`) that shares cached pages with the original.
//!
//! [`Snapshots`] mounts snapshots and handles each [`SnapshotRequest`]; `create`, `compare` and
//! `remove` do the work. Creation is driven by a job. Names are never reused, so data cached under
//! a name stays valid.

mod attributes;
mod change;
mod checksum;
mod compare;
mod create;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod history;
mod keep;
mod lease;
mod link;
mod manifest;
mod parents;
mod pinned_id;
mod purge;
mod relocated;
mod remove;
mod request;
mod retention;
mod service;
mod store;
#[cfg(test)]
mod tests;
mod view;

pub use create::{CreationObserver, NewSnapshot, Protection};
pub use history::History;
pub use lease::is_lease_refusal;
pub use link::RecordedLink;
pub use request::{Finding, RemovalPlan, SnapshotEvent, SnapshotInfo, SnapshotRequest};
pub use service::{SnapshotHost, Snapshots};
