// SPDX-License-Identifier: Apache-2.0
//! Maps S3 error responses to errors with actionable messages.
//!
//! The error code in the body takes precedence. HEAD responses have no body and are mapped by
//! status alone. Code and message are untrusted input, so they are truncated and sanitized before
//! use.

use std::time::Duration;

use http::{HeaderMap, Response, StatusCode};
use hyper::body::Incoming;
use larder_core::Error;

use crate::http::{
    StoreHttpClient as HttpClient,
    errors::{mark_if_immutable, object_rate_limit, retry_after, status_error},
    headers::sanitize,
};

use super::{endpoint::BucketEndpoint, xml};

/// Maximum size of an error document, in bytes.
const DOCUMENT_MAX: usize = 64 * 1024;

const NO_BUCKET: &str = "NoSuchBucket";
/// The start of Amazon's message for an unsupported header. Some stores copy it without naming the
/// header.
pub(super) const NOT_IMPLEMENTED: &str = "A header you provided implies functionality";

/// The source of a transient error after which the store has certainly not executed the request.
#[derive(Debug, derive_more::Display)]
#[display("another write to it was in progress")]
pub(super) struct LostRace;

impl std::error::Error for LostRace {}

/// A parsed S3 error response.
#[derive(Debug)]
pub(super) struct S3ErrorResponse {
    status: StatusCode,
    code: String,
    message: String,
    /// The header that the store rejected, if it reports one.
    header: String,
    region: Option<String>,
    retry_after: Option<Duration>,
    delete_marker: bool,
}

impl S3ErrorResponse {
    /// Reads and parses the response body, with size and time limits.
    pub(super) async fn receive(reply: Response<Incoming>, http: &HttpClient) -> Self {
        let (head, body) = reply.into_parts();
        let document = http.collect(body, DOCUMENT_MAX, http.read_timeout()).await;
        Self::new(head.status, &head.headers, &document.unwrap_or_default())
    }

    pub(super) fn new(status: StatusCode, headers: &HeaderMap, document: &[u8]) -> Self {
        let root = xml::parse(document).ok();
        let text = |name: &str, max| {
            let text = root.as_ref().and_then(|root| root.text(name)).unwrap_or_default();
            sanitize(text, max)
        };
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let region = header("x-amz-bucket-region").map(|region| sanitize(region, 64));
        // MinIO names the code of a response to HEAD, which has no body, in a header.
        let lost_bucket = || {
            let code = header("x-minio-error-code").filter(|code| *code == NO_BUCKET);
            code.unwrap_or_default().to_owned()
        };
        Self {
            status,
            code: Some(text("Code", 64)).filter(|it| !it.is_empty()).unwrap_or_else(lost_bucket),
            message: text("Message", 200),
            header: text("Header", 64),
            region: region.or_else(|| Some(text("Region", 64))).filter(|region| !region.is_empty()),
            retry_after: retry_after(headers),
            delete_marker: header("x-amz-delete-marker") == Some("true"),
        }
    }

    /// Converts the response into an error about the URI `what`.
    pub(super) fn into_error(self, what: &str, endpoint: &BucketEndpoint) -> Error {
        let throttled = object_rate_limit(self.status, self.message.as_bytes(), what);
        if let Some(error) = throttled.or_else(|| self.wrong_region(endpoint)) {
            return error;
        }
        let error = self.by_code(what, endpoint).unwrap_or_else(|| self.by_status(what));
        let error = mark_if_immutable(error, &self.code);
        match self.retry_after {
            Some(wait) => error.with_retry_after(wait),
            None => error,
        }
    }

    /// Returns whether the store may have rejected `header`: the error either names that header, or
    /// reports an unsupported header without naming it.
    pub(super) fn may_be_about(&self, header: &str) -> bool {
        let is_unnamed = self.header.is_empty() && self.message.contains(NOT_IMPLEMENTED);
        self.mentions(header) || self.header.to_ascii_lowercase().contains(header) || is_unnamed
    }

    /// Returns whether the store rejected the `aws-chunked` encoding or its trailer.
    pub(super) fn is_about_trailers(&self) -> bool {
        // Ceph and others treat the `STREAMING-…` placeholder as a real hash and report a mismatch.
        self.code == "XAmzContentSHA256Mismatch"
            || ["trailer", "aws-chunked", "x-amz-content-sha256"].iter().any(|it| self.mentions(it))
    }

    /// Returns whether the store requires virtual-hosted-style requests (error codes of Alibaba OSS
    /// and Tencent COS).
    pub(super) fn requires_virtual_hosting(&self) -> bool {
        matches!(self.code.as_str(), "SecondLevelDomainForbidden" | "PathStyleDomainForbidden")
    }

    /// Returns whether the store reports that it does not implement CopyObject.
    pub(super) fn is_about_copies(&self) -> bool {
        self.status == StatusCode::NOT_IMPLEMENTED
            && (self.header.eq_ignore_ascii_case("x-amz-copy-source")
                || self.mentions("copyobject"))
    }

    /// Returns whether the error message mentions `header`.
    pub(super) fn mentions(&self, header: &str) -> bool {
        self.message.to_ascii_lowercase().contains(header)
    }

    /// Returns whether the bucket is missing, or `None` for a 404 without an error code.
    pub(super) fn is_bucket_missing(&self) -> Option<bool> {
        let is_ambiguous = self.status == StatusCode::NOT_FOUND && self.code.is_empty();
        (!is_ambiguous).then_some(self.code == NO_BUCKET)
    }

    fn wrong_region(&self, endpoint: &BucketEndpoint) -> Option<Error> {
        let bucket = &endpoint.bucket;
        let region = self.region.as_deref().filter(|region| *region != endpoint.region);
        let moved = self.status.is_redirection();
        let suspect = moved || self.status == StatusCode::BAD_REQUEST;
        match region {
            Some(region) if suspect => Some(Error::invalid(format!(
                "the bucket '{bucket}' is in region '{region}', not '{}'; \
                 set region = \"{region}\" in its [[mount]], or AWS_REGION={region}",
                endpoint.region
            ))),
            _ if moved => Some(Error::invalid(format!(
                "{} redirected the request for the bucket '{bucket}' ({}); set the bucket's \
                 correct endpoint and region",
                endpoint.authority(),
                self.summary()
            ))),
            _ => None,
        }
    }

    fn by_code(&self, what: &str, endpoint: &BucketEndpoint) -> Option<Error> {
        let summary = self.summary();
        let error = match self.code.as_str() {
            NO_BUCKET => Error::not_found(endpoint.missing_bucket_message()),
            "NoSuchKey" | "NoSuchVersion" => Error::not_found(format!("{what} does not exist")),
            // Ceph uses this code for a wrong secret too, and then sends no message.
            "AccessDenied" if self.status == StatusCode::FORBIDDEN && !self.message.is_empty() => {
                self.by_status(what).by_store_policy()
            }
            "RequestTimeTooSkewed" => Error::denied(format!(
                "the store rejected the signature ({summary}); synchronize this machine's clock"
            )),
            "ExpiredToken"
            | "InvalidToken"
            | "InvalidAccessKeyId"
            | "SignatureDoesNotMatch"
            | "TokenRefreshRequired" => Error::denied(format!(
                "the store rejected the credentials ({summary}); configure valid ones"
            )),
            "SlowDown"
            | "Throttling"
            | "ThrottlingException"
            | "TooManyRequests"
            | "RequestLimitExceeded"
            | "ServiceUnavailable" => {
                Error::exhausted(format!("the store is throttling requests ({summary})"))
            }
            // These codes are retryable. That includes `InvalidPart`, which occurs when two writers
            // upload the same part concurrently.
            "RequestTimeout" | "OperationAborted" | "InternalError" | "NoSuchUpload"
            | "InvalidPart" => Error::unavailable(format!(
                "the store is temporarily unable to serve {what} ({summary})"
            )),
            // Return a retryable error, because the next attempt will use virtual-hosted-style
            // addressing.
            _ if self.requires_virtual_hosting() && endpoint.virtual_hosted.is_some() => {
                Error::unavailable(format!(
                    "the store requires virtual-hosted-style requests ({summary}); try again"
                ))
            }
            _ if self.requires_virtual_hosting() => Error::invalid(format!(
                "the store requires virtual-hosted-style requests ({summary}); set addressing = \
                 \"virtual\" in its [[mount]]"
            )),
            "ConditionalRequestConflict" => {
                Error::unavailable(format!("{what} was not changed ({summary})"))
                    .with_source(LostRace)
            }
            "BadDigest" => {
                Error::unavailable(format!("{what} was corrupted in transit ({summary})"))
            }
            "InvalidObjectState" => Error::denied(format!(
                "{what} is archived ({summary}); restore it in the store before reading"
            )),
            "PreconditionFailed" => Error::stale(format!("{what} has a new version")),
            _ => return None,
        };
        Some(error)
    }

    fn by_status(&self, what: &str) -> Error {
        if self.status == StatusCode::METHOD_NOT_ALLOWED && self.delete_marker {
            return Error::not_found(format!("{what} does not exist"));
        }
        status_error(self.status, what, &self.summary())
    }

    /// Formats status, code, message and header for use in an error message.
    fn summary(&self) -> String {
        let mut summary = self.status.as_u16().to_string();
        for part in [&self.code, &self.message, &self.header] {
            if !part.is_empty() {
                summary.push(' ');
                summary.push_str(part);
            }
        }
        summary
    }
}

#[cfg(test)]
mod tests {
    use larder_core::ErrorKind;

    use crate::{http::errors::RETRY_AFTER_MAX, settings::S3Config};

    use super::{super::endpoint::S3Root, *};

    fn error(status: u16, headers: &[(&'static str, &str)], document: &str) -> Error {
        let root = S3Root { bucket: "lake".to_owned(), prefix: String::new() };
        let endpoint = BucketEndpoint::new(root, &S3Config::default()).expect("valid settings");
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.insert(*name, value.parse().expect("a header value"));
        }
        let status = StatusCode::from_u16(status).expect("a status");
        S3ErrorResponse::new(status, &map, document.as_bytes()).into_error("s3://lake/k", &endpoint)
    }

    fn coded(status: u16, code: &str) -> Error {
        let document = format!("<Error><Code>{code}</Code><Message>m\n</Message></Error>");
        error(status, &[], &document)
    }

    #[test]
    fn responses_map_to_error_kinds() {
        let kind = |status| error(status, &[], "").kind();
        assert_eq!(kind(404), ErrorKind::NotFound);
        assert_eq!(kind(403), ErrorKind::Denied);
        assert_eq!(kind(412), ErrorKind::Stale);
        assert_eq!(kind(400), ErrorKind::Invalid);
        assert_eq!(kind(429), ErrorKind::Exhausted);
        assert_eq!(kind(500), ErrorKind::Unavailable);
        assert_eq!(kind(502), ErrorKind::Unavailable);
        assert_eq!(kind(503), ErrorKind::Exhausted, "HEAD errors have no error code");
        assert_eq!(kind(501), ErrorKind::Unsupported);
        assert_eq!(coded(503, "SlowDown").kind(), ErrorKind::Exhausted);
        assert_eq!(coded(503, "ServiceUnavailable").kind(), ErrorKind::Exhausted);
        assert_eq!(coded(503, "InternalError").kind(), ErrorKind::Unavailable);
        assert_eq!(coded(400, "RequestTimeout").kind(), ErrorKind::Unavailable);
        assert_eq!(coded(400, "ExpiredToken").kind(), ErrorKind::Denied);
        assert!(coded(404, "NoSuchBucket").message().contains("bucket 'lake'"));
        assert!(coded(403, "SignatureDoesNotMatch").message().contains("SignatureDoesNotMatch"));
        let marker = error(405, &[("x-amz-delete-marker", "true")], "");
        assert_eq!(marker.kind(), ErrorKind::NotFound);
    }

    #[test]
    fn wrong_region_error_names_the_correct_region() {
        let headers = [("x-amz-bucket-region", "eu-west-1")];
        for status in [301, 307, 400] {
            let error = error(status, &headers, "");
            assert_eq!(error.kind(), ErrorKind::Invalid);
            assert!(error.message().contains("region = \"eu-west-1\""), "{error}");
        }
        let document = "<Error><Code>AuthorizationHeaderMalformed</Code><Region>ap-south-1</Region>\
            </Error>";
        assert!(error(400, &[], document).message().contains("ap-south-1"));
        assert_eq!(error(301, &[], "").kind(), ErrorKind::Invalid);
    }

    #[test]
    fn retry_after_is_parsed_and_capped() {
        let wait = |text| error(503, &[("retry-after", text)], "").retry_after();
        assert_eq!(wait("7"), Some(Duration::from_secs(7)));
        assert_eq!(wait("99999999"), Some(RETRY_AFTER_MAX));
        assert_eq!(wait("-1"), None);
    }
}
