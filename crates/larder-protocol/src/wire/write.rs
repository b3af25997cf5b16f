// SPDX-License-Identifier: Apache-2.0
//! Requests that modify a store or bypass the cache.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::{HeaderMap, Method, StatusCode};
use larder_async_trait::async_trait;
pub use larder_core::body::{ByteStream, FilePart, ReadPart, Trailer};
use larder_core::{
    Attribute, Attributes, ByteRange, FileStatus, Key, MountName, Path, RangeSpec,
    RemovalCondition, Result, Version,
};

/// A request to write an entire file to its store.
#[derive(derive_more::Debug)]
#[debug("WriteRequest({path:?}, {length:?})")]
pub struct WriteRequest {
    /// The destination path.
    pub path: Path,
    /// The exact length of the body in bytes.
    pub length: u64,
    /// The file's content.
    pub body: ByteStream,
    /// The attributes to store, if the store supports them.
    pub attributes: Attributes,
    /// A precondition, checked once the body has been received. If it fails, nothing is written.
    pub only_if: Option<Precondition>,
    /// Whether a job issued the write. Bulk writes have lower priority than reads, are not cached,
    /// and leave all precondition checks to the store.
    pub is_bulk: bool,
}

/// Persists the id of a new upload before any of its parts are sent.
pub type RecordUploadId = Arc<dyn Fn(String) -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// A request to write a large file as a multipart upload. A resumed upload sends only the missing
/// parts.
pub struct UploadRequest {
    /// The destination path.
    pub path: Path,
    /// The total length in bytes.
    pub length: u64,
    /// The attributes to store.
    pub attributes: Attributes,
    /// A precondition, checked before the first part is sent and again after the last.
    pub only_if: Option<Precondition>,
    /// The id of an upload to resume, as previously passed to `record_id`.
    pub resume_id: Option<String>,
    /// Reads the file's content.
    pub read: ReadPart,
    /// Receives the id of a newly created upload. A caller that abandons the upload must abort it,
    /// because its parts use space in the store.
    pub record_id: RecordUploadId,
}

/// A multipart upload of a local file whose length need not be known yet. Dropping it aborts the
/// upload.
#[async_trait]
pub trait OpenUpload: Send + Sync {
    /// Returns how many parts should be in flight.
    fn concurrency(&self) -> usize;
    /// Sends a part. The part replaces an earlier part with the same number. The call that sent the
    /// earlier part must have returned.
    async fn send(&self, part: FilePart) -> Result<()>;
    /// Has the store copy a part whose bytes the upload's base has at the same offset. Returns
    /// `false` if it can't, so that the part must be sent.
    async fn copy(&self, part: &FilePart) -> Result<bool>;
    /// Creates the file from the parts, which must cover exactly `length` bytes.
    async fn complete(
        self: Box<Self>,
        length: u64,
        only_if: Option<Precondition>,
    ) -> Result<FileStatus>;
}

/// A precondition for a write. The store checks it atomically if it can. Otherwise Larder checks
/// the file just before writing, and meanwhile blocks other conditional writes through this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Precondition {
    /// The file must not exist; otherwise the write fails with `AlreadyExists`.
    Absent,
    /// Like `Absent`, for a name that is random or was just looked up. Larder skips its own check
    /// if the store enforces the precondition.
    Unique,
    /// The file must have this version; otherwise the write fails with `Stale`.
    Matches(Version),
}

/// The requests with which a store creates a file only if its name is unused, atomically.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AtomicCreate {
    /// None: two writers of one name could both succeed.
    Unsupported,
    /// Uploads only.
    Upload,
    /// Uploads and server-side copies.
    UploadOrCopy,
}

/// A request to remove a file. The default is a client's unconditional removal.
#[derive(Debug, Clone, Default)]
pub struct Removal {
    /// What the file must still be.
    pub only_if: RemovalCondition,
    /// Whether a job removes it, at a lower priority than reads.
    pub is_bulk: bool,
}

/// A request to copy a file.
#[derive(Debug, Clone)]
pub struct CopyRequest {
    /// The source path.
    pub from: Path,
    /// The destination path.
    pub to: Path,
    /// Attributes that replace those of the source. Copying a file onto itself updates its
    /// attributes.
    pub attributes: Option<Attributes>,
    /// A precondition on the destination. If it fails, nothing is copied.
    pub only_if: Option<Precondition>,
    /// The version to copy. If the store has another, the copy fails with `Stale`.
    pub source: Option<FileStatus>,
    /// Whether a job copies it, at a lower priority than reads. A job has just fetched `source`,
    /// and `attributes` are complete.
    pub is_bulk: bool,
    /// Whether the source is removed next, so that a copy without all its attributes is refused.
    pub is_move: bool,
}

impl CopyRequest {
    /// Creates an unconditional request to copy the current version with its attributes.
    pub fn new(from: Path, to: Path) -> Self {
        Self {
            from,
            to,
            attributes: None,
            only_if: None,
            source: None,
            is_bulk: false,
            is_move: false,
        }
    }
}

/// The proof of a copy, which a move needs to remove its source.
#[derive(Debug, Clone)]
pub struct Receipt {
    /// The version of the source that was copied.
    pub source: FileStatus,
    /// The version that the copy created.
    pub copy: FileStatus,
    /// The attributes that the copy could not keep.
    pub dropped: Vec<Attribute>,
}

/// A request to read directly from the store, bypassing the cache. It is meant for bulk transfers,
/// and has lower priority than normal reads.
#[derive(Debug, Clone)]
pub struct FetchRequest {
    /// The file to read.
    pub path: Path,
    /// If set, the read fails with `Stale` unless the file has this version.
    pub version: Option<Version>,
    /// The range to read.
    pub span: RangeSpec,
    /// Whether the bytes are uploaded to the same mount, whose limit of concurrent requests then
    /// counts only the upload.
    pub feeds_upload: bool,
}

/// The reply to a [`FetchRequest`].
pub struct FetchReply {
    /// The file's metadata, including attributes.
    pub status: FileStatus,
    /// Yields exactly the requested bytes, or ends early with an error.
    pub body: ByteStream,
}

/// An S3 request to forward to an S3-compatible store. Status codes and headers pass through
/// uninterpreted, so the client gets the store's own response and the store evaluates all
/// preconditions.
#[derive(derive_more::Debug)]
#[debug("ForwardRequest({mount:?}, {name:?}, {method:?}, {effect:?})")]
pub struct ForwardRequest {
    /// The mount whose store receives the request.
    pub mount: MountName,
    /// The object's key in the store; `None` for a bucket request.
    pub name: Option<String>,
    /// The HTTP method.
    pub method: Method,
    /// The decoded query parameters.
    pub query: Vec<(String, String)>,
    /// The request headers, except for hop-by-hop and signature headers.
    pub headers: HeaderMap,
    /// The exact length of the body in bytes.
    pub length: u64,
    /// The request body.
    pub body: ByteStream,
    /// The trailing checksum sent by the client, already verified.
    pub trailer: Option<Trailer>,
    /// What the request changes if it succeeds.
    pub effect: Effect,
    /// Credentials to sign with instead of the mount's.
    pub signer: Option<larder_core::Credentials>,
}

/// What a forwarded request changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Changes no file.
    None,
    /// Reads some or all of this file's data, and changes nothing.
    Read(Key),
    /// Changes this file's attributes, or those of all files if the key is empty.
    Attributes(Key),
    /// Writes the request body to this file.
    Write(Key),
    /// Uploads the request body as one part of a multipart upload.
    Part {
        /// The destination file.
        key: Key,
        /// The store's upload id.
        upload: String,
        /// The part number, starting at 1.
        number: u32,
    },
    /// Replaces a file with a server-side copy of another.
    Copy {
        /// The source, with its version id if the request names one.
        from: Path,
        /// The destination file.
        key: Key,
    },
    /// Copies a file, or a range of it, into one part of a multipart upload.
    PartCopy {
        /// The source, with its version id if the request names one.
        from: Path,
        /// The range to copy; `None` is the whole source.
        range: Option<ByteRange>,
        /// The destination file.
        key: Key,
        /// The store's upload id.
        upload: String,
        /// The part number, starting at 1.
        number: u32,
    },
    /// Completes a multipart upload.
    Complete {
        /// The destination file.
        key: Key,
        /// The store's upload id.
        upload: String,
        /// Part numbers and entity tags, in file order.
        parts: Vec<(u32, String)>,
        /// The expected entity tag of the completed file, used unless the store reports a different
        /// one.
        etag: Option<String>,
    },
    /// Aborts a multipart upload.
    Abort {
        /// The store's upload id.
        upload: String,
    },
    /// Replaces or deletes these files.
    Change(Vec<Key>),
}

/// The store's response to a forwarded request.
pub struct ForwardReply {
    /// The HTTP status code.
    pub status: StatusCode,
    /// The response headers.
    pub headers: HeaderMap,
    /// The response body.
    pub body: ByteStream,
}
