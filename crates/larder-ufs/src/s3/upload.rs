// SPDX-License-Identifier: Apache-2.0
//! Multipart uploads. A failed upload leaves the object unchanged. It is aborted immediately or, if
//! that is not possible, when Larder next starts.

use std::{path::Path, sync::Arc, time::Duration};

use futures::future::OptionFuture;
use http::{HeaderMap, Method, StatusCode};
use larder_core::{Error, Result, RetryPolicy, TaskKind, fence};
use larder_xml::Element;

use crate::{
    http::SLOW_RESPONSE_TIMEOUT,
    layer::{meter::Meter, retry::UPLOAD_OUTAGE_MAX},
    multipart::{
        PartLayout,
        journal::{BACKGROUND_ABORT_RETRIES, UploadJournal, UploadJournalEntry},
    },
};

use super::{
    client::{BucketClient, S3Call},
    error_response,
    parts::{ActiveUpload, PartSource},
    step::DOCUMENT_MAX,
    store::S3Store,
    write::UploadTarget,
    xml,
};

/// Retries of an abort, after any error.
const ABORT_RETRIES: RetryPolicy = RetryPolicy::fixed(&[
    Duration::from_millis(100),
    Duration::from_millis(500),
    Duration::from_secs(2),
])
.only_if(|_| true);
/// The error code of a completion that has collided with another write.
pub(super) const CONFLICT: &str = "ConditionalRequestConflict";

impl S3Store {
    /// Uploads an object in parts and returns its ETag.
    pub(super) async fn put_parts(
        &self,
        target: &UploadTarget<'_>,
        headers: HeaderMap,
        origin: PartSource<'_>,
        parts: PartLayout,
    ) -> Result<String> {
        let is_sent = matches!(origin, PartSource::Body(_));
        let unfinished = self.begin_upload(target, headers, is_sent).await?;
        let written = async {
            let id = unfinished.id();
            let upload = ActiveUpload { target, id, flow: &self.part_flow(target.name) };
            let sent = self.put_each_part(upload, origin, parts).await?;
            if let PartSource::Object(source) = origin {
                source.check_unchanged().await?;
            }
            let complete = self.complete_conditionally(target, id, sent, UPLOAD_OUTAGE_MAX);
            self.meter.count("write", complete).await
        };
        let written = written.await;
        match &written {
            Ok(_) => unfinished.mark_completed().await,
            Err(_) => unfinished.abort().await,
        }
        written
    }

    /// Creates a multipart upload and journals it. `is_sent` is false if its parts are copied.
    pub(super) async fn begin_upload(
        &self,
        target: &UploadTarget<'_>,
        headers: HeaderMap,
        is_sent: bool,
    ) -> Result<UnfinishedUpload> {
        let id = self.create_multipart_upload(target, headers, is_sent).await?;
        let mut unfinished = UnfinishedUpload { abort: Some(self.abort(target.name, &id)), id };
        if let (Some(journal), Some(abort)) = (self.journal.get(), &mut unfinished.abort) {
            abort.journal_entry = Some(journal.record(target.name, &unfinished.id).await?);
        }
        Ok(unfinished)
    }

    fn abort(&self, name: &str, upload: &str) -> UploadAbort {
        UploadAbort {
            client: Arc::clone(&self.client),
            meter: self.meter.clone(),
            name: name.to_owned(),
            upload: upload.to_owned(),
            journal_entry: None,
        }
    }

    /// Enables the upload journal in `directory`. The returned future aborts the uploads that an
    /// earlier process left there, and removes the objects of its probes.
    pub(crate) fn enable_journal(
        self: &Arc<Self>,
        directory: &Path,
    ) -> impl Future<Output = ()> + use<> {
        let bucket = format!("{}/{}", self.authority(), self.client.endpoint.bucket);
        let journal = Arc::new(UploadJournal::new(directory, bucket));
        let leftovers: Vec<UploadAbort> = journal
            .leftovers()
            .into_iter()
            .map(|entry| {
                let abort = self.abort(&entry.name, &entry.upload);
                UploadAbort { journal_entry: Some(entry), ..abort }
            })
            .collect();
        let probes = journal.leftover_probes();
        let store = Arc::clone(self);
        // This is called once per store.
        let _ = self.journal.set(journal);
        async move {
            for abort in leftovers {
                tracing::info!(object = abort.name, "aborting an interrupted multipart upload");
                abort.run_with_backoff().await;
            }
            for probe in probes {
                let clean_up = || store.clean_up_interrupted_probe(&probe);
                // After a failure the entry stays, for the next start.
                _ = BACKGROUND_ABORT_RETRIES.retry(store.client.http.clock(), clean_up).await;
            }
        }
    }

    /// Aborts an upload that is not in the journal yet. The upload is journaled first, so that it
    /// is aborted after a restart if this process dies.
    pub(super) async fn record_and_abort(&self, name: &str, upload: &str) {
        let journal = self.journal.get().map(|journal| journal.record(name, upload));
        // Abort even if the upload could not be recorded.
        let entry = OptionFuture::from(journal).await.and_then(Result::ok);
        UploadAbort { journal_entry: entry, ..self.abort(name, upload) }.run().await;
    }

    /// Parses the result of a copy or multipart completion. Both return 200 before they finish, so
    /// the body may contain an error.
    pub(super) async fn parse_deferred_result(
        &self,
        reply: http::Response<hyper::body::Incoming>,
        expected: &str,
        what: &str,
    ) -> Result<Element> {
        let document = self.document(reply).await?;
        let root = xml::parse(&document)?;
        if root.name == expected {
            return Ok(root);
        }
        let status = StatusCode::INTERNAL_SERVER_ERROR;
        let response = error_response::S3ErrorResponse::new(status, &HeaderMap::new(), &document);
        Err(response.into_error(what, &self.client.endpoint))
    }

    /// Parses the upload id from a CreateMultipartUpload response.
    pub(super) async fn parse_upload_id(
        &self,
        reply: http::Response<hyper::body::Incoming>,
    ) -> Result<String> {
        let root = xml::parse(&self.document(reply).await?)?;
        let id = root.text("UploadId").filter(|id| !id.is_empty());
        id.map(str::to_owned).ok_or_else(|| Error::unavailable("the store returned no upload id"))
    }

    pub(super) async fn document(
        &self,
        reply: http::Response<hyper::body::Incoming>,
    ) -> Result<bytes::Bytes> {
        self.client.http.collect(reply.into_body(), DOCUMENT_MAX, SLOW_RESPONSE_TIMEOUT).await
    }
}

/// Returns whether sending the same request again is futile, because its upload is gone or has
/// other parts.
pub(super) fn ends_upload(error: &Error) -> bool {
    ["NoSuchUpload", "InvalidPart", CONFLICT].iter().any(|code| error.message().contains(code))
}

/// A multipart upload that exists in the store. If it is dropped, e.g. because the caller was
/// cancelled, it is aborted in the background.
pub(super) struct UnfinishedUpload {
    id: String,
    abort: Option<UploadAbort>,
}

impl UnfinishedUpload {
    pub(super) fn id(&self) -> &str {
        &self.id
    }

    /// Removes the upload from the journal, after the store has completed it.
    pub(super) async fn mark_completed(mut self) {
        if let Some(entry) = self.abort.take().and_then(|abort| abort.journal_entry) {
            entry.remove().await;
        }
    }

    /// Aborts the upload. If the store is unavailable, that continues in the background.
    async fn abort(mut self) {
        if let Some(abort) = &self.abort
            && !abort.attempt().await.is_err_and(|error| error.is_transient())
        {
            self.abort = None;
        }
    }
}

impl Drop for UnfinishedUpload {
    fn drop(&mut self) {
        let runtime = tokio::runtime::Handle::try_current();
        if let (Some(abort), Ok(runtime)) = (self.abort.take(), runtime) {
            TaskKind::Maintenance.spawn_on(&runtime, abort.run_with_backoff());
        }
    }
}

/// Aborts a failed multipart upload, freeing its parts in the store.
struct UploadAbort {
    client: Arc<BucketClient>,
    meter: Meter,
    name: String,
    upload: String,
    journal_entry: Option<UploadJournalEntry>,
}

impl UploadAbort {
    /// Aborts the upload. A failure only wastes storage, which a lifecycle rule can reclaim.
    async fn run(self) {
        let _ = self.attempt().await;
    }

    /// Like [`Self::run`], but outlasts an outage of the store. No request may wait for this.
    async fn run_with_backoff(self) {
        let _ = BACKGROUND_ABORT_RETRIES.retry(self.client.http.clock(), || self.attempt()).await;
    }

    /// Aborts the upload, with retries because the store may still be processing the failed part.
    /// Logs a failure.
    async fn attempt(&self) -> Result<()> {
        let abort = || async {
            self.meter.count("delete", self.once()).await.inspect_err(|error| {
                tracing::debug!(
                    object = self.name,
                    %error,
                    "attempt to abort multipart upload failed"
                );
            })
        };
        let aborted = fence::exempt(ABORT_RETRIES.retry(self.client.http.clock(), abort)).await;
        if aborted.is_err() {
            tracing::warn!(object = self.name, "failed to abort multipart upload");
        } else if let Some(entry) = &self.journal_entry {
            entry.remove().await;
        }
        aborted
    }

    async fn once(&self) -> Result<()> {
        let query = [("uploadId", self.upload.as_str())];
        let call = S3Call::new(Method::DELETE, Some(&self.name)).query(&query);
        let reply = self.client.send(call).await?;
        if reply.status().is_success() || reply.status() == StatusCode::NOT_FOUND {
            return Ok(());
        }
        Err(self.client.response_error(reply, &self.name).await)
    }
}
