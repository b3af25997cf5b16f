// SPDX-License-Identifier: Apache-2.0
//! Sends the parts of a multipart upload.
//!
//! The body is read sequentially. If memory is available, each part is buffered until it has been
//! sent, so that it can be retried. Otherwise the part is streamed.

use std::ops::Range;

use futures::{StreamExt, TryStreamExt, stream};
use http::HeaderMap;
use larder_core::Result;

use crate::{
    http::UploadSource,
    multipart::{PartFlow, PartLayout},
};

use super::{
    checksums::{BufferedBody, CRC32, UploadPayload},
    copy::CopySource,
    store::S3Store,
    upload::ends_upload,
    write::{UploadTarget, etag},
};

/// Maximum number of parts in flight per multipart copy.
const COPY_CONCURRENCY: usize = 8;

/// Where the bytes of an upload come from.
#[derive(Clone, Copy)]
pub(super) enum PartSource<'a> {
    Body(&'a UploadSource),
    /// Another object in the store.
    Object(&'a CopySource<'a>),
}

/// A multipart upload in progress.
#[derive(Clone, Copy)]
pub(super) struct ActiveUpload<'a> {
    pub(super) target: &'a UploadTarget<'a>,
    pub(super) id: &'a str,
    pub(super) flow: &'a PartFlow,
}

/// A part that has been read from the body.
enum PreparedPart {
    /// The part's number and its data, buffered in memory and not yet sent.
    Buffered(u64, BufferedBody),
    /// Already streamed to the store.
    Sent(UploadedPart),
}

/// The store's acknowledgement of an uploaded part.
#[derive(Debug, Clone)]
pub(super) struct UploadedPart {
    pub(super) etag: String,
    /// The part's checksum, if the store returned one. It must be included in the
    /// CompleteMultipartUpload request.
    pub(super) crc32: Option<String>,
}

impl S3Store {
    /// Uploads or copies all parts and returns their acknowledgements.
    pub(super) async fn put_each_part(
        &self,
        to: ActiveUpload<'_>,
        origin: PartSource<'_>,
        parts: PartLayout,
    ) -> Result<Vec<UploadedPart>> {
        match origin {
            PartSource::Body(source) => {
                let read = |number, length| self.next_part(to, number, length, source);
                to.flow.send_in_order(parts, read, |part| self.send_buffered(to, part)).await
            }
            PartSource::Object(source) => {
                let numbered = stream::iter((1_u64..).zip(parts.ranges()));
                let copied =
                    numbered.map(|(number, range)| self.put_copied_part(to, number, source, range));
                copied.buffered(COPY_CONCURRENCY).try_collect().await
            }
        }
    }

    /// Copies a range of `source` as a part. The caller must call [`CopySource::check_unchanged`]
    /// before it completes the upload.
    pub(super) async fn put_copied_part(
        &self,
        to: ActiveUpload<'_>,
        number: u64,
        source: &CopySource<'_>,
        range: Range<u64>,
    ) -> Result<UploadedPart> {
        let copied = self.copy_range(to, number, source, range.clone()).await;
        if !source.is_spurious_failure(&copied).await? {
            return copied;
        }
        let any_version = CopySource { is_exact: false, ..*source };
        Box::pin(self.copy_range(to, number, &any_version, range)).await
    }

    /// Sends the request that copies a part, and again after a transient failure.
    async fn copy_range(
        &self,
        to: ActiveUpload<'_>,
        number: u64,
        source: &CopySource<'_>,
        range: Range<u64>,
    ) -> Result<UploadedPart> {
        let headers = &source.headers()?;
        let text = number.to_string();
        let query = [("partNumber", text.as_str()), ("uploadId", to.id)];
        let part = UploadTarget { query: &query, ..*to.target };
        let copy = || self.meter.count("write", self.copy_part(&part, headers, range.clone()));
        let etag = self.send_part(to, range.end - range.start, copy).await?;
        Ok(UploadedPart { etag, crc32: None })
    }

    /// Creates the flow control of an upload to the object `name`.
    pub(super) fn part_flow(&self, name: &str) -> PartFlow {
        PartFlow::new(self.key_of(name), self.share.get(), &self.memory, self.client.http.clock())
    }

    /// Sends a part of `length` bytes, and again after a transient failure.
    pub(super) async fn send_part<T, F: Future<Output = Result<T>>>(
        &self,
        to: ActiveUpload<'_>,
        length: u64,
        request: impl Fn() -> F,
    ) -> Result<T> {
        to.flow.send_part(length, |error| !ends_upload(error), request).await
    }

    /// Reads the next part of a body, buffering it if memory allows and otherwise streaming it to
    /// the store.
    async fn next_part(
        &self,
        to: ActiveUpload<'_>,
        number: u64,
        length: u64,
        source: &UploadSource,
    ) -> Result<PreparedPart> {
        if let Some(buffered) = self.try_buffer(source, length).await? {
            return Ok(PreparedPart::Buffered(number, buffered));
        }
        let payload = UploadPayload::Streamed(source, length);
        let put = || self.put_part(to, number, payload);
        to.flow.send_part(length, payload.repeat(), put).await.map(PreparedPart::Sent)
    }

    async fn send_buffered(
        &self,
        to: ActiveUpload<'_>,
        part: PreparedPart,
    ) -> Result<UploadedPart> {
        let (number, buffered) = match part {
            PreparedPart::Buffered(number, buffered) => (number, buffered),
            PreparedPart::Sent(sent) => return Ok(sent),
        };
        let put = || self.put_part(to, number, UploadPayload::Buffered(&buffered));
        self.send_part(to, buffered.length(), put).await
    }

    pub(super) async fn put_part(
        &self,
        to: ActiveUpload<'_>,
        number: u64,
        payload: UploadPayload<'_>,
    ) -> Result<UploadedPart> {
        let text = number.to_string();
        let query = [("partNumber", text.as_str()), ("uploadId", to.id)];
        let part = UploadTarget { query: &query, ..*to.target };
        let sent = self.put_bytes(&part, HeaderMap::new(), payload);
        let headers = self.meter.count("write", sent).await?;
        let crc32 = headers.get(&CRC32).and_then(|sum| sum.to_str().ok()).map(str::to_owned);
        Ok(UploadedPart { etag: etag(&headers), crc32 })
    }
}
