// SPDX-License-Identifier: Apache-2.0
//! Enters the removals of stored files and of directories.

use larder_client::{QueuePermit, UploadScope, directory::is_valid_name};
use larder_core::{Error, ErrorKind, Path, Result, Validator};
use larder_staging::{NameChange, is_marker};

use super::admission::ChangeQueue;
use crate::{directories::first_two, inodes::Inode, names::EntryLocation, request::current_grant};

const HIDDEN_ENTRY: &str = "cannot remove a directory that contains a name the mount cannot show";

impl ChangeQueue {
    /// With write-back, fails the removal of a stored `file` while another file is overdue. An
    /// overdue file can itself be removed.
    ///
    /// The removal can't wait instead, because an overdue upload takes the locks that it holds.
    pub(crate) async fn check_may_remove(&self, file: &Path) -> Result<()> {
        let drafts = self.names.drafts_of(file)?;
        let Some(overdue) = drafts.overdue_on(&file.mount) else { return Ok(()) };
        let is_exempt = drafts.get(file).is_some_and(|it| it.is_overdue() || !it.may_be_stored());
        if is_exempt || !self.is_chosen(file).await {
            return Ok(());
        }
        Err(Error::unavailable(format!(
            "{file} stays until {overdue} has reached the store, or has been removed"
        )))
    }

    /// Removes a stored file. The caller has claimed its name.
    pub(crate) async fn remove_file(&self, at: &EntryLocation<'_>) -> Result<()> {
        if self.context.is_repeat() && at.drafts.staging.is_removal_queued(&at.file) {
            return Ok(());
        }
        let (seen, permit) = Box::pin(self.permit_removal(at)).await.unzip();
        self.remove(&at.file, NameChange::RemoveFile(seen), permit).await
    }

    /// Removes an empty directory. The caller has claimed its name and its entries.
    pub(crate) async fn remove_directory(&self, at: &EntryLocation<'_>) -> Result<()> {
        let directory = &at.as_directory()?;
        let staging = &at.drafts.staging;
        let is_done = self.context.is_repeat() && staging.is_removal_queued(directory);
        if is_done || staging.cancel_directory(directory) {
            return Ok(());
        }
        let permit = self.permit(&at.file).await;
        match permit {
            Some(_) => self.check_empty_after_queue(directory).await?,
            None => self.check_empty_in_store(directory).await?,
        }
        if !self.context.is_repeat() {
            self.resolver.check_not_removed(directory).await?;
        }
        // Remove even if no marker was listed: an empty local directory acts as its own marker.
        let removed = self.remove(directory, NameChange::RemoveDirectory, permit).await;
        if removed.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotEmpty)
            && self.namespace.links_in(directory).await.is_ok_and(|links| links.is_empty())
        {
            tracing::warn!(%directory, "{HIDDEN_ENTRY}; `larder status` lists it");
        }
        removed
    }

    /// Fails with `NotEmpty` if the store has an entry of `directory`, once it has the queued
    /// removals there.
    pub(crate) async fn check_empty_in_store(&self, directory: &Path) -> Result<()> {
        let queued = UploadScope::Prefix(&directory.mount, directory.key.as_str());
        self.names.drafts_of(directory)?.staging.wait_for_names(queued).await?;
        let listed = self.namespace.filesystem.list(&current_grant(), first_two(directory)).await?;
        let Some(entry) = listed.page.entries.iter().find(|entry| entry.key != directory.key)
        else {
            return Ok(());
        };
        let name = &entry.key.as_str()[directory.key.as_str().len()..];
        if !is_valid_name(name.split('/').next().unwrap_or_default()) {
            tracing::warn!(%directory, name, "{HIDDEN_ENTRY}; `larder rm -r` removes it");
        }
        Err(not_empty(directory))
    }

    /// Like [`Self::check_empty_in_store`], by the cached listing and without waiting for them.
    async fn check_empty_after_queue(&self, directory: &Path) -> Result<()> {
        self.names.wait_for_name(directory).await?;
        let is_empty = self.names.directories.is_empty_after_removals(directory).await?;
        if is_empty { Ok(()) } else { Err(not_empty(directory)) }
    }

    /// Returns the version of a file whose removal may be acknowledged early, and the permit. That
    /// of a marker may not, because it must be gone before any later file arrives.
    async fn permit_removal(&self, at: &EntryLocation<'_>) -> Option<(Validator, QueuePermit)> {
        if self.handles.open_links.has_link_at(&at.file) {
            return None;
        }
        let permit = self.permit(&at.file).await?;
        match self.resolver.resolve_stored(at).await.ok()?.inode {
            Inode::File(_, status) if !is_marker(at.file.key.as_str(), status.length) => {
                Some((Validator::of(&status), permit))
            }
            _ => None,
        }
    }

    async fn remove(
        &self,
        path: &Path,
        change: NameChange,
        permit: Option<QueuePermit>,
    ) -> Result<()> {
        let grant = current_grant();
        let staging = &self.names.drafts_of(path)?.staging;
        let removal = staging.change_name(&grant, path, change, permit.map(|it| vec![it]));
        self.names.remove_by(path, Box::pin(removal)).await
    }
}

pub(crate) fn not_empty(directory: &Path) -> Error {
    Error::not_empty(format!("{directory} is not empty"))
}
