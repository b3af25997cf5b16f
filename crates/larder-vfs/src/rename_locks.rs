// SPDX-License-Identifier: Apache-2.0
//! Keeps the rename of a directory apart from the calls below it.
//!
//! The kernel locks only the two parents, but here every path below the directory changes. So
//! changes below it wait for the whole rename, and reads wait while the inodes get their new paths.
//! A call takes its lock once, before it uses a path: taking a second one could deadlock.
//!
//! Locking: one mutex guards both lists, and is held while a call looks up its paths.

use std::sync::Arc;

use larder_core::Path;
use larder_staging::DirectoryRename;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// What a call does at its paths.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Intent {
    Read,
    Change,
}

/// The calls and the directory renames in progress.
#[derive(Debug, Default)]
pub(crate) struct RenameLocks {
    state: Mutex<LockState>,
    has_changed: Notify,
}

#[derive(Debug, Default)]
struct LockState {
    last_id: u64,
    calls: Vec<Lock>,
    /// Each excludes the calls that have at least its intent.
    renames: Vec<Lock>,
}

#[derive(Debug)]
struct Lock {
    id: u64,
    intent: Intent,
    paths: Vec<Path>,
}

/// The lock of a call or of a rename, which is released on drop.
#[derive(Debug)]
pub(crate) struct LockGuard(Arc<RenameLocks>, u64);

impl RenameLocks {
    /// Waits until no rename excludes a call at `paths`, which a rename may change meanwhile.
    pub(crate) async fn enter(
        self: &Arc<Self>,
        intent: Intent,
        paths: impl Fn() -> Vec<Path>,
    ) -> LockGuard {
        self.wait_for(|state| {
            let call = state.new_lock(intent, paths());
            if state.renames.iter().any(|rename| rename.excludes(&call)) {
                return None;
            }
            let guard = LockGuard(Arc::clone(self), call.id);
            state.calls.push(call);
            Some(guard)
        })
        .await
    }

    /// Keeps new calls with at least `intent` out of both directories of a rename.
    pub(crate) fn begin(self: &Arc<Self>, rename: &DirectoryRename, intent: Intent) -> LockGuard {
        let mut state = self.state.lock();
        let lock = state.new_lock(intent, vec![rename.from.clone(), rename.to.clone()]);
        let guard = LockGuard(Arc::clone(self), lock.id);
        state.renames.push(lock);
        guard
    }

    /// Like [`RenameLocks::begin`], and waits for those calls that are running.
    pub(crate) async fn exclude(
        self: &Arc<Self>,
        rename: &DirectoryRename,
        intent: Intent,
    ) -> LockGuard {
        let guard = self.begin(rename, intent);
        self.wait_for(|state| {
            let own = state.renames.iter().find(|it| it.id == guard.1)?;
            (!state.calls.iter().any(|call| own.excludes(call))).then_some(())
        })
        .await;
        guard
    }

    async fn wait_for<T>(&self, attempt: impl Fn(&mut LockState) -> Option<T>) -> T {
        loop {
            let changed = self.has_changed.notified();
            if let Some(done) = attempt(&mut self.state.lock()) {
                return done;
            }
            changed.await;
        }
    }
}

impl LockState {
    fn new_lock(&mut self, intent: Intent, paths: Vec<Path>) -> Lock {
        self.last_id += 1;
        Lock { id: self.last_id, intent, paths }
    }
}

impl Lock {
    fn excludes(&self, call: &Self) -> bool {
        let is_below = |path| self.paths.iter().any(|directory| is_at_or_below(path, directory));
        call.intent >= self.intent && call.paths.iter().any(is_below)
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        let has_waiters = !state.renames.is_empty();
        state.calls.retain(|it| it.id != self.1);
        state.renames.retain(|it| it.id != self.1);
        if has_waiters {
            self.0.has_changed.notify_waiters();
        }
    }
}

pub(crate) fn is_at_or_below(path: &Path, directory: &Path) -> bool {
    path.mount == directory.mount && path.key.as_str().starts_with(directory.key.as_str())
}
