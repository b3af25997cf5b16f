// SPDX-License-Identifier: Apache-2.0
//! The read path. `reader` resolves the file version, and `cursor` streams its bytes from cached
//! pages and fetches. If a single stream from the store is the bottleneck, later parts are fetched
//! in parallel (`parallel`). `meter` counts hits and misses. `uncached` reads for bulk jobs.

mod cursor;
mod meter;
mod parallel;
mod reader;
mod uncached;

pub(crate) use cursor::{ContentReader, CursorPurpose};
pub(crate) use reader::{ObservedRead, ReadListener, Reader};
pub(crate) use uncached::UncachedReader;
