// SPDX-License-Identifier: Apache-2.0
//! `setxattr` and `removexattr`. They are changes of metadata, which `setattr` stores like a mode.

use std::sync::Arc;

use larder_core::{Error, Path, Result, StoreKind, Xattrs};

use super::setattr::AttributeChanges;
use crate::{
    inodes::{Inode, parent_directory},
    refusal::read_only,
    rename_locks::Intent,
    request::Request,
    vfs::Vfs,
    xattr::is_reserved,
    xattr_change::XattrChange,
};

impl Vfs {
    /// Applies `change` to an inode.
    pub async fn change_xattr(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        mut change: XattrChange,
    ) -> Result<()> {
        if is_reserved(&change.name) {
            return Err(Error::unsupported("the attributes `user.larder.*` are read-only"));
        }
        if !Xattrs::is_valid_name(&change.name) {
            return Err(Error::invalid("the name of an attribute must be `user.NAME`"));
        }
        let inode = self.names.inode(number)?;
        let path = inode.path().ok_or_else(read_only)?;
        self.names.drafts_of(&path)?;
        self.check_keeps_xattrs(&inode, &path).await?;
        if change.must_be_new || change.must_exist {
            // The repeat of a call that was interrupted by a restart must not fail on its own work.
            let before = self.xattrs(request, number).await?;
            if change.check_condition(&before).is_ok() {
                self.context.requests.begin(request.id, 0);
            } else if self.context.requests.repeated(request.id).is_some()
                && change.is_applied(&before)
            {
                (change.must_be_new, change.must_exist) = (false, false);
            }
        }
        self.check_name(request, number).await?;
        let _paths = self.names.lock_paths(Intent::Change, &[number]).await;
        self.change_metadata(request, number, AttributeChanges::default(), Some(&change))
            .await
            .map_err(|it| it.context(format!("cannot change an extended attribute of {path}")))?;
        self.names.touch_ctime(number);
        Ok(())
    }

    /// Fails with `Unsupported` unless the store has a place for the attributes of `inode`.
    async fn check_keeps_xattrs(&self, inode: &Inode, path: &Path) -> Result<()> {
        let keeps = match self.namespace.filesystem.kind(&path.mount) {
            StoreKind::Directory => {
                let parent = parent_directory(path).filter(|_| inode.file_path().is_some());
                self.names.directories.records_metadata(parent.as_ref().unwrap_or(path)).await?
            }
            _ => self.namespace.is_object_store(path),
        };
        keeps.ok_or_else(|| Error::unsupported("the store can't keep extended attributes"))
    }
}
