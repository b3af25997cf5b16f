// SPDX-License-Identifier: Apache-2.0
//! Shows, awaits and sends the queued updates of metadata.

use std::{
    sync::{Arc, Weak},
    time::SystemTime,
};

use larder_client::{Caller, Grant, UploadScope, write::CopyRequest};
use larder_core::{Error, FileStatus, Path, Result, identity};

use super::{
    metadata_update::{MetadataUpdate, UpdateListener},
    name_table::NameChange,
    times::is_written_before,
};
use crate::{lineage::Lineage, staging::Staging};

impl Staging {
    /// Names the part that hears of the end of each update. Only the first call has an effect.
    pub fn set_update_listener(&self, listener: &Arc<impl UpdateListener + 'static>) {
        self.update_listener.get_or_init(|| Arc::downgrade(listener) as _);
    }

    /// Returns a stored object with its queued update, if it has one.
    pub fn updated_status(&self, path: &Path) -> Option<FileStatus> {
        match &self.names.0.read().get(path)?.record.change {
            NameChange::UpdateMetadata(update) => Some(update.shown()),
            _ => None,
        }
    }

    /// Waits until the store has the queued update of `path`, if there is one.
    ///
    /// Fails with `Unavailable` if the update does.
    pub async fn wait_for_update(&self, path: &Path) -> Result<()> {
        match self.updated_status(path) {
            Some(_) => self.wait_for_names(UploadScope::Name(path)).await,
            None => Ok(()),
        }
    }

    /// Applies `update` to the object that its call has seen, or to another that the store already
    /// had at `time`. Returns what the seen object has become, unless the store has another.
    ///
    /// Fails with `Stale` if another client has replaced or removed the object since.
    pub(super) async fn send_update(
        &self,
        grant: &Grant,
        path: &Path,
        update: &MetadataUpdate,
        time: SystemTime,
    ) -> Result<Option<FileStatus>> {
        let overtaken = || Error::stale("another client has replaced or removed it meanwhile");
        let found = self.current_status(&Caller::larder(), path).await?.ok_or_else(overtaken)?;
        let is_seen = identity::is_unchanged(&update.seen, &found);
        // The response to an earlier attempt may have been lost.
        if update.is_applied_to(&found) {
            return Ok(is_seen.then_some(found));
        }
        if !(is_seen || is_written_before(&found, time)) || found.is_link() {
            return Err(overtaken());
        }
        let mut attributes = update.applied_to(&found);
        if !path.key.as_str().ends_with('/') {
            let uri = self.filesystem.mount(&path.mount)?.store_uri(&path.key);
            Lineage::keep_in_update(&uri, &found, &mut attributes, self.is_shared);
        }
        let copy = CopyRequest::new(path.clone(), path.clone());
        let copy = CopyRequest { attributes: Some(attributes), source: Some(found), ..copy };
        let copy = self.filesystem.copy(grant, copy).await?.copy;
        Ok(is_seen.then_some(copy))
    }

    pub(super) fn report_update(&self, path: &Path, seen: &FileStatus, now: Option<FileStatus>) {
        if let Some(listener) = self.update_listener.get().and_then(Weak::upgrade) {
            listener.on_update_ended(path, seen, now.unwrap_or_else(|| seen.clone()));
        }
    }
}
