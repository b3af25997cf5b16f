// SPDX-License-Identifier: Apache-2.0
//! Multipart uploads of a local file whose length is not known yet.
//!
//! The upload is journaled, and aborted unless it is completed.
//!
//! An upload with a *base* may copy parts from that version. MinIO refuses a copy into an upload
//! that has a checksum algorithm, so the other parts of such an upload carry an MD5.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use larder_async_trait::async_trait;
use larder_core::{Attributes, Error, FileStatus, Key, Result, body::FilePart};
use tokio::sync::Semaphore;

use crate::{
    WritePrecondition,
    capabilities::MissingCapability,
    http::{UploadSource, headers},
    layer::budget::Access,
    layer::budget::BudgetShare,
    layer::retry::Retrier,
    multipart::{COMPLETION_OUTAGE_MAX, OpenStoreUpload, PartFlow, SentParts},
    priority::{Priority, Urgency},
};

use super::{
    checksums::UploadPayload,
    client::ServerKind,
    copy::CopySource,
    endpoint::encode_path,
    parts::{ActiveUpload, UploadedPart},
    store::S3Store,
    upload::{UnfinishedUpload, ends_upload},
    write::{UploadTarget, with_content_type},
};

/// A multipart upload that accepts parts. Dropping it aborts the upload.
pub(crate) struct OpenS3Upload {
    store: Arc<S3Store>,
    share: BudgetShare,
    key: Key,
    name: String,
    uri: String,
    unfinished: UnfinishedUpload,
    flow: PartFlow,
    sent: SentParts<UploadedPart>,
    base: Option<FileStatus>,
    has_copy_failed: AtomicBool,
}

impl OpenS3Upload {
    /// Creates the upload in the store. `write_permits` are those of the mount.
    pub(crate) async fn begin(
        store: &Arc<S3Store>,
        share: &BudgetShare,
        write_permits: &Arc<Semaphore>,
        key: &Key,
        attributes: &Attributes,
        base: Option<FileStatus>,
    ) -> Result<Self> {
        let name = store.client.endpoint.name_to_write(key)?;
        let uri = store.client.endpoint.uri(key);
        let headers = store.attribute_headers(&with_content_type(attributes, key)).await?;
        let target = target(&name, &uri);
        let base = base.filter(|_| can_copy_parts(store, &name));
        let begin = Box::pin(store.begin_upload(&target, headers, base.is_none()));
        let begin = store.meter.count("write", begin);
        let unfinished = share
            .with_permit(&Priority::new(Urgency::Foreground), Access::Write(key.name()), begin)
            .await?;
        let flow = store.part_flow(&name).without_permit(write_permits);
        Ok(Self {
            store: Arc::clone(store),
            share: share.clone(),
            key: key.clone(),
            name,
            uri,
            unfinished,
            flow,
            sent: SentParts::new(),
            base,
            has_copy_failed: AtomicBool::new(false),
        })
    }

    fn source(&self) -> Option<CopySource<'_>> {
        let Self { store, key, base, .. } = self;
        Some(CopySource { store, key, status: base.as_ref()?, is_exact: true, is_in_parts: true })
    }
}

#[async_trait]
impl OpenStoreUpload for OpenS3Upload {
    fn concurrency(&self) -> usize {
        self.flow.concurrency()
    }

    async fn send(&self, part: &FilePart) -> Result<()> {
        let store = &*self.store;
        let target = target(&self.name, &self.uri);
        let to = ActiveUpload { target: &target, id: self.unfinished.id(), flow: &self.flow };
        let number = u64::from(part.number);
        let length = part.range.length();
        let put = || async move {
            if self.base.is_some() {
                return store.put_part(to, number, UploadPayload::WithMd5(part)).await;
            }
            if !store.supports_trailers() {
                return store.put_part(to, number, UploadPayload::Rereadable(part)).await;
            }
            let source = UploadSource::new((part.read)(part.range).await?, length);
            store.put_part(to, number, UploadPayload::Streamed(&source, length)).await
        };
        let sent = self.sent.record(part, store.send_part(to, length, put)).await;
        sent.map_err(|error| if ends_upload(&error) { error.permanent() } else { error })
    }

    async fn copy(&self, part: &FilePart) -> bool {
        let source = self.source().filter(|_| !self.has_copy_failed.load(Ordering::Relaxed));
        let Some(source) = source else { return false };
        let target = target(&self.name, &self.uri);
        let to = ActiveUpload { target: &target, id: self.unfinished.id(), flow: &self.flow };
        let range = part.range.start..part.range.end;
        let copy = self.store.put_copied_part(to, part.number.into(), &source, range);
        let Err(error) = self.sent.record(part, copy).await else { return true };
        tracing::debug!(uri = self.uri, %error, "cannot copy a part; sending the file's data");
        self.has_copy_failed.store(true, Ordering::Relaxed);
        false
    }

    /// Amazon orders an upload by its start, so a write since then may hide it, although the
    /// completion succeeds.
    async fn complete(
        self: Box<Self>,
        length: u64,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        let parts = self.sent.manifest(length, &self.uri)?;
        let priority = Priority::new(Urgency::Foreground);
        let retrier = Retrier::outlasting(COMPLETION_OUTAGE_MAX, self.store.client.http.clock());
        if let Some(source) = self.source() {
            let check = Box::pin(retrier.run(Error::is_transient, || source.check_unchanged()));
            self.share.with_permit(&priority, Access::Read(self.key.name()), check).await?;
        }
        let Self { store, share, key, name, uri, unfinished, .. } = *self;
        let is_conditional = !matches!(precondition, WritePrecondition::None);
        let complete = async {
            let target = UploadTarget { precondition, ..target(&name, &uri) };
            let complete = store.complete_conditionally(
                &target,
                unfinished.id(),
                parts,
                COMPLETION_OUTAGE_MAX,
            );
            let etag = store.meter.count("write", complete).await?;
            unfinished.mark_completed().await;
            let version = headers::version(&etag);
            if is_conditional {
                let status = || store.status_after_write(&key, length, version.clone());
                return retrier.run(Error::is_transient, status).await;
            }
            let status = retrier.run(Error::is_transient, || store.fetch_status(&key)).await?;
            match version.is_some_and(|version| version != status.version) {
                true => Err(Error::stale(format!("another write hides the upload of {uri}"))),
                false => Ok(status),
            }
        };
        let status =
            share.with_permit(&priority, Access::Write(key.name()), Box::pin(complete)).await?;
        Ok(store.with_execute_bits(status))
    }
}

fn target<'a>(name: &'a str, what: &'a str) -> UploadTarget<'a> {
    UploadTarget { name, what, query: &[], precondition: WritePrecondition::None }
}

/// radosgw 16 crashes on a part whose source is percent-encoded, and it can't be recognized. So
/// only a store that is known to be another one gets such a source.
fn can_copy_parts(store: &S3Store, name: &str) -> bool {
    let is_identified = store.is_amazon() || store.client.server() == ServerKind::Minio;
    !store.capabilities.is_missing(MissingCapability::Copies)
        && (is_identified || encode_path(name) == name)
}
