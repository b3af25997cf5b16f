// SPDX-License-Identifier: Apache-2.0
//! The trait that every backing store implements, and the contract of its methods.
//!
//! Keys are raw and relative to the mount's prefix. An adapter maps them to store names without
//! normalization. Reading a name that the store cannot represent returns `NotFound`. Every wait
//! inside an adapter has a timeout.
//!
//! Errors use these values of [`larder_core::ErrorKind`]:
//! - `Stale`: a version precondition failed
//! - `Denied`: permissions are missing
//! - `Exhausted`: the store is throttling (429 or 503); includes the store's retry delay
//! - `Unavailable`: a transient failure (connection refused, timeout, 500, 502, 504)

use std::{fmt::Debug, sync::Arc};

use larder_async_trait::async_trait;
pub use larder_core::body::ByteStream;
pub use larder_core::listing::{ListEntry, ListPage, ListStart};
use larder_core::{
    Attributes, ByteRange, Error, ErrorKind, FileStatus, Key, RangeSpec, Result, UnixMillis,
    Version,
};

/// The precondition of a read.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Condition {
    /// Read unconditionally.
    #[default]
    None,
    /// Read only if the file has this version; otherwise fail with `Stale`.
    Match(Version),
    /// Read only if the file has a different version; otherwise return [`ReadOutcome::Unchanged`].
    NoneMatch(Version),
}

/// The result of a read.
pub enum ReadOutcome {
    /// The requested bytes, with metadata from the same response.
    Content(Content),
    /// Only for [`Condition::NoneMatch`]: the store still holds that version.
    Unchanged {
        /// The modification time, if the store reports it. Attributes can change without a new
        /// version.
        modified: Option<UnixMillis>,
    },
    /// The requested range starts past the end of the file. If the response has no metadata, the
    /// adapter fetches it with a stat.
    OutOfRange(FileStatus),
}

/// A streamed byte range of one version of a file.
pub struct Content {
    /// The file's metadata, including attributes.
    pub status: FileStatus,
    /// The byte range that `body` contains.
    pub range: ByteRange,
    /// The bytes.
    pub body: ByteStream,
}

/// A request for one page of a listing.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct ListRequest {
    /// List only keys with this raw prefix, which may be empty or end in the middle of a name.
    pub prefix: String,
    /// Group keys into common prefixes, up to the first delimiter after `prefix`.
    pub delimiter: Option<String>,
    /// Where to start.
    pub start: ListStart,
    /// Maximum number of entries and common prefixes combined, from 1 to 1,000.
    pub max: u32,
}

/// The position of one part (`partNumber`) within a multipart object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartInfo {
    /// The part's byte range within the object.
    pub range: ByteRange,
    /// The total number of parts, or `None` if the object was not a multipart upload.
    pub count: Option<u32>,
}

/// A complete file to write to a store.
pub struct NewFile<'a> {
    /// The exact length of `body`.
    pub length: u64,
    /// The bytes.
    pub body: ByteStream,
    /// The attributes to store with the file, if the store supports them.
    pub attributes: &'a Attributes,
    /// The condition that an existing file must meet.
    pub precondition: WritePrecondition<'a>,
}

impl<'a> NewFile<'a> {
    /// Creates an unconditional write, which replaces any existing file.
    pub fn new(length: u64, body: ByteStream, attributes: &'a Attributes) -> Self {
        Self { length, body, attributes, precondition: WritePrecondition::None }
    }
}

/// The precondition of a write or copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum WritePrecondition<'a> {
    /// Write unconditionally, replacing any existing file.
    #[default]
    None,
    /// Write only if the file does not exist; otherwise fail with `AlreadyExists` and change
    /// nothing. Some stores do not enforce this, so callers that depend on it must check just
    /// before writing.
    IfAbsent,
    /// Write only if the file has this version; if it differs or is missing, fail with `Stale` and
    /// change nothing. Some stores do not enforce this.
    IfVersion(&'a Version),
}

/// Converts the error of a request for a whole store, such as a listing. If that is not found, the
/// store is unavailable: its files must not be taken for deleted.
pub fn missing_as_outage(error: Error) -> Error {
    if error.kind() == ErrorKind::NotFound { Error::unavailable(error.message()) } else { error }
}

/// A backing store: the source of truth for a mount's data.
#[async_trait]
pub trait UnderStorage: Send + Sync + Debug {
    /// Returns the metadata and attributes of the file with exactly this key, using one
    /// unconditional request.
    ///
    /// Fails with `NotFound` if there is none (a local directory is not a file), and with
    /// `Unavailable` if the bucket or root directory is missing.
    async fn stat(&self, key: &Key) -> Result<FileStatus>;

    /// Reads bytes and metadata in a single response. The store resolves `span` against its current
    /// content; the returned range may be truncated at the end of the file, but is never longer
    /// than requested.
    async fn read(&self, key: &Key, span: RangeSpec, condition: &Condition) -> Result<ReadOutcome>;

    /// Returns the location of part `number` (1-based), or `Ok(None)` if the store does not report
    /// parts.
    ///
    /// Fails with `Invalid` if the object has fewer parts.
    async fn part(&self, key: &Key, number: u32) -> Result<Option<(FileStatus, PartInfo)>>;

    /// Lists one page of keys in byte order. An unknown prefix gives an empty page; a missing
    /// bucket or root directory is `NotFound`.
    async fn list(&self, request: &ListRequest) -> Result<ListPage>;

    /// Writes a complete file and returns its metadata, which may omit attributes that the store
    /// adds ([`larder_core::MissingAttributes::All`]). The write is atomic: readers see either the
    /// old or the new content, and a failure leaves the old content in place.
    async fn write(&self, key: &Key, file: NewFile<'_>) -> Result<FileStatus>;

    /// Deletes the file. As in S3, a missing file is not an error.
    async fn delete(&self, key: &Key) -> Result<()>;

    /// Like [`UnderStorage::delete`], with `version` as a precondition. A store that enforces it
    /// fails with `Stale` if the file has another version; the others ignore it.
    async fn delete_version(&self, key: &Key, _version: &Version) -> Result<()> {
        self.delete(key).await
    }

    /// Copies a file within the store and returns the copy's metadata. The copy gets `attributes`
    /// if given, or else those of the source, so copying a file onto itself replaces its
    /// attributes.
    async fn copy(
        &self,
        from: &Key,
        to: &Key,
        attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus>;

    /// Returns the URI of `key`: `s3://bucket/key` or `file:///dir/key`. The URI is for display
    /// only. A file's identity is derived from the mount record instead, because that record is
    /// available in every process.
    fn uri(&self, key: &Key) -> String;
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<S: UnderStorage + ?Sized> UnderStorage for Arc<S> {
    async fn stat(&self, key: &Key) -> Result<FileStatus> {
        (**self).stat(key).await
    }

    async fn read(&self, key: &Key, span: RangeSpec, condition: &Condition) -> Result<ReadOutcome> {
        (**self).read(key, span, condition).await
    }

    async fn part(&self, key: &Key, number: u32) -> Result<Option<(FileStatus, PartInfo)>> {
        (**self).part(key, number).await
    }

    async fn list(&self, request: &ListRequest) -> Result<ListPage> {
        (**self).list(request).await
    }

    async fn write(&self, key: &Key, file: NewFile<'_>) -> Result<FileStatus> {
        (**self).write(key, file).await
    }

    async fn delete(&self, key: &Key) -> Result<()> {
        (**self).delete(key).await
    }

    async fn delete_version(&self, key: &Key, version: &Version) -> Result<()> {
        (**self).delete_version(key, version).await
    }

    async fn copy(
        &self,
        from: &Key,
        to: &Key,
        attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        (**self).copy(from, to, attributes, precondition).await
    }

    fn uri(&self, key: &Key) -> String {
        (**self).uri(key)
    }
}
