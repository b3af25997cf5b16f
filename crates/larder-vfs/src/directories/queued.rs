// SPDX-License-Identifier: Apache-2.0
//! The directories whose markers wait in the upload queue, and the entries whose removal does.
//!
//! A queued marker takes its directory's later times and owners, so that one request stores all.

use std::{collections::BTreeSet, time::SystemTime};

use larder_client::{
    UploadScope,
    message::{ListRequest, ListStart},
};
use larder_core::{Attributes, Path, PosixMetadata, Result};

use super::times::{Directories, names_in};
use crate::request::current_grant;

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
    pub(super) fn amend_queued(
        &self,
        directory: &Path,
        amend: impl FnOnce(&mut Attributes),
    ) -> bool {
        let amended = self.staging.as_ref().and_then(|it| it.amend_directory(directory, amend));
        amended.map(|marker| self.set_stored(directory, &marker)).is_some()
    }

    /// Waits for the queued creation or removal of the marker of `directory`.
    pub(super) async fn wait_for_queued(&self, directory: &Path) -> Result<()> {
        let Some(staging) = &self.staging else { return Ok(()) };
        staging.wait_for_names(UploadScope::Name(directory)).await
    }
}
