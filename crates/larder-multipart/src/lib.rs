// SPDX-License-Identifier: Apache-2.0
//! The multipart uploads of S3 clients, for stores without multipart support.
//!
//! `uploads` keeps the parts in `STATE/uploads` until the client completes the upload. They are
//! bound to the store location that they were written for. `routing` finds the node that has the
//! parts, and `protocol` defines the requests to that node. `lease` and `completion` ensure that
//! only one request at a time completes an upload.

mod completion;
mod lease;
mod protocol;
mod routing;
mod uploads;

pub use completion::{CompletionLease, LeaseOutcome};
pub use lease::CompletedUpload;
pub use protocol::{ListedUpload, UPLOADS_PAGE_MAX, UploadPeers, UploadQuery};
pub use routing::{PartWriter, UploadHandle, UploadState};
pub use uploads::{NewPart, Part, Upload, Uploads, uploads_in};
