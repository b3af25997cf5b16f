// SPDX-License-Identifier: Apache-2.0
//! Compare-and-swap of a small object, which only the store itself can make atomic.

use bytes::Bytes;
use futures::{StreamExt, stream};
use larder_core::{Attributes, ErrorKind, Key, Result, Version};

use super::store::MountedStore;
use crate::{NewFile, WritePrecondition};

impl MountedStore {
    /// Writes `key` if it has the version `expected`, or is absent if there is none. Returns
    /// whether it did. See [`Self::can_swap`].
    ///
    /// Fails if the store fails. It may have written the object.
    pub async fn swap(
        &self,
        key: &Key,
        content: Bytes,
        expected: Option<&Version>,
    ) -> Result<bool> {
        let written = if let Some(s3) = &self.s3 {
            s3.swap(key, content, expected).await
        } else {
            let precondition =
                expected.map_or(WritePrecondition::IfAbsent, WritePrecondition::IfVersion);
            let length = content.len() as u64;
            let attributes = &Attributes::default();
            let body = stream::iter([Ok(content)]).boxed();
            let file = NewFile { length, body, attributes, precondition };
            self.foreground().write(key, file).await.map(drop)
        };
        match written.as_ref().map_err(|it| it.kind()) {
            Err(ErrorKind::AlreadyExists | ErrorKind::Stale | ErrorKind::NotFound) => Ok(false),
            _ => written.map(|()| true),
        }
    }

    /// Returns whether an object store enforces the conditions of a swap. On S3 that is tested with
    /// the object `scratch`, which stays, so that several nodes can test at once.
    ///
    /// Fails if the store fails, or denies the creation of `scratch`.
    pub async fn can_swap(&self, scratch: &Key) -> Result<bool> {
        match self.test_swaps(scratch).await {
            Err(error) if error.kind() == ErrorKind::Unsupported => Ok(false),
            tested => tested,
        }
    }

    async fn test_swaps(&self, scratch: &Key) -> Result<bool> {
        let store = self.foreground();
        let wrong = Version::new("0".repeat(32));
        let swap = |expected| self.swap(scratch, Bytes::from_static(b"x"), expected);
        swap(None).await?;
        if !self.is_s3() {
            return Ok(true);
        }
        let right = store.stat(scratch).await?.version;
        Ok(!swap(None).await?
            && !swap(Some(&wrong)).await?
            && (swap(Some(&right)).await? || store.stat(scratch).await?.version != right))
    }
}
