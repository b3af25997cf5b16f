// SPDX-License-Identifier: Apache-2.0
//! Lets open files and working directories follow a rename on another node.
//!
//! | step | announced | the other mounts |
//! |---|---|---|
//! | begin | before a directory is copied, or a native rename | finish their calls, hold new ones |
//! | switch | once the new name has the files | move their inodes, and hold calls at the old name |
//! | removal | after `rmdir` | detach the inode, so that it does not lead to the next directory |
//!
//! The kernel can't be made to drop the old name, which must not lead to the moved inode. So a
//! directory waits for its name to expire, a writer's open ends the lease of its name, and no
//! lookup returns a reader's inode that still has one.
//!
//! All waits are bounded. A file that misses the switch counts as removed; see `late` in staging.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, future::join_all, stream};
use larder_client::{
    Caller,
    message::StatRequest,
    move_lock::NameGuard,
    rename::{Rename, RenameStage},
    write::Receipt,
};
use larder_core::{ErrorKind, FileStatus, Key, Path, Version};
use larder_staging::{DirectoryRename, Draft, has_same_content};

use super::{
    rebinding::move_draft,
    state::{CONCURRENCY, Renames},
};
use crate::{
    inodes::{Inode, parent_directory},
    rename_locks::{Intent, is_at_or_below},
};

/// How long a step waits for a call, which may in turn be waiting for the rename.
const CALL_WAIT_MAX: Duration = Duration::from_secs(5);

/// An inode that a program has open.
#[derive(Debug)]
struct OpenInode {
    number: u64,
    path: Path,
}

impl Renames {
    /// Announces the beginning of a rename, or its switch to `copies`; see [`Rename`].
    pub(super) async fn announce(
        &self,
        from: &Path,
        to: &Path,
        copies: Option<&[(&Version, &Version)]>,
    ) -> Option<NameGuard> {
        if !self.coordinator.follows_renames() {
            return None;
        }
        let rename = Rename::new(from.clone(), to.clone(), copies);
        // This mount has moved only the inode that a lookup returns.
        for OpenInode { number, .. } in self.open_at(from) {
            if copies.is_some() && self.names.inodes.is_hidden(number) {
                self.versions.try_follow(number).await;
                self.switch_reader(number, &rename).await;
            }
        }
        self.coordinator.announce(rename).await
    }

    /// Applies a step that another mount has announced.
    pub(crate) async fn follow_rename(self: Arc<Self>, step: Rename) -> NameGuard {
        let Rename { from, to, .. } = step.clone();
        if step.stage == RenameStage::Removal {
            // The save of a file that was just created there restores the directory.
            if !self.versions.has_local_entries(&from).await.unwrap_or(true) {
                self.names.detach_directory(&from);
            }
            return NameGuard::new(());
        }
        let is_native =
            step.stage == RenameStage::BeginAtomic || !self.namespace.is_object_store(&from);
        let is_switch = matches!(step.stage, RenameStage::Switch(_));
        let intent = if is_switch || is_native { Intent::Read } else { Intent::Change };
        // Calls wait at the new name until every node has moved its draft there.
        let holds_new = !is_switch || !(step.is_directory() || self.drafts_at(&from).is_empty());
        let paths = [from.clone()].into_iter().chain(holds_new.then(|| to.clone())).collect();
        let guard = self.names.rename_locks.begin_at(paths, intent);
        // Any other change waits for the renamer's lock, and then checks its path.
        let most = if step.is_directory() && !is_switch { Intent::Change } else { Intent::Read };
        self.context.clock().timeout(CALL_WAIT_MAX, guard.drain_for_peer(most)).await;
        if is_switch != is_native {
            self.follow_open_files(&from).await;
        }
        if is_switch {
            self.switch(&step).await;
            if step.is_directory() {
                guard.vacate(from);
            }
            self.names.rename_locks.end_filling(&to);
        } else if !is_native {
            guard.begin_filling(to);
        }
        NameGuard::new(guard)
    }

    /// Brings the open files at or below `path` up to date. A copy starts a new lineage.
    pub(super) async fn follow_open_files(&self, path: &Path) {
        let follow =
            |OpenInode { number, .. }| async move { _ = self.versions.try_follow(number).await };
        stream::iter(self.open_at(path)).for_each_concurrent(CONCURRENCY, follow).await;
    }

    async fn switch(self: &Arc<Self>, step: &Rename) {
        // The renamer may not have known of a file that was truncated a moment ago.
        let replaced = self.names.drafts.as_ref().and_then(|it| it.get(&step.to));
        if let Some(rewrite) = replaced.filter(|it| it.is_rewrite()) {
            rewrite.expect_removal();
        }
        let is_in_use = step.is_directory() && self.caches.outwait_name(&step.from).await;
        self.open_at(&step.from).iter().for_each(|it| self.versions.apply_change(&it.path));
        join_all(self.drafts_at(&step.from).iter().map(|it| self.switch_draft(it, step))).await;
        let readers = self.open_at(&step.from);
        if is_in_use {
            self.record_move(step);
            let copies = stream::iter(readers).map(|it| self.copy_of(it.number, step));
            let copies: Vec<_> = copies.buffered(CONCURRENCY).collect().await;
            self.rebind_all(&names(step), &copies.into_iter().flatten().collect());
        } else {
            join_all(readers.iter().map(|it| self.switch_reader(it.number, step))).await;
        }
        self.locks.rename_locks_of_files().await;
    }

    /// Has lookups of the new name wait until the kernel can move the directory there.
    fn record_move(&self, Rename { from, to, .. }: &Rename) {
        if let Some(old_parent) = parent_directory(from)
            && parent_directory(to).as_ref() != Some(&old_parent)
        {
            let number = self.names.inodes.number(&Inode::Directory(from.clone()));
            self.names.rename_locks.record_move(number, old_parent);
        }
    }

    async fn switch_reader(&self, number: u64, step: &Rename) -> Option<()> {
        let (key, Receipt { source, copy, .. }) = self.copy_of(number, step).await?;
        let path = Path::new(step.from.mount.clone(), key);
        let new = Inode::File(names(step).new_path(&path).ok()?, copy);
        let old = Inode::File(path, source);
        if self.caches.is_name_cached(number) {
            self.names.inodes.hide(number, &old);
        }
        self.names.inodes.rebind_if(number, new, |it| it.is_same(&old));
        self.names.inodes.get(number).map(|it| self.caches.index_name(number, &it))
    }

    async fn switch_draft(self: &Arc<Self>, draft: &Arc<Draft>, step: &Rename) -> Option<()> {
        let drafts = self.names.drafts.as_ref()?;
        let _hold = self.versions.hold_or_release(draft)?;
        let lock = self.context.clock().timeout(CALL_WAIT_MAX, draft.operation_lock.lock()).await?;
        let path = draft.path();
        let own = draft.stored_status();
        let copy = self.copy_of(draft.number, step).await.map(|(_, receipt)| receipt.copy);
        // Only a reader's backing file becomes a draft without ending the lease of its name.
        let is_reader = draft.backing_number().is_some() && !draft.is_active();
        let stays = copy.is_none() || (is_reader && self.caches.is_name_cached(draft.number));
        if stays && !step.is_directory() {
            return None;
        }
        move_draft(drafts, draft, &draft.writer(), &names(step), copy.or(own)).ok()?;
        drop(lock);
        self.handles.open_links.rename(&path, &draft.path());
        self.saves.reclaim_name(draft).await;
        Some(())
    }

    /// Returns the copy of the version that an inode has, if the rename has made one.
    async fn copy_of(&self, number: u64, step: &Rename) -> Option<(Key, Receipt)> {
        let (path, source) =
            self.names.version_of(number).filter(|(path, _)| is_at_or_below(path, &step.from))?;
        let filesystem = &self.namespace.filesystem;
        let source = source?;
        let request = StatRequest::with_attributes(names(step).new_path(&path).ok()?);
        let copy = filesystem.stat(&Caller::larder(), request).await.ok()?.status;
        let is_copy = has_same_content(filesystem.kind(&path.mount), &source, &copy)
            || (source.length == copy.length
                && step.has_copied(&source.version, &copy.version)
                && !self.was_replaced(&path, &source).await);
        is_copy.then_some((path.key, Receipt { source, copy, dropped: Vec::new() }))
    }

    /// Returns whether an outside writer may have replaced `source`. A store that ignores the
    /// condition of a copy may then have copied the new file.
    async fn was_replaced(&self, path: &Path, source: &FileStatus) -> bool {
        match self.namespace.revalidated_status(path).await {
            Ok(current) => current.version != source.version,
            Err(error) => error.kind() != ErrorKind::NotFound,
        }
    }

    /// Returns the open files at or below `path`.
    fn open_at(&self, path: &Path) -> Vec<OpenInode> {
        let mut open = self.handles.files.inodes();
        open.extend(self.drafts_at(path).iter().map(|it| it.number));
        let open = open.into_iter().filter_map(|number| {
            let (path, _) = self.names.version_of(number)?;
            Some(OpenInode { number, path })
        });
        open.filter(|it| is_at_or_below(&it.path, path)).collect()
    }

    fn drafts_at(&self, path: &Path) -> Vec<Arc<Draft>> {
        let all = self.names.drafts.iter().flat_map(|it| it.below(path));
        all.filter(|(at, _)| is_at_or_below(at, path)).map(|(_, draft)| draft).collect()
    }
}

/// Returns the names of `step`, which also map the path of a single file.
fn names(Rename { from, to, .. }: &Rename) -> DirectoryRename {
    DirectoryRename { from: from.clone(), to: to.clone(), is_copied: true, location: None }
}
