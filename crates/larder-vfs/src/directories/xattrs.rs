// SPDX-License-Identifier: Apache-2.0
//! The extended attributes of directories, which are stored with their owners.
//!
//! The cache of times knows only whether a directory has any. Most have none, and cost no request.

use larder_client::{Caller, message::StatRequest};
use larder_core::{
    Attributes, Error, Path, Result, StoreKind, Xattrs, link::EntryOperation, optional,
};

use super::times::Directories;
use crate::{coordinator::Change, xattr_change::XattrChange};

impl Directories {
    /// Returns the extended attributes of `directory`.
    pub(crate) async fn xattrs(&self, directory: &Path) -> Result<Xattrs> {
        if self.lacks_xattrs(directory) {
            return Ok(Xattrs::default());
        }
        Ok(Xattrs::of(&self.metadata(directory).await?))
    }

    /// Applies `change` to a directory of a `file://` mount.
    pub(super) async fn change_native_xattr(
        &self,
        directory: &Path,
        change: &XattrChange,
    ) -> Result<()> {
        let _lock = self.lock_marker(directory).await;
        let _turn = self.coordinator.claim(Change::Update(&Self::marker_of(directory)?)).await?;
        let mut attributes = self.metadata(directory).await?;
        change.apply_to(&mut attributes)?;
        let set = EntryOperation::SetXattrs(Xattrs::of(&attributes));
        self.namespace.entry_operation(directory, set).await?;
        self.reload_native(directory).await
    }

    /// Returns what the store has, or is about to have, of `directory` itself.
    async fn metadata(&self, directory: &Path) -> Result<Attributes> {
        if let Some(marker) = self.staging.as_ref().and_then(|it| it.queued_directory(directory)) {
            return Ok(marker);
        }
        if self.filesystem.kind(&directory.mount) == StoreKind::Directory {
            let status = optional(self.native_status(directory).await)?;
            return Ok(*status.and_then(|it| it.attributes).unwrap_or_default());
        }
        let marker = Self::marker_of(directory)?;
        if !self.namespace.is_object_store(directory)
            || self.filesystem.lacks_marker(&marker).await.is_some()
        {
            return Ok(Attributes::default());
        }
        let request = StatRequest::with_user_metadata(marker);
        match self.filesystem.stat(&Caller::larder(), request).await {
            Ok(reply) => reply.status.attributes.map(|it| *it).ok_or_else(|| {
                Error::unavailable(format!(
                    "the store has not reported the metadata of {directory}"
                ))
            }),
            Err(error) if error.is_transient() => Err(error),
            // As for the owners, a marker that can't be read counts as none.
            Err(_) => Ok(Attributes::default()),
        }
    }
}
