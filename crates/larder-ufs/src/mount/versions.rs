// SPDX-License-Identifier: Apache-2.0
//! The earlier versions in an S3 store.

use futures::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use larder_core::{Error, Result, UnixMillis};

use super::MountedStore;
use crate::{
    ListEntry,
    layer::budget::Access,
    priority::{Priority, Urgency},
};

impl MountedStore {
    /// Returns whether the versioning of an S3 bucket is enabled.
    pub async fn is_versioned(&self) -> Result<bool> {
        let (s3, share) = self.s3()?;
        let ask = || s3.is_versioned();
        share.with_retries(&Priority::new(Urgency::Bulk), Access::Read(""), ask).await
    }

    /// Returns whether the bucket has a lifecycle rule that erases old versions below `prefix`.
    pub async fn expires_versions(&self, prefix: &str) -> Result<bool> {
        let (s3, share) = self.s3()?;
        let ask = || s3.expires_versions(prefix);
        share.with_retries(&Priority::new(Urgency::Bulk), Access::Read(prefix), ask).await
    }

    /// Returns whether the store is known to date a multipart object by its completion. Amazon
    /// dates it by the start of its upload.
    pub fn dates_uploads_by_completion(&self) -> bool {
        self.s3().is_ok_and(|(s3, _)| s3.dates_uploads_by_completion())
    }

    /// Lists the versions below `prefix` that were current at `at`. Their keys have version ids.
    pub fn versions_at<'a>(
        &'a self,
        prefix: &'a str,
        at: UnixMillis,
    ) -> BoxStream<'a, Result<ListEntry>> {
        let pages = stream::try_unfold(Some(Default::default()), move |cursor| async move {
            let (Some(cursor), (s3, share)) = (cursor, self.s3()?) else { return Ok(None) };
            let list = || s3.versions_at(prefix, at, Clone::clone(&cursor));
            let (entries, next) = share
                .with_retries(&Priority::new(Urgency::Bulk), Access::Read(prefix), list)
                .await?;
            Ok::<_, Error>(Some((stream::iter(entries).map(Ok), next)))
        });
        pages.try_flatten().boxed()
    }
}
