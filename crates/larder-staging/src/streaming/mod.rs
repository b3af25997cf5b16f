// SPDX-License-Identifier: Apache-2.0
//! Uploads a large draft to an object store in parts while it is being written.
//!
//! The staged file stays the source of truth. A part is sent from it once it has been written,
//! and again if it changes. Only a save completes the upload, so the store shows nothing before.
//! Whatever goes wrong, the upload is aborted and the save sends the whole file. Nothing here is
//! persisted: the store adapter journals the upload id, and the next process aborts the upload.
//!
//! The exception is an `overflow` of the disk, after which a failed upload loses the file.
//!
//! - `layout` divides a file into parts.
//! - `parts` tracks which parts must be sent.
//! - `sender` is the task that sends them.
//! - `state` is what a draft holds of these, and `changes` updates it as the draft changes.
//! - `times` decides the file's modification time.
//!
//! Locking: the draft's state lock is taken before the lock of the part table.

mod changes;
mod layout;
mod overflow;
mod parts;
mod sender;
mod state;
mod times;

pub(crate) use layout::MULTIPART_LENGTH_MIN;
pub(crate) use sender::{Completion, PartSender};
pub(crate) use state::{LastWrite, Streaming};
pub use times::RestoredTime;
