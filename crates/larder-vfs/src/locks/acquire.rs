// SPDX-License-Identifier: Apache-2.0
//! Takes a lock, and brings the locked file up to date.

use std::sync::Arc;

use larder_coordination::{Blocking, HeldLock, Lock};
use larder_core::Result;
use larder_staging::Succession;

use super::file_locks::FileLocks;
use crate::inodes::Inode;

/// Releases a lock when its call ends, fails or is cancelled.
struct UndoLock(Option<HeldLock>);

impl FileLocks {
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        mut lock: Lock,
        blocking: Blocking,
    ) -> Result<Option<Lock>> {
        lock.opener = self.handles.opener_of(&lock);
        let _listed = self.list_as_waiting(lock);
        if let Some(conflict) = self.monopolize_database(&lock).await? {
            return Ok(Some(conflict));
        }
        loop {
            let own = self.held.find(|it| (it.inode, it.owner) == (lock.inode, lock.owner));
            let (session, name) = match own.first() {
                Some(HeldLock { session, name, .. }) => (Arc::clone(session), *name),
                None => self.lock_name(&lock).await?,
            };

            lock.is_unlinked = own.iter().any(|it| it.lock.is_unlinked);
            let revalidate = || self.revalidate_locked(self.names.path_of(lock.inode));
            match session.lock(name, lock, blocking, revalidate).await {
                Err(_) if session.has_ended() && own.is_empty() => continue,
                Ok(None) if blocking != Blocking::Test && session.domain().is_some() => {}
                decided => return decided,
            }
            // A conversion stays, because another node may have taken what it gave up.
            let is_new = !own.iter().any(|it| it.lock.is_changed_by(&lock));
            let mut undo =
                UndoLock(is_new.then(|| HeldLock { session: Arc::clone(&session), name, lock }));
            if own.is_empty() && !self.is_session_of(&session, lock.inode) {
                continue;
            }
            // The file was renamed during the wait, and its holder has only given up the old name.
            if own.is_empty()
                && let (_, current_name) = self.lock_name(&lock).await?
                && current_name != name
            {
                continue;
            }
            self.update_locked_ranges(lock.inode);
            self.versions.follow(lock.inode, Succession::Overwritten).await?;
            self.check_not_set_aside(&lock)?;
            self.versions.follow_set_aside(lock.inode, Succession::Replaced).await?;
            self.versions.drop_outdated_pages(lock).await;
            self.guard_directory(&session, lock).await?;
            undo.0.take();
            return Ok(None);
        }
    }

    /// Fails if `lock` guards data that was set aside. A flock(2) without writes is only a mutex.
    pub(crate) fn check_not_set_aside(&self, lock: &Lock) -> Result<()> {
        let wrote = self.handles.drafts.get(lock.handle).is_ok_and(|it| it.last_writer().is_some());
        match self.names.inodes.get(lock.inode).as_deref() {
            Some(Inode::Draft(it)) if wrote || !lock.span.is_flock => it.check_not_abandoned(),
            _ => Ok(()),
        }
    }
}

impl Drop for UndoLock {
    fn drop(&mut self) {
        if let Some(HeldLock { session, name, lock }) = &self.0 {
            session.unlock(*name, lock);
        }
    }
}
