// SPDX-License-Identifier: Apache-2.0
//! Multipart uploads of a local file whose length is not known yet.
//!
//! The caller chooses the parts, and may send one again. No part is buffered, and an idle upload
//! holds no request permit. The upload is journaled, and aborted unless it is completed.

use std::{collections::BTreeMap, sync::Arc};

use larder_core::{Attributes, ByteRange, Error, FileStatus, Key, Result, body::FilePart};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::{
    WritePrecondition,
    http::{UploadSource, headers},
    layer::budget::Access,
    layer::budget::BudgetShare,
    priority::{Priority, Urgency},
};

use super::{
    checksums::UploadPayload,
    parts::{ActiveUpload, PartFlow, UploadedPart},
    store::S3Store,
    upload::UnfinishedUpload,
    write::{UploadTarget, with_content_type},
};

/// A multipart upload that accepts parts. Dropping it aborts the upload.
#[derive(derive_more::Debug)]
#[debug("OpenS3Upload({uri:?})")]
pub struct OpenS3Upload {
    store: Arc<S3Store>,
    share: BudgetShare,
    key: Key,
    name: String,
    uri: String,
    unfinished: UnfinishedUpload,
    flow: PartFlow,
    /// The parts whose last send succeeded, by number.
    sent: Mutex<BTreeMap<u32, (ByteRange, UploadedPart)>>,
}

impl OpenS3Upload {
    /// Creates the upload in the store. `write_permits` are those of the mount.
    pub(crate) async fn begin(
        (store, share): (&Arc<S3Store>, &BudgetShare),
        write_permits: &Arc<Semaphore>,
        key: &Key,
        attributes: &Attributes,
    ) -> Result<Self> {
        let (name, uri) =
            (store.client.endpoint.name_to_write(key)?, store.client.endpoint.uri(key));
        let headers = store.attribute_headers(&with_content_type(attributes, key)).await?;
        let target = target(&name, &uri);
        let begin =
            store.meter.count("write", Box::pin(store.begin_upload(&target, headers, true)));
        let unfinished = share
            .with_permit(&Priority::new(Urgency::Foreground), Access::Write(key.name()), begin)
            .await?;
        Ok(Self {
            store: Arc::clone(store),
            share: share.clone(),
            key: key.clone(),
            name,
            uri,
            unfinished,
            flow: PartFlow::without_permit(Arc::clone(write_permits)),
            sent: Mutex::default(),
        })
    }

    /// Returns how many parts should be in flight.
    pub fn concurrency(&self) -> usize {
        self.flow.window.lock().size()
    }

    /// Sends a part, which replaces an earlier one with its number.
    ///
    /// # Errors
    /// Any error from the store or the file. Transient errors are retried a few times first.
    pub async fn send(&self, part: &FilePart) -> Result<()> {
        self.sent.lock().remove(&part.number);
        let (store, target) = (&*self.store, target(&self.name, &self.uri));
        let to = ActiveUpload { target: &target, id: self.unfinished.id(), flow: &self.flow };
        let (number, length) = (u64::from(part.number), part.range.length());
        let put = || async move {
            if !store.supports_trailers() {
                return store.put_part(to, number, UploadPayload::Rereadable(part)).await;
            }
            let source = UploadSource::new((part.read)(part.range).await?, length);
            store.put_part(to, number, UploadPayload::Streamed(&source, length)).await
        };
        let uploaded = store.send_part(to, length, put).await?;
        self.sent.lock().insert(part.number, (part.range, uploaded));
        Ok(())
    }

    /// Creates the object from the parts, which must cover exactly `length` bytes.
    ///
    /// # Errors
    /// See [`crate::UnderStorage::write`]. `Stale` if the store shows another version afterwards.
    /// Amazon orders an upload by its start, so a write since then may hide it, although the
    /// completion succeeds. The caller must then write the file again.
    pub async fn complete(
        self,
        length: u64,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        let parts = self.manifest(length)?;
        let Self { store, share, key, name, uri, unfinished, .. } = self;
        let is_conditional = !matches!(precondition, WritePrecondition::None);
        let complete = async {
            let target = UploadTarget { precondition, ..target(&name, &uri) };
            let complete = store.complete_conditionally(&target, unfinished.id(), parts);
            let etag = store.meter.count("write", complete).await?;
            unfinished.mark_completed().await;
            let version = headers::version(&etag);
            if is_conditional {
                return store.status_after_write(&key, length, version).await;
            }
            let status = store.fetch_status(&key).await?;
            match version.is_some_and(|version| version != status.version) {
                true => Err(Error::stale(format!("another write hides the upload of {uri}"))),
                false => Ok(status),
            }
        };
        let priority = Priority::new(Urgency::Foreground);
        let status =
            share.with_permit(&priority, Access::Write(key.name()), Box::pin(complete)).await?;
        Ok(store.with_execute_bits(status))
    }

    /// Returns the parts in order. Fails unless they are the whole file.
    fn manifest(&self, length: u64) -> Result<Vec<UploadedPart>> {
        let (sent, mut end) = (self.sent.lock(), 0);
        let is_contiguous = (1..).zip(sent.iter()).all(|(expected, (number, (range, _)))| {
            *number == expected && range.start == std::mem::replace(&mut end, range.end)
        });
        if !is_contiguous || end != length {
            return Err(Error::internal(format!("the parts sent to {} have gaps", self.uri)));
        }
        Ok(sent.values().map(|(_, part)| part.clone()).collect())
    }
}

fn target<'a>(name: &'a str, what: &'a str) -> UploadTarget<'a> {
    UploadTarget { name, what, query: &[], precondition: WritePrecondition::None }
}
