// SPDX-License-Identifier: Apache-2.0
//! Creates directories.

use std::pin::pin;

use larder_core::Result;

use crate::{
    coordinator::Change,
    inodes::{Entry, Inode, InodeKind},
    names::{EntryAction, EntryName},
    rename_locks::Intent,
    request::{Request, current_caller},
    vfs::Vfs,
};

impl Vfs {
    /// Creates a directory by writing an empty marker object, which keeps it in the store while it
    /// is empty.
    pub async fn make_directory(
        &self,
        request: Request,
        name: &EntryName,
        mode: u16,
    ) -> Result<Entry> {
        let _paths = self.names.lock_entry(Intent::Change, name).await;
        let create = pin!(self.create_marker(name, mode));
        let inode = self.change_entry(request, EntryAction::CreateDirectory, name, create).await?;
        Ok(self.caches.new_entry(request, &inode))
    }

    async fn create_marker(&self, name: &EntryName, permissions: u16) -> Result<Inode> {
        let location = self.names.locate(name)?;
        let path = location.as_directory()?;
        if self.context.is_repeat() && self.names.is_directory_queued(&path) {
            return Ok(Inode::Directory(path));
        }
        let _claim =
            self.resolver.claim_entry(Change::CreateDirectory(&location.file), &location).await?;
        let ownership =
            self.names.new_ownership(&location.directory, InodeKind::Directory, permissions);
        Box::pin(self.queue.create_directory(&location, permissions & 0o777, ownership)).await?;
        self.names.directories.on_added(&location.directory);
        self.resolver.bulk.record_directory(current_caller(), &path);
        Ok(Inode::Directory(path.clone()))
    }
}
