// SPDX-License-Identifier: Apache-2.0
//! Multipart uploads. They differ in who chooses the parts and who completes the upload:
//!
//! | module | for | parts | completion |
//! |---|---|---|---|
//! | `forwarded` | an S3 client | cached | by the client |
//! | `open` | a file that is being written | cached | by Larder |
//! | `resumable` | a job | not cached | by Larder |
//!
//! `parts` caches the parts of any upload, commits them, and drops them after an abort. A
//! completion by Larder is a `Writer::checked_write`.

mod forwarded;
mod layout;
mod open;
mod parts;
mod resumable;

pub(super) use forwarded::ForwardedUploads;
pub(super) use parts::PendingPart;
