// SPDX-License-Identifier: Apache-2.0
//! Decides when a job may remove a directory marker.
//!
//! A marker holds the mode and the owners of its directory, which outlives it while any key is
//! below. So a marker that records those is left to a round after all files, and goes only if
//! nothing stays.

use std::future::ready;

use futures::TryStreamExt;
use larder_core::Result;

use crate::{
    location::{
        access::DirectoryAccess,
        directory::{Entry, Location},
    },
    select::filter::Selection,
    task::file_task::Task,
};

impl Task {
    /// Returns whether `entry` is a marker whose removal would change the access to a directory.
    pub(crate) async fn is_guarding_marker(
        &self,
        location: &Location,
        entry: &Entry,
    ) -> Result<bool> {
        if !entry.is_marker()
            || location.is_directory()
            || !location.name(&entry.key).ends_with('/')
        {
            return Ok(false);
        }
        let full = match entry.status.attributes {
            Some(_) => Some(entry.clone()),
            None => location.stat_directory(&entry.key).await?,
        };
        Ok(full.is_some_and(|it| DirectoryAccess::of(&it) != DirectoryAccess::default()))
    }

    /// Returns whether a directory has more than markers that the job removes too.
    pub(crate) async fn has_remaining(&self, location: &Location, marker: &Entry) -> Result<bool> {
        let stays = |it: Entry| !it.is_marker() || self.leaves_out(&it);
        location.below(&marker.key).try_any(|it| ready(stays(it))).await
    }

    /// Returns whether a directory has entries that the job's filters keep.
    pub(crate) async fn has_unselected(&self, location: &Location, marker: &Entry) -> Result<bool> {
        let stays = |it: Entry| ready(self.leaves_out(&it));
        Ok(self.has_filters() && location.below(&marker.key).try_any(stays).await?)
    }

    fn leaves_out(&self, entry: &Entry) -> bool {
        let list = self.file_list.as_ref();
        list.is_some_and(|it| it.keys.binary_search(&entry.key).is_err())
            || self.select(entry) != Selection::Selected
    }
}
