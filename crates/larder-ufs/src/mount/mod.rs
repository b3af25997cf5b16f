// SPDX-License-Identifier: Apache-2.0
//! Opens the backing store of a mount from its URI and settings, and wraps it in layers.
//!
//! The layer order is `retry(budget(meter(adapter)))`: each attempt is admitted and counted as a
//! separate request, and a call holds no permit while it backs off. The meter and the adapter are
//! shared by all calls. The retry and budget layers are created per operation, because they depend
//! on its priority.

mod attributes;
mod compatibility;
mod copy;
mod open;
mod removal;
mod store;
mod swap;
mod versions;

pub use self::{
    compatibility::Compatibility,
    copy::CopyOrigin,
    open::{StoreContext, open, open_in},
    store::{MountedStore, StoreView},
};
pub use crate::{
    limits::default_concurrent_requests,
    multipart::{COMPLETION_OUTAGE_MAX, OpenStoreUpload, needs_multipart},
    s3::{
        BucketInfo, PassthroughRequest, PassthroughResponse, PreconditionKind, ReadyUpload,
        ResumableFile, SaveUploadToken, list_buckets, parse_completion, parse_copy,
        requests_to_write,
    },
    settings::{Addressing, S3Config, StoreConfig},
};
