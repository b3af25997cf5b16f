// SPDX-License-Identifier: Apache-2.0
//! The directories whose markers wait in the upload queue, and the entries whose removal does.
//!
//! A queued marker or update takes its directory's later times and owners, so that one request
//! stores all.

use std::{collections::BTreeSet, time::SystemTime};

use larder_client::{
    QueuePermit, UploadScope,
    message::{ListRequest, ListStart, StatRequest},
};
use larder_core::{Attributes, FileStatus, Path, PosixMetadata, Result};
use larder_staging::{MetadataUpdate, NameChange};

use super::times::{Directories, names_in};
use crate::{refusal::read_only, request::current_grant};

impl Directories {
    /// Returns the names in `directory` that the store still has, although they were removed.
    pub(crate) fn removed_names(&self, directory: &Path) -> BTreeSet<String> {
        let removed = self.staging.iter().flat_map(|it| it.queued_removals_in(directory));
        let start = directory.key.as_str().len();
        removed.map(|it| it.key.as_str()[start..].trim_end_matches('/').to_owned()).collect()
    }

    /// Returns whether the cached listing of `directory` has only entries that were removed.
    pub(crate) async fn is_empty_after_removals(&self, directory: &Path) -> Result<bool> {
        let removed = self.removed_names(directory);
        let mut start = Some(ListStart::Beginning);
        while let Some(request) = start.map(|it| ListRequest::for_directory(directory, it)) {
            let page = self.filesystem.list(&current_grant(), request).await?.page;
            let has_nameless = page.prefixes.contains(&format!("{}/", directory.key));
            let is_left = |name: &&str| !name.is_empty() && !removed.contains(*name);
            if has_nameless || names_in(directory, &page).iter().any(is_left) {
                return Ok(false);
            }
            start = page.next.clone().map(ListStart::Token);
        }
        Ok(true)
    }

    /// Sets the time in a queued marker, and returns whether there is one that can still change.
    pub(super) fn touch_queued(&self, directory: &Path, time: SystemTime) -> bool {
        let metadata = PosixMetadata { permissions: None, modified: Some(time) };
        self.amend_queued(directory, |marker| metadata.apply_to(marker))
    }

    /// Like [`Self::touch_queued`], for any change.
    pub(crate) fn amend_queued(
        &self,
        directory: &Path,
        amend: impl FnOnce(&mut Attributes),
    ) -> bool {
        let is_amended = self.staging.as_ref().is_some_and(|it| it.amend_update(directory, amend));
        if is_amended {
            self.show_queued(directory);
        }
        is_amended
    }

    /// Returns the cached marker of `directory`, if it has one with a time of its own.
    pub(crate) async fn timed_marker(&self, directory: &Path) -> Option<FileStatus> {
        let request = StatRequest::with_user_metadata(directory.clone());
        let marker = self.filesystem.stat(&current_grant(), request).await.ok()?.status;
        PosixMetadata::from_attributes(marker.attributes.as_deref()?).modified.map(|_| marker)
    }

    /// Queues the fields that `set` writes for the marker `seen`, with the time that is waiting.
    /// The caller holds the marker's lock.
    pub(crate) async fn queue_update(
        &self,
        directory: &Path,
        seen: FileStatus,
        set: impl FnOnce(&mut Attributes),
        permits: Vec<QueuePermit>,
    ) -> Result<()> {
        let staging = self.staging.as_ref().ok_or_else(read_only)?;
        let waiting = self.local.get(directory);
        let update = MetadataUpdate::new(seen, |fields| {
            let modified = waiting.map(|it| it.time);
            PosixMetadata { permissions: None, modified }.apply_to(fields);
            set(fields);
        });
        let shown = update.shown().attributes.unwrap_or_default();
        let change = NameChange::UpdateMetadata(Box::new(update));
        staging.change_name(&current_grant(), directory, change, Some(permits)).await?;
        self.set_stored(directory, &shown);
        if let Some(waiting) = waiting {
            self.local.finish(directory, waiting, true, || self.emptied.remove(directory));
        }
        Ok(())
    }

    /// Caches the marker of `directory` as the queue has it, and returns whether the queue has it.
    pub(super) fn show_queued(&self, directory: &Path) -> bool {
        let marker = self.staging.as_ref().and_then(|it| it.queued_directory(directory));
        marker.map(|it| self.set_stored(directory, &it)).is_some()
    }

    /// Waits for the queued change of the marker of `directory`.
    pub(super) async fn wait_for_queued(&self, directory: &Path) -> Result<()> {
        let Some(staging) = &self.staging else { return Ok(()) };
        staging.wait_for_names(UploadScope::Name(directory)).await
    }
}
