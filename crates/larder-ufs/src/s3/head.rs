// SPDX-License-Identifier: Apache-2.0
//! Parses S3 response headers into file metadata.

use http::{
    HeaderMap, HeaderName, HeaderValue,
    header::{
        CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE, CONTENT_LENGTH,
        CONTENT_TYPE, ETAG, EXPIRES,
    },
};
use larder_core::{Attributes, Error, FileStatus, MissingAttributes, Result};

use crate::http::headers::{etag_version, modified, number, text};

/// The prefix of user metadata.
pub(super) const META: &str = "x-amz-meta-";
/// The prefix of checksum headers.
const CHECKSUM: &str = "x-amz-checksum-";
/// The header that says whether a checksum is of the content or of the parts' checksums.
const CHECKSUM_TYPE: &str = "x-amz-checksum-type";

/// Prefixes of the headers that are passed through to clients unchanged.
const PASSED_THROUGH: [&str; 7] = [
    CHECKSUM,
    "x-amz-server-side-encryption",
    "x-amz-tagging-count",
    "x-amz-object-lock-",
    "x-amz-expiration",
    "x-amz-restore",
    "x-amz-replication-status",
];

/// The header that requests checksums in the response.
pub(super) const CHECKSUM_MODE: HeaderName = HeaderName::from_static("x-amz-checksum-mode");

/// Adds the header that requests checksums. Stores only return them for entire objects.
pub(super) fn request_checksums(headers: &mut HeaderMap) {
    headers.insert(CHECKSUM_MODE, HeaderValue::from_static("ENABLED"));
}

/// Removes the checksums from the metadata of a partial response, since they do not describe the
/// entire object.
pub(super) fn without_checksums(mut status: FileStatus) -> FileStatus {
    if let Some(attributes) = &mut status.attributes {
        attributes.passed_on.retain(|(name, _)| !name.starts_with(CHECKSUM));
        attributes.missing = MissingAttributes::Checksums;
    }
    status
}

/// Parses the metadata, including attributes, of an object of `length` bytes.
pub(super) fn status(headers: &HeaderMap, length: u64, what: &str) -> Result<FileStatus> {
    // `SeaweedFS` responds like this for a directory. Even an empty object has an ETag.
    if length == 0 && headers.get(ETAG).is_some_and(|etag| etag == "\"\"") {
        return Err(Error::not_found(format!("{what} is a directory, not an object")));
    }
    let version = etag_version(headers).ok_or_else(|| {
        Error::unsupported(format!(
            "the store returned no ETag for {what}, so changes to it cannot be detected"
        ))
    })?;
    let modified = modified(headers).unwrap_or_default();
    let mut attributes = Box::new(attributes(headers));
    if version.as_str().contains('-') && !headers.contains_key(CHECKSUM_TYPE) {
        attributes.passed_on.retain(|(name, value)| !may_be_of_parts(name, value));
    }
    Ok(FileStatus { length, version, modified, attributes: Some(attributes), execute_bits: 0 })
}

/// Returns whether a header of a multipart object may hold a checksum of its parts' checksums
/// without the suffix `-N` that says so, as at Garage. Clients would compare it with the content.
fn may_be_of_parts(name: &str, value: &str) -> bool {
    name.strip_prefix(CHECKSUM).is_some_and(|algorithm| algorithm != "crc64nvme")
        && !value.contains('-')
}

/// Returns the length of a full-object response, or a permanent error if it is missing.
pub(super) fn content_length(headers: &HeaderMap, what: &str) -> Result<u64> {
    length(headers).ok_or_else(|| {
        Error::unsupported(format!("the store returned no length for {what}, so it cannot be read"))
    })
}

/// Returns the body length, if reported. Google Cloud Storage uses a separate header for chunked
/// responses.
pub(super) fn length(headers: &HeaderMap) -> Option<u64> {
    number(headers, &CONTENT_LENGTH).or_else(|| {
        let is_stored = stored_encoding(headers)? == encoding(headers);
        let stored = HeaderName::from_static("x-goog-stored-content-length");
        if is_stored { number(headers, &stored) } else { None }
    })
}

/// Returns whether the store decompressed an object that is stored with gzip.
pub(super) fn is_decompressed(headers: &HeaderMap) -> bool {
    stored_encoding(headers).is_some_and(|stored| stored == "gzip" && stored != encoding(headers))
}

fn stored_encoding(headers: &HeaderMap) -> Option<String> {
    text(headers, &HeaderName::from_static("x-goog-stored-content-encoding"))
}

fn encoding(headers: &HeaderMap) -> String {
    text(headers, &CONTENT_ENCODING).unwrap_or_else(|| "identity".to_owned())
}

/// Removes `aws-chunked` from a `Content-Encoding` value. It describes the upload rather than the
/// object, but some stores persist it.
fn strip_aws_chunked(kinds: &str) -> Option<String> {
    let kinds = kinds.split(',').map(str::trim).filter(|kind| *kind != "aws-chunked");
    Some(kinds.collect::<Vec<_>>().join(",")).filter(|kinds| !kinds.is_empty())
}

fn attributes(headers: &HeaderMap) -> Attributes {
    let named = |name: &'static str| text(headers, &HeaderName::from_static(name));
    let user = headers.iter().filter_map(|(name, value)| {
        let name = name.as_str().strip_prefix(META)?;
        Some((name.to_owned(), String::from_utf8_lossy(value.as_bytes()).into_owned()))
    });
    let is_passed_on =
        |name: &str| PASSED_THROUGH.iter().any(|beginning| name.starts_with(beginning));
    let passed_on = headers.iter().filter(|(name, _)| is_passed_on(name.as_str()));
    let passed_on = passed_on.map(|(name, value)| {
        (name.as_str().to_owned(), String::from_utf8_lossy(value.as_bytes()).into_owned())
    });
    Attributes {
        content_type: text(headers, &CONTENT_TYPE),
        content_encoding: text(headers, &CONTENT_ENCODING)
            .and_then(|kinds| strip_aws_chunked(&kinds)),
        content_language: text(headers, &CONTENT_LANGUAGE),
        content_disposition: text(headers, &CONTENT_DISPOSITION),
        cache_control: text(headers, &CACHE_CONTROL),
        expires: text(headers, &EXPIRES),
        storage_class: named("x-amz-storage-class"),
        version_id: named("x-amz-version-id"),
        website_redirect: named("x-amz-website-redirect-location"),
        user: user.collect(),
        passed_on: passed_on.collect(),
        missing: MissingAttributes::Nothing,
        tags: None,
    }
}

#[cfg(test)]
mod tests {
    use http::header::LAST_MODIFIED;
    use larder_core::{ErrorKind, UnixMillis};

    use super::*;

    #[test]
    fn stored_length_is_ignored_if_decompressed() {
        let headers = |pairs: &[(&'static str, &str)]| -> HeaderMap {
            let parsed = pairs.iter().map(|(name, value)| {
                (HeaderName::from_static(name), value.parse().expect("a value"))
            });
            parsed.collect()
        };
        let stored =
            [("x-goog-stored-content-encoding", "gzip"), ("x-goog-stored-content-length", "7")];
        let unpacked = headers(&stored);
        assert_eq!((length(&unpacked), is_decompressed(&unpacked)), (None, true));
        let packed = headers(&[stored[0], stored[1], ("content-encoding", "gzip")]);
        assert_eq!((length(&packed), is_decompressed(&packed)), (Some(7), false));
        let plain = headers(&[("content-length", "5")]);
        assert_eq!((length(&plain), is_decompressed(&plain)), (Some(5), false));
    }

    #[test]
    fn checksum_of_a_multipart_object_is_kept_only_if_its_type_is_known() {
        let is_kept = |pairs: &[(&'static str, &'static str)]| {
            let parsed = pairs.iter().map(|(name, value)| {
                (HeaderName::from_static(name), HeaderValue::from_static(value))
            });
            let status = status(&parsed.collect(), 5, "k").expect("a status");
            !status.attributes.expect("attributes").passed_on.is_empty()
        };
        let in_parts = ("etag", "abc-2");
        let crc32 = ("x-amz-checksum-crc32", "0n1OSA==");
        assert!(!is_kept(&[in_parts, crc32]));
        assert!(is_kept(&[("etag", "abc"), crc32]));
        assert!(is_kept(&[in_parts, crc32, (CHECKSUM_TYPE, "FULL_OBJECT")]));
        assert!(is_kept(&[in_parts, ("x-amz-checksum-crc32", "0n1OSA==-2")]));
        assert!(is_kept(&[in_parts, ("x-amz-checksum-crc64nvme", "AAAAAAAAAAA=")]));
    }

    #[test]
    fn headers_are_parsed_into_metadata() {
        let mut headers = HeaderMap::new();
        headers.insert(ETAG, "\"abc\"".parse().expect("a value"));
        headers.insert(LAST_MODIFIED, "Thu, 01 Jan 1970 00:00:07 GMT".parse().expect("a value"));
        headers.insert(CONTENT_TYPE, "text/plain".parse().expect("a value"));
        headers.insert(CONTENT_ENCODING, "aws-chunked, gzip".parse().expect("a value"));
        headers.insert("x-amz-meta-colour", "blue".parse().expect("a value"));
        let status = status(&headers, 5, "k").expect("a status");
        assert_eq!((status.version.as_str(), status.modified), ("abc", UnixMillis(7000)));
        let attributes = status.attributes.expect("attributes");
        assert_eq!(attributes.content_type.as_deref(), Some("text/plain"));
        assert_eq!(attributes.content_encoding.as_deref(), Some("gzip"));
        assert_eq!(strip_aws_chunked("aws-chunked"), None);
        assert_eq!(attributes.user, [("colour".to_owned(), "blue".to_owned())]);
        for etag in [None, Some(""), Some("\"\"")] {
            let headers = etag.map(|etag| (ETAG, etag.parse().expect("a value")));
            let error = super::status(&headers.into_iter().collect(), 5, "k").expect_err("no tag");
            assert_eq!(error.kind(), ErrorKind::Unsupported, "{etag:?}");
        }
    }
}
