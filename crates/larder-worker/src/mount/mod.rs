// SPDX-License-Identifier: Apache-2.0
//! Mounts: the table of all mounts (`table`) and the state of each (`state`).
//!
//! A mount tracks the cost of a request to its store (`cost`), how many parallel requests saturate
//! the store (`streams`), when its files were changed (`change_times`) or purged (`purge_times`),
//! how new the files seen on it are (`watermark`) and which peers timed out on it (`unresponsive`).

mod change_times;
mod cost;
mod purge_times;
mod state;
mod streams;
mod table;
mod unresponsive;
mod version;
mod watermark;

pub(crate) use cost::ThroughputMeter;
pub(crate) use state::Mount;
pub use state::OpenedMount;
pub(crate) use streams::StreamTracker;
pub(crate) use table::WorkerMounts;
pub(crate) use version::FileVersion;
pub(crate) use watermark::WatermarkRise;
