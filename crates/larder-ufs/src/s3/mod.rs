// SPDX-License-Identifier: Apache-2.0
//! The S3 adapter. It uses its own thin client because existing libraries normalize keys.
//!
//! Keys are percent-encoded byte by byte into the request path and the signature, without
//! normalization: `a//b`, `a/`, `/a`, `k/../e`, `x` and `x/y` are distinct, reachable objects.
//! Redirects are never followed; they produce an error that names the setting to change.
//!
//! - `store`: the trait implementation, which delegates to the other modules
//! - `endpoint`: maps bucket and key to a URI
//! - `client`: builds and signs requests, and sends them through [`crate::http`]
//! - `credentials`: finds credentials, and signs with them
//! - `step`: retries the single requests of an operation
//! - `read`, `list`, `write`, `buckets`, `copy`: the S3 operations
//! - `upload`, `parts`, `completion`: multipart uploads; `resumable`: uploads that survive a
//!   restart; `open_upload`: uploads of a file that is still growing
//! - `head`: parses response headers into metadata; `transcoding`: objects that the store would
//!   decompress
//! - `checksums`: upload checksums; `aws_chunked`: the encoding for trailing checksums
//! - `forward`: S3 client requests that are proxied to the store
//! - `conditional`: conditional writes; `preconditions`: tracks which preconditions the store
//!   enforces; `probe`: tests the store to find out; `precondition_check`: evaluates unenforced
//!   preconditions for S3 clients
//! - `attributes`: encryption, Object Lock, tags and ACLs; `encryption`: detects a store that
//!   ignores a request to encrypt
//! - `order`: corrects listings that are sorted by directory; `marker`: ETags of directory markers
//! - `rewrite`: changes the metadata of an object in MinIO without hiding it from listings
//! - `sqs`: the queue to which a bucket sends its change notifications
//! - `validation`: rejects requests that the store would apply to a different object
//! - `error_response`: converts error responses to Larder errors; `xml`: shared XML documents

mod attributes;
mod aws_chunked;
mod buckets;
mod checksums;
mod client;
mod completion;
mod conditional;
mod copy;
mod credentials;
mod directories;
mod encryption;
mod endpoint;
mod error_response;
mod forward;
mod head;
mod list;
mod marker;
mod open_upload;
mod order;
mod parts;
mod precondition_check;
mod preconditions;
mod probe;
mod read;
mod resumable;
mod rewrite;
mod sqs;
mod step;
mod store;
mod swap;
mod transcoding;
mod upload;
mod validation;
mod versions;
mod write;
mod write_headers;
mod xml;

pub use buckets::{BucketInfo, list_buckets};
pub use copy::COPY_PART_SIZE;
pub(crate) use copy::CopySource;
pub(crate) use endpoint::S3Root;
pub use forward::{PassthroughRequest, PassthroughResponse, parse_completion, parse_copy};
#[cfg(any(test, fuzzing))]
pub(crate) use list::{ListContext, parse_page};
pub(crate) use open_upload::OpenS3Upload;
pub use preconditions::PreconditionKind;
pub use resumable::{ReadyUpload, ResumableFile, SaveUploadToken};
pub use sqs::{SqsMessage, SqsQueue};
pub(crate) use store::{S3Store, S3StoreContext};
pub use write::requests_to_write;
