// SPDX-License-Identifier: Apache-2.0
//! The source of a copy that is not forwarded, and CopyObject as a call of the file system.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use larder_client::{
    Grant, ReadOptions,
    message::StatRequest,
    write::{ByteStream, CopyRequest},
};
use larder_core::{
    Attribute, Attributes, ByteRange, FileStatus, MemoryBudget, MemoryLease, Path, RangeSpec,
    attribute::Lookups,
};
use larder_xml::XmlWriter;
use s3s::dto::CopySource;

use super::{
    direct::{self, attributes_of, write_error},
    upload::set_content_md5,
};
use crate::{
    condition::{self, ConditionResult, modified},
    error::ErrorReply,
    list::{format_timestamp, xml_reply},
    object::versioned_path,
    source::copy_source,
    state::{Reply, S3State},
};

/// A copy source is buffered only if total memory use then stays within `1 / BUDGET_DIVISOR` of the
/// memory budget.
const BUDGET_DIVISOR: u64 = 2;
/// The prefix of the headers that describe the copy source.
const SOURCE: &str = "x-amz-copy-source";
const RANGE: &str = "x-amz-copy-source-range";
const TAGGING_DIRECTIVE: &str = "x-amz-tagging-directive";
const TAGGING: &str = "x-amz-tagging";
const META: &str = "x-amz-meta-";
/// Prefixes of headers that control who may read or delete the copy.
const STORE_ONLY_PREFIXES: [&str; 4] =
    ["x-amz-acl", "x-amz-grant-", "x-amz-object-lock-", "x-amz-server-side-encryption"];
/// Maximum size of a source that is buffered to compute its checksum. Clients copy in parts of half
/// this size.
const BUFFERED_MAX: u64 = 16 << 20;

/// The version of a copy's source that its store has now.
pub(super) struct SourceObject {
    path: Path,
    status: FileStatus,
    range: Option<ByteRange>,
}

/// The bytes of a copy's source.
pub(super) struct SourceBody {
    pub(super) length: u64,
    pub(super) body: ByteStream,
}

impl SourceObject {
    /// Looks the source up, and checks its preconditions.
    pub(super) async fn find(
        state: &S3State,
        caller: &Grant,
        headers: &HeaderMap,
    ) -> Result<Self, ErrorReply> {
        let path = source_path(state, headers)?;
        let range = range(headers)?;
        // A client that moves a file deletes the source next, so a cached version will not do.
        let stat = StatRequest { now: true, ..StatRequest::with_attributes(path.clone()) };
        let found = state.filesystem.stat(caller, stat).await;
        let status = found.map_err(|error| state.object_error(&path, &error))?.status;
        if !matches!(condition::evaluate(&conditions(headers), &status), ConditionResult::Proceed) {
            return Err(ErrorReply::precondition_failed());
        }
        if range.is_some_and(|range| range.end > status.length) {
            let message = format!(
                "The range extends beyond the source object, which has {} bytes",
                status.length
            );
            return Err(ErrorReply::bad_request("InvalidRange", message));
        }
        Ok(Self { path, status, range })
    }

    pub(super) async fn read(
        self,
        state: &S3State,
        caller: &Grant,
    ) -> Result<SourceBody, ErrorReply> {
        let span = self.range.map_or(RangeSpec::All, RangeSpec::Range);
        let options = ReadOptions { span, pinned: Some(self.status), ..ReadOptions::default() };
        let stream = state.filesystem.read(caller, &self.path, options).await;
        let stream = stream.map_err(|error| state.object_error(&self.path, &error))?;
        let length = stream.head.range.map_or(0, ByteRange::length);
        Ok(SourceBody { length, body: stream.into_stream() })
    }

    /// Returns the tags of the copy: those that the request names, or else the source's.
    pub(super) async fn tags(
        &self,
        state: &S3State,
        caller: &Grant,
        headers: &HeaderMap,
    ) -> Result<Option<String>, ErrorReply> {
        if headers.get(TAGGING_DIRECTIVE).is_some_and(|value| value == "REPLACE") {
            return Ok(headers.get(TAGGING).and_then(|it| it.to_str().ok()).map(str::to_owned));
        }
        if !self.status.attributes.as_ref().is_some_and(|it| it.has(Attribute::Tags)) {
            return Ok(None);
        }
        let lookups = Lookups { tags: true, ..Lookups::default() };
        let found = state.filesystem.look_up_attributes(caller, self.path.clone(), None, lookups);
        Ok(found.await.map_err(|error| state.object_error(&self.path, &error))?.tags)
    }

    /// Converts the headers of a CopyObject into those of an equivalent PutObject.
    pub(super) fn put_headers(&self, copy_headers: &HeaderMap, tags: Option<String>) -> HeaderMap {
        let mut headers = without_source(copy_headers);
        let replaces_metadata =
            headers.remove("x-amz-metadata-directive").is_some_and(|value| value == "REPLACE");
        headers.remove(TAGGING_DIRECTIVE);
        match tags.and_then(|tags| HeaderValue::from_bytes(tags.as_bytes()).ok()) {
            Some(tags) => headers.insert(TAGGING, tags),
            None => headers.remove(TAGGING),
        };
        if replaces_metadata {
            return headers;
        }
        for name in copy_headers.keys().filter(|name| name.as_str().starts_with(META)) {
            headers.remove(name);
        }
        let mut attributes = self.status.attributes.as_deref().cloned().unwrap_or_default();
        let user = std::mem::take(&mut attributes.user).into_iter();
        let named = attributes.headers_mut().map(|(name, value)| (name.to_owned(), value.take()));
        for (name, value) in user.map(|(name, it)| (format!("{META}{name}"), Some(it))).chain(named)
        {
            let Ok(name) = HeaderName::try_from(name) else { continue };
            match value.and_then(|value| HeaderValue::from_bytes(value.as_bytes()).ok()) {
                Some(value) => headers.insert(name, value),
                None => headers.remove(name),
            };
        }
        headers
    }
}

impl SourceBody {
    /// Returns the body and adds its checksum to `headers`, because a bucket with Object Lock
    /// rejects uploads without one. Skips the checksum if the body is too large or memory is low.
    /// The caller must hold the returned lease until the body is sent.
    pub(super) async fn with_checksum(
        mut self,
        memory: &MemoryBudget,
        headers: &mut HeaderMap,
    ) -> Result<(ByteStream, Option<MemoryLease>), ErrorReply> {
        let should_buffer = self.length <= BUFFERED_MAX
            && memory.used().saturating_add(self.length) <= memory.total() / BUDGET_DIVISOR;
        let Some(lease) = should_buffer.then(|| memory.try_acquire(self.length)).flatten() else {
            return Ok((self.body, None));
        };
        let mut bytes = Vec::with_capacity(usize::try_from(self.length).unwrap_or_default());
        // Copy and release each chunk: it holds a memory lease that the next chunk may be waiting
        // for.
        while let Some(chunk) = self.body.try_next().await? {
            bytes.extend_from_slice(&chunk);
        }
        set_content_md5(&bytes, headers);
        Ok((stream::iter([Ok(Bytes::from(bytes))]).boxed(), Some(lease)))
    }
}

/// Handles CopyObject.
pub(super) async fn object(
    state: &S3State,
    caller: &Grant,
    to: Path,
    headers: &HeaderMap,
) -> Result<Reply, ErrorReply> {
    let from = source_path(state, headers)?;
    let only_if = direct::condition(headers)?;
    let replaces = headers.get("x-amz-metadata-directive").is_some_and(|value| value == "REPLACE");
    let attributes = replaces.then(|| attributes_of(headers));
    let mut request = CopyRequest { attributes, only_if, ..CopyRequest::new(from.clone(), to) };
    if from.mount != request.to.mount {
        let source = SourceObject::find(state, caller, headers).await?;
        let own = || *source.status.attributes.clone().unwrap_or_default();
        let class = headers.get("x-amz-storage-class").and_then(|it| it.to_str().ok());
        request.attributes = Some(Attributes {
            storage_class: class.map(str::to_owned),
            tags: source.tags(state, caller, headers).await?,
            // As in S3, the request and the bucket decide how the copy is protected.
            passed_on: Vec::new(),
            ..request.attributes.unwrap_or_else(own)
        });
        request.source = Some(source.status);
    } else if !conditions(headers).is_empty() {
        request.source = Some(SourceObject::find(state, caller, headers).await?.status);
    }
    let copied = state.filesystem.copy(caller, request).await;
    let status = copied.map_err(|error| write_error(state, &from, &error))?.copy;
    let mut document = XmlWriter::new("CopyObjectResult");
    document.text("ETag", &status.version.to_etag());
    document.text("LastModified", &format_timestamp(modified(&status)));
    Ok(xml_reply(document.finish("CopyObjectResult")))
}

/// Returns whether a copy has headers that only the target store can honour.
pub(super) fn needs_store_features(headers: &HeaderMap) -> bool {
    headers
        .keys()
        .any(|name| STORE_ONLY_PREFIXES.iter().any(|start| name.as_str().starts_with(start)))
}

/// Converts the reply to an upload into a copy reply with the root element `result`.
pub(super) fn to_copy_reply(state: &S3State, result: &'static str, reply: Reply) -> Reply {
    let etag = reply.headers().get(header::ETAG).and_then(|etag| etag.to_str().ok());
    let Some(etag) = etag.filter(|_| reply.status().is_success()) else { return reply };
    let mut response = copy_reply(state, result, etag);
    let amz_headers =
        reply.headers().iter().filter(|(name, _)| name.as_str().starts_with("x-amz-"));
    response.headers_mut().extend(amz_headers.map(|(name, value)| (name.clone(), value.clone())));
    response
}

pub(super) fn copy_part_reply(state: &S3State, etag: &str) -> Reply {
    copy_reply(state, "CopyPartResult", etag)
}

fn copy_reply(state: &S3State, result: &'static str, etag: &str) -> Reply {
    let mut document = XmlWriter::new(result);
    document.text("ETag", etag);
    document
        .text("LastModified", &format_timestamp(state.filesystem.clock().now().to_system_time()));
    xml_reply(document.finish(result))
}

/// Returns the headers without those that describe the copy source.
pub(super) fn without_source(headers: &HeaderMap) -> HeaderMap {
    let filtered = headers.iter().filter(|(name, _)| !name.as_str().starts_with(SOURCE));
    filtered.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Converts the `x-amz-copy-source-if-*` headers into standard precondition headers.
fn conditions(headers: &HeaderMap) -> HeaderMap {
    let named = headers.iter().filter_map(|(name, value)| {
        let name = name.as_str().strip_prefix(SOURCE)?.strip_prefix('-')?;
        Some((HeaderName::try_from(name).ok().filter(|_| name.starts_with("if-"))?, value.clone()))
    });
    named.collect()
}

pub(super) fn source_path(state: &S3State, headers: &HeaderMap) -> Result<Path, ErrorReply> {
    let CopySource::Bucket { bucket, key, version_id } = copy_source(headers)? else {
        return Err(ErrorReply::not_implemented(
            "Access points are not supported as a copy source",
        ));
    };
    let path = crate::source::source_path(state, &bucket, &key)?;
    state.mount_of(path.mount.as_str())?;
    let version = version_id.as_deref().filter(|id| !id.is_empty());
    versioned_path(state, path, version)
}

pub(super) fn range(headers: &HeaderMap) -> Result<Option<ByteRange>, ErrorReply> {
    let Some(value) = headers.get(RANGE) else { return Ok(None) };
    let value = value.to_str().unwrap_or_default();
    let range = value.strip_prefix("bytes=").and_then(|range| range.split_once('-'));
    let range = range.and_then(|(first, last)| {
        Some(ByteRange::new(first.parse().ok()?, last.parse::<u64>().ok()?.checked_add(1)?))
    });
    let message = "The copy source range must have the form bytes=first-last";
    range
        .filter(|it| !it.is_empty())
        .map(Some)
        .ok_or_else(|| ErrorReply::argument(RANGE, value, message))
}
