// SPDX-License-Identifier: Apache-2.0
//! The metadata store of one worker: cached file metadata, and records of which pages are cached.
//!
//! The store is an embedded, memory-mapped B-tree (LMDB) in a local directory. File metadata is
//! ordered by (mount, raw key), so adjacent keys share LMDB pages and a prefix is a single range
//! scan. Residency records are opaque values owned by the page store. This crate never contacts a
//! backing store and does not interpret listings or pages. It is only a cache: losing it costs
//! performance, not data.

mod crash_marker;
mod database;
mod directory;
mod entry;
mod environment;
mod key;
mod overlay;
mod record;
mod rewrite;
mod runs;
mod store;
mod writer;

pub use entry::{MetadataEntry, PathState};
pub use store::{MetaStore, MetaStoreOptions, ResidencyVisitor, SweepCursor};
