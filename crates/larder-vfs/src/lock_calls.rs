// SPDX-License-Identifier: Apache-2.0
//! Takes and releases locks. Taking one brings the file up to date, and giving up an exclusive one
//! saves it first.

use std::{pin::pin, sync::Arc, time::Duration};

use futures::{
    FutureExt,
    future::{join, join_all},
};
use larder_coordination::{Blocking, HeldLock, Lock, Span};
use larder_core::{Error, Result, TaskKind, unblock};
use larder_staging::{OpenMode, Succession};

use crate::{
    handles::DraftHandle,
    inodes::Inode,
    locks::KILLED_POLL,
    process::{Mappings, ProcessTask, inspect},
    refusal::Refusal,
    request::{Request, with_grant},
    saves::SaveReason,
    versions::is_whole,
    vfs::Vfs,
};

/// How long an unmount waits for the store.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a mount that has ended waits for the saves under its locks. Its sessions then end, and
/// the other nodes evict them.
const RELEASE_WAIT_MAX: Duration = Duration::from_secs(20);

impl Vfs {
    /// Sets a lock, or returns one that prevents it. May be cancelled.
    pub async fn lock(
        self: &Arc<Self>,
        request: Request,
        lock: Lock,
        blocking: Blocking,
    ) -> Result<Option<Lock>> {
        self.locks.unlock_exited(|it| it.inode == lock.inode && it.process != lock.process);
        let needs_watch =
            blocking != Blocking::Test && self.locks.needs_exit_watch(request, &lock).await;
        // An owner's id is an address, which the kernel reuses while its locks are being released.
        let is_orphan =
            |it: &Lock| it.is_changed_by(&lock) && self.handles.inode_of(it.handle).is_err();
        while !self.locks.held.find(is_orphan).is_empty() {
            self.context.clock().sleep(KILLED_POLL).await;
        }
        let changed =
            self.locks.held.find(|it| it.is_changed_by(&lock) && blocking != Blocking::Test);
        if !lock.span.is_exclusive
            && changed.iter().any(|it| it.lock.span.is_exclusive && it.session.domain().is_some())
        {
            let vfs = Arc::clone(self);
            let save = TaskKind::Upload.spawn_on(&self.context.runtime, async move {
                vfs.save_locked(request, &lock).await
            });
            save.await.map_err(Error::from_join)??;
        }
        // As in the kernel, so that two programs can both upgrade.
        let is_upgrade =
            lock.span.is_exclusive && changed.iter().any(|it| !it.lock.span.is_exclusive);
        if is_upgrade && lock.span.is_flock {
            changed.iter().for_each(|it| it.session.unlock(it.name, &lock));
        }
        self.locks.update_locked_ranges(lock.inode);
        let conflict = self.locks.acquire(lock, blocking).await;
        if needs_watch && matches!(conflict, Ok(None)) {
            self.locks.watch_exit(lock);
        }
        conflict.map_err(|error| Refusal::NoLocks.error(format!("cannot lock a file: {error}")))
    }

    /// Releases the range of `lock` for its owner, even if this fails.
    ///
    /// Fails if the file could not be saved, or the lock had lapsed.
    pub async fn unlock(self: &Arc<Self>, request: Request, lock: Lock) -> Result<()> {
        let held = self.locks.held.find(|it| it.is_changed_by(&lock));
        if held.is_empty() {
            return Ok(());
        }
        let before = self.locks.held.find_all(|it| it.is_changed_by(&lock));
        let mut result = Ok(());
        if let Some(HeldLock { lock: exclusive, .. }) =
            held.iter().find(|it| it.lock.span.is_exclusive && it.session.domain().is_some())
        {
            result = self.save_locked(request, exclusive).await;
            self.locks.wait_for_killed_writers().await;
        }
        for HeldLock { session, .. } in &held {
            // After a freeze, only the store knows whether the lock has held.
            if let (Err(error), true) = (session.fence().await, session.has_ended()) {
                self.locks.forfeit_lapsed();
                result = Err(error);
            }
        }
        // A rename may have moved them meanwhile. A killed caller's id may be in use again.
        let is_own = |it: &Lock| before.iter().any(|old| old.lock.handle == it.handle);
        let all = self.locks.held.find_all(|it| it.is_changed_by(&lock) && is_own(it));
        all.iter().for_each(|it| it.session.unlock(it.name, &lock));
        self.locks.update_locked_ranges(lock.inode);
        result
    }

    /// Releases the fcntl(2) locks of a process that has closed a descriptor of the file.
    pub async fn unlock_owner(
        self: &Arc<Self>,
        request: Request,
        inode: u64,
        owner: u64,
    ) -> Result<()> {
        if !self.coordinator.manages_file_locks() {
            return Ok(());
        }
        self.unlock(request, Lock { inode, owner, ..Lock::of(Span::WHOLE) }).await
    }

    /// Releases the locks that were taken through a handle that is gone.
    pub(crate) fn unlock_handle(self: &Arc<Self>, handle: u64) {
        let held = self.locks.held.find_all(|it| it.handle == handle).into_iter();
        let strongest = held.max_by_key(|it| (it.lock.span.is_exclusive, !it.lock.is_unlinked));
        let Some(HeldLock { session, lock, .. }) = strongest else { return };
        let vfs = Arc::clone(self);
        let mut release = Box::pin(async move {
            if lock.span.is_exclusive && session.domain().is_some() {
                vfs.locks.wait_for_killed_writers().await;
                if session.fence().await.is_err() {
                    vfs.locks.forfeit_lapsed();
                }
                let request =
                    Request { thread: lock.process, ..Request::as_user(vfs.names.defaults.uid) };
                if let Err(error) = vfs.save_locked(request, &lock).await {
                    tracing::warn!(%error, "failed to save a file before its lock was released");
                }
            }
            for HeldLock { session, name, .. } in vfs.locks.held.find_all(|it| it.handle == handle)
            {
                session.update(name, |locks| locks.retain(|it| it.handle != handle));
            }
            vfs.locks.update_locked_ranges(lock.inode);
        });
        let _entered = self.context.runtime.enter();
        if release.as_mut().now_or_never().is_none() {
            TaskKind::Release.spawn_on(&self.context.runtime, release);
        }
    }

    /// Gives up the locks and claims of the programs on a mount whose connection has ended, as
    /// after `umount -f`. The kernel sends no release for the files that they had open.
    pub fn disconnect(self: &Arc<Self>) {
        if !self.coordinator.manages_file_locks() {
            return;
        }
        self.locks.held.disconnect();
        let vfs = Arc::clone(self);
        TaskKind::Release.spawn_on(&self.context.runtime, async move {
            let locks = async {
                vfs.context.clock().timeout(RELEASE_WAIT_MAX, vfs.release_all_locks()).await;
                vfs.locks.held.close().await;
            };
            join(vfs.release_all_drafts(), locks).await;
        });
    }

    async fn release_all_drafts(self: &Arc<Self>) {
        let releases = self.handles.drafts.find(|_| true).into_iter().map(async |handle| {
            // A close that is in progress may still save the file.
            let saving = handle.draft.operation_lock.lock().await;
            // The program gets an error at its next call, so the file is not finished.
            if *handle.is_dirty.lock() && handle.deferred_close.lock().is_none() {
                handle.draft.forfeit("the file system was unmounted while it was being written");
                self.versions.forget_if_abandoned(&handle.draft);
            }
            drop(saving);
            self.saves.release_draft(handle.number);
        });
        join_all(releases).await;
    }

    async fn release_all_locks(self: &Arc<Self>) {
        // What a lock guards must not reach the store after the next holder has it.
        let has_writers = || !self.handles.drafts.find(|it| it.draft.has_own_data()).is_empty();
        while self.locks.has_fenced_calls() || has_writers() {
            self.context.clock().sleep(KILLED_POLL).await;
        }
        for HeldLock { session, name, .. } in self.locks.held.find_all(|_| true) {
            session.update(name, Vec::clear);
        }
    }

    /// Ends the lock sessions of a mount that is gone. Blocks for up to two seconds.
    pub fn close_locks(self: &Arc<Self>) {
        let vfs = Arc::clone(self);
        let (done, ended) = std::sync::mpsc::channel::<()>();
        if self.coordinator.manages_file_locks() {
            TaskKind::Release.spawn_on(&self.context.runtime, async move {
                vfs.locks.held.close().await;
                drop(done);
            });
            _ = ended.recv_timeout(CLOSE_WAIT_MAX);
        }
    }

    /// Saves the data of a locked file. If that fails, the data must not arrive later.
    async fn save_locked(self: &Arc<Self>, request: Request, lock: &Lock) -> Result<()> {
        let Some(Inode::Draft(draft)) = self.names.inodes.get(lock.inode).as_deref().cloned()
        else {
            return Ok(());
        };
        if draft.stat().length > 0 && self.handles.inode_of(lock.handle).is_ok() {
            self.write_back(lock).await;
        }
        draft.detect_mapped_writes().await?;
        self.locks.check_not_set_aside(lock)?;
        let checked =
            self.handles.drafts.get(lock.handle).map_or(Ok(()), |it| it.check_not_interrupted());
        // The next holder must find the same file on every node, even if it has this one open.
        if draft.is_interrupted() && is_whole(lock) {
            let has_written = |it: &DraftHandle| *it.is_dirty.lock() && it.last_writer().is_some();
            match self.handles.drafts.find(|it| it.draft.id == draft.id && has_written(it))[..] {
                [] => _ = self.versions.revert(&draft, Succession::Replaced).await,
                _ => self.versions.forfeit(&draft),
            }
            self.versions.abandon(&draft);
            self.caches.kernel.expire_attributes(draft.number);
        }
        if !draft.has_own_data() || draft.is_interrupted() {
            return checked;
        }
        let writers =
            self.handles.drafts.find(|it| it.draft.id == draft.id && it.access == OpenMode::Write);
        let grant = writers
            .first()
            .map_or_else(|| self.context.callers.grant(request.user), |it| it.grant.clone());
        let save = pin!(with_grant(grant, Box::pin(self.saves.save(&draft, SaveReason::Unlock))));
        let saved = self.locks.serve_change(request, Some(draft.number), save).await;
        saved.inspect_err(|_| self.versions.forfeit(&draft))
    }

    /// Has the kernel write back the pages of a file that the lock's process has mapped.
    async fn write_back(&self, lock: &Lock) {
        let Lock { inode, process, .. } = *lock;
        let kernel = Arc::clone(&self.caches.kernel);
        let is_mapped = move || ProcessTask(process).maps(inode, Mappings::SharedWritable);
        if inspect(self.context.clock(), is_mapped).await.unwrap_or(true) {
            _ = unblock(move || kernel.drop_pages(inode)).await;
        }
    }
}
