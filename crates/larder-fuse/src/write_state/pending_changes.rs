// SPDX-License-Identifier: Apache-2.0
//! Keeps a retried open from failing again. An open that races with the replacement, rename or
//! removal of its file fails as stale, and the kernel retries it. This module lets the retry and
//! the changes to that file wait for each other.
//!
//! Changes are held off only from the retry's lookup to its open. Before that, the lookup may be
//! waiting for the directory's lock, which a rename holds while it is in this process.
//!
//! Locking: one mutex guards the state, and is held only to search or update a few paths.

use std::{
    collections::{HashMap, VecDeque},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use larder_client::{FileHandle, Grant};
use larder_core::{Clock, Path};
use tokio::sync::Notify;

use crate::{inode::Inode, program::CallingProcess};

/// Maximum total time that a change waits for retried opens.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// How long after a stale open its thread's lookups count as part of the retry.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);
/// How many changed paths are remembered for the opens that overlap with their change.
const RECENT_MAX: usize = 256;

/// The changes in progress, and the opens that are being retried.
#[derive(Debug, Default)]
pub(crate) struct PendingChanges {
    state: Mutex<PendingState>,
    changed: Notify,
    /// How many paths have been added to `recent`. It changes only under the lock.
    finished: AtomicU64,
    /// Whether `retries` has entries, so that lookups need no lock. It changes only under the lock.
    has_retries: AtomicBool,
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
    /// The opens that the kernel is expected to retry, by thread id.
    retries: HashMap<u32, Retry>,
}

/// The file and access mode of an open that failed with `ESTALE`.
#[derive(Debug, Clone)]
pub(crate) struct OpenTarget {
    pub(crate) path: Path,
    /// The grant of an open for writing.
    pub(crate) writer: Option<Grant>,
}

/// A file that a lookup has opened for reading, with its content if it is small.
#[derive(Debug)]
pub(crate) struct OpenedEarly {
    pub(crate) handle: FileHandle,
    pub(crate) bytes: Option<Bytes>,
}

#[derive(Debug)]
struct Retry {
    expires: Duration,
    user: u32,
    target: OpenTarget,
    opened: Option<OpenedEarly>,
    /// The path that was looked up last, and the time until which changes to it wait.
    hold: Option<(Path, Duration)>,
}

impl Retry {
    fn is_live(&self, now: Duration) -> bool {
        self.expires > now || self.hold.as_ref().is_some_and(|(_, until)| *until > now)
    }
}

/// Marks paths as being changed. Drop it once the store has applied the change.
#[derive(Debug)]
pub(crate) struct ChangeGuard<'a>(&'a PendingChanges, Vec<Path>);

impl PendingChanges {
    /// Waits for the expected retries on `paths`, then registers a change to them.
    pub(crate) async fn begin(&self, paths: Vec<Path>, clock: &Clock) -> ChangeGuard<'_> {
        let deadline = clock.elapsed() + WAIT_MAX;
        loop {
            let changed = self.changed.notified();
            let Some(wait) = self.try_begin(&paths, clock.elapsed(), deadline) else {
                return ChangeGuard(self, paths);
            };
            tokio::select! {
                () = changed => {}
                () = clock.sleep(wait) => {}
            }
        }
    }

    /// Registers the change and returns `None`, or returns how long to wait for an expected retry.
    fn try_begin(&self, paths: &[Path], now: Duration, deadline: Duration) -> Option<Duration> {
        let mut state = self.lock();
        let is_wanted = |path: &Path| paths.iter().any(|changing| covers(changing, path));
        let wanted =
            state.retries.values().flat_map(|it| &it.hold).filter(|(path, _)| is_wanted(path));
        let wait = wanted.map(|(_, until)| deadline.min(*until).saturating_sub(now)).max();
        let wait = wait.filter(|wait| !wait.is_zero());
        if wait.is_none() {
            state.paths.extend(paths.iter().cloned());
        }
        wait
    }

    pub(crate) fn affects(&self, path: &Path) -> bool {
        self.lock().paths.iter().any(|changing| covers(changing, path))
    }

    pub(crate) fn count(&self) -> ChangeCount {
        ChangeCount(self.finished.load(Ordering::Acquire))
    }

    /// Returns whether a change to `path` may have finished since `start`.
    pub(crate) fn may_have_changed(&self, path: &Path, start: ChangeCount) -> bool {
        if self.count().0 == start.0 {
            return false;
        }
        let state = self.lock();
        let since = usize::try_from(self.count().0 - start.0).unwrap_or(usize::MAX);
        since > RECENT_MAX || state.recent.iter().take(since).any(|changed| covers(changed, path))
    }

    /// Waits until no change in progress affects `path`.
    pub(crate) async fn wait_for(&self, path: &Path) {
        loop {
            let changed = self.changed.notified();
            if !self.affects(path) {
                return;
            }
            changed.await;
        }
    }

    /// Records that an open by `program` has failed as stale.
    pub(crate) fn expect_retry(&self, program: CallingProcess, target: OpenTarget, now: Duration) {
        let (expires, user) = (now + RETRY_DELAY_MAX, program.user);
        let retry = Retry { expires, user, target, opened: None, hold: None };
        self.update_retries(|retries| {
            retries.retain(|_, it| it.is_live(now));
            retries.insert(program.thread, retry)
        });
    }

    /// Returns whether any open may still be retried.
    pub(crate) fn has_retries(&self) -> bool {
        self.has_retries.load(Ordering::Acquire)
    }

    /// Returns what `program` is opening again.
    pub(crate) fn retry_target(
        &self,
        program: CallingProcess,
        now: Duration,
    ) -> Option<OpenTarget> {
        self.with_retry(program, |it| (it.expires > now).then(|| it.target.clone()))
    }

    /// Keeps the file that a lookup has opened for the retry of `program`.
    pub(crate) fn keep_for_retry(&self, program: CallingProcess, opened: OpenedEarly) {
        self.with_retry(program, |it| it.opened.replace(opened));
    }

    /// Takes the handle that the retry's lookup has opened, if it has the version of `inode`.
    pub(crate) fn take_opened(
        &self,
        program: CallingProcess,
        inode: &Inode,
    ) -> Option<OpenedEarly> {
        let OpenedEarly { handle, bytes } = self.with_retry(program, |it| it.opened.take())?;
        let is_same = matches!(inode, Inode::File(path, status)
            if path == handle.path() && status.version == handle.status().version);
        is_same.then_some(OpenedEarly { handle, bytes })
    }

    fn with_retry<T>(
        &self,
        program: CallingProcess,
        visit: impl FnOnce(&mut Retry) -> Option<T>,
    ) -> Option<T> {
        let mut state = self.has_retries().then(|| self.lock())?;
        // All programs outside this PID namespace have the same thread id.
        state.retries.get_mut(&program.thread).filter(|it| it.user == program.user).and_then(visit)
    }

    /// If `program` is retrying an open, holds off changes to `path` until that has finished, for
    /// at most `timeout`. Returns whether it is.
    pub(crate) fn hold_for_retry(
        &self,
        program: CallingProcess,
        path: &Path,
        now: Duration,
        timeout: Duration,
    ) -> bool {
        self.update_retries(|retries| {
            retries.retain(|_, it| it.is_live(now));
            let retry = retries.get_mut(&program.thread).filter(|it| it.expires > now);
            retry.map(|retry| retry.hold = Some((path.clone(), now + timeout))).is_some()
        })
    }

    /// Records that `program` has finished its open, so that changes stop waiting for it.
    pub(crate) fn open_finished(&self, program: CallingProcess) {
        if self.has_retries() {
            self.update_retries(|retries| retries.remove(&program.thread));
        }
    }

    fn update_retries<T>(&self, change: impl FnOnce(&mut HashMap<u32, Retry>) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state.retries);
        self.has_retries.store(!state.retries.is_empty(), Ordering::Release);
        drop(state);
        self.changed.notify_waiters();
        result
    }

    fn lock(&self) -> MutexGuard<'_, PendingState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ChangeGuard<'_> {
    pub(crate) fn affects(&self, path: &Path) -> bool {
        self.1.iter().any(|changing| covers(changing, path))
    }
}

impl Drop for ChangeGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        for path in &self.1 {
            let at = state.paths.iter().position(|other| other == path);
            let path =
                state.paths.swap_remove(at.expect("each registered path is removed exactly once"));
            state.recent.truncate(RECENT_MAX - 1);
            state.recent.push_front(path);
            self.0.finished.fetch_add(1, Ordering::Release);
        }
        drop(state);
        self.0.changed.notify_waiters();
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
    use larder_core::UnixMillis;

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(200);

    #[tokio::test]
    async fn open_learns_of_a_change_that_began_and_finished_during_it() {
        let (pending, clock) = (PendingChanges::default(), Clock::manual(UnixMillis(0)));
        let path = |text: &str| -> Path { text.parse().expect("valid path") };
        let (file, other) = (path("/lake/d/f"), path("/lake/g"));
        let start = pending.count();
        drop(pending.begin(vec![path("/lake/d/")], &clock).await);
        assert!(pending.may_have_changed(&file, start));
        assert!(!pending.may_have_changed(&other, start));
        let later = pending.count();
        for _ in 0..RECENT_MAX {
            drop(pending.begin(vec![other.clone()], &clock).await);
        }
        assert!(!pending.may_have_changed(&file, later));
        assert!(pending.may_have_changed(&file, start), "forgotten changes count");
    }

    #[tokio::test]
    async fn change_waits_for_retried_opens() {
        let (pending, clock) = (PendingChanges::default(), Clock::manual(UnixMillis(0)));
        let path = |text: &str| -> Path { text.parse().expect("valid path") };
        let (file, other) = (path("/lake/d/f"), path("/lake/d/g"));
        let [first, second] =
            [1, 2].map(|thread| CallingProcess { thread, ..CallingProcess::as_user(0) });
        let look_up =
            |program, timeout| pending.hold_for_retry(program, &file, clock.elapsed(), timeout);
        assert!(!look_up(first, TIMEOUT), "an ordinary lookup holds nothing");
        let target = || OpenTarget { path: file.clone(), writer: None };
        let expect_retry = |program| pending.expect_retry(program, target(), clock.elapsed());
        [first, second].into_iter().for_each(expect_retry);
        // A rename must not wait here: the retry's lookup may be waiting for it.
        drop(pending.begin(vec![file.clone()], &clock).await);
        assert!(look_up(first, TIMEOUT) && look_up(second, TIMEOUT));
        drop(pending.begin(vec![other], &clock).await);
        pending.open_finished(first);
        for paths in [vec![file.clone()], vec![path("/lake/d/")]] {
            assert_eq!(pending.try_begin(&paths, clock.elapsed(), WAIT_MAX), Some(TIMEOUT));
        }
        pending.open_finished(second);
        let guard = pending.begin(vec![file.clone()], &clock).await;
        assert!(pending.affects(&file));
        drop(guard);
        assert!(!pending.affects(&file));

        expect_retry(first);
        assert!(look_up(first, TIMEOUT));
        clock.advance(TIMEOUT);
        drop(pending.begin(vec![file.clone()], &clock).await);
        assert!(look_up(first, 2 * WAIT_MAX));
        assert_eq!(
            pending.try_begin(std::slice::from_ref(&file), clock.elapsed(), clock.elapsed()),
            None
        );
        clock.advance(RETRY_DELAY_MAX);
        assert!(!look_up(first, TIMEOUT) && !pending.has_retries());
    }
}
