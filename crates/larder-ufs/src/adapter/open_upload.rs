// SPDX-License-Identifier: Apache-2.0
//! Feeds a [`PartSink`] from a local file whose length is not known yet.

use std::sync::Arc;

use futures::{TryStreamExt, future::try_join};
use larder_async_trait::async_trait;
use larder_core::{
    Attributes, ByteRange, Error, ErrorKind, FileStatus, Key, Result, body::FilePart, unblock,
};
use md5::{Digest, Md5};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::{
    prefixed::PrefixedStore,
    upload::{Commit, PartSink, UploadResources},
};
use crate::{
    UnderStorage, WritePrecondition,
    http::UploadSource,
    layer::budget::{Access, BudgetShare},
    multipart::{COMPLETION_OUTAGE_MAX, OpenStoreUpload, PartFlow, SentParts},
    priority::{Priority, Urgency},
};

/// An upload through an adapter that accepts parts.
pub(crate) struct OpenAdapterUpload {
    sink: Box<dyn PartSink>,
    key: Key,
    flow: PartFlow,
    sent: SentParts<String>,
    md5: Mutex<Option<[u8; 16]>>,
}

impl OpenAdapterUpload {
    /// Begins the upload. `share` and `write_permits` are those of the mount.
    ///
    /// Fails with `Unsupported` if the file must be written as one body.
    pub(crate) async fn begin(
        store: &PrefixedStore,
        share: &BudgetShare,
        write_permits: &Arc<Semaphore>,
        key: &Key,
        attributes: &Attributes,
    ) -> Result<Self> {
        let name = store.full_name(key, ErrorKind::Invalid)?;
        let begin = store.adapter.begin_upload(&name, attributes);
        let priority = Priority::new(Urgency::Foreground);
        let sink = share.with_permit(&priority, Access::Write(key.name()), begin).await?;
        let sink = sink.ok_or_else(|| {
            Error::unsupported(format!("{} cannot be uploaded in parts", store.uri(key)))
        })?;
        let flow = sink.uploader().flow(&name).without_permit(write_permits);
        Ok(Self { sink, key: key.clone(), flow, sent: SentParts::new(), md5: Mutex::default() })
    }

    /// Computes the MD5 of the whole file, if `part` can read it and the store keeps it.
    async fn hash_file(&self, part: &FilePart) -> Result<()> {
        let Some(length) = part.final_length.filter(|it| self.sink.wants_md5(*it)) else {
            return Ok(());
        };
        let mut bytes = (part.read_for_checksum)(ByteRange::new(0, length)).await?;
        let mut hasher = Md5::new();
        while let Some(chunk) = bytes.try_next().await? {
            hasher = unblock(move || hasher.chain_update(chunk)).await?;
        }
        *self.md5.lock() = Some(hasher.finalize().into());
        Ok(())
    }
}

#[async_trait]
impl OpenStoreUpload for OpenAdapterUpload {
    fn concurrency(&self) -> usize {
        self.flow.concurrency()
    }

    async fn send(&self, part: &FilePart) -> Result<()> {
        let length = part.range.length();
        let put = || async move {
            let source = UploadSource::new((part.read)(part.range).await?, length);
            self.sink.uploader().put_part(&*self.sink, source, length).await
        };
        let send = self.sent.record(part, self.flow.send_part(length, Error::is_transient, put));
        try_join(send, self.hash_file(part)).await.map(drop)
    }

    async fn complete(
        self: Box<Self>,
        length: u64,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        let parts = self.sent.manifest(length, self.key.name())?;
        let md5 = *self.md5.lock();
        let UploadResources { share, meter, .. } = &self.sink.uploader().resources;
        let outage_max = COMPLETION_OUTAGE_MAX;
        let commit = self.sink.commit(Commit { parts, length, md5, precondition, outage_max });
        let priority = Priority::new(Urgency::Foreground);
        let access = Access::Write(self.key.name());
        share.with_permit(&priority, access, meter.count("write", commit)).await
    }
}
