// SPDX-License-Identifier: Apache-2.0
//! Gives the drafts and inodes below a renamed directory their new paths.

use std::{collections::HashMap, sync::Arc};

use larder_client::{Grant, write::Receipt};
use larder_core::{FileStatus, Key, Path, Result};
use larder_staging::{DirectoryRename, Draft, Drafts, RenameJournal};

use super::state::Renames;
use crate::{
    handles::DraftHold,
    inodes::Inode,
    rename_locks::{Intent, is_at_or_below},
    request::current_grant,
};

impl Renames {
    /// Moves the drafts and inodes below the old directory to their copies. No call may be running
    /// there.
    pub(super) async fn switch_to_copies(
        self: &Arc<Self>,
        journal: &RenameJournal,
        rename: &DirectoryRename,
        copied: &HashMap<Key, Receipt>,
    ) -> Result<()> {
        let drafts = self.names.drafts_of(&rename.from)?;
        for draft in self.hold_drafts_below(&rename.from)? {
            let _lock = draft.operation_lock.lock().await;
            let path = draft.path();
            let stored = match (copied.get(&path.key), draft.stored_status()) {
                // Another node has created the same name.
                (_, None) if self.coordinator.follows_renames() && !draft.may_be_stored() => None,
                (Some(receipt), own)
                    if own.as_ref().is_none_or(|it| it.version == receipt.source.version) =>
                {
                    Some(receipt.copy.clone())
                }
                (_, Some(own)) if self.namespace.is_superseded(&path, &own, false).await? => {
                    Some(own)
                }
                // Uploaded after the directory was copied, so copy the new version too.
                (earlier, Some(own)) => {
                    let staging = &drafts.staging;
                    let grant = &current_grant();
                    let copy = staging.copy_one(grant, journal, rename, &path, own, earlier);
                    copy.await?.map(|receipt| receipt.copy)
                }
                (_, None) => None,
            };
            move_draft(drafts, &draft, &current_grant(), rename, stored)?;
            journal.add_moved(&draft);
        }
        self.detach_replaced(rename);
        self.rebind_all(rename, copied);
        Ok(())
    }

    /// Renames a directory with `renaming`, a native rename. Its files keep their versions.
    pub(super) async fn move_native(
        self: &Arc<Self>,
        rename: &DirectoryRename,
        renaming: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let drafts = self.names.drafts_of(&rename.from)?;
        let _calls = self.names.rename_locks.exclude(rename, Intent::Read).await;
        let below = self.hold_drafts_below(&rename.from)?;
        let mut locks = Vec::new();
        for draft in &below {
            rename.new_path(&draft.path())?;
            locks.push(draft.operation_lock.lock().await);
            // No journal has the new path, so refuse while the disk can't record it.
            draft.record_metadata()?;
        }
        renaming.await?;
        for draft in &below {
            move_draft(drafts, draft, &current_grant(), rename, draft.stored_status())?;
        }
        self.detach_replaced(rename);
        self.rebind_all(rename, &HashMap::new());
        Ok(())
    }

    fn hold_drafts_below(self: &Arc<Self>, directory: &Path) -> Result<Vec<DraftHold>> {
        let below = self.names.drafts_of(directory)?.below(directory);
        Ok(below.iter().filter_map(|(_, draft)| self.versions.hold_or_release(draft)).collect())
    }

    /// Detaches the directory that a rename replaces, unless a previous process has done that.
    fn detach_replaced(&self, rename: &DirectoryRename) {
        let is_source = |it: &Inode| matches!(it, Inode::Directory(path) if *path == rename.from);
        if !self.names.inodes.find(is_source).is_empty() {
            self.names.detach_directory(&rename.to);
        }
    }

    /// Rebinds all inodes below the old directory to their new paths.
    pub(super) fn rebind_all(&self, rename: &DirectoryRename, copied: &HashMap<Key, Receipt>) {
        let from = &rename.from;
        self.names.directories.on_renamed(rename);
        let mut known = self.names.inodes.find(|inode| match inode {
            Inode::Directory(path) | Inode::File(path, _) => is_at_or_below(path, from),
            Inode::Root | Inode::Draft(_) => false,
        });
        for (_, draft) in self.names.drafts.iter().flat_map(|it| it.below(&rename.to)) {
            self.caches.index_name(draft.number, &Inode::Draft(draft));
        }
        // Of several inodes for one file, the one that lookups return must get the new alias.
        known.sort_by_cached_key(|(number, inode)| self.names.inodes.number(inode) == *number);
        for (number, inode) in known {
            let rebound = match &*inode {
                Inode::Directory(path) => rename.new_path(path).map(Inode::Directory),
                Inode::File(path, status) => {
                    let copy =
                        copied.get(&path.key).filter(|copy| copy.source.version == status.version);
                    let status = copy.map_or(status, |receipt| &receipt.copy).clone();
                    rename.new_path(path).map(|path| Inode::File(path, status))
                }
                Inode::Root | Inode::Draft(_) => continue,
            };
            // Skip an inode whose new path would exceed the key length limit; its file was not
            // copied either.
            if let Ok(rebound) = rebound {
                self.caches.index_name(number, &rebound);
                self.names.inodes.rebind(number, rebound);
            }
        }
    }
}

/// Gives a draft its new path, at which the store has `stored`, unless it has lost the old one.
pub(super) fn move_draft(
    drafts: &Drafts,
    draft: &Arc<Draft>,
    writer: &Grant,
    rename: &DirectoryRename,
    stored: Option<FileStatus>,
) -> Result<()> {
    let path = draft.path();
    if is_at_or_below(&path, &rename.from)
        && drafts.get(&path).is_some_and(|it| Arc::ptr_eq(&it, draft))
    {
        let to = rename.new_path(&path)?;
        drafts.remove(draft);
        if let Some(replaced) = drafts.get(&to) {
            drafts.displace(&replaced);
        }
        draft.move_to(writer, to, stored);
        drafts.insert(draft);
        draft.reopen(writer);
    }
    Ok(())
}
