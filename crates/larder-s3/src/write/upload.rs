// SPDX-License-Identifier: Apache-2.0
//! Reads request bodies that s3s has authenticated and decoded, and verifies their checksums.
//!
//! A trailing checksum is verified here before the last bytes go to the store, so the store never
//! commits a corrupted object.

use std::{sync::Arc, time::Duration};

use base64::Engine;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use http_body_util::BodyExt;
use larder_client::write::{ByteStream, Trailer};
use larder_core::Error;
use parking_lot::Mutex;
use s3s::{
    Body, S3Request, TrailingHeaders,
    checksum::ChecksumHasher,
    crypto::{Checksum, Crc32, Crc32c, Crc64Nvme, Md5, Sha1, Sha256},
};
use tokio::time::timeout;

use crate::error::ErrorReply;

/// Maximum size of an XML request body; enough for 10,000 parts or 1,000 keys.
const DOCUMENT_MAX: usize = 4 << 20;
const CHECKSUM: &str = "x-amz-checksum-";
/// How long to wait for more of a request body before giving up on the client.
const BODY_WAIT_MAX: Duration = Duration::from_secs(60);

/// Records why a request body failed, so that the client gets this error instead of the store's.
#[derive(Debug, Clone, Default)]
pub(super) struct BodyError(Arc<Mutex<Option<ErrorReply>>>);

impl BodyError {
    pub(super) fn take(&self) -> Option<ErrorReply> {
        self.0.lock().take()
    }

    pub(super) fn record(&self, failure: ErrorReply) -> Error {
        let error = Error::invalid(failure.message.clone());
        *self.0.lock() = Some(failure);
        error
    }
}

/// The checksum that the client declared for a body, with the name of its header.
enum ExpectedChecksum {
    /// Sent in a request header.
    Header(String, String),
    /// Sent in a trailer, after the body.
    Trailer(String, TrailingHeaders),
}

impl ExpectedChecksum {
    /// Returns the checksum in the request headers, if any.
    fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let (name, value) = headers.iter().find(|(name, _)| hasher(name.as_str()).is_some())?;
        Some(Self::Header(name.to_string(), value.to_str().ok()?.to_owned()))
    }

    fn name(&self) -> &str {
        let (Self::Header(name, _) | Self::Trailer(name, _)) = self;
        name
    }

    /// Returns the checksum value. A trailer is available only after the body has been read.
    fn value(&self) -> Option<String> {
        match self {
            Self::Header(_, value) => Some(value.clone()),
            Self::Trailer(name, fields) => fields
                .read(|fields| Some(fields.get(name.as_str())?.to_str().ok()?.to_owned()))
                .flatten(),
        }
    }
}

/// Where `Content-MD5` is verified. MD5 is the slowest checksum, so it is left to the store if
/// possible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Md5Check {
    Local,
    Store,
}

/// A streaming request body with its length.
pub(super) struct RequestBody {
    pub(super) length: u64,
    pub(super) body: ByteStream,
    /// The trailing checksum, if any.
    pub(super) trailer: Option<Trailer>,
}

/// Takes the body of a request. If the client causes it to fail, the reason is recorded in
/// `body_error`.
pub(super) fn take_body(
    request: S3Request<Body>,
    body_error: &BodyError,
    md5_check: Md5Check,
) -> RequestBody {
    let value_of = |name: &str| request.headers.get(name).and_then(|value| value.to_str().ok());
    // With HTTP chunked encoding, the decoded length header is the only source of the length.
    let length = value_of("x-amz-decoded-content-length").or_else(|| value_of("content-length"));
    let length = length.and_then(|length| length.parse().ok()).unwrap_or(0);
    let name = value_of("x-amz-trailer").map(|name| name.trim().to_ascii_lowercase());
    let md5 = value_of("content-md5").filter(|_| md5_check == Md5Check::Local).map(str::to_owned);
    let trailing = name.zip(request.trailing_headers);
    let trailer = trailing.clone().map(|(name, fields)| {
        let value_of = ExpectedChecksum::Trailer(name.clone(), fields);
        Trailer { name, value: Box::new(move || value_of.value()) }
    });
    let value_of = trailing.map(|(name, fields)| ExpectedChecksum::Trailer(name, fields));
    let value_of = value_of.or_else(|| ExpectedChecksum::from_headers(&request.headers));
    let body = verify_md5(verified_stream(request.input, value_of, body_error), md5, body_error);
    RequestBody { length, body, trailer }
}

/// Wraps `body` to verify its MD5, if the client sent one.
fn verify_md5(body: ByteStream, expected: Option<String>, body_error: &BodyError) -> ByteStream {
    let Some(expected) = expected else { return body };
    let md5 = Arc::new(Mutex::new(Md5::new()));
    let body_error = body_error.clone();
    let shared_md5 = Arc::clone(&md5);
    let body = body.inspect(move |chunk| {
        if let Ok(chunk) = chunk {
            shared_md5.lock().update(chunk);
        }
    });
    let end = stream::iter([()]).filter_map(move |()| {
        let md5 = std::mem::replace(&mut *md5.lock(), Md5::new());
        let found = base64::engine::general_purpose::STANDARD.encode(md5.finalize());
        let failure = (found != expected).then(|| Err(body_error.record(mismatch("Content-MD5"))));
        std::future::ready(failure)
    });
    body.chain(end).boxed()
}

/// Streams a body and verifies its checksum at the end.
fn verified_stream(
    body: Body,
    expected: Option<ExpectedChecksum>,
    body_error: &BodyError,
) -> ByteStream {
    let hasher = expected.as_ref().and_then(|expected| hasher(expected.name()));
    let state = (body, expected, hasher, body_error.clone());
    let chunks = stream::unfold(Some(state), |state| async move {
        let (mut body, expected, mut hasher, body_error) = state?;
        loop {
            let Ok(frame) = timeout(BODY_WAIT_MAX, body.frame()).await else {
                return Some((Err(body_error.record(stalled())), None));
            };
            match frame {
                Some(Ok(frame)) => {
                    let Ok(chunk) = frame.into_data() else { continue };
                    if let Some(hasher) = &mut hasher {
                        hasher.update(&chunk);
                    }
                    return Some((Ok(chunk), Some((body, expected, hasher, body_error))));
                }
                Some(Err(error)) => {
                    let error = body_error.record(map_body_error(&error.to_string()));
                    return Some((Err(error), None));
                }
                None => {
                    let expected = expected?;
                    let failure = (expected.value() != finish_checksum(hasher?))
                        .then(|| mismatch(expected.name()))?;
                    return Some((Err(body_error.record(failure)), None));
                }
            }
        }
    });
    chunks.boxed()
}

/// Reads an entire XML request body.
pub(super) async fn read_document(body: Body) -> Result<Bytes, ErrorReply> {
    let collected = http_body_util::Limited::new(body, DOCUMENT_MAX).collect();
    let collected = timeout(BODY_WAIT_MAX, collected).await.map_err(|_| stalled())?;
    collected.map(|collected| collected.to_bytes()).map_err(|error| {
        if error.is::<http_body_util::LengthLimitError>() {
            let message = "Your request was too big.";
            return ErrorReply::bad_request("MaxMessageLengthExceeded", message);
        }
        map_body_error(&error.to_string())
    })
}

fn stalled() -> ErrorReply {
    let message = "Timed out waiting for the request body; the connection will be closed";
    ErrorReply::bad_request("RequestTimeout", message)
}

/// Maps a body error from s3s to an S3 error. s3s exposes the cause only as text.
pub(crate) fn map_body_error(cause: &str) -> ErrorReply {
    if cause.contains("Sha256Mismatch") {
        let message =
            "The provided 'x-amz-content-sha256' header does not match what was computed.";
        return ErrorReply::bad_request("XAmzContentSHA256Mismatch", message);
    }
    if cause.contains("SignatureMismatch") {
        let message = "A chunk signature does not match the calculated signature";
        return ErrorReply::new(StatusCode::FORBIDDEN, "SignatureDoesNotMatch", message);
    }
    let message =
        "You did not provide the number of bytes specified by the Content-Length HTTP header";
    ErrorReply::bad_request("IncompleteBody", message)
}

pub(super) fn hasher(header: &str) -> Option<ChecksumHasher> {
    let mut hasher = ChecksumHasher::default();
    match header.strip_prefix(CHECKSUM)? {
        "crc32" => hasher.crc32 = Some(Crc32::new()),
        "crc32c" => hasher.crc32c = Some(Crc32c::new()),
        "crc64nvme" => hasher.crc64nvme = Some(Crc64Nvme::new()),
        "sha1" => hasher.sha1 = Some(Sha1::new()),
        "sha256" => hasher.sha256 = Some(Sha256::new()),
        _ => return None,
    }
    Some(hasher)
}

/// Returns the single checksum that `hasher` computed.
pub(super) fn finish_checksum(hasher: ChecksumHasher) -> Option<String> {
    let checksums = hasher.finalize();
    let checksums = [
        checksums.checksum_crc32,
        checksums.checksum_crc32c,
        checksums.checksum_crc64nvme,
        checksums.checksum_sha1,
        checksums.checksum_sha256,
    ];
    checksums.into_iter().flatten().next()
}

pub(super) fn mismatch(name: &str) -> ErrorReply {
    let kind = name.strip_prefix(CHECKSUM).unwrap_or(name).to_uppercase();
    let message = format!("The {kind} you specified did not match the calculated checksum.");
    ErrorReply::bad_request("BadDigest", message)
}

/// Verifies a document against the checksums in the request headers.
pub(super) fn check_document(document: &[u8], headers: &HeaderMap) -> Result<(), ErrorReply> {
    let header_text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    if header_text("content-md5").is_some_and(|header_text| header_text != md5(document)) {
        let message = "The Content-MD5 you specified did not match what we received.";
        return Err(ErrorReply::bad_request("BadDigest", message));
    }
    for (name, value) in headers {
        let Some(mut hasher) = hasher(name.as_str()) else { continue };
        hasher.update(document);
        if value.to_str().ok().map(str::to_owned) != finish_checksum(hasher) {
            return Err(mismatch(name.as_str()));
        }
    }
    Ok(())
}

/// Replaces the checksum headers with the `Content-MD5` of `document`.
pub(super) fn set_content_md5(document: &[u8], headers: &mut HeaderMap) {
    let outdated: Vec<HeaderName> =
        headers.keys().filter(|name| is_checksum(name)).cloned().collect();
    outdated.iter().for_each(|name| drop(headers.remove(name)));
    let digest = HeaderValue::try_from(md5(document)).expect("base64 is valid in a header");
    headers.insert("content-md5", digest);
}

/// Computes the ETag of a multipart upload from its parts' ETags, if those are all MD5 digests.
pub(super) fn multipart_etag<'a>(parts: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut checksums = Vec::new();
    let mut count = 0_u32;
    for part in parts {
        checksums.extend(hex::decode(part).ok().filter(|digest| digest.len() == 16)?);
        count += 1;
    }
    Some(format!("{}-{count}", hex::encode(Md5::checksum(&checksums))))
}

fn is_checksum(name: &HeaderName) -> bool {
    name.as_str().starts_with(CHECKSUM) || name.as_str() == "x-amz-sdk-checksum-algorithm"
}

pub(super) fn md5(bytes: &[u8]) -> String {
    base64::engine::general_purpose::STANDARD.encode(Md5::checksum(bytes))
}
