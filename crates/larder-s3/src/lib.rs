// SPDX-License-Identifier: Apache-2.0
//! The S3 front end: translates S3 requests into file system calls, and has no policy of its own.
//!
//! # Supported requests
//! ListBuckets, HeadBucket, GetBucketLocation, ListObjects, ListObjectsV2, HeadObject and GetObject
//! are served here; each mount is a bucket. Other operations are forwarded to the store (`write`)
//! once their signature is verified. SigV4 is accepted in the header and in presigned URLs (valid
//! for up to a week, `host` must be signed, 15 minutes of clock skew), for any region. SigV2 is
//! rejected, as by S3. Path-style addressing works under every host name, virtual-host style under
//! the base domains in [`Settings`]. Unsigned requests require [`Settings::anonymous`] and cannot
//! use `response-*` parameters.
//!
//! # Response headers
//! `ETag`, `Last-Modified`, `Content-Type` (default `binary/octet-stream`), the other content
//! headers, `x-amz-meta-*`, `x-amz-version-id` and `x-amz-storage-class` come verbatim from the
//! store. User metadata that is not valid in a header is counted in `x-amz-missing-meta`.
//! `x-larder-cache` is `hit`, `revalidated`, `part`, `miss` or `stale`. `age` is the number of
//! seconds since the store confirmed the version or returned the listing. The ETag doubles as
//! Larder's version of the object. Every reply has an `x-amz-request-id`. Lengths are known in
//! advance, so replies are not chunked.
//!
//! # Behaviour that S3 leaves unspecified
//! - A malformed `Range`, an unknown unit or multiple ranges are ignored; `If-Range` is honoured.
//! - Preconditions cost no extra request: they are evaluated against the metadata that the read
//!   itself returns.
//! - If the store reports no parts, the object is a single part: `partNumber=1` returns all of it
//!   (206), any other number returns 416 `InvalidPartNumber`.
//! - Objects encrypted with a customer key (SSE-C) pass through and are never cached.
//! - In listings without `encoding-type=url`, characters that XML 1.0 forbids become numeric
//!   references. `max-keys` is capped at 1,000. Continuation tokens are opaque. A bucket's
//!   `CreationDate` is 1970 if its store reports none.
//! - Transient errors are 503 or 500, which SDKs retry; an exceeded limit is `SlowDown` with
//!   `Retry-After`. An error in the middle of a body closes the connection and logs one warning.
//!
//! # Layout
//! `server` accepts connections, `connection_table` limits their number, `connection` serves one,
//! and `socket` times out stalled clients. `classify` inspects each request head: `fast_path`
//! serves simple GETs directly, and everything else goes through hyper (`slow_path`). There,
//! `dispatch` wraps each request, `s3s_service` has s3s verify the signature, and `reads` routes
//! the operation to `object`, `list` or `bucket`. `error` maps Larder's errors to S3's.
//! `batch` is Larder's own API for reading many objects in one request.
//!
//! The binary's log filter should include `s3s=off`. Otherwise s3s logs request headers at debug
//! level, including signatures. It also opens an info span per request, which costs time.

mod address;
mod allow_list;
mod audit;
mod authorization;
mod batch;
mod body;
mod bucket;
mod bucket_info;
mod classify;
mod client;
mod condition;
mod connection;
mod connection_table;
mod cors;
mod directories;
mod dispatch;
mod endpoints;
mod error;
mod extra_actions;
mod fast_path;
mod fields;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod gather;
mod handover;
mod headers;
mod keys;
mod list;
mod object;
mod operation;
mod policy_context;
mod query;
mod range;
mod reads;
mod redact;
mod resource;
mod s3s_service;
mod server;
mod settings;
mod shutdown;
mod signature;
mod slow_path;
mod socket;
mod source;
mod state;
mod sts;
mod target;
mod timing;
mod unsigned;
mod write;

pub use endpoints::Endpoints;
pub use handover::Handover;
pub use keys::AccessKeys;
pub use server::S3FrontEnd;
pub use settings::Settings;
