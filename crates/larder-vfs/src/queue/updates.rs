// SPDX-License-Identifier: Apache-2.0
//! Enters new owners, permissions and times of stored files and directories.

use larder_core::{Attributes, FileStatus, Path, Result};
use larder_staging::{MetadataUpdate, NameChange};

use super::admission::ChangeQueue;
use crate::{
    coordinator::Change,
    inodes::{InodeKind, parent_directory},
    request::current_grant,
};

impl ChangeQueue {
    /// Queues the fields that `set` writes for the version `seen` of a file, and returns the file
    /// with them. Returns `None` if the caller must store them itself; its turn has then come. The
    /// caller has claimed the change.
    pub(crate) async fn update_file(
        &self,
        path: &Path,
        seen: &FileStatus,
        set: impl Fn(&mut Attributes),
    ) -> Result<Option<FileStatus>> {
        let drafts = self.names.drafts_of(path)?;
        let staging = &drafts.staging;
        if staging.amend_update(path, &set) {
            return Ok(staging.updated_status(path));
        }
        let is_known = staging.updated_status(path).is_none() && seen.attributes.is_some();
        staging.wait_for_update(path).await?;
        let is_plain = InodeKind::of(seen) == InodeKind::File
            && drafts.get(path).is_none()
            && !self.handles.open_links.has_link_at(path);
        if !(is_known && is_plain) {
            return Ok(None);
        }
        let Some(permit) = self.permit(path).await else { return Ok(None) };
        let update = MetadataUpdate::new(seen.clone(), set);
        let shown = update.shown();
        let change = NameChange::UpdateMetadata(Box::new(update));
        staging.change_name(&current_grant(), path, change, Some(vec![permit])).await?;
        Ok(Some(shown))
    }

    /// Like [`Self::update_file`], for a directory that has a marker. Returns whether it did.
    pub(crate) async fn update_directory(
        &self,
        directory: &Path,
        set: impl Fn(&mut Attributes),
    ) -> Result<bool> {
        let directories = &self.names.directories;
        let Some(parent) = parent_directory(directory) else { return Ok(false) };
        if !self.writes_back(directory).await {
            return Ok(false);
        }
        if directories.amend_queued(directory, &set) {
            return Ok(true);
        }
        let _lock = directories.lock_marker(directory).await;
        self.names.wait_for_name(directory).await?;
        let Some(seen) = directories.timed_marker(directory).await else { return Ok(false) };
        // The claim brings the delegation of the directory itself.
        let _claim = self.coordinator.claim(Change::Update(directory)).await?;
        let outer = self.names.permit_in(&parent).await;
        let Some((outer, inner)) = outer.zip(self.names.permit_in(directory).await) else {
            return Ok(false);
        };
        directories.queue_update(directory, seen, set, vec![outer, inner]).await.map(|()| true)
    }
}
