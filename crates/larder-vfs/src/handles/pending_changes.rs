// SPDX-License-Identifier: Apache-2.0
//! The replacements, renames and removals that this mount is making, for the opens that race with
//! them.
//!
//! Locking: one mutex guards the state, and is held to search or update a few paths, and while
//! an inode becomes a draft.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicU64, Ordering},
};

use larder_core::Path;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// How many changed paths are remembered for the opens that overlap with their change.
const RECENT_MAX: usize = 256;

/// The changes in progress, and the last finished ones.
#[derive(Debug, Default)]
pub(crate) struct PendingChanges {
    state: Mutex<PendingState>,
    /// How many paths have been added to `recent`. It changes only under the lock.
    finished: AtomicU64,
    has_finished: Notify,
}

/// A point in the sequence of finished changes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ChangeCount(u64);

#[derive(Debug, Default)]
struct PendingState {
    /// The paths of the files and directories being changed. Directory keys end with a slash.
    paths: Vec<Path>,
    /// The paths of the last finished changes, newest first.
    recent: VecDeque<Path>,
}

/// Marks a path as being changed. Drop it once the store has applied the change.
#[derive(Debug)]
pub(crate) struct ChangeGuard<'a> {
    changes: &'a PendingChanges,
    path: Path,
}

impl PendingChanges {
    /// Registers a change to `path`.
    pub(crate) fn begin(&self, path: Path) -> ChangeGuard<'_> {
        self.state.lock().paths.push(path.clone());
        ChangeGuard { changes: self, path }
    }

    pub(crate) fn affects(&self, path: &Path) -> bool {
        self.state.lock().paths.iter().any(|changing| covers(changing, path))
    }

    pub(crate) fn count(&self) -> ChangeCount {
        ChangeCount(self.finished.load(Ordering::Acquire))
    }

    /// Returns whether a change to `path` may have finished since `start`.
    pub(crate) fn may_have_changed(&self, path: &Path, start: ChangeCount) -> bool {
        self.count().0 != start.0 && self.is_recent(&self.state.lock(), path, start)
    }

    /// Waits until no change to the file `path` itself is pending.
    pub(crate) async fn settled(&self, path: &Path) -> ChangeCount {
        loop {
            let finished = self.has_finished.notified();
            let count = self.count();
            if !self.state.lock().paths.contains(path) {
                return count;
            }
            finished.await;
        }
    }

    /// Waits until no change is pending to `path` or to a directory above it.
    pub(crate) async fn all_settled(&self, path: &Path) {
        loop {
            let finished = self.has_finished.notified();
            if !self.affects(path) {
                return;
            }
            finished.await;
        }
    }

    /// Runs `work` unless the file `path` is changing, or may have changed since `start`. No change
    /// begins meanwhile.
    pub(crate) fn unless_changed<T>(
        &self,
        path: &Path,
        start: ChangeCount,
        work: impl FnOnce() -> T,
    ) -> Option<T> {
        let state = self.state.lock();
        (!state.paths.contains(path) && !self.is_recent(&state, path, start)).then(work)
    }

    fn is_recent(&self, state: &PendingState, path: &Path, start: ChangeCount) -> bool {
        let since = usize::try_from(self.count().0 - start.0).unwrap_or(usize::MAX);
        since > RECENT_MAX || state.recent.iter().take(since).any(|changed| covers(changed, path))
    }
}

impl ChangeGuard<'_> {
    pub(crate) fn affects(&self, path: &Path) -> bool {
        covers(&self.path, path)
    }
}

impl Drop for ChangeGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.changes.state.lock();
        let at = state.paths.iter().position(|other| *other == self.path);
        let path =
            state.paths.swap_remove(at.expect("each registered path is removed exactly once"));
        state.recent.truncate(RECENT_MAX - 1);
        state.recent.push_front(path);
        self.changes.finished.fetch_add(1, Ordering::Release);
        self.changes.has_finished.notify_waiters();
    }
}

/// Returns whether `path` equals `changing` or is below it.
fn covers(changing: &Path, path: &Path) -> bool {
    let is_inside = || {
        let key = changing.key.as_str();
        key.ends_with('/') && changing.mount == path.mount && path.key.as_str().starts_with(key)
    };
    changing == path || is_inside()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_learns_of_a_change_that_began_and_finished_during_it() {
        let pending = PendingChanges::default();
        let path = |text: &str| -> Path { text.parse().expect("valid path") };
        let file = path("/lake/d/f");
        let other = path("/lake/g");
        let start = pending.count();
        drop(pending.begin(path("/lake/d/")));
        assert!(pending.may_have_changed(&file, start));
        assert!(!pending.may_have_changed(&other, start));
        let later = pending.count();
        for _ in 0..RECENT_MAX {
            drop(pending.begin(other.clone()));
        }
        assert!(!pending.may_have_changed(&file, later));
        assert!(pending.may_have_changed(&file, start), "forgotten changes count");
    }
}
