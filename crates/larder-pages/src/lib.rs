// SPDX-License-Identifier: Apache-2.0
//! The page store of one machine: caches pages of file contents on the local disks.
//!
//! Throughout this crate, a *content* is one version of one file, identified by its content id.
//!
//! A reader looks up a byte range and gets extents (the location and checksums of cached bytes) and
//! gaps. New pages enter through a bounded queue. Fill threads evict just enough to make space and
//! then write the pages. Readers never wait for these threads: if the queue is full, the page is
//! not cached. A load has no reader, and runs at the disk's pace.
//!
//! Pages are never synced individually, because everything in the cache can be fetched again. Bytes
//! that did not reach the disk fail their checksum and count as a miss.
//!
//! This crate knows nothing about paths, backing stores or the network. The caller supplies the
//! database for the segment records, as a [`RecordIndex`].

mod catalogue;
mod content;
mod content_lock;
mod curve;
mod disks;
mod evict;
mod fill;
mod index;
mod lookup;
mod maintenance;
#[cfg(test)]
#[path = "../tests/it/memory_index.rs"]
mod memory_index;
mod open;
mod options;
mod page;
mod page_bytes;
mod page_set;
mod pin;
mod record;
mod slab;
mod state;
mod store;
mod unflushed;
mod whole_file;

pub use catalogue::{
    accounts::PinAccount,
    class::{ClassRule, ClassUsage, ContentClass},
    directory::{DrainState, ScrubProgress},
    replicas::CachedPrefix,
};
pub use content::{AccessKind, Ownership};
pub use curve::{AccountCurve, MissRatioCurve, MissRatioSampler, SCALES, SegmentRead};
pub use disks::{DIRECTORIES_MAX, dry_run::check_directories};
pub use evict::{CacheSimulation, Confidence, LoadKind};
pub use index::{IndexKey, RecordIndex};
pub use maintenance::inventory::UnaccountedDirectory;
pub use options::{DirectoryOptions, PageStoreOptions, ScrubOptions};
pub use page::{NewPage, Presence, PutOutcome, PutRejection, RangePart};
pub use page_bytes::PageBytes;
pub use store::{DiskUsage, PageStore};
