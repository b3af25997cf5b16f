// SPDX-License-Identifier: Apache-2.0
//! Server-side copies.
//!
//! S3 copies up to 5 GiB in one request and rejects larger objects; other stores have their own
//! limits. Larger objects use a multipart copy, which preserves metadata and tags as a single
//! request would.

use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use larder_core::{
    Attributes, Error, ErrorKind, FileStatus, Key, Result, UnixMillis, Version, attribute::field,
};
use larder_xml::Element;

use crate::{
    WritePrecondition,
    capabilities::MissingCapability,
    http::headers::value,
    http::{SLOW_RESPONSE_TIMEOUT, headers},
    multipart::PartLayout,
};

use super::{
    client::S3Call,
    conditional::{Resend, rejects_header},
    endpoint::encode_path,
    list::date,
    parts::PartSource,
    preconditions::PreconditionKind,
    store::S3Store,
    write::{CLASS, UploadTarget, attributes_after_write, with_content_type},
};

/// Part size for multipart copies, increased if the copy would have too many parts. Objects up to
/// this size are always copied with a single request.
pub const COPY_PART_SIZE: u64 = 64 << 20;
const SOURCE: &str = "x-amz-copy-source";
const SOURCE_IF_MATCH: HeaderName = HeaderName::from_static("x-amz-copy-source-if-match");

/// The source of a copy: an object in this bucket or in another bucket of the same store.
#[derive(Clone, Copy)]
pub(crate) struct CopySource<'a> {
    pub(crate) store: &'a S3Store,
    pub(crate) key: &'a Key,
    /// The source's metadata as last fetched, including attributes.
    pub(crate) status: &'a FileStatus,
    /// Whether the copy must fail if the source is no longer this version.
    pub(crate) is_exact: bool,
    /// Whether to copy in parts, because the store enforces the precondition only on a completion.
    pub(crate) is_in_parts: bool,
}

impl CopySource<'_> {
    pub(super) fn headers(&self) -> Result<HeaderMap> {
        let endpoint = &self.store.client.endpoint;
        let name = encode_path(&endpoint.name_to_find(self.key)?);
        let mut headers = HeaderMap::new();
        headers.insert(SOURCE, value(&format!("/{}/{name}", endpoint.bucket))?);
        // Send no `If-Match` for a directory marker, which may have two different ETags; see
        // [`super::marker`].
        let is_marker = self.status.length == 0 && self.key.name().ends_with('/');
        if self.is_exact && !is_marker {
            headers.insert(SOURCE_IF_MATCH, value(&self.status.version.to_etag())?);
        }
        Ok(headers)
    }

    /// Returns whether a copy has failed its precondition although the source is unchanged. For
    /// multipart objects with large parts, SeaweedFS compares the precondition with the wrong ETag.
    pub(super) async fn is_spurious_failure<T>(&self, copied: &Result<T>) -> Result<bool> {
        let kind = copied.as_ref().err().map(Error::kind);
        let is_suspect = self.is_exact
            && !self.store.enforces_copy_source()
            && matches!(kind, Some(ErrorKind::Stale | ErrorKind::AlreadyExists))
            && self.status.version.to_etag().contains('-');
        Ok(is_suspect && Box::pin(self.is_current()).await?)
    }

    /// Fails if the source has been replaced, unless the store would have refused to copy it.
    pub(super) async fn check_unchanged(&self) -> Result<()> {
        match (self.is_exact && self.store.enforces_copy_source()) || self.is_current().await? {
            true => Ok(()),
            false => Err(Error::stale("the source was overwritten during the copy")),
        }
    }

    async fn is_current(&self) -> Result<bool> {
        let name = self.store.client.endpoint.name_to_find(self.key)?;
        self.store.has_version(&name, &self.status.version).await
    }
}

impl S3Store {
    /// Returns whether the store is known to enforce `x-amz-copy-source-if-match`.
    pub(crate) fn enforces_copy_source(&self) -> bool {
        self.is_amazon()
    }

    /// Copies an object within the bucket. A HEAD request first gets the source's storage class,
    /// because the copy would otherwise get the default class. If the copy has the same ETag as the
    /// source, its metadata is derived from that HEAD response, which saves a second HEAD.
    pub(super) async fn copy_object(
        &self,
        from: &Key,
        to: &Key,
        attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        if from == to && attributes.is_none() {
            return self.head(from).await;
        }
        let status = &self.fetch_status(from).await?;
        let mut attributes = attributes.cloned();
        if let Some((new, own)) = attributes.as_mut().zip(status.attributes.as_deref()) {
            new.inherit_encryption(own);
        }
        let from =
            CopySource { store: self, key: from, status, is_exact: false, is_in_parts: false };
        self.copy_from_source(from, to, attributes.as_ref(), precondition).await
    }

    /// Copies an object whose metadata the caller already has. This is called directly, bypassing
    /// the layers.
    pub(crate) async fn copy_known(
        &self,
        from: CopySource<'_>,
        to: &Key,
        attributes: &Attributes,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        // The copy always keeps the source's storage class.
        let new = Attributes { storage_class: None, version_id: None, ..attributes.clone() };
        let is_moved = from.key != to || !std::ptr::eq(from.store, self);
        let own = from.status.attributes.as_deref().cloned().map(Attributes::writable);
        let is_same = own == Some(with_content_type(attributes, to).writable());
        let attributes = (!is_same || !is_moved).then_some(&new);
        let copy = Box::pin(self.copy_from_source(from, to, attributes, precondition));
        self.meter.count("copy", copy).await.map(|status| self.with_execute_bits(status))
    }

    async fn copy_from_source(
        &self,
        from: CopySource<'_>,
        to: &Key,
        attributes: Option<&Attributes>,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        let source = from.status;
        let copy =
            attributes_of_copy(attributes.map(|new| with_content_type(new, to)).as_ref(), source);
        let name = self.client.endpoint.name_to_write(to)?;
        let what = self.client.endpoint.uri(to);
        let target = UploadTarget { name: &name, what: &what, query: &[], precondition };
        if self.must_rewrite(&from, &what) {
            return Box::pin(self.rewrite_with(to, source, &copy, precondition)).await;
        }
        if from.is_in_parts {
            let etag = self.copy_parts(from, &target, &copy).await?;
            return self.status_after_write(to, source.length, headers::version(&etag)).await;
        }
        // A copy that takes the source's metadata does not take its redirect, nor in MinIO its
        // `Expires`.
        let are_new =
            attributes.is_some() || copy.website_redirect.is_some() || copy.expires.is_some();
        // radosgw 16 drops the tags of a copy that has new metadata.
        let has_tags = |it: &Attributes| it.field(field::S3_TAG_COUNT).is_some_and(|it| it != "0");
        let is_tagged = has_tags(&copy) || source.attributes.as_deref().is_some_and(has_tags);
        let tagging = match are_new && is_tagged {
            true => readable(from.store.tagging(from.key).await)?,
            false => None,
        };
        let whole = |from| self.copy_single(from, &target, &copy, are_new);
        let mut copied = whole(from).await;
        if from.is_spurious_failure(&copied).await? {
            copied = whole(CopySource { is_exact: false, ..from }).await;
            if copied.is_ok() {
                from.check_unchanged().await?;
            }
        }
        if let (Ok(_), Some((_, document))) = (&copied, tagging) {
            Box::pin(self.restore_tags(to, &document)).await?;
        }
        let version = match copied {
            Ok(Some((version, modified))) if version == source.version => {
                let attributes = Some(attributes_after_write(copy.clone()));
                let status = FileStatus { modified, attributes, ..source.clone() };
                self.record_written(to, &status, &copy);
                return Ok(status);
            }
            Err(error) if error.kind() == ErrorKind::Invalid && source.length > COPY_PART_SIZE => {
                match self.copy_parts(from, &target, &copy).await {
                    // Return the original error, because this `NotFound` may be spurious: some
                    // radosgw versions cannot find a source whose key needs percent-encoding.
                    Err(other) if other.kind() == ErrorKind::NotFound => return Err(error),
                    copied => headers::version(&copied?),
                }
            }
            copied => copied?.map(|(version, _)| version),
        };
        if from.is_exact && self.enforces_copy_source() {
            let version = version.ok_or_else(|| Error::unavailable("the copy has no ETag"))?;
            return self.status_after_write(to, source.length, Some(version)).await;
        }
        self.fetch_status(to).await
    }

    /// Copies with a single request. Returns the copy's version and modification time, if the store
    /// reports them.
    async fn copy_single(
        &self,
        from: CopySource<'_>,
        target: &UploadTarget<'_>,
        attributes: &Attributes,
        are_new: bool,
    ) -> Result<Option<(Version, UnixMillis)>> {
        let mut headers = match are_new {
            true => self.attribute_headers(attributes).await?,
            false => self.protection_headers(attributes).await?,
        };
        // The store copies the source's current tags.
        headers.remove("x-amz-tagging");
        if are_new {
            headers.insert("x-amz-metadata-directive", HeaderValue::from_static("REPLACE"));
        } else if let Some(class) = &attributes.storage_class {
            headers.insert(CLASS, value(class)?);
        }
        headers.extend(from.headers()?);
        let what = from.store.client.endpoint.uri(from.key);
        let copy = |condition| {
            let mut call = S3Call::new(Method::PUT, Some(target.name));
            call.headers = headers.clone();
            call.headers.extend(condition);
            self.send_copy(call, "CopyObjectResult", &what)
        };
        let kinds = [PreconditionKind::CopyAbsent, PreconditionKind::CopyVersion];
        let copy = self.write_conditionally(kinds, target, Resend::Always, copy).await?;
        let version = copy.text("ETag").and_then(headers::version);
        Ok(version.zip(copy.text("LastModified").and_then(date)))
    }

    /// Copies in parts and returns the ETag.
    ///
    /// Fails unless the source has the version in `from`.
    async fn copy_parts(
        &self,
        from: CopySource<'_>,
        target: &UploadTarget<'_>,
        attributes: &Attributes,
    ) -> Result<String> {
        let mut headers = self.attribute_headers(attributes).await?;
        if let Some(tags) = readable(from.store.tags(from.key).await)? {
            headers.insert("x-amz-tagging", value(&tags)?);
        }
        if Box::pin(from.store.has_annotations(from.key)).await? {
            // After `Unsupported`, the caller would stream the file, and lose them too.
            return Err(Error::internal(format!(
                "a copy in parts would lose the annotations of {}; remove them first",
                from.store.client.endpoint.uri(from.key)
            ))
            .permanent());
        }
        let parts = PartLayout::new(from.status.length, COPY_PART_SIZE);
        let exact = CopySource { is_exact: true, ..from };
        let any = CopySource { is_exact: false, ..from };
        let copy = |from| {
            Box::pin(self.put_parts(target, headers.clone(), PartSource::Object(from), parts))
        };
        match copy(&exact).await {
            // R2 does not implement the precondition for parts.
            Err(error) if rejects_header(&error, &SOURCE_IF_MATCH) => copy(&any).await,
            copied => copied,
        }
    }

    /// Copies one part and returns its ETag.
    pub(super) async fn copy_part(
        &self,
        target: &UploadTarget<'_>,
        source: &HeaderMap,
        range: std::ops::Range<u64>,
    ) -> Result<String> {
        let mut call = S3Call::new(Method::PUT, Some(target.name)).query(target.query);
        call.headers = source.clone();
        let range = format!("bytes={}-{}", range.start, range.end - 1);
        call.headers.insert("x-amz-copy-source-range", value(&range)?);
        let copied = self.send_copy(call, "CopyPartResult", target.what).await?;
        let etag = copied.text("ETag").filter(|etag| !etag.is_empty());
        etag.map(str::to_owned)
            .ok_or_else(|| Error::unavailable("the store returned no ETag for a copied part"))
    }

    pub(super) async fn send_copy(
        &self,
        call: S3Call<'_>,
        expected: &str,
        what: &str,
    ) -> Result<Element> {
        // Mark copies as unsupported only if a plain copy is rejected. A part copy or a conditional
        // copy may be rejected merely for using parts or a precondition.
        let has_condition =
            ["if-match", "if-none-match"].iter().any(|it| call.headers.contains_key(*it));
        let is_plain = call.query.is_empty() && !has_condition;
        let reply = self.client.send(S3Call { wait: Some(SLOW_RESPONSE_TIMEOUT), ..call }).await?;
        if reply.status() != StatusCode::OK {
            let response = self.client.read_error_response(reply).await;
            if is_plain && response.is_about_copies() {
                self.capabilities.mark_missing(MissingCapability::Copies);
            }
            return Err(response.into_error(what, &self.client.endpoint));
        }
        self.parse_deferred_result(reply, expected, what).await
    }
}

/// Treats tags that the credentials may not read as absent, so that the copy proceeds.
fn readable<T>(tags: Result<Option<T>>) -> Result<Option<T>> {
    match tags {
        Err(error) if error.kind() == ErrorKind::Denied => Ok(None),
        tags => tags,
    }
}

/// Returns the attributes for a copy of `source`: `new` if given, otherwise the source's. The
/// storage class defaults to the source's in both cases.
fn attributes_of_copy(new: Option<&Attributes>, source: &FileStatus) -> Attributes {
    let own = source.attributes.as_deref().cloned().unwrap_or_default().unarchived();
    let class = own.storage_class.clone();
    let copy = new.cloned().unwrap_or(Attributes { storage_class: None, ..own }).writable();
    Attributes { storage_class: copy.storage_class.clone().or(class), ..copy }
}
