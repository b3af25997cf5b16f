// SPDX-License-Identifier: Apache-2.0
//! What uploads in parts have in common, whatever the store.
//!
//! - `layout` divides a file into parts, and `buffer` holds one in memory.
//! - `flow` admits and retries the requests of one upload; `window` decides how many are in flight.
//! - `open` is the interface of an upload whose file is still growing.
//! - `journal` records uploads, so that they are cleaned up after a crash.

mod buffer;
mod flow;
pub(crate) mod journal;
mod layout;
mod open;
mod window;

pub(crate) use buffer::UploadBuffer;
pub(crate) use flow::PartFlow;
pub(crate) use layout::{PART_SIZE, PartLayout};
pub(crate) use open::SentParts;
pub use open::{COMPLETION_OUTAGE_MAX, OpenStoreUpload};
pub use window::needs_multipart;
