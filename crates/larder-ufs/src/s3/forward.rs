// SPDX-License-Identifier: Apache-2.0
//! Proxies S3 client requests to the store, re-signed but otherwise unchanged.
//!
//! The store's response is returned regardless of its status: an HTTP error status is not converted
//! to an `Err`.

use futures::{StreamExt, TryStreamExt, stream};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_TYPE},
};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use larder_core::{Clock, Error, Result, Version, body::Trailer};
use larder_xml::XmlWriter;

use crate::{
    ByteStream,
    capabilities::MissingCapability,
    http::{SLOW_RESPONSE_TIMEOUT, UploadSource, errors::object_rate_limit, headers},
};

use super::{
    aws_chunked::{framed, framed_length, set_chunked_headers},
    client::S3Call,
    error_response::S3ErrorResponse,
    store::S3Store,
    validation, xml,
};

/// The header that names the client's checksum algorithm.
const ALGORITHM: HeaderName = HeaderName::from_static("x-amz-sdk-checksum-algorithm");
/// Maximum size of an error document, in bytes.
const DOCUMENT_MAX: usize = 64 << 10;

/// An S3 client request to be forwarded to the store.
pub struct PassthroughRequest {
    /// The full object key in the bucket, or `None` for a bucket-level request.
    pub name: Option<String>,
    /// The HTTP method.
    pub method: Method,
    /// The decoded query parameters.
    pub query: Vec<(String, String)>,
    /// The headers to send, excluding the signature headers.
    pub headers: HeaderMap,
    /// The exact length of the body, in bytes.
    pub length: u64,
    /// The request body.
    pub body: ByteStream,
    /// The client's trailing checksum, which Larder has verified.
    pub trailer: Option<Trailer>,
    /// Credentials to sign with instead of the mount's.
    pub signer: Option<larder_core::Credentials>,
}

/// The store's response to a forwarded request.
pub struct PassthroughResponse {
    /// The HTTP status.
    pub status: StatusCode,
    /// The response headers.
    pub headers: HeaderMap,
    /// The response body.
    pub body: ByteStream,
}

impl PassthroughResponse {
    /// Builds an S3 error response.
    pub(super) fn error(status: StatusCode, code: &str, message: &str) -> Self {
        let mut document = XmlWriter::fragment("Error");
        document.text("Code", code);
        document.text("Message", message);
        let document = document.finish("Error");
        let headers = HeaderMap::from_iter([
            (CONTENT_TYPE, HeaderValue::from_static("application/xml")),
            (CONTENT_LENGTH, document.len().into()),
        ]);
        Self { status, headers, body: stream::iter([Ok(document.into())]).boxed() }
    }

    /// Stands in for a refusal whose error document was lost when the store closed the connection.
    fn refusal_without_document(status: StatusCode) -> Self {
        let code = match status {
            StatusCode::FORBIDDEN => "AccessDenied".to_owned(),
            _ => status.canonical_reason().unwrap_or("Unknown").replace(' ', ""),
        };
        Self::error(status, &code, "The store refused the request, and its reason was cut off.")
    }

    /// Returns the error that stands for this response, if the store is throttling requests.
    pub(crate) fn throttle(&self) -> Option<Error> {
        matches!(self.status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS)
            .then(|| Error::exhausted("the store is throttling requests"))
    }
}

/// Parses a CompleteMultipartUpload response and returns the new version. Returns `None` if the
/// upload did not complete, and `Some(None)` if the store omits the ETag, as radosgw does.
pub fn parse_completion(document: &[u8]) -> Option<Option<Version>> {
    let root = xml::parse(document).ok()?;
    let is_done = root.name == "CompleteMultipartUploadResult";
    is_done.then(|| root.text("ETag").and_then(headers::version))
}

/// Returns the ETag in a successful CopyObject or UploadPartCopy response.
pub fn parse_copy(document: &[u8]) -> Option<Version> {
    let root = xml::parse(document).ok()?;
    let is_done = root.name == "CopyObjectResult" || root.name == "CopyPartResult";
    root.text("ETag").filter(|_| is_done).and_then(headers::version)
}

impl S3Store {
    /// Forwards a request and returns the store's response.
    pub(crate) async fn forward(&self, request: PassthroughRequest) -> Result<PassthroughResponse> {
        let operation = match request.method {
            Method::DELETE => "delete",
            Method::PUT | Method::POST => "write",
            _ => "stat",
        };
        self.meter.count(operation, self.send_forwarded(request)).await
    }

    async fn send_forwarded(&self, request: PassthroughRequest) -> Result<PassthroughResponse> {
        let PassthroughRequest { name, method, query, headers, length, body, trailer, signer } =
            request;
        let query: Vec<(&str, &str)> =
            query.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let body = match name.is_none() && query.iter().any(|(name, _)| *name == "delete") {
            true => self.validate_delete_body(body).await?,
            false => body,
        };
        let has_body = length > 0 || method == Method::PUT || method == Method::POST;
        let mut call = S3Call::new(method, name.as_deref()).query(&query);
        (call.headers, call.signer) = (headers, signer.as_ref());
        call.wait = Some(SLOW_RESPONSE_TIMEOUT);
        let lacks_trailers = self.capabilities.is_missing(MissingCapability::Trailers);
        if trailer.is_some() && lacks_trailers {
            // The store does not support trailers, so drop the checksum trailer's algorithm header
            // along with the trailer.
            call.headers.remove(ALGORITHM);
        }
        let trailer = trailer.filter(|_| !lacks_trailers);
        let trailing = trailer.and_then(|it| Some((framed_length(length, &it.name)?, it)));
        let is_framed = trailing.is_some();
        if has_body {
            let (length, body) = match trailing {
                Some((framed_length, trailer)) => {
                    set_chunked_headers(&self.client, &mut call.headers, &trailer.name, length)?;
                    (framed_length, framed(body, length, trailer))
                }
                None => (length, body),
            };
            let source = UploadSource::new(body, length);
            call.headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
            call.body = source.body(length);
            if length == 0 {
                source.expect_end().await?;
            }
        }
        let (head, body) = self.client.send(call).await?.into_parts();
        let is_refused = head.status.is_client_error() || head.status.is_server_error();
        if (has_body && is_refused) || head.status == StatusCode::TOO_MANY_REQUESTS {
            let http = &self.client.http;
            let Ok(document) = http.collect(body, DOCUMENT_MAX, http.read_timeout()).await else {
                return Ok(PassthroughResponse::refusal_without_document(head.status));
            };
            if let Some(error) = object_rate_limit(head.status, &document, "the object") {
                return Err(error);
            }
            let response = S3ErrorResponse::new(head.status, &head.headers, &document);
            let is_lasting =
                head.status.is_client_error() || head.status == StatusCode::NOT_IMPLEMENTED;
            if is_framed && is_lasting && response.is_about_trailers() {
                self.capabilities.mark_missing(MissingCapability::Trailers);
                return Err(Error::unavailable(
                    "the store does not support trailing checksums; retry the upload, which will \
                     then omit the checksum",
                ));
            }
            let body = stream::iter([Ok(document)]).boxed();
            return Ok(PassthroughResponse { status: head.status, headers: head.headers, body });
        }
        let body = stream_with_timeout(body, self.client.http.clock().clone());
        Ok(PassthroughResponse { status: head.status, headers: head.headers, body })
    }

    /// Validates the body of a DeleteObjects request. The front end has already limited its size.
    async fn validate_delete_body(&self, body: ByteStream) -> Result<ByteStream> {
        let chunks: Vec<_> = body.try_collect().await?;
        self.client.check_keys(validation::check_batch_delete(&chunks.concat())?).await?;
        Ok(stream::iter(chunks).map(Ok).boxed())
    }
}

/// Streams a response body, with a long timeout between frames.
fn stream_with_timeout(body: Incoming, clock: Clock) -> ByteStream {
    let frames = stream::unfold((body, clock), |(mut body, clock)| async move {
        let frame = tokio::select! {
            biased;
            frame = body.frame() => frame?,
            () = clock.sleep(SLOW_RESPONSE_TIMEOUT) => {
                let error = Error::unavailable("timed out reading the store's response");
                return Some((Err(error), (body, clock)));
            }
        };
        let broken =
            |error| Error::unavailable("the store's response was interrupted").with_source(error);
        Some((frame.map_err(broken), (body, clock)))
    });
    let data = frames.filter_map(|frame| async move {
        match frame {
            Ok(frame) => frame.into_data().ok().map(Ok),
            Err(error) => Some(Err(error)),
        }
    });
    data.boxed()
}
