// SPDX-License-Identifier: Apache-2.0
//! Converts HTTP error responses to Larder errors, using only what all stores have in common: the
//! status code and `Retry-After`.

use std::{error::Error as StdError, time::Duration};

use http::{HeaderMap, StatusCode, header::RETRY_AFTER};
use larder_core::Error;

/// The longest `Retry-After` delay that is honoured. Longer values are capped.
pub(crate) const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// Phrases with which Google Cloud Storage and Cloudflare R2 report a per-object write rate limit.
const OBJECT_LIMITS: [&str; 4] = [
    "rate limit for object mutation",
    "changes to the object",
    "change requests to the object",
    "request rate for the same object",
];
/// Google Cloud Storage and R2 allow one write per object in this interval.
const OBJECT_INTERVAL: Duration = Duration::from_secs(1);

/// The error codes of Azure and Google for an object under a retention policy or a hold.
const RETENTION_CODES: [&str; 4] = [
    "BlobImmutableDueToPolicy",
    "BlobImmutableDueToLegalHold",
    "RetentionPolicyNotMet",
    "ObjectUnderActiveHold",
];

/// The `source` of an `Exhausted` error that is caused by a per-object rate limit, not by an
/// overloaded store.
#[derive(Debug, derive_more::Display)]
#[display("the store allows about one write per second to the same object")]
struct ObjectRateLimit;

impl StdError for ObjectRateLimit {}

/// Returns an error if the response throttles only the object `what`, and `None` for any other
/// response.
pub(crate) fn object_rate_limit(status: StatusCode, document: &[u8], what: &str) -> Option<Error> {
    let text = str::from_utf8(document).ok().filter(|_| status == StatusCode::TOO_MANY_REQUESTS)?;
    OBJECT_LIMITS.iter().any(|phrase| text.contains(phrase)).then(|| {
        Error::exhausted(format!("{what} is modified too often (429); write it less often"))
            .with_source(ObjectRateLimit)
            .with_retry_after(OBJECT_INTERVAL)
    })
}

/// Whether an error comes from [`object_rate_limit`].
pub(crate) fn is_object_rate_limit(error: &Error) -> bool {
    error.source().is_some_and(|cause| cause.is::<ObjectRateLimit>())
}

/// Marks `error` as permanent if the store's `code` says that the object is immutable.
pub(crate) fn mark_if_immutable(error: Error, code: &str) -> Error {
    let is_immutable = RETENTION_CODES.iter().any(|it| it.eq_ignore_ascii_case(code));
    if is_immutable { error.permanent() } else { error }
}

/// Returns whether a response says nothing about its request, because the server has a problem.
pub(crate) fn is_transient(status: StatusCode) -> bool {
    (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED)
        || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
}

/// Maps the `status` of a failed request for the URI `what` to an error. `summary` describes the
/// response.
pub(crate) fn status_error(status: StatusCode, what: &str, summary: &str) -> Error {
    match status.as_u16() {
        404 => Error::not_found(format!("{what} does not exist")),
        405 | 501 => Error::unsupported(format!(
            "the store does not support this operation on {what} ({summary})"
        )),
        401 | 403 => Error::denied(format!(
            "the store denies access to {what} ({summary}); use credentials that have permission"
        )),
        412 => Error::stale(format!("{what} has a new version")),
        429 | 503 => Error::exhausted(format!("the store is throttling requests ({summary})")),
        408 | 409 | 500.. => Error::unavailable(format!(
            "the store is temporarily unable to serve {what} ({summary})"
        )),
        400..=499 => Error::invalid(format!("the store rejected the request ({summary})")),
        _ => Error::unavailable(format!("unexpected response from the store ({summary})")),
    }
}

/// Parses the `Retry-After` header, capped to [`RETRY_AFTER_MAX`].
pub(crate) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    seconds.map(|seconds| Duration::from_secs(seconds).min(RETRY_AFTER_MAX))
}
