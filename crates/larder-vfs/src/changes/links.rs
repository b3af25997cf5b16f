// SPDX-License-Identifier: Apache-2.0
//! Symbolic and hard links. A store backed by a directory has native symlinks, and an object store
//! represents symlinks as objects. Both kinds appear here as files whose metadata marks them as
//! links. A hard link is native in a directory, and a copy (`copied_links`) in an object store or
//! of a file that is open for writing.

use std::{ffi::OsString, os::unix::ffi::OsStringExt, pin::pin, sync::Arc};

use futures::TryStreamExt;
use larder_client::{ReadOptions, write::Precondition};
use larder_core::{
    Error, FileStatus, Path, PosixMetadata, Result,
    link::{EntryOperation, TARGET_MAX},
};
use larder_staging::name_conflict;

use super::copied_links::refused;
use crate::{
    inodes::{Entry, Inode, InodeKind},
    names::{EntryAction, EntryName},
    refusal::cross_device,
    rename_locks::Intent,
    request::{Request, current_grant, with_grant},
    saves::SaveReason,
    store::put_small,
    vfs::Vfs,
};

impl Vfs {
    /// Returns the target of a symlink.
    pub async fn read_link(&self, request: Request, number: u64) -> Result<Vec<u8>> {
        let _paths = self.names.lock_paths(Intent::Read, &[number]).await;
        self.context.serve(request, pin!(self.link_target(number))).await
    }

    /// Creates a symlink.
    pub async fn symlink(
        self: &Arc<Self>,
        request: Request,
        name: &EntryName,
        target: OsString,
    ) -> Result<Entry> {
        let _paths = self.names.lock_paths(Intent::Change, &[name.parent]).await;
        let create = pin!(self.create_once(name, Box::pin(self.make_link(name, target))));
        let inode = self.change_entry(request, EntryAction::Link, name, create).await?;
        Ok(self.caches.new_entry(request, &inode))
    }

    /// Creates a hard link to the inode `number`. The new name has its own inode.
    pub async fn link(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        name: &EntryName,
    ) -> Result<Entry> {
        self.check_name(request, number).await?;
        if self.names.inodes.is_hidden(number) {
            return Err(Error::stale("another node has renamed the file"));
        }
        let _paths = self.names.lock_paths(Intent::Change, &[number, name.parent]).await;
        if self.versions.stays_with_peer(number).await {
            return Err(refused("the store has only the old content of a file being rewritten"));
        }
        self.recall_before_change(request, number).await?;
        let create = pin!(self.make_hard_link(number, name, request.user));
        let inode = self.change_entry(request, EntryAction::Link, name, create).await?;
        Ok(self.caches.new_entry(request, &inode))
    }

    async fn link_target(&self, number: u64) -> Result<Vec<u8>> {
        let inode = self.names.inode(number)?;
        let (path, status) = match &*inode {
            Inode::File(path, status) if status.is_link() && status.length <= TARGET_MAX => {
                (path, status)
            }
            _ => return Err(Error::invalid("not a symbolic link")),
        };
        if !self.namespace.is_object_store(path) {
            let visibility = self.namespace.filesystem.visibility();
            let grant = visibility.authorize_known(&current_grant(), path).await?;
            let link =
                with_grant(grant, self.namespace.entry_operation(path, EntryOperation::ReadLink))
                    .await?;
            return Ok(link.ok_or_else(|| stale_link(path))?.target.into_vec());
        }
        let options = ReadOptions { pinned: Some(status.clone()), ..ReadOptions::default() };
        let stream = self.namespace.filesystem.read(&current_grant(), path, options).await?;
        Ok(stream.into_stream().try_collect::<Vec<_>>().await?.concat())
    }

    async fn make_link(&self, name: &EntryName, target: OsString) -> Result<Inode> {
        let location = self.names.locate(name)?;
        self.queue.wait_in_line(&location.file).await?;
        let _lock = Box::pin(self.lock_new_file(&location, name_conflict)).await?;
        let path = location.file.clone();
        let owners = self.names.new_ownership(&location.directory, InodeKind::Symlink, 0);
        let status = if self.namespace.is_object_store(&path) {
            let mut attributes = PosixMetadata::link(self.context.now());
            owners.apply_to(&mut attributes);
            attributes.content_type = Some("application/octet-stream".to_owned());
            put_small(
                &self.namespace.filesystem,
                &path,
                &target.into_vec()[..],
                attributes,
                Some(Precondition::Unique),
            )
            .await?
        } else {
            let call = |it| self.namespace.entry_operation(&path, it);
            let mut link = call(EntryOperation::CreateLink(target)).await?;
            if !owners.is_empty() {
                // Only a privileged Larder can give it to its creator.
                link = call(EntryOperation::SetOwnership(owners)).await.unwrap_or(link);
            }
            link.ok_or_else(|| stale_link(&path))?.status
        };
        self.names.directories.on_added(&location.directory);
        Ok(Inode::File(location.file, status))
    }

    async fn make_hard_link(
        self: &Arc<Self>,
        number: u64,
        name: &EntryName,
        user: u32,
    ) -> Result<Inode> {
        let location = self.names.locate(name)?;
        self.queue.wait_to_link(&*self.names.inode(number)?, &location.file).await?;
        let source = self.names.inode(number)?;
        let from = match &*source {
            Inode::File(path, _) => path.clone(),
            Inode::Draft(draft) => draft.path(),
            Inode::Root | Inode::Directory(_) => {
                return Err(refused("a directory cannot be linked"));
            }
        };
        if from.mount != location.file.mount {
            return Err(cross_device());
        }
        // A save replaces the stored file, so a native link would miss later writes.
        let is_written = matches!(&*source, Inode::Draft(draft) if !draft.has_no_writer());
        let inode = if is_written || self.namespace.is_object_store(&from) {
            let _lock = Box::pin(self.lock_new_file(&location, name_conflict)).await?;
            let status = Box::pin(self.link_by_copy(&source, &location, user)).await?;
            Inode::File(location.file.clone(), status)
        } else {
            let creation = async {
                if let Inode::Draft(draft) = &*source {
                    self.saves.save(draft, SaveReason::Call).await?;
                }
                self.namespace
                    .entry_operation(&location.file, EntryOperation::HardLink(from.key.clone()))
                    .await?;
                self.keep_inode_after_link(number, &from).await;
                Ok(self.resolver.lookup_writable(name).await?.inode)
            };
            self.create_once(name, Box::pin(creation)).await?
        };
        self.names.touch_ctime(number);
        self.caches.kernel.expire_attributes(number);
        self.names.directories.on_added(&location.directory);
        Ok(inode)
    }

    /// Gives the inode `number` the version that a native link has changed its file to.
    async fn keep_inode_after_link(&self, number: u64, path: &Path) {
        let Ok(now) = self.namespace.revalidated_status(path).await else { return };
        let is_same = |it: &FileStatus| (it.length, it.modified) == (now.length, now.modified);
        if let Some(Inode::Draft(draft)) = self.names.inodes.get(number).as_deref() {
            let _lock = draft.operation_lock.lock().await;
            if draft.path() == *path && draft.stored_status().is_some_and(|it| is_same(&it)) {
                draft.move_to(&current_grant(), path.clone(), Some(now));
            }
            return;
        }
        let is_expected =
            |it: &Inode| matches!(it, Inode::File(at, old) if at == path && is_same(old));
        self.names.inodes.rebind_if(number, Inode::File(path.clone(), now.clone()), is_expected);
    }
}

fn stale_link(path: &Path) -> Error {
    Error::stale(format!("{path} is no longer a symbolic link"))
}
