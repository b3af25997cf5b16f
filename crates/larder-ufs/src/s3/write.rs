// SPDX-License-Identifier: Apache-2.0
//! PutObject and DeleteObject.
//!
//! Bodies are streamed and not hashed for the signature (`UNSIGNED-PAYLOAD`, which AWS and radosgw
//! accept with and without TLS). An object appears atomically when its PUT or multipart upload
//! completes.
//!
//! A PUT response has no attributes, and no timestamp other than `Date`, so callers that need this
//! metadata must fetch it. A multipart upload is followed by a HEAD, because the object's
//! modification time may be the time at which the upload started.

use http::{
    HeaderMap, HeaderName, Method,
    header::{
        CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE, CONTENT_TYPE, ETAG,
        EXPIRES,
    },
};
use larder_core::{Attributes, Error, FileStatus, Key, MissingAttributes, Result, Version};

use crate::{
    NewFile, WritePrecondition,
    http::headers::value,
    http::{UploadSource, headers},
    multipart::{PART_SIZE, PartLayout, needs_multipart},
};

use super::{
    checksums::UploadPayload, client::S3Call, conditional::Resend, head, parts::PartSource,
    preconditions::PreconditionKind, store::S3Store,
};

/// Objects larger than this are streamed instead of buffered, if the store accepts trailing
/// checksums.
const BUFFERED_MAX: u64 = PART_SIZE;

/// The storage class header.
pub(super) const CLASS: HeaderName = HeaderName::from_static("x-amz-storage-class");

/// Returns the number of requests needed to write an object of `length` bytes, without retries.
pub fn requests_to_write(length: u64) -> u64 {
    // A multipart upload adds three requests: create, complete and HEAD.
    if needs_multipart(length) { PartLayout::new(length, PART_SIZE).count() + 3 } else { 1 }
}

/// Returns the attributes to report for an object that was just written with the attributes
/// `given`. The version id and checksums are dropped, because `given` may have been copied from an
/// earlier object.
pub(super) fn attributes_after_write(given: Attributes) -> Box<Attributes> {
    Box::new(Attributes { missing: MissingAttributes::All, ..given.writable() })
}

impl S3Store {
    pub(super) async fn put(&self, key: &Key, file: NewFile<'_>) -> Result<FileStatus> {
        let NewFile { length, body, attributes, precondition } = file;
        let name = self.client.endpoint.name_to_write(key)?;
        let what = self.client.endpoint.uri(key);
        let attributes = &with_content_type(attributes, key);
        let headers = self.attribute_headers(attributes).await?;
        let source = UploadSource::new(body, length);
        let target = UploadTarget { name: &name, what: &what, query: &[], precondition };
        let version = if !needs_multipart(length) {
            let response = self.put_single(&target, headers, &source, length).await?;
            let version = headers::version(&etag(&response));
            if let (Some(version), Some(modified)) = (&version, headers::response_date(&response)) {
                let version = version.clone();
                let given = Some(attributes_after_write(attributes.clone()));
                let status =
                    FileStatus { length, version, modified, attributes: given, execute_bits: 0 };
                self.record_written(key, &status, attributes);
                return Ok(status);
            }
            version
        } else {
            let parts = PartLayout::new(length, PART_SIZE);
            headers::version(
                &self.put_parts(&target, headers, PartSource::Body(&source), parts).await?,
            )
        };
        self.status_after_write(key, length, version).await
    }

    /// Returns the headers that give a new object `attributes`.
    pub(super) async fn attribute_headers(&self, attributes: &Attributes) -> Result<HeaderMap> {
        let mut headers = metadata_headers(attributes)?;
        headers.extend(self.protection_headers(attributes).await?);
        Ok(headers)
    }

    /// Fetches the metadata of an object that was just written as `version`.
    pub(super) async fn status_after_write(
        &self,
        key: &Key,
        length: u64,
        version: Option<Version>,
    ) -> Result<FileStatus> {
        let status = self.fetch_status(key).await?;
        match version {
            // Another writer has already replaced the object. Still report the version that was
            // written here.
            Some(version) if version != status.version => {
                let attributes =
                    status.attributes.map(|reported| attributes_after_write(*reported));
                Ok(FileStatus { length, version, attributes, ..status })
            }
            _ => Ok(status),
        }
    }

    pub(super) async fn remove(&self, key: &Key, condition: HeaderMap) -> Result<()> {
        let Ok(name) = self.client.endpoint.name_to_find(key) else { return Ok(()) };
        let call = S3Call { headers: condition, ..S3Call::new(Method::DELETE, Some(&name)) };
        let reply = self.client.send(call).await?;
        if reply.status().is_success() {
            return Ok(());
        }
        let error = self.client.response_error(reply, &self.client.endpoint.uri(key)).await;
        let bucket_exists = !error.message().starts_with("the bucket");
        match error.kind() {
            larder_core::ErrorKind::NotFound if bucket_exists => Ok(()),
            _ => Err(error),
        }
    }

    /// Uploads an object with a single PUT.
    async fn put_single(
        &self,
        target: &UploadTarget<'_>,
        headers: HeaderMap,
        source: &UploadSource,
        length: u64,
    ) -> Result<HeaderMap> {
        // A conditional write is sent again if the store turns out to lack the precondition.
        let may_be_resent = match target.precondition {
            WritePrecondition::None => false,
            WritePrecondition::IfAbsent => {
                self.known_enforcement(PreconditionKind::for_create(target.name, length)).is_none()
            }
            WritePrecondition::IfVersion(_) => true,
        };
        let should_buffer = length <= BUFFERED_MAX || !self.supports_trailers() || may_be_resent;
        let buffered = if should_buffer { self.try_buffer(source, length).await? } else { None };
        let payload = buffered
            .as_ref()
            .map_or(UploadPayload::Streamed(source, length), UploadPayload::Buffered);
        self.put_payload(target, headers, payload, length).await
    }

    /// Sends the PUT of an object of `length` bytes under the target's precondition.
    pub(super) async fn put_payload(
        &self,
        target: &UploadTarget<'_>,
        headers: HeaderMap,
        payload: UploadPayload<'_>,
        length: u64,
    ) -> Result<HeaderMap> {
        let put = |condition| {
            let mut headers = headers.clone();
            headers.extend(condition);
            self.put_bytes(target, headers, payload)
        };
        let resend = match payload {
            UploadPayload::Streamed(..) => Resend::Never,
            _ => Resend::Always,
        };
        let kinds =
            [PreconditionKind::for_create(target.name, length), PreconditionKind::PutVersion];
        self.write_conditionally(kinds, target, resend, put).await
    }
}

pub(super) fn etag(headers: &HeaderMap) -> String {
    let etag = headers.get(ETAG).and_then(|etag| etag.to_str().ok());
    etag.unwrap_or_default().to_owned()
}

/// The destination of an upload request.
#[derive(Clone, Copy)]
pub(super) struct UploadTarget<'a> {
    pub(super) name: &'a str,
    pub(super) what: &'a str,
    pub(super) query: &'a [(&'a str, &'a str)],
    pub(super) precondition: WritePrecondition<'a>,
}

/// Returns `attributes`, with the content type guessed from the key's extension if it is not set.
pub(super) fn with_content_type(attributes: &Attributes, key: &Key) -> Attributes {
    let by_name = || mime_guess::from_path(key.as_str()).first_raw().map(str::to_owned);
    Attributes {
        content_type: attributes.content_type.clone().or_else(by_name),
        ..attributes.clone()
    }
}

fn metadata_headers(attributes: &Attributes) -> Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    let named = [
        (CONTENT_TYPE, &attributes.content_type),
        (CONTENT_ENCODING, &attributes.content_encoding),
        (CONTENT_LANGUAGE, &attributes.content_language),
        (CONTENT_DISPOSITION, &attributes.content_disposition),
        (CACHE_CONTROL, &attributes.cache_control),
        (EXPIRES, &attributes.expires),
        (CLASS, &attributes.storage_class),
        (HeaderName::from_static("x-amz-tagging"), &attributes.tags),
        (HeaderName::from_static("x-amz-website-redirect-location"), &attributes.website_redirect),
    ];
    for (name, text) in named {
        if let Some(text) = text {
            headers.insert(name, value(text)?);
        }
    }
    for (name, text) in &attributes.user {
        let name = HeaderName::from_bytes(format!("{}{name}", head::META).as_bytes());
        let name = name.map_err(|error| {
            Error::invalid("a user metadata name is not a valid HTTP header name")
                .with_source(error)
        })?;
        // Join repeated names with commas, as S3 does.
        let joined = match headers.get(&name).and_then(|earlier| earlier.to_str().ok()) {
            Some(earlier) => format!("{earlier},{text}"),
            None => text.clone(),
        };
        headers.insert(name, value(&joined)?);
    }
    Ok(headers)
}
