// SPDX-License-Identifier: Apache-2.0
//! Enters new files and directories. A call that will not wait for the store does not ask it
//! whether the name is unused either: the cached lookup and the upload's precondition decide that.

use larder_client::{QueuePermit, UploadScope};
use larder_core::{ErrorKind, Ownership, Path, Result};
use larder_staging::{Creation, NameChange, is_marker};

use super::admission::ChangeQueue;
use crate::{
    coordinator::Change,
    inodes::Inode,
    names::EntryLocation,
    request::{current_caller, current_grant},
};

impl ChangeQueue {
    /// Checks the name of a file that is created with `O_EXCL`, and returns how it is created.
    ///
    /// Fails with `AlreadyExists` if the store has that name.
    pub(crate) async fn create_exclusively(&self, at: &EntryLocation<'_>) -> Result<Creation> {
        let bulk = &self.resolver.bulk;
        let is_unpacking =
            || bulk.record_file(current_caller(), &at.directory, self.context.elapsed());
        if self.writes_back(&at.file).await || is_unpacking() {
            return Ok(Creation::RandomName);
        }
        self.namespace.check_absent(&at.file).await.map(|()| Creation::Exclusive)
    }

    /// Returns whether only an upload at its creation can make a lock file exclude other machines.
    pub(crate) async fn saves_lock_file(&self, file: &Path) -> bool {
        let is_delayed = self.coordinator.may_delay_saves() && self.writes_back(file).await;
        !is_delayed && !self.names.needs_placeholder(file)
    }

    /// Waits for the turn of a hard link to `source`. The link is a copy, so it has the place of
    /// any new file: after the directories above it, and after all changes only if it is a marker.
    pub(crate) async fn wait_to_link(&self, source: &Inode, file: &Path) -> Result<()> {
        let length = match source {
            Inode::File(path, status) => {
                self.names.wait_for_update(path).await?;
                status.length
            }
            Inode::Draft(draft) => draft.stat().length,
            Inode::Root | Inode::Directory(_) => 0,
        };
        if is_marker(file.key.as_str(), length) {
            return self.wait_in_line(file).await;
        }
        self.names.drafts_of(file)?.staging.wait_for_names(UploadScope::Parents(file)).await
    }

    /// Creates a directory by its marker. The caller has claimed its name.
    pub(crate) async fn create_directory(
        &self,
        at: &EntryLocation<'_>,
        permissions: u16,
        ownership: Ownership,
    ) -> Result<()> {
        let directory = &at.as_directory()?;
        let writes_back = self.writes_back(&at.file).await;
        let bulk = &self.resolver.bulk;
        let is_unshared = writes_back
            || bulk.is_unpacking(current_caller(), &at.directory, self.context.elapsed());
        let is_missing = is_unshared && self.is_missing(at).await;
        if !is_missing && !self.context.is_repeat() {
            Box::pin(self.resolver.check_unused(at)).await?;
        }
        let is_repeat = self.context.begin_change();
        let permits = match writes_back && is_missing {
            true => Box::pin(self.permits_for_directory(at, directory)).await?,
            false => None,
        };
        let marker = self.names.directories.marker_of_new(permissions, ownership);
        let change = NameChange::CreateDirectory(Box::new(marker.clone()));
        match at.drafts.staging.change_name(&current_grant(), directory, change, permits).await {
            Ok(()) => self.names.directories.on_created(directory, &marker).await,
            Err(error) if is_repeat && error.kind() == ErrorKind::AlreadyExists => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the rights to acknowledge a new directory early: in its parent, and in itself.
    ///
    /// Fails with `Denied` if the store is known to refuse its marker.
    async fn permits_for_directory(
        &self,
        at: &EntryLocation<'_>,
        directory: &Path,
    ) -> Result<Option<Vec<QueuePermit>>> {
        self.names.write_probe.check(&at.file).await?;
        // Any claim in the new directory brings its delegation.
        let _claim = self.coordinator.claim(Change::Create(directory)).await?;
        let Some(outer) = self.names.permit_in(&at.directory).await else { return Ok(None) };
        Ok(self.names.permit_in(directory).await.map(|inner| vec![outer, inner]))
    }

    async fn is_missing(&self, at: &EntryLocation<'_>) -> bool {
        let resolved = self.resolver.resolve_stored(at).await;
        resolved.is_err_and(|error| error.kind() == ErrorKind::NotFound)
    }
}
