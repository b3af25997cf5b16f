// SPDX-License-Identifier: Apache-2.0
//! Protects programs that have a version open while it is replaced or removed through this mount.
//!
//! Such programs can keep reading the old version, as on a local disk. A file in passthrough mode
//! needs no action. Any other file is first copied to local disk. A large one is copied only if it
//! is cached, and otherwise only its cached parts stay readable. An open that races with the change
//! makes its own copy.
//!
//! If it is too late for a copy, the open fails with `Stale` and the kernel retries it.

use std::sync::{Arc, atomic::Ordering};

use larder_core::{ByteRange, Error, Path, Result, unblock};
use larder_staging::{StagedFile, StoredFile};

use super::{
    open_file::OpenFile,
    open_files::{OpenFiles, PendingOpen},
    pending_changes::{ChangeCount, ChangeGuard},
};
use crate::{inodes::PeerDraftId, refusal::is_outdated};

/// Maximum size of a file that is downloaded for its readers.
const DOWNLOADED_MAX: u64 = 256 << 20;

impl OpenFiles {
    /// Registers a pending change to the file `path`, and makes local copies for its readers.
    pub(crate) async fn preserve_for_readers(&self, path: Path) -> ChangeGuard<'_> {
        let guard = self.changes.begin(path);
        let mut copies: Vec<(u64, Arc<StagedFile>)> = Vec::new();
        for file in self.table.find(|file| self.path_of(file).is_some_and(|it| guard.affects(&it)))
        {
            if let Some((_, copy)) = copies.iter().find(|(inode, _)| *inode == file.inode) {
                self.set_copy(&file, Arc::clone(copy));
            } else if let Err(error) = self.preserve(&file).await {
                // Readers are left with the cached parts.
                tracing::debug!(%error, "failed to copy an open file before it changes");
            }
            copies.extend(file.copy().map(|copy| (file.inode, copy)));
        }
        guard
    }

    /// Makes a local copy of a file that is opened while it is being replaced or removed. Returns
    /// `false` if a whole change may have passed since `start`, before the file was in the table.
    ///
    /// Fails with `Stale` if the version is already gone. The kernel then repeats the lookup.
    pub(crate) async fn preserve_if_changing(
        &self,
        PendingOpen { file, stored, .. }: &PendingOpen,
        start: ChangeCount,
    ) -> Result<bool> {
        let path = stored.handle.path();
        if file.held.get().is_some() {
            return Ok(true);
        }
        // Boxed to keep the future of every open small. The change may make a copy meanwhile.
        if self.changes.affects(path)
            && Box::pin(self.preserve(file)).await.is_err()
            && file.copy().is_none()
        {
            return Err(Error::stale(format!("{path} was replaced while it was being opened")));
        }
        Ok(!self.changes.may_have_changed(path, start) || file.copy().is_some())
    }

    /// Returns the path of `file`, unless it has lost it.
    fn path_of(&self, file: &OpenFile) -> Option<Path> {
        self.inodes.get_named(file.inode)?.file_path()
    }

    /// Gives `file` the copy that another reader of its inode has, or else makes one.
    pub(crate) async fn share_copy(&self, file: &OpenFile) -> Result<()> {
        let others = self.table.find(|other| other.inode == file.inode);
        if let Some(copy) = others.iter().find_map(|other| other.copy()) {
            self.set_copy(file, copy);
        }
        self.preserve(file).await.or_else(|it| if is_outdated(&it) { Err(it) } else { Ok(()) })
    }

    /// Gives `file` a local copy, if it needs one to stay readable and is not too large for one.
    async fn preserve(&self, file: &OpenFile) -> Result<()> {
        let is_safe = file.copy().is_some()
            || file.draft.get().is_some()
            || self.io_modes.backing(file.inode).is_some();
        let Some(staging) = self.staging.clone().filter(|_| !is_safe) else { return Ok(()) };
        let stored = self.follow_inode(file)?;
        if PeerDraftId::of(stored.handle.status()).is_some() || !self.may_copy(&stored).await {
            return Ok(());
        }
        self.set_copy(file, unblock(move || staging.copy_of(&stored)).await??);
        Ok(())
    }

    /// Returns whether a copy for the readers of `file` is worth its time and space.
    pub(crate) async fn may_copy(&self, file: &StoredFile) -> bool {
        let length = file.handle.status().length;
        let space = || self.staging.as_ref()?.space().ok();
        length <= DOWNLOADED_MAX
            || (space().is_some_and(|it| length <= it.f_bavail * it.f_frsize / 2)
                && self
                    .filesystem()
                    .handles()
                    .is_cached(&file.handle, ByteRange::new(0, length))
                    .await)
    }

    /// Makes all further reads use `copy`, unless there is a copy already. Both have the same data.
    fn set_copy(&self, file: &OpenFile, copy: Arc<StagedFile>) {
        file.copy.lock().get_or_insert(copy);
        self.update_record(file);
    }

    /// Makes the files that are open on `inode` read the version to which it has moved.
    pub(crate) fn follow_edit(&self, inode: u64) {
        for file in self.table.find(|it| it.inode == inode) {
            // After a failure, the next read finds its version gone and tries again.
            _ = self.follow_inode(&file);
            file.is_edited.store(true, Ordering::Release);
            file.copy.lock().take();
            self.update_record(&file);
        }
    }

    fn update_record(&self, file: &OpenFile) {
        let backing = || self.io_modes.backing(file.inode).map(|backing| backing.id);
        file.slot.update(|| file.write(&self.journal, backing()));
    }
}
