// SPDX-License-Identifier: Apache-2.0
//! The node's mounts: where they are defined, and how a change reaches the running server.
//!
//! ```text
//! file and flags ── reload ───┐
//! other nodes ──── adopted ───┼─► registry ─► table ─► worker, then client
//! larder mount ─── commands ──┘       └─ buckets ─┤
//!                                       snapshots ┘
//! ```
//!
//! A `definition` is one `[[mount]]` table with its origin. The `registry` decides which definition
//! of a name applies and opens its store (`stores`). The `table` is the only writer of the worker's
//! and the client's mounts. `saved` is what the state directory holds of all this. `twin` overrides
//! the freshness of the mounts while another node has this one's ID.

mod adopted;
mod buckets;
mod commands;
mod definition;
mod registry;
mod reload;
mod saved;
mod snapshots;
mod stores;
mod table;
mod twin;

pub(super) use commands::{MountCommands, PeerQuestion};
pub(super) use definition::probe_buckets;
pub(super) use registry::{InitialMounts, MountRegistry, MountUsers};
pub(crate) use saved::add_saved_mounts;
pub(super) use saved::{may_exist, read_adopted};
pub(super) use snapshots::WorkerSnapshotHost;
pub(crate) use stores::open_stores;
pub(super) use stores::{check_selector, check_store, via};
pub(super) use table::TableObserver;
