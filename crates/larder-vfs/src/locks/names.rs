// SPDX-License-Identifier: Apache-2.0
//! Which locks belong to which file.
//!
//! Nodes agree on names and not on inodes, so a cluster's lock is that of the file's URI. It
//! follows a rename on its own mount, and prevents a rename on another.

use std::{future::ready, sync::Arc};

use larder_core::{Error, FileId, Path, Result};
use larder_locks::{Blocking, Domain, Lock, Session};

use crate::{inodes::Inode, vfs::Vfs};

/// The suffix of the index of SQLite's write-ahead log, which its processes share as memory.
const SHARED_MEMORY: &str = "-shm";

impl Vfs {
    /// Returns the session and the name under which a new owner locks an inode.
    pub(super) async fn lock_name(&self, lock: &Lock) -> Result<(Arc<Session>, u64)> {
        match self
            .locks
            .find(|it| it.inode == lock.inode && it.owner != lock.owner)
            .into_iter()
            .find(|it| !it.0.has_ended())
        {
            Some((session, name, _)) => Ok((session, name)),
            None => self.current_lock_name(lock.inode).await,
        }
    }

    /// Machines can't share memory, so the node that locks such an index takes its whole database.
    /// Returns the lock of another node that prevents that.
    pub(super) async fn monopolize_database(&self, index: &Lock) -> Result<Option<Lock>> {
        for (session, name, lock) in self
            .database_locks(index.inode)
            .into_iter()
            .filter(|it| it.2.owner == index.owner && !it.2.is_monopoly)
        {
            let conflict = session
                .lock(name, Lock { is_monopoly: true, ..lock }, Blocking::Fail, || ready(Ok(())))
                .await?;
            if conflict.is_some() {
                return Ok(conflict);
            }
        }
        Ok(None)
    }

    /// Frees the name `path` on this mount, which has removed or replaced its file.
    pub(crate) fn unlink_locks(&self, path: &Path) {
        for (session, name, lock) in self.locks.find(|_| true) {
            if name == self.name_of(path) {
                session.update(name, |all| {
                    all.iter_mut().for_each(|it| it.is_unlinked |= *it == lock)
                });
            }
        }
    }

    /// Fails if another mount has locked one of `files`, because its new name would be free.
    pub(crate) async fn check_not_locked(&self, files: &[Path]) -> Result<()> {
        let first = files.first().filter(|it| self.is_shared && self.namespace.is_object_store(it));
        let Some(domain) = first.and_then(|it| self.domain_of(it)) else { return Ok(()) };
        let names = files.iter().map(|it| self.name_of(it)).collect();
        match Box::pin(self.locks.is_locked_elsewhere(domain, names)).await? {
            true => Err(Error::exhausted("cannot rename a file that is locked on another node")),
            false => Ok(()),
        }
    }

    /// Moves the locks of renamed files to their new names, unless another node has locked those.
    pub(crate) async fn rename_locks_of_files(&self) {
        let _turn = self.lock_renaming.lock().await;
        for (session, old, lock) in self.locks.find(|it| !it.is_unlinked) {
            let new = self.path_of(lock.inode).map_or(old, |it| self.name_of(&it));
            if new == old || session.domain().is_none() {
                continue;
            }
            match session.lock(new, lock, Blocking::Fail, || ready(Ok(()))).await {
                // Its program may have released it meanwhile.
                Ok(None) => {
                    let is_held = self.locks.find(|it| *it == lock).iter().any(|it| it.1 == old);
                    session.unlock(if is_held { old } else { new }, &lock);
                }
                _ => tracing::warn!("a renamed file keeps the lock of its old name"),
            }
        }
    }

    async fn current_lock_name(&self, number: u64) -> Result<(Arc<Session>, u64)> {
        let path = self.path_of(number).filter(|_| self.database_locks(number).is_empty());
        let session = self.locks.session(path.as_ref().and_then(|it| self.domain_of(it))).await?;
        let name =
            path.filter(|_| session.domain().is_some()).map_or(number, |it| self.name_of(&it));
        Ok((session, name))
    }

    /// Returns the outermost writable mount that has `path`, so that all its names share locks.
    fn domain_of(&self, path: &Path) -> Option<Domain> {
        let mounts = self.namespace.filesystem.mounts();
        let own =
            mounts.iter().find(|it| it.name == path.mount && it.is_writable && it.is_shared)?;
        let names = mounts
            .iter()
            .filter(|it| it.is_writable && it.is_shared && own.alias(&path.key, it).is_some());
        let outermost = names.min_by_key(|it| (it.uri.len(), &it.name))?;
        Some(Domain { mount: outermost.name.clone(), location: outermost.location_id() })
    }

    /// Returns the fcntl(2) locks of the database whose index the inode `number` is, if any.
    fn database_locks(&self, number: u64) -> Vec<(Arc<Session>, u64, Lock)> {
        let uri = self
            .path_of(number)
            .filter(|it| it.key.as_str().ends_with(SHARED_MEMORY))
            .map(|it| self.uri_of(&it));
        let Some(name) = uri.map(|it| hash(&it[..it.len().saturating_sub(SHARED_MEMORY.len())]))
        else {
            return Vec::new();
        };
        self.locks.find(|it| !it.span.is_flock).into_iter().filter(|it| it.1 == name).collect()
    }

    fn path_of(&self, number: u64) -> Option<Path> {
        self.inodes.get(number).as_deref().and_then(Inode::file_path)
    }

    fn name_of(&self, path: &Path) -> u64 {
        hash(&self.uri_of(path))
    }
}

fn hash(uri: &str) -> u64 {
    FileId::of_uri(uri).0 as u64
}
