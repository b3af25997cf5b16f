// SPDX-License-Identifier: Apache-2.0
//! Adds checksums to Larder's own uploads. Buckets with Object Lock require them, and they let the
//! store detect corruption in transit.
//!
//! The algorithm is CRC-32. It is cheap to compute, and widely supported because AWS tools send it
//! by default. A buffered body carries the checksum in a header. A streamed body carries it in a
//! trailer, but only if the store is known to support checksums, because some stores without that
//! support save the chunk framing as part of the object. If the store rejects the checksum header,
//! Larder uses `Content-MD5` instead, which is universally supported but twenty times slower.

use std::sync::{Arc, atomic::Ordering};

use base64::{Engine, engine::general_purpose::STANDARD};
use crc_fast::{CrcAlgorithm, Digest};
use futures::{StreamExt, TryStreamExt};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header::CONTENT_LENGTH,
};
use hyper::body::Incoming;
use larder_core::{
    Error, Result,
    body::{FilePart, Trailer},
};
use md5::{Digest as _, Md5};
use parking_lot::Mutex;

use crate::{
    ByteStream, capabilities::MissingCapability, http::UploadSource, layer::retry::Repeat,
    multipart::UploadBuffer,
};

use super::{
    aws_chunked::{framed, framed_length, set_chunked_headers},
    client::S3Call,
    store::S3Store,
    write::UploadTarget,
};

/// The CRC-32 checksum header.
pub(super) const CRC32: HeaderName = HeaderName::from_static("x-amz-checksum-crc32");
/// The header that declares the parts' checksum algorithm when a multipart upload is created.
const ALGORITHM: HeaderName = HeaderName::from_static("x-amz-checksum-algorithm");
/// The common prefix of the checksum headers.
const CHECKSUM: &str = "x-amz-checksum";
const CONTENT_MD5: HeaderName = HeaderName::from_static("content-md5");

/// The body of one upload request.
#[derive(Clone, Copy)]
pub(super) enum UploadPayload<'a> {
    /// Buffered in memory, so the request can be retried.
    Buffered(&'a BufferedBody),
    /// The given number of bytes, streamed from a source.
    Streamed(&'a UploadSource, u64),
    /// A part that is read twice: for its checksum, and then as it is sent.
    Rereadable(&'a FilePart),
    /// The same, in an upload that has no checksum algorithm.
    WithMd5(&'a FilePart),
}

impl UploadPayload<'_> {
    /// Returns after which errors the body can be sent again.
    pub(super) fn repeat(self) -> Repeat {
        if matches!(self, Self::Streamed(..)) { |_| false } else { Error::is_transient }
    }
}

/// An upload body buffered in memory, with its checksum.
pub(super) struct BufferedBody {
    buffer: UploadBuffer,
    crc32: String,
}

/// The checksum that is sent with a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum UploadChecksum {
    Crc32,
    Crc32Trailer,
    Md5,
    None,
}

impl S3Store {
    /// Returns whether the store accepts trailing checksums.
    pub(super) fn supports_trailers(&self) -> bool {
        self.supports_checksums.load(Ordering::Relaxed)
            && !self.capabilities.is_missing(MissingCapability::Trailers)
    }

    /// Buffers the next `length` bytes of `source`. Returns `None` if there is not enough free
    /// memory.
    pub(super) async fn try_buffer(
        &self,
        source: &UploadSource,
        length: u64,
    ) -> Result<Option<BufferedBody>> {
        let mut checksum = Digest::new(CrcAlgorithm::Crc32IsoHdlc);
        let update = |chunk: &[u8]| checksum.update(chunk);
        let buffer =
            UploadBuffer::try_read(source, length, &self.memory, &self.client.http, update).await?;
        Ok(buffer.map(|buffer| BufferedBody { buffer, crc32: encode_crc32(&checksum) }))
    }

    /// Uploads an object or a part, and returns the response headers.
    pub(super) async fn put_bytes(
        &self,
        target: &UploadTarget<'_>,
        headers: HeaderMap,
        payload: UploadPayload<'_>,
    ) -> Result<HeaderMap> {
        let checksum = match payload {
            UploadPayload::WithMd5(_) => UploadChecksum::Md5,
            UploadPayload::Buffered(_) | UploadPayload::Rereadable(_)
                if self.capabilities.is_missing(MissingCapability::UploadChecksums) =>
            {
                UploadChecksum::Md5
            }
            UploadPayload::Buffered(_) | UploadPayload::Rereadable(_) => UploadChecksum::Crc32,
            UploadPayload::Streamed(..) if self.supports_trailers() => UploadChecksum::Crc32Trailer,
            UploadPayload::Streamed(..) => UploadChecksum::None,
        };
        let reply = self.put_with_checksum(target, headers.clone(), payload, checksum).await?;
        if reply.status() == StatusCode::OK {
            return Ok(self.success_headers(reply));
        }
        let response = self.client.read_error_response(reply).await;
        if checksum == UploadChecksum::Crc32Trailer && response.is_about_trailers() {
            self.capabilities.mark_missing(MissingCapability::Trailers);
            let what = "the store does not support trailing checksums; retry the upload";
            return Err(Error::unavailable(what));
        }
        if checksum != UploadChecksum::Crc32 || !response.may_be_about(CHECKSUM) {
            return Err(response.into_error(target.what, &self.client.endpoint));
        }
        let again = Box::pin(self.put_with_checksum(target, headers, payload, UploadChecksum::Md5));
        let reply = self.meter.count("write", again).await?;
        if reply.status() != StatusCode::OK {
            return Err(self.client.response_error(reply, target.what).await);
        }
        self.capabilities.mark_missing(MissingCapability::UploadChecksums);
        Ok(self.success_headers(reply))
    }

    async fn put_with_checksum(
        &self,
        target: &UploadTarget<'_>,
        headers: HeaderMap,
        payload: UploadPayload<'_>,
        checksum: UploadChecksum,
    ) -> Result<Response<Incoming>> {
        let mut call = S3Call::new(Method::PUT, Some(target.name)).query(target.query);
        call.headers = headers;
        let (source, length) = match payload {
            UploadPayload::Buffered(buffered) => {
                let (name, value) = match checksum {
                    UploadChecksum::Md5 => (CONTENT_MD5, md5(buffered.buffer.chunks()).await?),
                    _ => (CRC32, buffered.crc32.clone()),
                };
                call.headers.insert(name, base64_header(value));
                (buffered.buffer.source(), buffered.length())
            }
            UploadPayload::Rereadable(part) | UploadPayload::WithMd5(part) => {
                let bytes = (part.read_for_checksum)(part.range).await?;
                let length = part.range.length();
                let (name, value) = match checksum {
                    UploadChecksum::Md5 => (CONTENT_MD5, md5(bytes).await?),
                    _ => (CRC32, crc32(bytes).await?),
                };
                call.headers.insert(name, base64_header(value));
                (UploadSource::new((part.read)(part.range).await?, length), length)
            }
            UploadPayload::Streamed(source, length) if checksum == UploadChecksum::Crc32Trailer => {
                set_chunked_headers(&self.client, &mut call.headers, CRC32.as_str(), length)?;
                let framed_length = framed_length(length, CRC32.as_str());
                let framed_length = framed_length.expect("the length of this checksum is known");
                let (body, trailer) = with_crc32_trailer(source.stream(length));
                (UploadSource::new(framed(body, length, trailer), framed_length), framed_length)
            }
            UploadPayload::Streamed(source, length) => (source.clone(), length),
        };
        call.headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
        call.body = source.body(length);
        if length == 0 {
            source.expect_end().await?;
        }
        self.client.send(call).await
    }

    /// Creates a multipart upload and returns its id. `is_sent` is true if Larder will upload the
    /// parts instead of copying them; their checksum algorithm must then be declared in this
    /// request.
    pub(super) async fn create_multipart_upload(
        &self,
        target: &UploadTarget<'_>,
        headers: HeaderMap,
        is_sent: bool,
    ) -> Result<String> {
        let create = || self.try_create_upload(target, headers.clone(), is_sent);
        self.write_step(target.name, Error::is_transient, create).await
    }

    async fn try_create_upload(
        &self,
        target: &UploadTarget<'_>,
        headers: HeaderMap,
        is_sent: bool,
    ) -> Result<String> {
        let begin = |headers| {
            let mut call = S3Call::new(Method::POST, Some(target.name)).query(&[("uploads", "")]);
            call.headers = headers;
            self.client.send(call)
        };
        let uses_checksums =
            is_sent && !self.capabilities.is_missing(MissingCapability::UploadChecksums);
        let reply = if uses_checksums {
            let mut with_algorithm = headers.clone();
            with_algorithm.insert(ALGORITHM, HeaderValue::from_static("CRC32"));
            let reply = begin(with_algorithm).await?;
            if reply.status() == StatusCode::OK {
                self.detect_checksum_support(reply.headers());
                return self.parse_upload_id(reply).await;
            }
            let response = self.client.read_error_response(reply).await;
            if !response.may_be_about(CHECKSUM) {
                return Err(response.into_error(target.what, &self.client.endpoint));
            }
            self.meter.count("write", begin(headers)).await?
        } else {
            begin(headers).await?
        };
        if reply.status() != StatusCode::OK {
            return Err(self.client.response_error(reply, target.what).await);
        }
        if uses_checksums {
            self.capabilities.mark_missing(MissingCapability::UploadChecksums);
        }
        self.parse_upload_id(reply).await
    }

    fn success_headers(&self, reply: Response<Incoming>) -> HeaderMap {
        self.detect_checksum_support(reply.headers());
        reply.into_parts().0.headers
    }

    /// Records that the store supports checksums if it echoes a checksum header.
    fn detect_checksum_support(&self, headers: &HeaderMap) {
        if headers.contains_key(&CRC32) || headers.contains_key(&ALGORITHM) {
            self.supports_checksums.store(true, Ordering::Relaxed);
        }
    }
}

impl BufferedBody {
    pub(super) fn length(&self) -> u64 {
        self.buffer.length()
    }
}

async fn md5(mut bytes: ByteStream) -> Result<String> {
    let mut checksum = Md5::new();
    while let Some(chunk) = bytes.try_next().await? {
        checksum.update(&chunk);
        // MD5 takes milliseconds per MiB, so yield between chunks.
        tokio::task::yield_now().await;
    }
    Ok(STANDARD.encode(checksum.finalize()))
}

async fn crc32(mut bytes: ByteStream) -> Result<String> {
    let mut checksum = Box::new(Digest::new(CrcAlgorithm::Crc32IsoHdlc));
    while let Some(chunk) = bytes.try_next().await? {
        checksum.update(&chunk);
    }
    Ok(encode_crc32(&checksum))
}

fn base64_header(value: String) -> HeaderValue {
    HeaderValue::try_from(value).expect("base64 is a valid header value")
}

/// Wraps a body to compute its CRC-32 while streaming. The returned trailer yields the checksum at
/// the end.
fn with_crc32_trailer(body: ByteStream) -> (ByteStream, Trailer) {
    let checksum = Arc::new(Mutex::new(Digest::new(CrcAlgorithm::Crc32IsoHdlc)));
    let shared = Arc::clone(&checksum);
    let body = body.inspect_ok(move |chunk| {
        checksum.lock().update(chunk);
    });
    let value = move || Some(encode_crc32(&shared.lock()));
    (body.boxed(), Trailer { name: CRC32.to_string(), value: Box::new(value) })
}

fn encode_crc32(checksum: &Digest) -> String {
    // A CRC-32 only uses the lower 32 bits.
    STANDARD.encode((checksum.finalize() as u32).to_be_bytes())
}
