// SPDX-License-Identifier: Apache-2.0
//! Parallel composite uploads: each part is a temporary object, and a compose request joins them.
//!
//! Google has two other ways to upload in parts. The XML API's multipart upload accepts no
//! precondition, and a resumable upload is sequential. A composite object has the CRC-32C of its
//! whole content, but no MD5.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use larder_async_trait::async_trait;
use larder_core::{Attribute, Attributes, Error, ErrorKind, FileStatus, Result, attribute::field};

use super::{store::Google, temporary::TemporaryObjects, write::SOURCES_MAX};
use crate::{
    NewFile, WritePrecondition,
    adapter::{Adapter, Commit, PartSink, Uploader, rest},
    http::UploadSource,
    multipart::PartFlow,
};

/// Maximum number of compose requests in flight per upload.
const COMPOSE_CONCURRENCY: usize = 16;

/// An upload of one object in parts.
pub(super) struct CompositeUpload {
    google: Arc<Google>,
    name: String,
    attributes: Attributes,
    /// The attributes of the temporary objects: only the encryption key.
    part_attributes: Attributes,
    temporary: TemporaryObjects,
}

impl CompositeUpload {
    /// Begins an upload. Returns `None` if the file must be sent in a single request.
    pub(super) async fn begin(
        google: Arc<Google>,
        name: &str,
        attributes: &Attributes,
    ) -> Result<Option<Self>> {
        // Parts in a cold class would be charged for its minimum storage duration.
        let is_cold = attributes.field(field::GOOGLE_CLASS).is_some();
        if is_cold || !google.composite_support.check(&google).await? {
            return Ok(None);
        }
        let mut part_attributes = Attributes::default();
        part_attributes.take_fields(Attribute::Encryption, attributes);
        let temporary = TemporaryObjects::begin(&google, name).await?;
        let attributes = attributes.clone();
        Ok(Some(Self { google, name: name.to_owned(), attributes, part_attributes, temporary }))
    }

    async fn compose_all(&self, commit: Commit<'_>) -> Result<FileStatus> {
        let Self { google, name, attributes, .. } = self;
        let flow = google.uploader.flow(name);
        let Commit { mut parts, precondition, outage_max, .. } = commit;
        while parts.len() > SOURCES_MAX {
            let groups: Vec<_> =
                parts.chunks(SOURCES_MAX).map(|it| self.join(&flow, it, outage_max)).collect();
            let joined = stream::iter(groups).buffered(COMPOSE_CONCURRENCY).try_collect().await?;
            parts = joined;
        }
        let compose = || google.compose(name, &parts, attributes, precondition);
        let object =
            google.uploader.commit_step(name, outage_max, Error::is_transient, compose).await?;
        google.written_status(object).await
    }

    /// Replaces `parts` with one temporary object, and returns its name.
    async fn join(
        &self,
        flow: &PartFlow,
        parts: &[String],
        outage_max: Duration,
    ) -> Result<String> {
        let Self { google, part_attributes, .. } = self;
        let name = self.temporary.new_name();
        let compose = || google.compose(&name, parts, part_attributes, WritePrecondition::None);
        match self
            .temporary
            .create(google.uploader.outlasting_step(flow, "write", outage_max, compose))
            .await
        {
            // An attempt whose response was lost may have consumed the parts.
            Err(error) if error.kind() == ErrorKind::NotFound => {
                google
                    .uploader
                    .outlasting_step(flow, "stat", outage_max, || google.stat(&name))
                    .await?;
            }
            composed => drop(composed?),
        }
        Ok(name)
    }
}

#[async_trait]
impl PartSink for CompositeUpload {
    fn uploader(&self) -> &Uploader {
        &self.google.uploader
    }

    async fn put_part(&self, source: &UploadSource, length: u64) -> Result<String> {
        let name = self.temporary.new_name();
        let part = NewFile::new(length, source.stream(length), &self.part_attributes);
        self.temporary.create(self.google.insert(&name, part)).await?;
        Ok(name)
    }

    async fn commit(&self, commit: Commit<'_>) -> Result<FileStatus> {
        let name = &self.name;
        let precondition = commit.precondition;
        self.compose_all(commit).await.map_err(|error| match error.kind() {
            ErrorKind::NotFound => Error::unavailable(format!(
                "a part of {name} was removed during its upload; try again"
            )),
            _ => rest::map_precondition_error(error, precondition, name),
        })
    }
}
