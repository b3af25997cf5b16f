// SPDX-License-Identifier: Apache-2.0
//! Derives the values of policy condition keys from a request.
//!
//! A header counts only where it has its effect. Otherwise a client could satisfy a policy with a
//! precondition or a tag that the store ignores.

use http::{
    HeaderMap, HeaderName,
    header::{IF_MATCH, IF_NONE_MATCH},
};
use larder_client::rights::{RequestHeaders, RequestKey, RequestTags};
use s3s::dto::CopySource;

use crate::{operation::Operation, query::Query, source::copy_source, state::S3Call};

/// Returns what policy conditions can test of a request's headers and parameters.
pub(crate) fn condition_headers(call: &S3Call, headers: &HeaderMap) -> RequestHeaders {
    match call.operation {
        Some(Operation::ListObjects | Operation::ListObjectsV2 | Operation::ListObjectVersions) => {
            let max_keys = call.query.get("max-keys").and_then(|it| it.parse::<u32>().ok());
            let max_keys = max_keys.map(|it| it.to_string());
            RequestHeaders::default().with(RequestKey::MaxKeys, max_keys.as_deref())
        }
        Some(operation) if operation.is_write() => of_write(operation, &call.query, headers),
        _ => RequestHeaders::default(),
    }
}

fn of_write(operation: Operation, query: &Query, headers: &HeaderMap) -> RequestHeaders {
    use Operation::*;
    let mut found = RequestHeaders::collect(
        headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes())),
        query.iter().map(|(name, value)| (name.as_str(), value.as_str())),
    );
    // A request continues an upload only if it has a valid upload id and, for a part, a part
    // number. Without them, some stores treat a part upload as a PutObject.
    let has_id = query.get("uploadId").is_some_and(|it| !it.trim().is_empty());
    let number = query.get_non_empty("partNumber");
    let has_number = number.is_some_and(|it| it.bytes().all(|c| c.is_ascii_digit()));
    let is_part = matches!(operation, UploadPart | UploadPartCopy) && has_id && has_number;
    if is_part || (operation == CompleteMultipartUpload && has_id) {
        found = found.continuing_upload();
    }
    if is_part || operation == CreateMultipartUpload {
        found = found.with(RequestKey::ObjectCreation, Some("false"));
    }
    if matches!(operation, PutObject | CopyObject | CompleteMultipartUpload | DeleteObject) {
        found = with_precondition(found, RequestKey::IfMatch, &IF_MATCH, headers);
        found = with_precondition(found, RequestKey::IfNoneMatch, &IF_NONE_MATCH, headers);
    }
    if matches!(operation, CopyObject | UploadPartCopy)
        && let Ok(CopySource::Bucket { bucket, key, .. }) = copy_source(headers)
    {
        found = found.with(RequestKey::CopySource, Some(&format!("{bucket}/{key}")));
    }
    if matches!(operation, PutObject | CopyObject | CreateMultipartUpload) {
        found = found.with_tags(tags(operation, query, headers));
    }
    found
}

/// Adds a precondition. Only `If-None-Match: *` alone, or `If-Match` alone with one ETag, is sure
/// to protect the current object, so any other form also counts as absent.
fn with_precondition(
    found: RequestHeaders,
    key: RequestKey,
    name: &HeaderName,
    headers: &HeaderMap,
) -> RequestHeaders {
    let Some(sent) = headers.get(name) else { return found };
    let sent = sent.to_str().unwrap_or_default().trim();
    let value = sent.trim_matches('"');
    let is_alone =
        headers.get_all(IF_MATCH).iter().chain(headers.get_all(IF_NONE_MATCH)).count() == 1;
    let protects = match key {
        RequestKey::IfNoneMatch => sent == "*",
        _ => !value.is_empty() && !value.contains(['*', ',', '"']),
    };
    let found = found.with(key, Some(value));
    if is_alone && protects { found } else { found.with(key, None) }
}

/// Returns the tags of a new object. A presigned URL carries headers as parameters.
fn tags(operation: Operation, query: &Query, headers: &HeaderMap) -> RequestTags {
    let sent = |name: &str| -> Vec<Option<&str>> {
        let hoisted = query.iter().filter(|(it, _)| it.eq_ignore_ascii_case(name));
        let in_headers = headers.get_all(name).iter().map(|it| it.to_str().ok());
        in_headers.chain(hoisted.map(|(_, value)| Some(value.trim()))).collect()
    };
    let applies =
        operation != Operation::CopyObject || sent("x-amz-tagging-directive") == [Some("REPLACE")];
    match sent("x-amz-tagging")[..] {
        [] | [Some("")] => RequestTags::Absent,
        // Some parsers also split a query at semicolons.
        [Some(text)] if applies && !text.contains(';') => {
            RequestTags::Known(Query::parse(Some(text)).iter().cloned().collect())
        }
        _ => RequestTags::Ambiguous,
    }
}
