// SPDX-License-Identifier: Apache-2.0
//! Protects programs that have a version open while it is replaced, renamed or removed through this
//! mount.
//!
//! Such programs can keep reading the old version, as on a local disk. A file in passthrough mode
//! needs no action. Any other file is first copied to local disk. Large files are not copied, so
//! only their cached parts stay readable. An open that races with the change makes its own copy.
//!
//! If it is too late for a copy, the open fails with `Stale` and the kernel retries it.

use std::sync::Arc;

use larder_core::{Error, Path, Result};
use larder_staging::StagedFile;
use tokio::task::spawn_blocking;

use crate::{
    inode::Inode,
    open_file::OpenFile,
    vfs::Vfs,
    write_state::{ChangeCount, ChangeGuard},
};

/// Maximum size of a file that is copied for its readers.
const COPIED_MAX: u64 = 256 << 20;

impl Vfs {
    /// Registers a pending change to `paths`, and makes local copies of the open files at or below
    /// them.
    pub(super) async fn preserve_for_readers(&self, paths: Vec<Path>) -> Result<ChangeGuard<'_>> {
        let guard = self.pending_changes.begin(paths);
        let open =
            self.files.find(|file| guard.affects(file.handle().path()) && self.needs_copy(file));
        let mut copied: Vec<Arc<OpenFile>> = Vec::new();
        for file in open {
            let is_same = |other: &&Arc<OpenFile>| {
                other.handle().path() == file.handle().path()
                    && other.handle().status().version == file.handle().status().version
            };
            let known = copied.iter().find(is_same).and_then(|other| other.copy.get().cloned());
            let copy = match known {
                Some(copy) => copy,
                None => match self.copy_for_readers(&file).await {
                    Ok(copy) => copy,
                    // Readers are left with the cached parts.
                    Err(error) => {
                        let path = file.handle().path();
                        tracing::debug!(
                            %path,
                            %error,
                            "failed to copy an open file before it is replaced or removed"
                        );
                        continue;
                    }
                },
            };
            file.set_copy(self, copy);
            copied.push(file);
        }
        Ok(guard)
    }

    /// Makes a local copy of a file that is opened while it is being replaced or removed. The open
    /// began at `start`.
    ///
    /// # Errors
    /// `Stale` if the version is already gone. The kernel then repeats the lookup.
    pub(crate) async fn preserve_if_changing(
        &self,
        file: &Arc<OpenFile>,
        inode: &Inode,
        start: ChangeCount,
    ) -> Result<()> {
        let path = file.handle().path();
        if file.held.get().is_some() {
            return Ok(());
        }
        if !self.pending_changes.affects(path) || !self.needs_copy(file) {
            // A whole change may have passed before the file was registered as open.
            if self.pending_changes.may_have_changed(path, start) && file.copy.get().is_none() {
                Box::pin(self.namespace.open(inode)).await?;
            }
            return Ok(());
        }
        // Boxed to keep the future of every open small.
        if let Ok(copy) = Box::pin(self.copy_for_readers(file)).await {
            file.set_copy(self, copy);
        }
        // The change may have made a copy in the meantime.
        let stale = || Error::stale(format!("{path} was replaced while it was being opened"));
        file.copy.get().map(drop).ok_or_else(stale)
    }

    /// Returns whether `file` needs a local copy to stay readable, and is small enough for one.
    fn needs_copy(&self, file: &OpenFile) -> bool {
        file.copy.get().is_none()
            && file.handle().status().length <= COPIED_MAX
            && self.io_modes.backing(file.inode).is_none()
    }

    async fn copy_for_readers(&self, file: &Arc<OpenFile>) -> Result<Arc<StagedFile>> {
        let drafts = self.drafts_of(file.handle().path())?;
        let (staging, stored) = (Arc::clone(&drafts.staging), Arc::clone(&file.stored));
        let work = move || staging.copy_of(&stored);
        let join_error = |error| Error::internal("copy task failed").with_source(error);
        spawn_blocking(work).await.map_err(join_error)?
    }
}
