// SPDX-License-Identifier: Apache-2.0
//! Renames directories, including the drafts and inodes below them.
//!
//! A rename by copies ends at one name. If it fails or its program is killed before all files are
//! copied, the copies are removed. From then on it is completed, whatever happens to the program.

use std::{collections::HashMap, sync::Arc};

use futures::{StreamExt, stream};
use larder_client::{
    Caller,
    move_lock::NameGuard,
    write::{Precondition, Receipt},
};
use larder_core::{Error, ErrorKind, Key, Path, Result};
use larder_staging::{
    DirectoryCopy, DirectoryRename, RENAME_FILES_MAX, RenameJournal, name_conflict,
};

use super::state::{CONCURRENCY, Renames};
use crate::{
    coordinator::Change,
    directories::first_two,
    inodes::parent_directory,
    refusal::{Refusal, cross_device},
    rename_locks::{Intent, is_at_or_below},
    request::{current_cancellation, current_grant},
    saves::SaveReason,
};

impl Renames {
    pub(super) async fn move_directory(
        self: &Arc<Self>,
        from: &Path,
        to: &Path,
        only_if: Option<Precondition>,
    ) -> Result<()> {
        let drafts = self.names.drafts_of(from)?;
        let location = Some(self.namespace.filesystem.mount(&from.mount)?.location_id());
        let mut rename =
            DirectoryRename { from: from.clone(), to: to.clone(), is_copied: false, location };
        let changes = self.names.rename_locks.exclude(&rename, Intent::Change).await;
        self.queue.wait_in_line(from).await?;
        // A loss of this node must fail one rename, not two.
        let recalled = self.names.recall_complete(from).await;
        if recalled.as_ref().is_err_and(Error::is_marked_permanent) {
            drafts.staging.report_losses(from)?;
        }
        recalled?;
        self.names.recall_below(to).await?;
        self.names.directories.save_below(to).await?;
        self.names.directories.save_below(from).await?;
        // The rename publishes the files, so it reports an upload that has failed or was given up.
        for (_, draft) in drafts.below(from) {
            if draft.is_overdue() {
                Box::pin(self.saves.save(&draft, SaveReason::DirectoryRename)).await?;
                self.versions.retire(&draft);
            }
        }
        drafts.staging.report_losses(from)?;
        // Save pending metadata first: an original that changes after its copy is not removed.
        stream::iter(drafts.below(from))
            .for_each_concurrent(CONCURRENCY, |(_, draft)| async move {
                self.saves.save_metadata_now(&draft).await;
            })
            .await;
        self.follow_open_files(from).await;
        let _guard = self.handles.files.changes.begin(from.clone());
        if !self.namespace.is_object_store(from) {
            // Now that all nodes have ended their uploads, they follow those once more.
            self.announce(from, to, None).await;
            self.check_empty(to, only_if).await?;
            let renaming = async { self.namespace.rename_native(from, to, None).await.map(drop) };
            return match self.move_native(&rename, renaming).await {
                // The paths are on different file systems. `EXDEV` makes the caller copy instead,
                // including symlinks.
                Err(error) if error.kind() == ErrorKind::Unsupported => Err(cross_device()),
                moved => moved,
            };
        }
        let lock = self.claim_directory(from, to).await?;
        let replaced = match self.take_interrupted(&rename) {
            Some(interrupted) => interrupted.replaced,
            None => self.check_empty(to, only_if).await.map(|()| HashMap::new())?,
        };
        self.check_new_parent(from, to).await?;
        if replaced.is_empty() && Box::pin(self.move_atomically(&lock, &rename)).await? {
            return Ok(());
        }
        let journal = drafts.staging.journal_rename(&rename)?;
        // The kernel unlocks the parent when the program is killed. The next `mv` must not find the
        // partial copy, or it would move the directory into that.
        changes.begin_filling(to.clone());
        let moved = Box::pin(self.move_by_copies(lock, &journal, &mut rename, replaced)).await;
        if moved.as_ref().is_err_and(Error::is_transient) {
            drafts.staging.finish_rename_later(journal, rename);
        }
        moved
    }

    async fn move_by_copies(
        self: &Arc<Self>,
        lock: NameGuard,
        journal: &RenameJournal,
        rename: &mut DirectoryRename,
        replaced: HashMap<Key, Receipt>,
    ) -> Result<()> {
        let copied = lock.scope(Box::pin(self.copy_and_switch(journal, rename, replaced))).await?;
        let DirectoryRename { from, to, .. } = &*rename;
        let copies =
            Vec::from_iter(copied.values().map(|it| (&it.source.version, &it.copy.version)));
        let _switch = lock.scope(self.announce(from, to, Some(&copies))).await;
        let removed = Box::pin(async {
            match lock.has_lapsed() && !copied.is_empty() {
                true => self.finish_lapsed(lock, journal, rename, &copied).await,
                false => self.remove_originals(lock, journal, rename).await,
            }
        })
        .await;
        // Programs may have entered the old directory during its removal.
        self.announce(from, to, Some(&[])).await;
        removed.map(drop)
    }

    /// Fails if the new name of a directory has entries or, with `only_if`, exists.
    async fn check_empty(&self, to: &Path, only_if: Option<Precondition>) -> Result<()> {
        let existing = self.namespace.filesystem.list(&current_grant(), first_two(to)).await?.page;
        if only_if.is_some() && !existing.entries.is_empty() {
            return Err(name_conflict(to));
        }
        let is_taken = existing.entries.iter().any(|entry| entry.key != to.key);
        if is_taken || self.versions.has_unsaved_entries(to).await? {
            return Err(Error::not_empty(format!("{to} is not empty")));
        }
        Ok(())
    }

    /// Fails if another node has renamed the directory that `from` is moved into.
    async fn check_new_parent(&self, from: &Path, to: &Path) -> Result<()> {
        let Some(parent) = parent_directory(to).filter(|it| !is_at_or_below(from, it)) else {
            return Ok(());
        };
        if self.versions.has_local_entries(&parent).await? {
            return Ok(());
        }
        let listed = self.namespace.filesystem.list(&Caller::larder(), first_two(&parent)).await?;
        let gone = || Error::not_found(format!("{parent} no longer exists"));
        listed.page.first().map(drop).ok_or_else(gone)
    }

    /// Copies a directory, and moves its drafts and inodes to the copies. Returns the receipts.
    async fn copy_and_switch(
        self: &Arc<Self>,
        journal: &RenameJournal,
        rename: &mut DirectoryRename,
        replaced: HashMap<Key, Receipt>,
    ) -> Result<HashMap<Key, Receipt>> {
        let staging = &self.names.drafts_of(&rename.from)?.staging;
        let grant = &current_grant();
        let from = &rename.from.clone();
        let check =
            |files: Vec<Path>| async move { self.locks.check_not_locked(from, &files).await };
        let cancellation = current_cancellation();
        let copy = DirectoryCopy { journal, rename, copied: replaced };
        let copied = match staging.copy_all(grant, copy, &cancellation, check).await {
            Ok(None) => return Err(too_many_files(from)),
            Ok(Some(copied))
                if copied.is_empty() && !self.versions.has_local_entries(from).await? =>
            {
                // Another node has renamed or removed the directory since its lookup.
                Err(Error::not_found(format!("{from} no longer exists")))
            }
            // A killed program has been told that the rename failed, so the kernel keeps the old
            // name.
            Ok(Some(copied)) => cancellation.commit().map(|()| copied),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                Err(Error::not_empty(error.message()))
            }
            Err(error) => Err(error),
        };
        let copied = match copied {
            Ok(copied) => copied,
            Err(error) => {
                return staging.finish_rename(grant, journal, rename).await.and(Err(error));
            }
        };
        rename.is_copied = true;
        journal.put(rename)?;
        let _reads = self.names.rename_locks.exclude(rename, Intent::Read).await;
        self.names.rename_locks.end_filling(&rename.to);
        self.switch_to_copies(journal, rename, &copied).await?;
        Ok(copied)
    }

    /// Ends a rename whose claim has lapsed during the copy.
    ///
    /// Fails if an original is gone by then. The copy of that file stays, because whoever removed
    /// the original may rely on the copy.
    async fn finish_lapsed(
        &self,
        lapsed: NameGuard,
        journal: &RenameJournal,
        rename: &DirectoryRename,
        copied: &HashMap<Key, Receipt>,
    ) -> Result<NameGuard> {
        let DirectoryRename { from, to, .. } = rename;
        let staging = &self.names.drafts_of(from)?.staging;
        let claim =
            self.namespace.filesystem.reclaim(lapsed, Change::MoveDirectory { from, to }).await?;
        let missing = staging.find_missing_original(&current_grant(), rename, copied).await?;
        let claim = self.remove_originals(claim, journal, rename).await?;
        match missing {
            None => Ok(claim),
            Some(file) => Err(Error::unavailable(format!(
                "another node moved or removed {file} while this one was out of reach; {to} has a \
                 copy of it, and the rest of {from}"
            ))),
        }
    }

    /// Ends a rename, and returns the lock under which it did. If `lock` lapses, new listings under
    /// a new lock show which originals may still be removed, as after a crash.
    async fn remove_originals(
        &self,
        lock: NameGuard,
        journal: &RenameJournal,
        rename: &DirectoryRename,
    ) -> Result<NameGuard> {
        let DirectoryRename { from, to, .. } = rename;
        let staging = &self.names.drafts_of(from)?.staging;
        let grant = current_grant();
        match lock.scope(staging.finish_rename(&grant, journal, rename)).await {
            Err(_) if lock.has_lapsed() => {}
            finished => return finished.map(|()| lock),
        }
        let lock =
            self.namespace.filesystem.reclaim(lock, Change::MoveDirectory { from, to }).await?;
        lock.scope(staging.finish_rename(&grant, journal, rename)).await?;
        Ok(lock)
    }

    async fn claim_directory(&self, from: &Path, to: &Path) -> Result<NameGuard> {
        let guard = self.coordinator.claim(Change::MoveDirectory { from, to }).await?;
        Ok(guard.unwrap_or_else(|| NameGuard::new(())))
    }
}

/// Returns the error for a directory that is too large to rename. It must not be `EXDEV`, after
/// which `mv` would copy the files itself and drop their tags, ACLs and user metadata.
fn too_many_files(directory: &Path) -> Error {
    let message = format!(
        "cannot rename {directory} on the mount: it has more than {RENAME_FILES_MAX} objects; use \
         `larder mv -r`"
    );
    Refusal::TooLarge.error(message)
}
