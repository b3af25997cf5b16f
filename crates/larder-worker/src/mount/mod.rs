// SPDX-License-Identifier: Apache-2.0
//! Mounts: the table of all mounts (`table`) and the state of each (`state`).
//!
//! A mount tracks the cost of a request to its store (`cost`), how many parallel requests saturate
//! the store (`streams`), when its files were changed (`timeline`) or purged (`purge_times`),
//! how new the files seen on it are (`watermark`) and which peers timed out on it (`unresponsive`).
//! `verdict` decides whether cached metadata may be used, and `denials` whether a listing may
//! renew it. `outage` decides how long a reader waits before it gets stale metadata.

mod cost;
mod denials;
mod freshness;
mod freshness_rules;
mod outage;
mod purge_times;
mod state;
mod streams;
mod table;
mod timeline;
mod unresponsive;
mod verdict;
mod version;
mod watermark;

pub(crate) use cost::ThroughputMeter;
pub(crate) use freshness_rules::FreshnessRule;
pub(crate) use state::Mount;
pub use state::OpenedMount;
pub(crate) use streams::{StreamController, StreamTracker};
pub(crate) use table::WorkerMounts;
pub(crate) use verdict::{LOG_LISTING_AGE_MAX, Reason, Subject, Verdict, WRITE_ONCE_AGE_MAX};
pub(crate) use version::FileVersion;
pub(crate) use watermark::WatermarkRise;
