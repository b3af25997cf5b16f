// SPDX-License-Identifier: Apache-2.0
//! The node's mounts: where they are defined, and how a change reaches the running server.
//!
//! ```text
//! file and flags ─ reload ──────────────────┐
//!        └─ publish ─┐                      ▼
//! larder mount ─ commands ─► saved ─► registry ─► table ─► worker, then client
//! other nodes ─ joining ─┘                  └─ buckets ─┤
//!                                             snapshots ┘
//! ```
//!
//! A `definition` is one `[[mount]]` table (`settings`, `single_setting`) with its origin. `saved`
//! is the replicated map of the cluster's mounts, and `questions` tests a change of it on all
//! nodes. The `registry` decides which definition of a name applies, and opens and tests its store
//! (`stores`, `probe`). The `table` is the only writer of the worker's and the client's mounts.
//! `twin` overrides the freshness of the mounts while another node has this one's ID.

mod buckets;
mod commands;
mod definition;
mod joining;
mod probe;
mod publish;
mod questions;
mod registry;
mod reload;
mod saved;
mod settings;
mod single_setting;
mod snapshots;
mod stores;
mod table;
#[cfg(test)]
mod tests;
mod twin;

pub use definition::{Definition, NodeSettings};
pub use joining::wait_for_informed_node;
pub use probe::{ProbeResult, Rejection, WRITE_DENIED, probe, probe_buckets, probe_store};
pub use registry::{InitialMounts, MountRegistry, MountUsers, UnfinishedWork};
pub use reload::MountChanges;
pub use saved::{SavedMount, saved_mounts, was_ever_added};
pub use settings::{Authorize, FreshnessSetting, Mount, MountSelector, Price};
pub use single_setting::parse_mount_setting;
pub use snapshots::WorkerSnapshotHost;
pub use stores::{OwnLocations, open_stores};
pub use table::TableObserver;
