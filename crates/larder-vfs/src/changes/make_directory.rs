// SPDX-License-Identifier: Apache-2.0
//! Creates directories.

use std::pin::pin;

use larder_client::QueuePermit;
use larder_core::{ErrorKind, Path, Result};

use crate::{
    coordinator::Change,
    inodes::{Entry, Inode, InodeKind},
    names::{EntryAction, EntryLocation, EntryName},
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
        if !self.context.is_repeat() && !Box::pin(self.is_likely_unused(&location)).await {
            self.check_unused(&location).await?;
        }
        let is_repeat = self.context.begin_change();
        let ownership =
            self.names.new_ownership(&location.directory, InodeKind::Directory, permissions);
        let directories = &self.names.directories;
        let permissions = permissions & 0o777;
        let created = match Box::pin(self.permits_for_directory(&location, &path)).await? {
            Some(permits) => {
                directories.queue_creation(&path, permissions, ownership, permits).await
            }
            None => directories.create(&path, permissions, ownership).await,
        };
        match created {
            Err(error) if is_repeat && error.kind() == ErrorKind::AlreadyExists => {}
            put => put?,
        }
        self.names.directories.on_added(&location.directory);
        self.resolver.bulk.record_directory(current_caller(), &path);
        Ok(Inode::Directory(path.clone()))
    }

    /// Returns the rights to queue a new directory: in its parent, and in itself.
    ///
    /// Fails with `Denied` if the store is known to refuse its marker.
    async fn permits_for_directory(
        &self,
        location: &EntryLocation<'_>,
        directory: &Path,
    ) -> Result<Option<Vec<QueuePermit>>> {
        if !self.names.writes_back(&location.file).await || !self.is_missing(location).await {
            return Ok(None);
        }
        self.names.write_probe.check(&location.file).await?;
        // Any claim in the new directory brings its delegation.
        let _claim = self.coordinator.claim(Change::Create(directory)).await?;
        let Some(outer) = self.names.permit_in(&location.directory).await else { return Ok(None) };
        Ok(self.names.permit_in(directory).await.map(|inner| vec![outer, inner]))
    }

    /// Returns whether the cached lookup and the marker's precondition suffice for a new directory.
    async fn is_likely_unused(&self, location: &EntryLocation<'_>) -> bool {
        let bulk = &self.resolver.bulk;
        let now = self.context.elapsed();
        let is_unshared = bulk.is_unpacking(current_caller(), &location.directory, now)
            || self.names.writes_back(&location.file).await;
        is_unshared && self.is_missing(location).await
    }

    async fn is_missing(&self, location: &EntryLocation<'_>) -> bool {
        let resolved = self.resolver.resolve_stored(location).await;
        resolved.is_err_and(|error| error.kind() == ErrorKind::NotFound)
    }
}
