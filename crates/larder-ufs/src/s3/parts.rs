// SPDX-License-Identifier: Apache-2.0
//! Sends the parts of a multipart upload.
//!
//! Throughput per connection is limited, so parts are sent in parallel, as many as the `window`
//! allows. An upload is entitled to one request permit, and takes more when the budget has spare
//! ones. The body is read sequentially. If memory is available, each part is buffered until it has
//! been sent, so that it can be retried. Otherwise the part is streamed.

use std::{ops::Range, pin::pin, sync::Arc, time::Duration};

use futures::{
    StreamExt, TryStreamExt,
    stream::{self, FuturesOrdered},
};
use http::HeaderMap;
use larder_core::Result;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::{
    http::UploadSource,
    layer::budget::Access,
    priority::{Priority, Urgency},
};

use super::{
    checksums::{BufferedBody, CRC32, UploadPayload},
    copy::CopySource,
    store::S3Store,
    upload::ends_upload,
    window::{PartWindow, WINDOW_MIN},
    write::{UploadTarget, etag},
};

/// Maximum number of parts per object.
const PARTS_MAX: u64 = 10_000;
/// Part size for uploads, increased if the upload would have too many parts.
pub(super) const PART_SIZE: u64 = 16 << 20;
/// Parts beyond the smallest window are buffered only while memory use stays within this fraction
/// of the budget. Other uploads can then still buffer theirs.
const WINDOW_MEMORY_DIVISOR: u64 = 8;
/// How often a part that waits for its upload's own permit checks for a spare one.
const PERMIT_POLL: Duration = Duration::from_millis(50);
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

/// The state that limits the parts in flight of one upload.
#[derive(Default)]
pub(super) struct PartFlow {
    /// Guards the one request permit that the upload is entitled to, so that only one part uses it
    /// at a time.
    own_permit: tokio::sync::Mutex<()>,
    /// The mount's write permits, if the caller holds no permit and each part must acquire it.
    write_permits: Option<Arc<Semaphore>>,
    pub(super) window: Mutex<PartWindow>,
}

impl PartFlow {
    /// Creates the state of an upload that holds no permit between its parts.
    pub(super) fn without_permit(write_permits: Arc<Semaphore>) -> Self {
        Self { write_permits: Some(write_permits), ..Self::default() }
    }
}

/// How an object is split into parts.
#[derive(Debug, Clone, Copy)]
pub(super) struct PartLayout {
    length: u64,
    size: u64,
}

impl PartLayout {
    /// Splits an object of `length` bytes into parts of at least `size_min` bytes.
    pub(super) fn new(length: u64, size_min: u64) -> Self {
        let size = size_min.max(length.div_ceil(PARTS_MAX).next_multiple_of(1 << 20));
        Self { length, size }
    }

    /// Restores the layout of an existing upload from its part size.
    pub(super) fn with_part_size(length: u64, size: u64) -> Self {
        Self { length, size }
    }

    pub(super) fn size(self) -> u64 {
        self.size
    }

    pub(super) fn count(self) -> u64 {
        self.length.div_ceil(self.size)
    }

    pub(super) fn ranges(self) -> impl Iterator<Item = Range<u64>> {
        let Self { length, size } = self;
        (0..self.count()).map(move |at| at * size..length.min((at + 1) * size))
    }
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
        let numbered = (1_u64..).zip(parts.ranges());
        match origin {
            PartSource::Body(source) => {
                let (mut sent, mut sending) = (Vec::new(), FuturesOrdered::new());
                for (number, range) in numbered {
                    let length = range.end - range.start;
                    while !self.may_add_part(to, sending.len(), length)
                        && let Some(part) = sending.next().await
                    {
                        sent.push(part?);
                    }
                    let mut next = pin!(self.next_part(to, number, length, source));
                    let part = loop {
                        tokio::select! {
                            part = &mut next => break part?,
                            Some(part) = sending.next() => sent.push(part?),
                        }
                    };
                    sending.push_back(self.send_buffered(to, part));
                }
                while let Some(part) = sending.next().await {
                    sent.push(part?);
                }
                Ok(sent)
            }
            PartSource::Object(source) => {
                let headers = &source.headers()?;
                let copied = stream::iter(numbered).map(async |(number, range)| {
                    let text = number.to_string();
                    let query = [("partNumber", text.as_str()), ("uploadId", to.id)];
                    let part = UploadTarget { query: &query, ..*to.target };
                    let length = range.end - range.start;
                    let copy =
                        || self.meter.count("write", self.copy_part(&part, headers, range.clone()));
                    let etag = self.send_part(to, length, copy).await?;
                    Ok(UploadedPart { etag, crc32: None })
                });
                copied.buffered(COPY_CONCURRENCY).try_collect().await
            }
        }
    }

    /// Returns whether an upload with `in_flight` parts should read another one from its source.
    /// Each part takes `buffered` bytes of memory.
    pub(super) fn may_add_part(
        &self,
        to: ActiveUpload<'_>,
        in_flight: usize,
        buffered: u64,
    ) -> bool {
        if in_flight < WINDOW_MIN {
            return true;
        }
        // The newest parts may not have leased their memory yet.
        let used = self.memory.used().max(in_flight as u64 * buffered);
        let fits = buffered == 0 || used + buffered <= self.memory.total() / WINDOW_MEMORY_DIVISOR;
        let window = to.flow.window.lock().size();
        let key = self.key_of(to.target.name);
        fits && in_flight < window
            && self
                .share
                .get()
                .is_none_or(|it| it.has_spare_capacity(Access::Write(key), 1, Urgency::Bulk))
    }

    /// Sends a part of `length` bytes, and again after a transient failure.
    pub(super) async fn send_part<T, F: Future<Output = Result<T>>>(
        &self,
        to: ActiveUpload<'_>,
        length: u64,
        request: impl Fn() -> F,
    ) -> Result<T> {
        let attempt = || self.with_part_permit(to, length, request());
        self.step(Access::Write(to.target.name), |error| !ends_upload(error), attempt).await
    }

    /// Runs the request for a part of `length` bytes, as soon as either an extra request permit or
    /// the upload's own is available.
    async fn with_part_permit<T>(
        &self,
        to: ActiveUpload<'_>,
        length: u64,
        request: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let (share, clock) = (self.share.get(), self.client.http.clock());
        let (extra, _own) = loop {
            if let Some(extra) =
                share.and_then(|it| it.try_extra_permit(Access::Write(self.key_of(to.target.name))))
            {
                break (Some(extra), None);
            }
            tokio::select! {
                biased;
                own = to.flow.own_permit.lock() => break (None, Some(own)),
                () = clock.sleep(PERMIT_POLL) => {}
            }
        };
        let _permits = match share.zip(to.flow.write_permits.as_ref()) {
            Some((share, write_permits)) if extra.is_none() => {
                let (write, priority) = (write_permits.acquire().await, Urgency::Foreground);
                Some((write, share.acquire_permit(&Priority::new(priority)).await?))
            }
            _ => None,
        };
        let start = to.flow.window.lock().start_part(clock.elapsed());
        let result = request.await;
        match &result {
            Ok(_) => to.flow.window.lock().record_success(start, length, clock.elapsed()),
            Err(error) if error.is_transient() => to.flow.window.lock().record_failure(),
            Err(_) => {}
        }
        result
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
        let send = || self.with_part_permit(to, length, self.put_part(to, number, payload));
        self.step(Access::Write(to.target.name), payload.repeat(), send)
            .await
            .map(PreparedPart::Sent)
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
