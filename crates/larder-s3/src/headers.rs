// SPDX-License-Identifier: Apache-2.0
//! Converts object metadata to response headers, keeping the store's values verbatim.

use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, header};
use larder_client::message::CacheOutcome;
use larder_core::{Attributes, FileStatus};

use crate::{condition, error::ErrorReply, query::Query};

/// The content type that S3 reports for an object written without one.
const DEFAULT_TYPE: &str = "binary/octet-stream";

const STORAGE_CLASS: HeaderName = HeaderName::from_static("x-amz-storage-class");
const VERSION_ID: HeaderName = HeaderName::from_static("x-amz-version-id");
const REDIRECT: HeaderName = HeaderName::from_static("x-amz-website-redirect-location");
const MISSING_META: HeaderName = HeaderName::from_static("x-amz-missing-meta");
const CACHE: HeaderName = HeaderName::from_static("x-larder-cache");

/// Query parameters with which a signed request overrides response headers.
const OVERRIDES: [(&str, HeaderName); 6] = [
    ("response-cache-control", header::CACHE_CONTROL),
    ("response-content-disposition", header::CONTENT_DISPOSITION),
    ("response-content-encoding", header::CONTENT_ENCODING),
    ("response-content-language", header::CONTENT_LANGUAGE),
    ("response-content-type", header::CONTENT_TYPE),
    ("response-expires", header::EXPIRES),
];

/// A destination for response headers.
pub(crate) trait HeaderSink {
    /// Adds a header. Returns `false` and skips it if the name or value is invalid; the store could
    /// not have sent such a header either.
    fn put(&mut self, name: impl AsRef<str>, value: &str) -> bool;
}

impl HeaderSink for HeaderMap {
    fn put(&mut self, name: impl AsRef<str>, value: &str) -> bool {
        match (HeaderName::try_from(name.as_ref()), HeaderValue::from_bytes(value.as_bytes())) {
            (Ok(name), Ok(value)) => {
                self.append(name, value);
                true
            }
            _ => false,
        }
    }
}

/// Writes the metadata headers of an object.
pub(crate) fn write_metadata(
    status: &FileStatus,
    age: Duration,
    outcome: CacheOutcome,
    checksums: ChecksumMode,
    sink: &mut impl HeaderSink,
) {
    sink.put(header::ETAG, &status.version.to_etag());
    let modified = httpdate::fmt_http_date(condition::modified(status));
    sink.put(header::LAST_MODIFIED, &modified);
    sink.put(header::ACCEPT_RANGES, "bytes");
    let attributes = status.attributes.as_deref();
    let content_type = attributes.and_then(|attributes| attributes.content_type.as_deref());
    if !content_type.is_some_and(|content_type| sink.put(header::CONTENT_TYPE, content_type)) {
        sink.put(header::CONTENT_TYPE, DEFAULT_TYPE);
    }
    sink.put(header::AGE, &age.as_secs().to_string());
    sink.put(CACHE, outcome.as_str());
    if let Some(attributes) = attributes {
        write_attributes(attributes, checksums, sink);
    }
}

/// Whether a reply includes the object's checksums. They are included only if the client requests
/// them and reads the entire object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChecksumMode {
    Enabled,
    Disabled,
}

impl ChecksumMode {
    /// Parses the value of the `x-amz-checksum-mode` request header.
    pub(crate) fn from_header(mode: Option<&str>) -> Self {
        let is_enabled = mode.is_some_and(|mode| mode.eq_ignore_ascii_case("enabled"));
        if is_enabled { Self::Enabled } else { Self::Disabled }
    }
}

fn write_attributes(attributes: &Attributes, checksums: ChecksumMode, sink: &mut impl HeaderSink) {
    let named = [
        (header::CONTENT_ENCODING, &attributes.content_encoding),
        (header::CONTENT_LANGUAGE, &attributes.content_language),
        (header::CONTENT_DISPOSITION, &attributes.content_disposition),
        (header::CACHE_CONTROL, &attributes.cache_control),
        (header::EXPIRES, &attributes.expires),
        (STORAGE_CLASS, &attributes.storage_class),
        (VERSION_ID, &attributes.version_id),
        (REDIRECT, &attributes.website_redirect),
    ];
    for (name, value) in named {
        if let Some(value) = value {
            sink.put(name, value);
        }
    }
    // The others belong to other kinds of store, or need a permission of their own.
    let is_header = |name: &str| name.starts_with("x-amz-") && !name.starts_with("x-amz-grant-");
    for (name, value) in attributes.passed_on.iter().filter(|(name, _)| is_header(name)) {
        if checksums == ChecksumMode::Enabled || !name.starts_with("x-amz-checksum-") {
            sink.put(name, value);
        }
    }
    // Like S3, report how many metadata values are not valid headers instead of dropping them
    // silently.
    let mut missing = 0_u32;
    for (name, value) in &attributes.user {
        missing += u32::from(!sink.put(format!("x-amz-meta-{name}"), value));
    }
    if missing > 0 {
        sink.put(MISSING_META, &missing.to_string());
    }
}

/// Applies the `response-*` parameters of a request.
///
/// Fails if an anonymous request uses them, or a value is not valid in a header.
pub(crate) fn apply_overrides(
    query: &Query,
    signed: Signed,
    headers: &mut HeaderMap,
) -> Result<(), ErrorReply> {
    for (parameter, name) in OVERRIDES {
        let Some(value) = query.get(parameter) else { continue };
        if signed == Signed::No {
            return Err(ErrorReply::bad_request(
                "InvalidRequest",
                "Request specific response headers cannot be used for anonymous GET requests.",
            ));
        }
        let valid = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| {
            let message = format!("{parameter} is not a valid HTTP header value");
            ErrorReply::argument(parameter, value, message)
        })?;
        headers.insert(name, valid);
    }
    Ok(())
}

/// Whether a request carried a valid signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signed {
    Yes,
    No,
}
