// SPDX-License-Identifier: Apache-2.0
//! The steps of a rename: authorize it, claim its names, move the file, and update the inodes.

use std::{pin::pin, sync::Arc};

use larder_client::{Grant, has_marker_name, write::Precondition};
use larder_core::{Error, ErrorKind, Path, Result, StoreKind};
use larder_staging::name_conflict;

use super::state::{Renames, fence_removals};
use crate::{
    coordinator::Change,
    handles::DraftHold,
    inodes::Inode,
    names::{EntryLocation, EntryName},
    process::ProcessTask,
    refusal::{cross_device, is_a_directory},
    rename_locks::{Intent, is_at_or_below},
    request::{Request, current_grant, current_request, with_grant},
};

impl Renames {
    /// Renames a file or directory. Unless `replaces` is set, the new name must not exist.
    pub(crate) async fn rename(
        self: &Arc<Self>,
        request: Request,
        old: &EntryName,
        new: &EntryName,
        replaces: bool,
    ) -> Result<()> {
        let only_if = (!replaces).then_some(Precondition::Absent);
        let _paths = self.names.lock_paths(Intent::Change, &[old.parent, new.parent]).await;
        self.resolver.bulk.record_removal(request);
        let rename = pin!(async {
            let grant = self.authorize_rename(old, new).await?;
            self.resolver.check_directory(new.parent).await?;
            with_grant(grant, Box::pin(self.rename_once(old, new, only_if, request.task()))).await
        });
        let renamed = self.locks.serve_change(request, None, rename).await;
        Box::pin(self.locks.rename_locks_of_files()).await;
        self.locks.end_reservations(request.id.number());
        renamed
    }

    async fn authorize_rename(self: &Arc<Self>, old: &EntryName, new: &EntryName) -> Result<Grant> {
        let grant = current_grant();
        if !self.names.is_restricted(&grant) {
            return Ok(grant);
        }
        let moved = match self.names.repeated_subject() {
            Some((_, inode)) => Inode::clone(&inode),
            None => Box::pin(self.resolver.lookup_visible(old)).await?.inode,
        };
        self.names.authorize_move(&moved, old, new).await
    }

    /// Like [`Self::move_entry`], but a repeat continues where the previous process stopped.
    async fn rename_once(
        self: &Arc<Self>,
        old: &EntryName,
        new: &EntryName,
        mut only_if: Option<Precondition>,
        renamer: ProcessTask,
    ) -> Result<()> {
        let from = self.names.locate(old)?;
        let to = self.names.locate(new)?;
        let _links = self.handles.open_links.lock_for_rename(&from.file).await;
        if let Some((number, inode)) = self.names.repeated_subject() {
            let is_done = match &*inode {
                Inode::Directory(_) => self.resume_directory(number, old, &from, &to).await?,
                _ => self.resume_file(number, &inode, old, new).await?,
            };
            if is_done {
                self.on_renamed(number, &from, &to);
                return Ok(());
            }
            if only_if.is_some()
                && let Some(copy) = self.find_copy(&inode, new).await?
            {
                only_if = Some(Precondition::Matches(copy));
            }
        } else if self.context.is_repeat() && self.is_gone(old).await? && !self.is_gone(new).await?
        {
            // The kernel had no inode of the version that was renamed, so there is none to rebind.
            self.handles.open_links.rename(&from.file, &to.file);
            return Ok(());
        }
        if !is_at_or_below(&to.directory, &from.directory) {
            Box::pin(self.names.directories.keep(&from.directory, &from.file)).await?;
        }
        Box::pin(self.move_entry(old, new, only_if, renamer)).await
    }

    /// Moves a file or directory. With `only_if`, the new name must not exist, or have the copy
    /// that it names. The kernel has only checked its own cache, so this function checks the store.
    async fn move_entry(
        self: &Arc<Self>,
        old: &EntryName,
        new: &EntryName,
        only_if: Option<Precondition>,
        renamer: ProcessTask,
    ) -> Result<()> {
        let from = self.names.locate(old)?;
        let to = self.names.locate(new)?;
        if from.file.mount != to.file.mount {
            return Err(self.between_mounts(&from.file, &to.file)?);
        }
        // The kernel requests this no-op if it has two inodes for a file that was just uploaded.
        if from.file == to.file {
            return Ok(());
        }
        check_not_nested(&from.file, &to.file)?;
        self.recall(&from.file, &to.file).await?;
        if only_if.is_some() && to.drafts.get(&to.file).is_some() {
            return Err(name_conflict(&to.file));
        }
        // Until the guards are dropped, neither file can become a draft.
        let _source = self.handles.files.changes.begin(from.file.clone());
        let _target = self.handles.files.preserve_for_readers(to.file.clone()).await;
        let (mut inode, mut _hold) = self.lookup_held(old).await?;
        let mut lock = match inode {
            // A directory is claimed once its pending changes are saved.
            Inode::Directory(_) => None,
            _ => {
                let change = Change::MoveFile { from: &from.file, to: &to.file };
                self.resolver.claim_file(change, &to, is_a_directory).await?
            }
        };
        if let Some(lock) = lock.as_ref().filter(|_| !self.context.is_repeat()) {
            self.namespace.filesystem.wait_for_reverse_move(lock, &from.file, &to.file).await?;
        }
        // Another node may have edited the file meanwhile, or renamed a directory above it.
        if self.coordinator.follows_renames() && lock.is_some() {
            (inode, _hold) = self.lookup_held(old).await?;
            self.check_still_at(old, &from.file)?;
            self.check_still_at(new, &to.file)?;
        }
        let number = self.names.inodes.number(&inode);
        if let Inode::Draft(draft) = &inode
            && draft.has_unsaved_data()
        {
            self.versions.try_follow(number).await;
        }
        self.context.requests.begin(current_request(), number);
        self.locks.check_not_locked(&from.file, inode.file_path().as_slice()).await?;
        Box::pin(self.locks.reserve_locks(number, &to.file, current_request().number())).await?;
        let is_native = !self.namespace.is_object_store(&from.file);
        let (source, target) = &announced_names(&inode, &from, &to)?;
        let _begin = match is_native || lock.is_none() {
            true => self.announce(source, target, None).await,
            false => None,
        };
        let moving = Box::pin(self.move_inode(number, &inode, &from, &to, only_if, renamer));
        if let Err(error) = fence_removals(lock.as_ref(), moving).await {
            let is_copied = self.names.path_of(number).as_ref() == Some(&to.file);
            let lapsed = lock.take_if(|it| is_copied && it.has_lapsed()).ok_or(error)?;
            Box::pin(self.resume_lapsed(lapsed, &from.file, &to.file)).await?;
        }
        if is_native {
            self.announce(source, target, Some(&[])).await;
        }
        self.on_renamed(number, &from, &to);
        Ok(())
    }

    /// Fails with `Stale` if `name` no longer stands for the path `file`.
    fn check_still_at(&self, name: &EntryName, file: &Path) -> Result<()> {
        match self.names.locate(name)?.file == *file {
            true => Ok(()),
            false => Err(Error::stale("the directory was renamed meanwhile")),
        }
    }

    /// Has other mounts save both files, and those that a marker at `to` would stand for.
    async fn recall(&self, from: &Path, to: &Path) -> Result<()> {
        self.versions.recall_for_rename(from, to).await?;
        if has_marker_name(to.key.as_str()) {
            self.names.recall_for_marker(to, 0).await?;
        }
        Ok(())
    }

    async fn move_inode(
        self: &Arc<Self>,
        number: u64,
        inode: &Inode,
        from: &EntryLocation<'_>,
        to: &EntryLocation<'_>,
        only_if: Option<Precondition>,
        renamer: ProcessTask,
    ) -> Result<()> {
        match inode {
            Inode::Directory(path) => self.rename_directory(path, to, only_if).await?,
            Inode::File(_, status)
                if status.is_link() && !self.namespace.is_object_store(&from.file) =>
            {
                let renaming = self.namespace.rename_native(&from.file, &to.file, only_if.as_ref());
                if let Some(link) = self.replacing(to, renaming).await? {
                    self.names.inodes.rebind(number, Inode::File(to.file.clone(), link.status));
                }
            }
            Inode::File(_, status)
                if self.namespace.filesystem.kind(&from.file.mount) == StoreKind::Hdfs =>
            {
                self.namespace.revalidate(&from.file, status).await?;
                let renaming = self.namespace.rename_native(&from.file, &to.file, only_if.as_ref());
                self.replacing(to, renaming).await?;
                self.names.inodes.rebind(number, Inode::File(to.file.clone(), status.clone()));
            }
            Inode::Draft(draft) => {
                self.remove_destination_symlink(to, only_if.as_ref()).await?;
                let renamed = self.rename_draft(draft, from, to, only_if, renamer).await;
                if renamed.as_ref().is_err_and(|error| error.kind() == ErrorKind::Stale) {
                    // The kernel will retry the rename. Save the batched metadata now, so that the
                    // retry does not find this draft again.
                    self.saves.save_metadata_now(draft).await;
                }
                renamed?;
            }
            Inode::File(_, status) => {
                self.remove_destination_symlink(to, only_if.as_ref()).await?;
                self.rename_version(number, status, from, to, only_if).await?;
            }
            Inode::Root => return Err(crate::refusal::read_only()),
        }
        Ok(())
    }

    async fn rename_directory(
        self: &Arc<Self>,
        path: &Path,
        to: &EntryLocation<'_>,
        only_if: Option<Precondition>,
    ) -> Result<()> {
        let _name = self.resolver.claim_entry(Change::CreateDirectory(&to.file), to).await?;
        // Fail if the destination is a file, because the renamed directory would hide it.
        self.namespace.check_absent(&to.file).await?;
        self.move_directory(path, &to.as_directory()?, only_if).await?;
        Arc::clone(&self.saves).reclaim_names(to.drafts.below(&to.as_directory()?)).await;
        Ok(())
    }

    /// Returns the error for a rename between two mounts. After `EXDEV` a program copies and then
    /// removes the source, which would remove the copy too if both mounts show one location.
    fn between_mounts(&self, from: &Path, to: &Path) -> Result<Error> {
        let filesystem = &self.namespace.filesystem;
        let one = filesystem.mount(&from.mount)?;
        let other = filesystem.mount(&to.mount)?;
        let [source, target] =
            [one.store_uri(&from.key), other.store_uri(&to.key)].map(|it| it + "/");
        Ok(match one.endpoint == other.endpoint && target.starts_with(&source) {
            true => Error::invalid(format!("{to} is {from} or below it, under another name")),
            false => cross_device(),
        })
    }

    /// Looks up a name. If it is a draft, it stays one until the hold is dropped.
    async fn lookup_held(self: &Arc<Self>, name: &EntryName) -> Result<(Inode, Option<DraftHold>)> {
        loop {
            match self.versions.as_followed(self.resolver.lookup_writable(name).await?).await.inode
            {
                Inode::Draft(draft) => match self.versions.hold_or_release(&draft) {
                    None => self.names.locate(name)?.drafts.remove(&draft),
                    hold => return Ok((Inode::Draft(draft), hold)),
                },
                stored => return Ok((stored, None)),
            }
        }
    }

    /// Updates the times of a renamed inode and of both directories, and the names of open links.
    fn on_renamed(self: &Arc<Self>, number: u64, from: &EntryLocation<'_>, to: &EntryLocation<'_>) {
        self.handles.open_links.rename(&from.file, &to.file);
        self.names.touch_ctime(number);
        if let Some(inode) = self.names.inodes.get(number) {
            self.caches.index_name(number, &inode);
        }
        self.names.directories.on_added(&to.directory);
        self.names.directories.on_removed(&from.directory);
    }
}

/// The kernel misses these cases if another node has moved one directory into the other.
fn check_not_nested(from: &Path, to: &Path) -> Result<()> {
    if is_at_or_below(to, from) {
        return Err(Error::invalid(format!("cannot move {from} into itself")));
    }
    if is_at_or_below(from, to) {
        return Err(Error::not_empty(format!("{to} is not empty")));
    }
    Ok(())
}

/// Returns the old and the new name of `inode`. Those of a directory end with a slash.
fn announced_names(
    inode: &Inode,
    from: &EntryLocation<'_>,
    to: &EntryLocation<'_>,
) -> Result<(Path, Path)> {
    Ok(match inode {
        Inode::Directory(path) => (path.clone(), to.as_directory()?),
        _ => (from.file.clone(), to.file.clone()),
    })
}
