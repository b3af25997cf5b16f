// SPDX-License-Identifier: Apache-2.0
//! Says where each range of a staged file is, so that the disk needs only the bytes that the store
//! lacks.
//!
//! A staged file always has its full length, but may have *holes* in place of bytes that are
//! elsewhere. Its *base* is the stored version with which it shares bytes. A read of the base names
//! that version, so it fails rather than return the bytes of another.
//!
//! - `map` is the table of the ranges, built of `range_set`s.
//! - `reader` reads the base through the cache.
//! - `log` keeps the holes on the disk, for the next process.
//! - `file` reads and changes a staged file, and keeps all of these in step.
//!
//! Locking: the draft's state lock is taken before the lock of the map. That lock is held while
//! holes are made or filled on the disk, and never while the store is read.

mod file;
mod log;
mod map;
mod range_set;
mod reader;

pub(crate) use log::{RANGES, log_of};
pub(crate) use map::RangeMap;
pub(crate) use range_set::add_range;
pub(crate) use reader::BaseReader;
pub use reader::StoredFile;
