// SPDX-License-Identifier: Apache-2.0
//! Which locks belong to which file.
//!
//! Nodes agree on names and not on inodes, so a cluster's lock is that of the file's URI. It
//! follows a rename on its own mount, and prevents a rename on another. Its shadows cover the other
//! names by which a node can reach the file: an earlier one, the next one, or a directory.

use std::{collections::BTreeMap, future::ready, iter::successors, sync::Arc};

use larder_coordination::{Blocking, Domain, HeldLock, Lock, LockTarget, MountId, Session, Span};
use larder_core::{Error, FileId, Key, Path, Result};

use super::file_locks::FileLocks;
use crate::{
    inodes::{Inode, parent_directory},
    rename_locks::is_at_or_below,
};

/// The suffix of the index of SQLite's write-ahead log, which its processes share as memory.
const SHARED_MEMORY: &str = "-shm";

impl FileLocks {
    /// Returns the session and the name under which a new owner locks an inode.
    pub(super) async fn lock_name(&self, lock: &Lock) -> Result<(Arc<Session>, u64)> {
        let others = self.held.find(|it| it.inode == lock.inode && it.owner != lock.owner);
        let is_usable = |it: &Session| !it.has_ended() && self.is_session_of(it, lock.inode);
        match others.into_iter().find(|HeldLock { session, .. }| is_usable(session)) {
            Some(HeldLock { session, name, .. }) => Ok((session, name)),
            None => self.current_lock_name(lock.inode).await,
        }
    }

    /// Returns whether new locks on an inode belong in `session`, which a change of mounts can end.
    pub(super) fn is_session_of(&self, session: &Session, inode: u64) -> bool {
        self.names.path_of(inode).is_none_or(|path| self.is_session_of_path(session, &path))
    }

    /// Machines can't share memory, so the node that locks such an index takes its whole database.
    /// Returns the lock of another node that prevents that.
    pub(super) async fn monopolize_database(&self, index: &Lock) -> Result<Option<Lock>> {
        let mut locks = self.database_locks(index.inode);
        locks.retain(|it| it.lock.owner == index.owner && !it.lock.is_monopoly);
        for HeldLock { session, name, lock } in locks {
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
        for HeldLock { session, name, lock } in self.held.find(|_| true) {
            if name == self.name_of(path) {
                session.update(name, |all| {
                    all.iter_mut().for_each(|it| it.is_unlinked |= *it == lock)
                });
            }
        }
    }

    /// Fails if another mount has locked one of `files`, because its new name would be free.
    pub(crate) async fn check_not_locked(&self, renamed: &Path, files: &[Path]) -> Result<()> {
        if !self.coordinator.manages_file_locks() || !self.namespace.is_object_store(renamed) {
            return Ok(());
        }
        let parents = files.iter().flat_map(|it| successors(Some(it.clone()), parent_directory));
        let moved = parents.filter(|it| it.key.as_str().starts_with(renamed.key.as_str()));
        let by_key: BTreeMap<_, _> = moved.map(|it| (it.key.clone(), it)).collect();
        let targets: Vec<_> = by_key.values().filter_map(|it| self.target_of(it)).collect();
        match Box::pin(self.held.is_locked_elsewhere(&targets)).await? {
            true => Err(locked_elsewhere(renamed)),
            false => Ok(()),
        }
    }

    /// Keeps other nodes from renaming the directory of a locked file that they can't list yet.
    pub(super) async fn guard_directory(&self, session: &Session, lock: Lock) -> Result<()> {
        if let Some(Inode::Draft(draft)) = self.names.inodes.get(lock.inode).as_deref()
            && let (None, Some(parent)) = (draft.stored(), parent_directory(&draft.path()))
        {
            let shadow = Lock { span: Span { is_exclusive: false, ..lock.span }, ..lock.shadow() };
            session.lock(self.name_of(&parent), shadow, Blocking::Fail, || ready(Ok(()))).await?;
        }
        Ok(())
    }

    /// Makes sure that the locks of `inode` can follow it to `to`, in the rename request `owner`.
    pub(crate) async fn reserve_locks(&self, inode: u64, to: &Path, owner: u64) -> Result<()> {
        for HeldLock { session, lock, .. } in self.held.find(|it| it.inode == inode) {
            if session.domain().is_some() {
                // Waits while another node holds the new name through an outer register.
                self.held.session(self.target_of(to)).await?;
            }
            let shadow = Lock { owner, ..Lock::of(lock.span) }.shadow();
            let revalidate = || self.revalidate_locked(Some(to.clone()));
            if session.lock(self.name_of(to), shadow, Blocking::Fail, revalidate).await?.is_some() {
                return Err(locked_elsewhere(to));
            }
        }
        self.check_locks_keep_register(inode, to)
    }

    /// Fails if renaming `inode` would move a locked file out of the register that has its lock.
    fn check_locks_keep_register(&self, inode: u64, to: &Path) -> Result<()> {
        let from = match self.names.inodes.get(inode).as_deref() {
            Some(Inode::Directory(path)) => Some(path.clone()),
            other => other.and_then(Inode::file_path),
        };
        let Some(from) = from else { return Ok(()) };
        for HeldLock { session, lock, .. } in self.held.find(|it| !it.is_unlinked) {
            let Some(old) = self.names.path_of(lock.inode).filter(|it| is_at_or_below(it, &from))
            else {
                continue;
            };
            let rest = &old.key.as_str()[from.key.as_str().trim_end_matches('/').len()..];
            let new = Path::new(to.mount.clone(), Key::new(&[to.key.as_str(), rest].concat())?);
            if !self.is_session_of_path(&session, &new) {
                return Err(Error::exhausted(format!(
                    "cannot rename {old} while it is locked, because another register has the \
                     locks of {new}; release the lock first"
                )));
            }
        }
        Ok(())
    }

    /// Moves the locks of renamed files to their new names.
    pub(crate) async fn rename_locks_of_files(&self) {
        let _turn = self.lock_renaming.lock().await;
        for HeldLock { session, name: old, lock } in self.held.find(|it| !it.is_unlinked) {
            let Some(path) = self.names.path_of(lock.inode) else { continue };
            let new = self.name_of(&path);
            if new == old || session.domain().is_none() {
                continue;
            }
            // Tells the renames of other nodes that this one has locks in the new directory.
            _ = Box::pin(self.held.session(self.target_of(&path))).await;
            match session.lock(new, lock, Blocking::Fail, || ready(Ok(()))).await {
                Ok(None) => {
                    _ = self.guard_directory(&session, lock).await;
                    // The program may have released the lock meanwhile.
                    if !self.held.find(|it| *it == lock).iter().any(|it| it.name == old) {
                        let mut taken = self.held.find_all(|it| it.is_changed_by(&lock));
                        taken.retain(|it| it.name != old);
                        taken.iter().for_each(|it| it.session.unlock(it.name, &lock));
                    }
                    session.update(old, |all| {
                        all.iter_mut().filter(|it| **it == lock).for_each(|it| *it = lock.shadow())
                    });
                }
                _ => tracing::warn!("a renamed file keeps the lock of its old name"),
            }
        }
    }

    /// Gives up what [`Self::reserve_locks`] has taken for the rename request `owner`.
    pub(crate) fn end_reservations(&self, owner: u64) {
        let reserved = self.held.find_all(|it| it.is_shadow && it.owner == owner && it.inode == 0);
        reserved.iter().for_each(|it| it.session.unlock(it.name, &it.lock));
    }

    async fn current_lock_name(&self, number: u64) -> Result<(Arc<Session>, u64)> {
        let path = self.names.path_of(number).filter(|_| self.database_locks(number).is_empty());
        let shared = path.as_ref().filter(|it| !self.held.are_local_on(&it.mount));
        let session = self.held.session(shared.and_then(|it| self.target_of(it))).await?;
        let name =
            path.filter(|_| session.domain().is_some()).map_or(number, |it| self.name_of(&it));
        Ok((session, name))
    }

    /// Returns the place of the register at the top of a mount. If the mount is gone, no store has
    /// that place.
    pub(crate) fn top_of_mount(&self, mount: MountId) -> Domain {
        match self.namespace.filesystem.mount(&mount.name) {
            Ok(record) if record.location_id() == mount.location => Domain::top_of(&record),
            _ => Domain { root: format!("removed://{}/", mount.location), endpoint: None, mount },
        }
    }

    fn is_session_of_path(&self, session: &Session, path: &Path) -> bool {
        self.target_of(path).is_none_or(|it| self.held.is_session_of(session, &it))
    }

    /// Describes `path` by the outermost writable mount that has it, so that all its names share
    /// locks. Returns `None` if the locks of its mount are always local.
    fn target_of(&self, path: &Path) -> Option<LockTarget> {
        let outermost = Domain::outermost(&self.namespace.filesystem.mounts(), path)?;
        let uri = self.names.uri_of(path);
        Some(LockTarget { outermost, name: hash(&uri), uri })
    }

    /// Returns the fcntl(2) locks of the database whose index the inode `number` is, if any.
    fn database_locks(&self, number: u64) -> Vec<HeldLock> {
        let path = self.names.path_of(number).filter(|it| it.key.as_str().ends_with(SHARED_MEMORY));
        let uri = path.map(|it| self.names.uri_of(&it));
        let Some(name) = uri.map(|it| hash(&it[..it.len().saturating_sub(SHARED_MEMORY.len())]))
        else {
            return Vec::new();
        };
        self.held.find(|it| !it.span.is_flock).into_iter().filter(|it| it.name == name).collect()
    }

    fn name_of(&self, path: &Path) -> u64 {
        hash(&self.names.uri_of(path))
    }
}

fn locked_elsewhere(path: &Path) -> Error {
    Error::exhausted(format!("cannot rename while a program on another node has a lock on {path}"))
}

fn hash(uri: &str) -> u64 {
    FileId::of_uri(uri).0 as u64
}
