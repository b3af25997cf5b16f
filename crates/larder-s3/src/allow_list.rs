// SPDX-License-Identifier: Apache-2.0
//! The allow-lists of headers and parameters that pass between a client and an S3 store.
//!
//! The store executes requests with the mount's credentials, so Larder forwards only the headers
//! and parameters that S3 defines for the authorized operation. Those that S3 would ignore are
//! dropped. Any other header or parameter causes a write to be rejected, because dropping it could
//! change the meaning of the write. On a forwarded read it is dropped, as it is on a cached read.
//!
//! Source: Amazon S3 API Reference, the request and response syntax of each operation.

use std::collections::HashSet;

use http::{HeaderMap, HeaderName, HeaderValue, header::CONTENT_ENCODING};

use crate::{error::ErrorReply, operation::Operation, query::Query};

const AMZ: &str = "x-amz-";
const META: &str = "x-amz-meta-";
/// The algorithms that may follow `x-amz-checksum-`.
const CHECKSUMS: &str = "crc32 crc32c crc64nvme md5 sha1 sha256 sha512 xxhash3 xxhash64 xxhash128";
/// Headers (without `x-amz-`) that belong to the signature, the body framing or an SDK.
const HOP_BY_HOP: &str = "algorithm api-version cf-id content-sha256 credential date \
    decoded-content-length expires id-2 region-set request-id sdk-invocation-id sdk-request \
    security-token signature signedheaders te trailer user-agent";
/// Response headers (without `x-amz-`) passed to clients, in addition to checksums and metadata.
const REPLY_HEADERS: &str = "abort-date abort-rule-id archive-status bucket-region \
    checksum-algorithm checksum-type copy-source-version-id delete-marker expiration missing-meta \
    mp-parts-count object-lock-event-hold object-lock-event-hold-duration-days \
    object-lock-event-hold-duration-years object-lock-legal-hold object-lock-mode \
    object-lock-retain-until-date object-size object-version-id replication-status \
    request-charged restore server-side-encryption server-side-encryption-aws-kms-key-id \
    server-side-encryption-bucket-key-enabled server-side-encryption-customer-algorithm \
    server-side-encryption-customer-key-md5 storage-class tagging-count \
    transition-default-minimum-object-size version-id website-redirect-location";
/// Headers (without `x-amz-`) that apply only to requests that create an object.
const NEW_OBJECT_HEADERS: &str = "object-lock-event-hold object-lock-event-hold-duration-days \
    object-lock-event-hold-duration-years object-lock-legal-hold object-lock-mode \
    object-lock-retain-until-date server-side-encryption server-side-encryption-aws-kms-key-id \
    server-side-encryption-bucket-key-enabled server-side-encryption-context tagging \
    website-redirect-location";
/// Standard headers that describe an object's content, in uploads and downloads.
const CONTENT_HEADERS: &str =
    "cache-control content-disposition content-encoding content-language content-type expires";
/// Prefixes of vendor-specific headers that make a write conditional or recursive.
const VENDOR_PREFIXES: [&str; 4] =
    ["x-cos-forbid-overwrite", "x-goog-if-", "x-minio-force-delete", "x-oss-forbid-overwrite"];

/// What to do with a request header or query parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FieldAction {
    Forward,
    /// Drop the field: it has no effect on this operation.
    Drop,
    /// Reject the request: the field is unknown, or unsupported for this operation.
    Reject,
}

/// Validates a request against the allow-lists. Presigned URLs carry `x-amz-*` headers as query
/// parameters (*hoisted* headers). Hoisted headers are moved back into `headers`, because some
/// stores ignore them in the query.
pub(crate) fn prepare(
    operation: Operation,
    query: &Query,
    headers: &mut HeaderMap,
) -> Result<(), ErrorReply> {
    let mut seen = HashSet::new();
    for (name, value) in query.iter() {
        let lowercase = name.to_ascii_lowercase();
        match parameter_action(operation, name) {
            FieldAction::Reject if operation.is_write() => {
                return Err(unsupported(operation, name));
            }
            FieldAction::Forward if !seen.insert(lowercase.clone()) => return Err(repeated(name)),
            FieldAction::Forward if is_hoisted(&lowercase) => {
                restore_header(&lowercase, value, headers)?
            }
            _ => {}
        }
    }
    for name in headers.keys().map(HeaderName::as_str) {
        let is_list = [META, "x-amz-grant-"].iter().any(|it| name.starts_with(it))
            || name.ends_with("object-attributes");
        let is_repeated = || !is_list && headers.get_all(name).iter().nth(1).is_some();
        match header_action(operation, name) {
            FieldAction::Reject if operation.is_write() => {
                return Err(unsupported(operation, name));
            }
            FieldAction::Forward if name.starts_with(AMZ) && is_repeated() => {
                return Err(repeated(name));
            }
            _ => {}
        }
    }
    for trailer in headers.get_all("x-amz-trailer") {
        let name = String::from_utf8_lossy(trailer.as_bytes()).to_ascii_lowercase();
        if !is_checksum(name.trim()) {
            return Err(unsupported(operation, &format!("the trailer {name}")));
        }
    }
    check_upload(operation, query)
}

/// Rejects a multipart request with a blank upload id or an invalid part number. A store would
/// ignore such parameters, and write or delete the object itself.
fn check_upload(operation: Operation, query: &Query) -> Result<(), ErrorReply> {
    let id = query.get("uploadId").filter(|_| has_parameter(operation, "uploadId"));
    if id.is_some_and(|id| id.trim().is_empty()) {
        return Err(ErrorReply::argument("uploadId", "", "The upload id must not be empty"));
    }
    let number = query.get("partNumber").unwrap_or_default();
    let is_part = matches!(operation, Operation::UploadPart | Operation::UploadPartCopy);
    if is_part && !number.parse::<u32>().is_ok_and(|_| !number.starts_with('+')) {
        let message = "Part number must be an integer between 1 and 10000, inclusive";
        return Err(ErrorReply::argument("partNumber", number, message));
    }
    Ok(())
}

fn restore_header(name: &str, value: &str, headers: &mut HeaderMap) -> Result<(), ErrorReply> {
    let invalid =
        || ErrorReply::argument(name, value, format!("{name} is not valid as an HTTP header"));
    let header = HeaderName::try_from(name).map_err(|_| invalid())?;
    let value = HeaderValue::from_bytes(value.trim().as_bytes()).map_err(|_| invalid())?;
    if headers.get_all(&header).iter().any(|sent| *sent != value) {
        return Err(repeated(name));
    }
    headers.insert(header, value);
    Ok(())
}

/// Returns the error for a header, parameter or form field that is not on the allow-list.
pub(crate) fn unsupported(operation: Operation, name: &str) -> ErrorReply {
    let operation = operation.name();
    ErrorReply::not_implemented(format!(
        "Larder does not support {name} with {operation}; remove it from the request"
    ))
}

fn repeated(name: &str) -> ErrorReply {
    ErrorReply::bad_request(
        "InvalidArgument",
        format!("{name} is specified more than once; send it only once"),
    )
}

/// Returns the request headers to forward to the store.
pub(crate) fn request_headers(operation: Operation, headers: &HeaderMap) -> HeaderMap {
    // Drop empty ACL, tag and lock headers. They pass authorization without any permission, so they
    // must not override the mount's default headers.
    let is_blank = |name: &str, value: &HeaderValue| {
        value.is_empty() && name.starts_with(AMZ) && !name.starts_with(META)
    };
    let forwarded = headers.iter().filter(|(name, value)| {
        header_action(operation, name.as_str()) == FieldAction::Forward
            && !is_blank(name.as_str(), value)
    });
    let mut forwarded: HeaderMap =
        forwarded.map(|(name, value)| (name.clone(), value.clone())).collect();
    // `aws-chunked` describes the transfer to Larder, not the stored object.
    if let Some(encodings) = forwarded.remove(CONTENT_ENCODING) {
        let text = encodings.to_str().unwrap_or_default();
        let encodings: Vec<&str> =
            text.split(',').map(str::trim).filter(|kind| *kind != "aws-chunked").collect();
        if let Some(encodings) =
            HeaderValue::from_str(&encodings.join(",")).ok().filter(|it| !it.is_empty())
        {
            forwarded.insert(CONTENT_ENCODING, encodings);
        }
    }
    forwarded
}

/// Returns whether this parameter is forwarded to the store in the query string.
pub(crate) fn stays_in_query(operation: Operation, name: &str) -> bool {
    parameter_action(operation, name) == FieldAction::Forward
        && !is_hoisted(&name.to_ascii_lowercase())
}

/// Returns whether a query parameter is a hoisted `x-amz-*` header that must be moved into the
/// headers. Checksums stay in the query: the JavaScript SDK presigns the checksum of an empty body,
/// which does not match the upload. Stores reject a wrong checksum in a header, but some ignore it
/// in the query.
fn is_hoisted(name: &str) -> bool {
    name.starts_with(AMZ) && !is_checksum(name)
}

/// Returns whether this header of the store's reply is passed to the client. `has_content` is set
/// if the reply carries object data.
pub(crate) fn is_reply_header(name: &str, has_content: bool) -> bool {
    const ALWAYS: &str =
        "content-length content-type etag last-modified retry-after x-rgw-next-append-position";
    let is_content_header = || {
        name.starts_with(META)
            || in_list(CONTENT_HEADERS, name)
            || in_list("accept-ranges content-range", name)
    };
    in_list(ALWAYS, name)
        || is_checksum(name)
        || name.strip_prefix(AMZ).is_some_and(|name| in_list(REPLY_HEADERS, name))
        || (has_content && is_content_header())
}

/// Returns the action for a header. `name` must be lowercase.
pub(crate) fn header_action(operation: Operation, name: &str) -> FieldAction {
    let applies = match name {
        _ if name.starts_with(META) || in_list(CONTENT_HEADERS, name) => creates_object(operation),
        _ if is_checksum(name) => true,
        _ if let Some(name) = name.strip_prefix(AMZ) => return amz_header_action(operation, name),
        _ if VENDOR_PREFIXES.iter().any(|it| name.starts_with(it)) => return FieldAction::Reject,
        "content-md5"
        | "if-match"
        | "if-modified-since"
        | "if-none-match"
        | "if-unmodified-since" => true,
        "if-range" | "range" => operation.returns_content(),
        _ => false,
    };
    if applies { FieldAction::Forward } else { FieldAction::Drop }
}

/// Returns the action for an `x-amz-*` header. `name` excludes the prefix.
fn amz_header_action(operation: Operation, name: &str) -> FieldAction {
    use Operation::*;
    let creates = creates_object(operation);
    let copies = matches!(operation, CopyObject | UploadPartCopy);
    let setting = if let Resource(it) = operation { it.parameter } else { "" };
    let required = |applies| if applies { FieldAction::Forward } else { FieldAction::Reject };
    let customer_key = name.strip_prefix("copy-source-").unwrap_or(name);
    let customer_key = customer_key.strip_prefix("server-side-encryption-customer-");
    let applies = match name {
        "copy-source" => return required(copies),
        "copy-source-range" => return required(operation == UploadPartCopy),
        "if-match-initiated-time" => return required(operation == AbortMultipartUpload),
        "if-match-last-modified-time" | "if-match-size" => {
            return required(operation == DeleteObject);
        }
        "object-if-match" => return required(setting == "annotation"),
        "write-offset-bytes" => return required(operation == PutObject),
        "checksum-algorithm"
        | "checksum-mode"
        | "checksum-type"
        | "expected-bucket-owner"
        | "mfa"
        | "request-payer"
        | "sdk-checksum-algorithm" => true,
        _ if customer_key.is_some_and(|it| in_list("algorithm key key-md5", it)) => {
            copies || !name.starts_with("copy-source-")
        }
        "acl" | "grant-full-control" | "grant-read" | "grant-read-acp" | "grant-write"
        | "grant-write-acp" => {
            creates || matches!(operation, PutObjectAcl | CreateBucket) || setting == "acl"
        }
        _ if in_list(NEW_OBJECT_HEADERS, name) => creates,
        "storage-class" => creates || operation == CreateBucket,
        "metadata-directive" | "object-annotation-directive" | "tagging-directive" => {
            operation == CopyObject
        }
        "copy-source-if-match"
        | "copy-source-if-modified-since"
        | "copy-source-if-none-match"
        | "copy-source-if-unmodified-since"
        | "source-expected-bucket-owner" => copies,
        "bypass-governance-retention" => {
            matches!(operation, DeleteObject | DeleteObjects) || setting == "retention"
        }
        "mp-object-size" => operation == CompleteMultipartUpload,
        "max-parts" | "object-attributes" | "part-number-marker" => {
            operation == GetObjectAttributes
        }
        "optional-object-attributes" => operation == ListObjectVersions,
        "bucket-namespace" | "bucket-object-lock-enabled" | "object-ownership" => {
            operation == CreateBucket
        }
        "bucket-object-lock-token"
        | "confirm-remove-self-bucket-access"
        | "skip-destination-validation"
        | "transition-default-minimum-object-size" => !setting.is_empty(),
        // Reject this header: MinIO would copy the version that it names, bypassing authorization.
        "copy-source-version-id" => return FieldAction::Reject,
        // Drop response headers instead of rejecting them: s3cmd echoes all of an object's response
        // headers when it modifies one of them.
        _ if in_list(HOP_BY_HOP, name) || in_list(REPLY_HEADERS, name) => false,
        _ => return FieldAction::Reject,
    };
    if applies { FieldAction::Forward } else { FieldAction::Drop }
}

fn parameter_action(operation: Operation, name: &str) -> FieldAction {
    match name.to_ascii_lowercase().as_str() {
        // Drop this parameter: it announces a trailing checksum, which a presigned body never has.
        "x-amz-sdk-checksum-algorithm" => FieldAction::Drop,
        header if header.starts_with(AMZ) => header_action(operation, header),
        _ if has_parameter(operation, name) => FieldAction::Forward,
        // S3 ignores parameters that start with `x-`, apart from logging them.
        other if other.starts_with("x-") || other.starts_with("response-") => FieldAction::Drop,
        // Drop content headers that a presigner has copied into the query; S3 ignores them there.
        other if in_list(CONTENT_HEADERS, other) || other == "content-md5" => FieldAction::Drop,
        _ => FieldAction::Reject,
    }
}

fn has_parameter(operation: Operation, name: &str) -> bool {
    use Operation::*;
    let names = match operation {
        GetObject | HeadObject => {
            let header = name.strip_prefix("response-");
            return header
                .map_or(in_list("partNumber versionId", name), |it| in_list(CONTENT_HEADERS, it));
        }
        // Ceph's extension for appending.
        PutObject => "append position",
        DeleteObject => "versionId",
        DeleteObjects => "delete",
        CreateMultipartUpload => "uploads",
        UploadPart | UploadPartCopy => "partNumber uploadId",
        CompleteMultipartUpload | AbortMultipartUpload => "uploadId",
        ListParts => "max-parts part-number-marker uploadId",
        ListMultipartUploads => {
            "delimiter encoding-type key-marker max-uploads prefix upload-id-marker uploads"
        }
        ListObjectVersions => {
            "delimiter encoding-type key-marker max-keys prefix version-id-marker versions"
        }
        GetObjectTagging | PutObjectTagging | DeleteObjectTagging => "tagging versionId",
        GetObjectAcl | PutObjectAcl => "acl versionId",
        GetObjectAttributes => "attributes versionId",
        RestoreObject => "restore versionId",
        SelectObjectContent => "select select-type versionId",
        GetObjectTorrent => "torrent",
        GetBucketLocation => "location",
        Resource(it) if name == it.parameter => return true,
        Resource(it) => match it.parameter {
            "annotation" => {
                "annotation-prefix annotationName continuation-token max-annotation-results \
                 versionId"
            }
            "legal-hold" | "retention" => "versionId",
            _ => "continuation-token id",
        },
        CopyObject | CreateBucket | DeleteBucket | HeadBucket | ListBuckets | ListObjects
        | ListObjectsV2 | PostObject | Sts | BatchRead | BatchPrefetch | BatchLocate
        | BatchInfo => return false,
    };
    in_list(names, name)
}

fn creates_object(operation: Operation) -> bool {
    use Operation::*;
    matches!(operation, PutObject | CopyObject | CreateMultipartUpload)
}

fn is_checksum(name: &str) -> bool {
    name.strip_prefix("x-amz-checksum-").is_some_and(|algorithm| in_list(CHECKSUMS, algorithm))
}

/// Returns whether the space-separated `list` contains `name`.
pub(crate) fn in_list(list: &str, name: &str) -> bool {
    list.split(' ').any(|word| word == name)
}
