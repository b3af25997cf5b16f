// SPDX-License-Identifier: Apache-2.0
//! Uploads in parts to the stores that name an object's parts when they commit it.
//!
//! An adapter supplies a [`PartSink`]. Its [`Uploader`] sends the requests within the mount's
//! limits, and feeds the sink from a sequential body; `open_upload` feeds it from a growing file.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt};
use larder_async_trait::async_trait;
use larder_core::{Clock, Error, ErrorKind, FileStatus, MemoryBudget, Result};
use md5::{Digest, Md5};
use parking_lot::Mutex;

use crate::{
    NewFile, WritePrecondition,
    http::{StoreHttpClient, UploadSource},
    layer::{
        budget::BudgetShare,
        meter::Meter,
        retry::{Repeat, UPLOAD_OUTAGE_MAX},
    },
    multipart::{PART_SIZE, PartFlow, PartLayout, UploadBuffer},
};

/// One upload in a store. Dropping it frees its parts, if the store allows that.
#[async_trait]
pub(crate) trait PartSink: Send + Sync {
    fn uploader(&self) -> &Uploader;

    /// Returns whether the commit of a file of `length` bytes should have its MD5.
    fn wants_md5(&self, _length: u64) -> bool {
        false
    }

    /// Stores the next `length` bytes of `source` in one request, and returns their id. Each call
    /// has a new id, so a request that arrives late cannot replace a newer part.
    async fn put_part(&self, source: &UploadSource, length: u64) -> Result<String>;

    /// Creates the object atomically. The caller holds a request permit.
    async fn commit(&self, commit: Commit<'_>) -> Result<FileStatus>;
}

/// The object that an upload creates.
pub(crate) struct Commit<'a> {
    /// The ids of its parts, in order.
    pub(crate) parts: Vec<String>,
    pub(crate) length: u64,
    pub(crate) md5: Option<[u8; 16]>,
    pub(crate) precondition: WritePrecondition<'a>,
    /// The longest outage of the store that the commit outlasts.
    pub(crate) outage_max: Duration,
}

/// What admits and counts the requests of a mount's uploads, which bypass its layers.
pub(crate) struct UploadResources {
    pub(crate) share: BudgetShare,
    pub(crate) memory: MemoryBudget,
    pub(crate) meter: Meter,
    pub(crate) clock: Clock,
}

/// Sends the requests of a mount's uploads. Its callers hold a request permit.
pub(crate) struct Uploader {
    pub(crate) resources: UploadResources,
    pub(crate) http: StoreHttpClient,
    /// The start of all names in the mount.
    pub(crate) prefix: String,
}

/// A part that has been read from the body.
enum PreparedPart {
    Buffered(UploadBuffer),
    /// The id of a part that was streamed to the store, because memory was scarce.
    Sent(String),
}

impl Uploader {
    /// Sends `file` to `sink`, an upload of the object `name`, and commits it.
    pub(crate) async fn write(
        &self,
        name: &str,
        sink: &dyn PartSink,
        file: NewFile<'_>,
    ) -> Result<FileStatus> {
        let NewFile { length, mut body, precondition, .. } = file;
        let hasher = sink.wants_md5(length).then(|| Arc::new(Mutex::new(Md5::new())));
        if let Some(hasher) = hasher.clone() {
            body = body.inspect_ok(move |chunk| hasher.lock().update(chunk)).boxed();
        }
        let source = UploadSource::new(body, length);
        let flow = self.flow(name);
        let read = |_, length| self.next_part(&flow, sink, &source, length);
        let send = |part| self.send_buffered(&flow, sink, part);
        let parts = flow.send_in_order(PartLayout::new(length, PART_SIZE), read, send).await?;
        let md5 = hasher.map(|it| it.lock().clone().finalize().into());
        sink.commit(Commit { parts, length, md5, precondition, outage_max: UPLOAD_OUTAGE_MAX })
            .await
    }

    /// Creates the flow control for requests that concern the object `name`.
    pub(crate) fn flow(&self, name: &str) -> PartFlow {
        let UploadResources { share, memory, clock, .. } = &self.resources;
        let key = name.strip_prefix(&self.prefix).unwrap_or(name);
        PartFlow::new(key, Some(share), memory, clock)
    }

    /// Sends an idempotent request with retries, and counts each attempt under `operation`.
    pub(crate) async fn step<T, F: Future<Output = Result<T>>>(
        &self,
        flow: &PartFlow,
        operation: &'static str,
        request: impl Fn() -> F,
    ) -> Result<T> {
        self.outlasting_step(flow, operation, Duration::ZERO, request).await
    }

    /// Like [`Self::step`], with retries that outlast an outage of up to `outage_max`.
    pub(crate) async fn outlasting_step<T, F: Future<Output = Result<T>>>(
        &self,
        flow: &PartFlow,
        operation: &'static str,
        outage_max: Duration,
        request: impl Fn() -> F,
    ) -> Result<T> {
        let counted = || self.resources.meter.count(operation, Box::pin(request()));
        flow.request(outage_max, Error::is_transient, counted).await
    }

    /// Sends the request that commits `name`, and again after the failures that `repeat` accepts.
    ///
    /// An attempt whose response is lost may have succeeded, and the next one would then fail its
    /// own precondition. Such a failure proves nothing, so the earlier error is returned.
    pub(crate) async fn commit_step<T, F: Future<Output = Result<T>>>(
        &self,
        name: &str,
        outage_max: Duration,
        repeat: Repeat,
        request: impl Fn() -> F,
    ) -> Result<T> {
        let unanswered = Mutex::new(None);
        let attempt = || async {
            Box::pin(request()).await.inspect_err(|error| {
                if error.kind() == ErrorKind::Unavailable {
                    *unanswered.lock() = Some(error.duplicate());
                }
            })
        };
        let result = self.flow(name).request(outage_max, repeat, attempt).await;
        result.map_err(|error| unanswered.into_inner().unwrap_or(error))
    }

    /// Sends a part once, and counts the request.
    pub(super) async fn put_part(
        &self,
        sink: &dyn PartSink,
        source: UploadSource,
        length: u64,
    ) -> Result<String> {
        self.resources.meter.count("write", sink.put_part(&source, length)).await
    }

    async fn next_part(
        &self,
        flow: &PartFlow,
        sink: &dyn PartSink,
        source: &UploadSource,
        length: u64,
    ) -> Result<PreparedPart> {
        let memory = &self.resources.memory;
        let buffer = UploadBuffer::try_read(source, length, memory, &self.http, |_| {}).await?;
        if let Some(buffer) = buffer {
            return Ok(PreparedPart::Buffered(buffer));
        }
        let put = || self.put_part(sink, source.clone(), length);
        flow.send_part(length, |_| false, put).await.map(PreparedPart::Sent)
    }

    async fn send_buffered(
        &self,
        flow: &PartFlow,
        sink: &dyn PartSink,
        part: PreparedPart,
    ) -> Result<String> {
        let buffer = match part {
            PreparedPart::Buffered(buffer) => buffer,
            PreparedPart::Sent(id) => return Ok(id),
        };
        let put = || self.put_part(sink, buffer.source(), buffer.length());
        flow.send_part(buffer.length(), Error::is_transient, put).await
    }
}
