// SPDX-License-Identifier: Apache-2.0
//! Caches a file version from bytes that this node already has, without a request to the store.
//! Reading a job's output after its commit by rename then fetches none of it, instead of all.
//!
//! - `copies` lets a server-side copy use the pages of its source.
//! - `pieces` reads cached bytes and verifies them.
//! - `sink` stores pages, and assembles them from pieces of other contents.
//! - `fence` lets a purge stop a sink or a fetch.
//!
//! Nothing here decides whether two versions have the same bytes: `write` proves that.

mod copies;
mod fence;
mod pieces;
mod sink;

pub(crate) use copies::{CachedFile, Copies};
pub(crate) use fence::Fence;
pub(crate) use pieces::{Piece, read_cached};
pub(crate) use sink::{PageSink, PageSinks, PendingWrites};
