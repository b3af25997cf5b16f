// SPDX-License-Identifier: Apache-2.0
//! Completes the renames that a previous process began, when the kernel resends their requests.
//!
//! Such a *repeat* may find its change partly or wholly applied. The kernel has kept the affected
//! directories locked all along, so only another client can have changed the same names.

use std::sync::Arc;

use larder_client::move_lock::NameGuard;
use larder_core::{FileStatus, Path, PosixMetadata, Result, Version, optional};
use larder_staging::{DirectoryRename, Recovery};

use super::state::{InterruptedCopy, Renames, fence_removals};
use crate::{
    coordinator::Change,
    inodes::Inode,
    names::{EntryLocation, EntryName},
    refusal::is_a_directory,
    rename_locks::Intent,
    request::{current_grant, current_request},
};

impl Renames {
    /// Finishes the rename of a file. Returns `false` if it must start again instead.
    pub(super) async fn resume_file(
        self: &Arc<Self>,
        number: u64,
        inode: &Inode,
        old: &EntryName,
        new: &EntryName,
    ) -> Result<bool> {
        let from = self.names.locate(old)?.file;
        let to = self.names.locate(new)?.file;
        let is_rebound = match inode {
            Inode::File(path, _) => *path == to,
            Inode::Draft(draft) => draft.path() == to,
            Inode::Root | Inode::Directory(_) => false,
        };
        if is_rebound {
            // Only the removal of the original follows the rebinding.
            let moved = self.context.requests.moved(current_request());
            // The lock has ended with the previous process, so the copy may have been moved back.
            // If it has the original's version, the removal's condition would not notice.
            let change = Change::MoveFile { from: &from, to: &to };
            let lock = self.coordinator.claim_visible(change, &to, is_a_directory).await?;
            if let Some(copy) =
                stored_status(inode).filter(|it| Some(&it.version) == moved.as_ref())
                && self.namespace.is_superseded(&to, &copy, true).await?
            {
                return Ok(true);
            }
            let removal = Box::pin(self.names.remove_moved(&from, moved, None));
            return fence_removals(lock.as_ref(), removal).await.map(|()| true);
        }
        if self.namespace.is_object_store(&from) || !self.is_gone(old).await? {
            return Ok(false);
        }
        let moved = self.resolver.lookup_writable(new).await?.inode;
        self.names.inodes.rebind(number, moved);
        Ok(true)
    }

    /// Removes the old name of a file whose claim has lapsed since its copy.
    pub(super) async fn resume_lapsed(
        &self,
        lapsed: NameGuard,
        from: &Path,
        to: &Path,
    ) -> Result<()> {
        let claim = self.namespace.filesystem.reclaim_move(lapsed, from, to).await?;
        let moved = self.context.requests.moved(current_request());
        claim.fence_removals(self.names.remove_moved(from, moved, None)).await
    }

    /// Finishes the rename of a directory. Returns `false` if it must start again instead.
    pub(super) async fn resume_directory(
        self: &Arc<Self>,
        number: u64,
        old: &EntryName,
        from: &EntryLocation<'_>,
        to: &EntryLocation<'_>,
    ) -> Result<bool> {
        let from = from.as_directory()?;
        let to = to.as_directory()?;
        let rename = DirectoryRename { from, to, is_copied: false, location: None };
        let DirectoryRename { from, to, .. } = &rename;
        if self.namespace.is_object_store(from) {
            // Recovery either completes a rename by copies or rolls it back.
            self.renames_recovered.wait().await;
            if matches!(&*self.names.inode(number)?, Inode::Directory(path) if path == to) {
                return Ok(true);
            }
            if !self.has_moved_atomically(&rename).await? {
                return Ok(false);
            }
            self.announce(from, to, Some(&[])).await;
        } else if !self.is_gone(old).await? {
            return Ok(false);
        }
        self.move_native(&rename, async { Ok(()) }).await.map(|()| true)
    }

    /// Returns what a previous process has left of `rename`, if this request repeats it.
    pub(super) fn take_interrupted(&self, rename: &DirectoryRename) -> Option<InterruptedCopy> {
        let mut copies = self.interrupted_copies.lock();
        let at = copies.iter().position(|it| it.rename == *rename)?;
        let copy = copies.swap_remove(at);
        self.context.is_repeat().then_some(copy)
    }

    pub(super) async fn is_gone(self: &Arc<Self>, name: &EntryName) -> Result<bool> {
        Ok(optional(self.resolver.lookup_writable(name).await)?.is_none())
    }

    /// Returns the version of the file at `name`, if it has the time and the bytes of `original`.
    pub(super) async fn find_copy(
        self: &Arc<Self>,
        original: &Inode,
        name: &EntryName,
    ) -> Result<Option<Version>> {
        let found = self.resolver.lookup_writable(name).await.map(|entry| entry.inode);
        let (Ok(Inode::File(to, copy)), Some(from), Some(source)) =
            (found, original.file_path(), stored_status(original))
        else {
            return Ok(None);
        };
        let modified = |status: &FileStatus| {
            PosixMetadata::from_attributes(status.attributes.as_deref()?).modified
        };
        let batched = match original {
            Inode::Draft(draft) => Some(draft.stat().modified),
            _ => modified(&source),
        };
        let staging = &self.names.drafts_of(&to)?.staging;
        let grant = &current_grant();
        let is_copy = [modified(&source), batched].contains(&modified(&copy))
            && staging.are_equal(grant, &from, &source, &to, &copy).await?;
        Ok(is_copy.then_some(copy.version))
    }

    /// Completes or rolls back the directory renames that the previous process left. On an adopted
    /// mount, inodes and drafts below a copied directory may still have their old paths.
    pub(crate) async fn recover_renames(self: &Arc<Self>, recovery: &mut Recovery) {
        let Some(drafts) = &self.names.drafts else { return };
        let mut guards = Vec::new();
        for (journal, rename) in recovery.copied_renames().filter(|_| self.context.is_adopted) {
            let changes = self.names.rename_locks.begin(rename, Intent::Change);
            guards.push((changes, self.handles.files.changes.begin(rename.from.clone())));
            let switched = async {
                let copied = drafts.staging.find_copies(&current_grant(), journal, rename).await?;
                self.switch_to_copies(journal, rename, &copied).await
            };
            if let Err(error) = switched.await {
                let from = &rename.from;
                let to = &rename.to;
                tracing::warn!(%from, %to, %error, "failed to move the open files of a directory");
            }
        }
        self.adopted_renames.lock().clear();
        for (journal, rename) in recovery.copying_renames().filter(|_| self.context.is_adopted) {
            let found =
                drafts.staging.find_replaced_copies(&current_grant(), journal, rename).await;
            let copy = found.map(|replaced| InterruptedCopy { rename: rename.clone(), replaced });
            self.interrupted_copies.lock().extend(copy);
        }
        recovery.finish_renames(drafts).await;
        let _ = self.renames_recovered.set(());
    }

    /// Keeps calls out of the directories that a previous process has copied, until their inodes
    /// have moved.
    pub(crate) fn lock_copied_directories(&self, recovery: &Recovery) {
        let lock = |(_, rename): &_| self.names.rename_locks.begin(rename, Intent::Read);
        *self.adopted_renames.lock() = recovery.copied_renames().map(lock).collect();
    }
}

/// Returns the version that the store has of a file.
fn stored_status(inode: &Inode) -> Option<FileStatus> {
    match inode {
        Inode::File(_, status) => Some(status.clone()),
        Inode::Draft(draft) => draft.stored_status(),
        Inode::Root | Inode::Directory(_) => None,
    }
}
