// SPDX-License-Identifier: Apache-2.0
//! Asks the store for the current version of a file, before a change that depends on it.

use larder_client::{
    Caller, FileHandle,
    message::StatRequest,
    write::{CopyRequest, Receipt},
};
use larder_core::{
    Attribute, Error, FileStatus, Path, Result, Version, attribute::Lookups, identity, optional,
};
use larder_staging::name_conflict;

use super::namespace::Namespace;
use crate::request::current_grant;

impl Namespace {
    /// Revalidates `path`, and returns its current metadata and a handle to that same version.
    pub(crate) async fn open_current(&self, path: &Path) -> Result<(FileStatus, FileHandle)> {
        let filesystem = &self.filesystem;
        let request = StatRequest { now: true, ..StatRequest::with_attributes(path.clone()) };
        let status = filesystem.stat(&current_grant(), request).await?.unless_stale(path)?;
        Ok((status.clone(), filesystem.reopen(&current_grant(), path, status)?))
    }

    /// Adds an object's tags and ACL to `status`, because an upload replaces them too.
    pub(crate) async fn complete_attributes(
        &self,
        path: &Path,
        status: &mut FileStatus,
    ) -> Result<()> {
        if !self.is_object_store(path) {
            return Ok(());
        }
        let tags = status.attributes.as_ref().is_some_and(|it| it.has(Attribute::Tags));
        let filesystem = &self.filesystem;
        let lookups = Lookups { tags, acl: true, is_edit: true, is_bulk: false };
        let found = filesystem
            .look_up_attributes(&current_grant(), path.clone(), Some(status), lookups)
            .await?;
        status.attributes.get_or_insert_default().absorb(&found);
        Ok(())
    }

    pub(crate) async fn revalidated_status(&self, path: &Path) -> Result<FileStatus> {
        let request = StatRequest { now: true, ..StatRequest::with_attributes(path.clone()) };
        Ok(self.filesystem.stat(&current_grant(), request).await?.status)
    }

    /// Checks with the store that `file` does not exist.
    ///
    /// Fails with `AlreadyExists` if it does.
    pub(crate) async fn check_absent(&self, file: &Path) -> Result<()> {
        let request = StatRequest { now: true, ..StatRequest::new(file.clone()) };
        let found = optional(self.filesystem.stat(&current_grant(), request).await)?;
        found.map_or(Ok(()), |_| Err(name_conflict(file)))
    }

    /// Returns the version at `path` that a renamed draft will replace when it is saved.
    pub(crate) async fn replaced_version(&self, path: &Path) -> Result<Option<Version>> {
        match self.filesystem.stat(&current_grant(), StatRequest::new(path.clone())).await {
            Err(error) if error.is_transient() => Err(error),
            found => Ok(found.ok().map(|reply| reply.status.version)),
        }
    }

    /// Checks that the store still has the version that an inode refers to. Otherwise a copy would
    /// contain different data than the kernel has cached.
    ///
    /// Fails with `Stale` if the store has another version. The kernel then repeats the lookup.
    pub(crate) async fn revalidate(&self, path: &Path, status: &FileStatus) -> Result<FileStatus> {
        let request = StatRequest { now: true, ..StatRequest::new(path.clone()) };
        let now = self.filesystem.stat(&current_grant(), request).await?.status;
        if identity::is_unchanged(status, &now) {
            return Ok(now);
        }
        Err(Error::stale(format!("{path} was overwritten since its name was looked up")))
    }

    pub(crate) async fn copy(&self, request: CopyRequest) -> Result<Receipt> {
        self.filesystem.copy(&current_grant(), request).await
    }

    /// Asks the store whether another writer has replaced or removed the version `saved`.
    pub(crate) async fn is_superseded(
        &self,
        path: &Path,
        saved: &FileStatus,
        is_exact: bool,
    ) -> Result<bool> {
        let request = StatRequest { now: true, ..StatRequest::new(path.clone()) };
        self.is_replaced(request, saved, is_exact).await
    }

    /// In a directory, a new mode or link changes the version too. That counts only if `is_exact`.
    pub(crate) async fn is_replaced(
        &self,
        request: StatRequest,
        saved: &FileStatus,
        is_exact: bool,
    ) -> Result<bool> {
        let path = &request.path.clone();
        let found = self.filesystem.stat(&Caller::larder(), request).await;
        Ok(match optional(found.and_then(|it| it.unless_stale(path)))? {
            Some(it) if is_exact || self.is_object_store(path) => {
                !identity::is_unchanged(saved, &it)
            }
            Some(it) => (it.length, it.modified) != (saved.length, saved.modified),
            None => true,
        })
    }
}
