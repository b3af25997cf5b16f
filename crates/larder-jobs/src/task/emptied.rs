// SPDX-License-Identifier: Apache-2.0
//! Removes the local directories that a job has emptied.

use larder_protocol::wire::job::JobOptions;

use larder_core::RemovalCondition;

use crate::{location::directory::Location, select::filter::Selection, task::file_task::Task};

/// Which directories stay when they become empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeptDirectories {
    /// None, except the root of a mount.
    None,
    /// The job's own directory.
    Root,
    /// The job's own directory, and those that exist in the source.
    InSource,
}

impl Task {
    /// Removes the local parent directories of a removed file that are now empty. Keeps those that
    /// `kept` names or that the filters do not select.
    pub(crate) async fn remove_emptied(
        &self,
        location: &Location,
        key: &str,
        kept: KeptDirectories,
    ) {
        let JobOptions { min_size, min_age_seconds, max_age_seconds, .. } = self.options;
        let picks_files =
            self.file_list.is_some() || min_size.or(min_age_seconds).or(max_age_seconds).is_some();
        if !location.is_directory() || picks_files {
            return;
        }
        let path = key.strip_suffix('/').unwrap_or(key);
        let top = (kept == KeptDirectories::None && !location.is_mount_root()).then_some("");
        for marker in path.rmatch_indices('/').map(|(slash, _)| &path[..=slash]).chain(top) {
            if self.filter.select(marker, None) != Selection::Selected
                || !location.is_empty_or_gone(marker).await
            {
                return;
            }
            let stays = kept == KeptDirectories::InSource
                && self.from.has_below(marker).await.unwrap_or(true);
            if stays || location.delete(marker, RemovalCondition::None).await.is_err() {
                return;
            }
        }
    }
}
