// SPDX-License-Identifier: Apache-2.0
//! Locks a new name at its owner until the store has it. A bucket accepts both `a` and `a/`, and
//! the directory would hide the file. A creator checks the name again once it has the lock.

use std::sync::Arc;

use larder_client::move_lock::{MoveGuard, MoveKind};
use larder_core::{Error, Path, Result};
use larder_staging::Draft;

use super::names::EntryLocation;
use crate::{directories::first_two, inodes::Inode, request::current_grant, vfs::Vfs};

impl Vfs {
    /// Locks the name of a new directory. Fails if another node is creating a file there.
    pub(super) async fn lock_new_directory(
        &self,
        at: &EntryLocation<'_>,
    ) -> Result<Option<MoveGuard>> {
        let marker = at.as_directory()?;
        let lock = self.namespace.filesystem.lock_move(MoveKind::Creation, &marker, &at.file);
        Ok(if self.is_shared { Some(lock.await?) } else { None })
    }

    /// Locks the name of a new file or link. Fails with `refusal` if a directory has taken it.
    pub(super) async fn lock_new_file(
        &self,
        at: &EntryLocation<'_>,
        refusal: fn(&Path) -> Error,
    ) -> Result<Option<MoveGuard>> {
        if !self.is_shared || !self.namespace.is_object_store(&at.file) {
            return Ok(None);
        }
        let filesystem = &self.namespace.filesystem;
        let lock = filesystem.lock_move(MoveKind::SharedCreation, &at.file, &at.file).await?;
        if self.is_new_directory(at).await? { Err(refusal(&at.file)) } else { Ok(Some(lock)) }
    }

    /// Returns whether another node has made a directory since the kernel looked up its name.
    pub(super) async fn is_new_directory(&self, at: &EntryLocation<'_>) -> Result<bool> {
        let cached = Box::pin(self.namespace.resolve_nofollow(&at.directory, &at.name));
        if !self.is_shared || !cached.await.is_ok_and(|it| matches!(it.inode, Inode::Directory(_)))
        {
            return Ok(false);
        }
        let request = first_two(&at.as_directory()?);
        Ok(self.namespace.filesystem.list(&current_grant(), request).await?.page.first().is_some())
    }

    /// Locks the names of unsaved new files again, after a restart or a rename.
    pub(crate) async fn relock_creations(self: Arc<Self>, drafts: Vec<(Path, Arc<Draft>)>) {
        for (path, draft) in drafts.iter().filter(|it| self.is_shared && it.1.stored().is_none()) {
            let is_exclusive = draft.claim.is_exclusive();
            let kind = if is_exclusive { MoveKind::Creation } else { MoveKind::SharedCreation };
            let lock = self.namespace.filesystem.lock_move(kind, path, path).await;
            draft.hold_name(lock.ok().filter(|_| draft.path() == *path));
        }
    }
}

pub(super) fn is_a_directory(path: &Path) -> Error {
    Error::is_a_directory(format!("another node has made {path} a directory"))
}
