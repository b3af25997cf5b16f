// SPDX-License-Identifier: Apache-2.0
//! Changes the metadata of an object in MinIO by writing the object again.
//!
//! MinIO carries out the copy of an object onto itself by rewriting the object's record in place.
//! Meanwhile every listing, by any client, skips the object, and shows no sign of that. An upload
//! replaces the record atomically, and MinIO enforces its `If-Match`.
//!
//! The object keeps its ETag where possible, so that it stays the same version for caches and
//! snapshots. An object that was uploaded whole is read and put again. The store copies any other
//! in parts of the original size.
//!
//! MinIO ignores `If-Match` if the object is missing, so an upload could bring back the marker of a
//! directory that was just removed. A marker is therefore copied from its internal name, which
//! MinIO takes for another object. That copy is atomic too, and fails if the marker is gone.

use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_TYPE},
};
use larder_core::{
    Attribute, Attributes, Error, ErrorKind, FileStatus, Key, RangeSpec, Result, UnixMillis,
    Version,
};
use larder_xml::XmlWriter;
use percent_encoding::percent_decode;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::{
    Condition, Content, ReadOutcome, WritePrecondition,
    http::{
        UploadSource,
        headers::{self, value},
    },
    layer::budget::Access,
    multipart::{PartLayout, needs_multipart},
};

use super::{
    checksums::UploadPayload,
    client::{S3Call, ServerKind},
    copy::{COPY_PART_SIZE, CopySource},
    endpoint::encode_path,
    forward::{PassthroughRequest, PassthroughResponse},
    list::date,
    parts::PartSource,
    store::S3Store,
    write::{UploadTarget, attributes_after_write, etag},
};

const SOURCE: &str = "x-amz-copy-source";
const SOURCE_IF_MATCH: &str = "x-amz-copy-source-if-match";
const METADATA_DIRECTIVE: &str = "x-amz-metadata-directive";
const TAGGING_DIRECTIVE: &str = "x-amz-tagging-directive";
const TAGGING: &str = "x-amz-tagging";
/// What stands for the slash in MinIO's internal name of a directory marker.
const MARKER_SUFFIX: &str = "__XLDIR__";
/// The prefixes of headers with which a client's copy means more than new metadata.
const OTHER_PURPOSES: [&str; 4] =
    ["if-", "x-amz-copy-source-", "x-amz-checksum-", "x-amz-server-side-encryption-customer-"];

/// The new metadata of an object.
struct Rewrite<'a> {
    key: &'a Key,
    /// The version whose metadata changes.
    source: &'a FileStatus,
    /// The headers of the upload.
    headers: HeaderMap,
    /// Whether the object's present tags are added to `headers`.
    keeps_tags: bool,
    precondition: WritePrecondition<'a>,
}

/// What the store reports of an object that it has written.
struct Written {
    version: Option<Version>,
    modified: Option<UnixMillis>,
}

impl S3Store {
    /// Returns whether the copy of `from` to the URI `to` must be made by [`Self::rewrite_with`].
    pub(super) fn must_rewrite(&self, from: &CopySource<'_>, to: &str) -> bool {
        self.client.server() == ServerKind::Minio && from.store.client.endpoint.uri(from.key) == to
    }

    /// Gives the version `source` of `key` new attributes. It keeps its tags.
    pub(super) async fn rewrite_with(
        &self,
        key: &Key,
        source: &FileStatus,
        attributes: &Attributes,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        let headers = self.attribute_headers(attributes).await?;
        match self.rewrite(Rewrite { key, source, headers, keeps_tags: true, precondition }).await?
        {
            Written { version: Some(version), modified: Some(modified) }
                if version == source.version =>
            {
                let given = Some(attributes_after_write(attributes.clone()));
                let status = FileStatus { modified, attributes: given, ..source.clone() };
                self.record_written(key, &status, attributes);
                Ok(status)
            }
            Written { version, .. } => self.status_after_write(key, source.length, version).await,
        }
    }

    /// Carries out a client's request if it copies an object onto itself for new metadata. Returns
    /// `None` if the request has to be forwarded, also for the store to explain a refusal.
    pub(crate) async fn rewrite_for_client(
        &self,
        request: &mut PassthroughRequest,
    ) -> Result<Option<PassthroughResponse>> {
        let Some(key) = self.key_to_update(request) else { return Ok(None) };
        let mut headers = request.headers.clone();
        let expected = headers.remove(SOURCE_IF_MATCH);
        let keeps_tags = headers.remove(TAGGING_DIRECTIVE).is_none_or(|it| it != "REPLACE");
        for name in [SOURCE, METADATA_DIRECTIVE, CONTENT_LENGTH.as_str()] {
            headers.remove(name);
        }
        let rewrite = async {
            let source = &self.fetch_status(&key).await?;
            let is_expected = expected.is_none_or(|it| it == source.version.to_etag());
            if !is_expected {
                return Ok(None);
            }
            let precondition = WritePrecondition::None;
            let rewrite = Rewrite { key: &key, source, headers, keeps_tags, precondition };
            self.meter.count("write", Box::pin(self.rewrite(rewrite))).await.map(Some)
        };
        match rewrite.await {
            Ok(None) => Ok(None),
            Ok(Some(Written { version, .. })) => {
                let status = self.fetch_status(&key).await?;
                let is_current = version.as_ref().is_none_or(|it| *it == status.version);
                let id = status.attributes.and_then(|it| it.version_id).filter(|_| is_current);
                copy_response(&version.unwrap_or(status.version), status.modified, id).map(Some)
            }
            Err(error) if error.kind() == ErrorKind::Stale => {
                Err(Error::unavailable("the object changed during its copy; try again"))
            }
            Err(error) if error.is_transient() => Err(error),
            Err(_) => Ok(None),
        }
    }

    /// Returns the key of the object whose metadata `request` replaces, if it does nothing else.
    fn key_to_update(&self, request: &PassthroughRequest) -> Option<Key> {
        let PassthroughRequest { name, method, query, headers, signer, .. } = request;
        let name = name.as_deref()?;
        let source = percent_decode(headers.get(SOURCE)?.as_bytes()).decode_utf8().ok()?;
        let has_other_purpose = |name: &HeaderName| {
            name != SOURCE_IF_MATCH && OTHER_PURPOSES.iter().any(|it| name.as_str().starts_with(it))
        };
        let is_update = self.client.server() == ServerKind::Minio
            && method == Method::PUT
            && query.is_empty()
            && signer.is_none()
            && source == format!("/{}/{name}", self.client.endpoint.bucket)
            && headers.get(METADATA_DIRECTIVE)? == "REPLACE"
            && !headers.keys().any(has_other_purpose);
        Key::new(self.key_of(name)).ok().filter(|_| is_update)
    }

    async fn rewrite(&self, rewrite: Rewrite<'_>) -> Result<Written> {
        match self.copy_marker(&rewrite).await {
            Ok(Some(written)) => return Ok(written),
            Err(error) if error.is_transient() => return Err(error),
            // The read below tells a missing marker from a name that the store does not accept.
            Ok(None) | Err(_) => {}
        }
        let Rewrite { key, source, mut headers, keeps_tags, precondition } = rewrite;
        let name = &self.client.endpoint.name_to_write(key)?;
        let what = &self.client.endpoint.uri(key);
        let precondition = match precondition {
            WritePrecondition::None => WritePrecondition::IfVersion(&source.version),
            given => given,
        };
        let target = &UploadTarget { name, what, query: &[], precondition };
        let length = source.length;
        let is_whole = !source.version.as_str().contains('-') && !needs_multipart(length);
        let mut may_have_tags = true;
        let mut buffered = None;
        if is_whole || length == 0 {
            // MinIO locks an object while it is read, so the read has to end before the upload.
            let read = || async {
                let Content { status, body, .. } = self.read_version(key, source).await?;
                let has_tags = status.attributes.is_none_or(|it| it.has(Attribute::Tags));
                Ok((has_tags, self.try_buffer(&UploadSource::new(body, length), length).await?))
            };
            (may_have_tags, buffered) =
                self.step(Access::Read(name), Error::is_transient, read).await?;
        }
        if keeps_tags {
            headers.remove(TAGGING);
            if may_have_tags && let Some(tags) = self.tags(key).await? {
                headers.insert(TAGGING, value(&tags)?);
            }
        }
        let nothing = UploadSource::new(stream::empty().boxed(), 0);
        let payload = match &buffered {
            Some(buffered) => UploadPayload::Buffered(buffered),
            None if length == 0 => UploadPayload::Streamed(&nothing, 0),
            None => {
                let from = CopySource {
                    store: self,
                    key,
                    status: source,
                    is_exact: true,
                    is_in_parts: true,
                };
                let parts = self.present_layout(key, length).await?;
                let copy = self.put_parts(target, headers, PartSource::Object(&from), parts);
                return Ok(Written {
                    version: headers::version(&Box::pin(copy).await?),
                    modified: None,
                });
            }
        };
        let response = self.put_payload(target, headers, payload, length).await?;
        Ok(Written {
            version: headers::version(&etag(&response)),
            modified: headers::response_date(&response),
        })
    }

    /// Copies a directory marker from its internal name. Returns `None` for any other object.
    async fn copy_marker(&self, rewrite: &Rewrite<'_>) -> Result<Option<Written>> {
        let endpoint = &self.client.endpoint;
        let name = &endpoint.name_to_write(rewrite.key)?;
        let is_update = rewrite.precondition != WritePrecondition::IfAbsent;
        let Some(stem) = name.strip_suffix('/').filter(|_| is_update && rewrite.source.length == 0)
        else {
            return Ok(None);
        };
        let mut headers = rewrite.headers.clone();
        headers.insert(
            SOURCE,
            value(&format!("/{}/{}{MARKER_SUFFIX}", endpoint.bucket, encode_path(stem)))?,
        );
        headers.insert(METADATA_DIRECTIVE, HeaderValue::from_static("REPLACE"));
        match rewrite.keeps_tags {
            true => headers.remove(TAGGING),
            false => headers.insert(TAGGING_DIRECTIVE, HeaderValue::from_static("REPLACE")),
        };
        let what = &endpoint.uri(rewrite.key);
        let copy = || {
            let call = S3Call { headers: headers.clone(), ..S3Call::new(Method::PUT, Some(name)) };
            self.send_copy(call, "CopyObjectResult", what)
        };
        let copied = self.write_step(name, Error::is_transient, copy).await?;
        let version = copied.text("ETag").and_then(headers::version);
        // In an encrypted bucket, this ETag need not be the one that listings show.
        let version = version.filter(|it| *it == rewrite.source.version);
        Ok(Some(Written { version, modified: copied.text("LastModified").and_then(date) }))
    }

    /// Reads the version `source`. Fails with `Stale` if the object has another.
    async fn read_version(&self, key: &Key, source: &FileStatus) -> Result<Content> {
        let same = Condition::Match(source.version.clone());
        match self.meter.count("read", Box::pin(self.get(key, RangeSpec::All, &same))).await? {
            ReadOutcome::Content(content) => Ok(content),
            _ => Err(Error::stale(format!("{} has changed", self.client.endpoint.uri(key)))),
        }
    }

    /// Returns the parts in which an object of `length` bytes was uploaded, if they are of equal
    /// size, and otherwise those of any copy.
    async fn present_layout(&self, key: &Key, length: u64) -> Result<PartLayout> {
        let name = self.client.endpoint.name_to_find(key)?;
        let head = || self.meter.count("stat", self.head_part(key, 1));
        let first = self.step(Access::Read(&name), Error::is_transient, head).await?;
        let present = first.filter(|(_, part)| !part.range.is_empty()).and_then(|(_, part)| {
            let layout = PartLayout::with_part_size(length, part.range.length());
            (layout.count() == u64::from(part.count?)).then_some(layout)
        });
        Ok(present.unwrap_or_else(|| PartLayout::new(length, COPY_PART_SIZE)))
    }
}

/// Builds the response to a CopyObject that has created `version`.
fn copy_response(
    version: &Version,
    modified: UnixMillis,
    version_id: Option<String>,
) -> Result<PassthroughResponse> {
    let modified = OffsetDateTime::from_unix_timestamp(modified.0.div_euclid(1_000)).ok();
    let mut document = XmlWriter::new("CopyObjectResult");
    if let Some(modified) = modified.and_then(|it| it.format(&Rfc3339).ok()) {
        document.text("LastModified", &modified);
    }
    document.text("ETag", &version.to_etag());
    let document = Bytes::from(document.finish("CopyObjectResult"));
    let mut headers = HeaderMap::from_iter([
        (CONTENT_TYPE, HeaderValue::from_static("application/xml")),
        (CONTENT_LENGTH, document.len().into()),
    ]);
    if let Some(id) = version_id {
        headers.insert("x-amz-version-id", value(&id)?);
    }
    Ok(PassthroughResponse {
        status: StatusCode::OK,
        headers,
        body: stream::iter([Ok(document)]).boxed(),
    })
}
