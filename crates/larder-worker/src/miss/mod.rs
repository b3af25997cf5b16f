// SPDX-License-Identifier: Apache-2.0
//! Cache misses: missing data is fetched once, streamed to all waiting readers and cached in the
//! background.
//!
//! - `fetcher` starts and joins fetches, from `peers` or from the store.
//! - `fetch` buffers the response to one request. Readers consume the bytes as they arrive, and the
//!   page store takes complete pages.
//! - `fetch_table` tracks all in-flight fetches, so that a reader can join one instead of sending
//!   another request.
//! - `drive` runs the task that reads a response `body`.
//! - `intake` charges received chunks to the memory budget and assembles them into pages.
//! - `plan` chooses the range to request, using the mount's cost estimates.
//! - `tail` prefetches the footer when the first read is at the end of a file.
//! - `unread` tracks the fetched bytes that have not been read yet.
//!
//! A reader never waits for the disk or for the rest of a page. A fetch reads from the store only
//! as far ahead as its readers need.

mod body;
mod drive;
mod fetch;
mod fetch_table;
mod fetcher;
mod intake;
mod peers;
mod plan;
mod tail;
mod unread;

pub(crate) use fetch::{FetchReader, FetchSource, FetchStep, ReceivedChunk};
pub(crate) use fetch_table::Gap;
pub(crate) use fetcher::{Fetcher, NewStream};
pub(crate) use intake::{CompletePage, PageAssembler};
pub(crate) use unread::Prediction;
