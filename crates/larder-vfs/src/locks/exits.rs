// SPDX-License-Identifier: Apache-2.0
//! Releases the fcntl(2) read locks of a process that has exited.
//!
//! The kernel reports only the last close of a read-only descriptor, and another process may share
//! it. A request for every close would slow down all readers, and stall each execve(2) of theirs
//! while Larder restarts. So only the processes that lock such a descriptor are watched.
//!
//! The lock of an open file description must outlive its process, and only the system call tells it
//! apart. If /proc does not show that, or after a restart, a lock stays until the last close.

use std::{sync::Arc, time::Duration};

use larder_coordination::{HeldLock, Lock, Span};
use larder_core::{TaskKind, background::standby};
use larder_staging::OpenMode;

use super::{file_locks::FileLocks, owner::LockOwner};
use crate::{kernel_caches::SystemCall, process::ProcessTask, request::Request};

const EXIT_POLL: Duration = Duration::from_millis(100);

impl FileLocks {
    /// Returns whether `lock` is a POSIX lock on a read-only descriptor, which gets no flush.
    pub(crate) async fn needs_exit_watch(&self, request: Request, lock: &Lock) -> bool {
        let is_flushed =
            self.handles.drafts.get(lock.handle).is_ok_and(|it| it.access == OpenMode::Write);
        if lock.span.is_flock || is_flushed {
            return false;
        }
        self.is_watched(lock)
            || self.caches.system_call(request.task()).await == Some(SystemCall::ProcessLock)
    }

    /// Watches the process of a granted lock, for as long as it has locks.
    pub(crate) fn watch_exit(self: &Arc<Self>, lock: Lock) {
        if !self.watched_owners.lock().insert(LockOwner::of(&lock)) {
            return;
        }
        let weak = Arc::downgrade(self);
        let clock = self.context.clock().clone();
        let is_own = move |it: &Lock| LockOwner::of(it) == LockOwner::of(&lock);
        TaskKind::Release.spawn_on(&self.context.runtime, async move {
            loop {
                standby(clock.sleep(EXIT_POLL)).await;
                let Some(this) = weak.upgrade() else { return };
                if ProcessTask(lock.process).has_exited() {
                    this.unlock_exited(is_own);
                }
                let mut watched = this.watched_owners.lock();
                if this.held.find(is_own).is_empty() {
                    watched.remove(&LockOwner::of(&lock));
                    return;
                }
            }
        });
    }

    /// Releases those of the selected read locks whose watched process has exited.
    pub(crate) fn unlock_exited(&self, selects: impl Fn(&Lock) -> bool) {
        if self.watched_owners.lock().is_empty() {
            return;
        }
        for HeldLock { lock: held, .. } in self.held.find(|it| !it.span.is_exclusive && selects(it))
        {
            if self.is_watched(&held) && ProcessTask(held.process).has_exited() {
                let whole = Lock { span: Span::WHOLE, ..held };
                for HeldLock { session, name, .. } in
                    self.held.find_all(|it| it.is_changed_by(&whole))
                {
                    session.unlock(name, &whole);
                }
            }
        }
    }

    fn is_watched(&self, lock: &Lock) -> bool {
        self.watched_owners.lock().contains(&LockOwner::of(lock))
    }
}
