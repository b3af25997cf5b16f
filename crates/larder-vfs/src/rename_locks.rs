// SPDX-License-Identifier: Apache-2.0
//! Keeps the rename of a directory apart from the calls below it.
//!
//! The kernel locks only the two parents, but here every path below the directory changes. So
//! changes below the directory wait for the whole rename, and reads wait while the inodes get their
//! new paths. A call takes its lock before it uses a path. A second lock could deadlock, unless it
//! is a read lock that a change takes.
//!
//! Locking: one mutex guards both lists, and is held while a call looks up its paths.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use larder_core::Path;
use larder_staging::DirectoryRename;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Directories are hashed into this many slots for the expiry of their names.
const NAME_SLOTS: u64 = 4096;
/// How long the kernel may take to apply the reply to a lookup.
const REPLY_MARGIN: Duration = Duration::from_millis(250);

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
    /// Until when the kernel may use the names of the directories in each slot.
    names: HashMap<u64, Duration>,
    /// The threads that were made to repeat a lookup, with the expiry of that name.
    informed: HashSet<(u32, Duration)>,
}

#[derive(Debug)]
struct Lock {
    id: u64,
    intent: Intent,
    paths: Vec<Path>,
    /// The old name, once a rename has only its removal left to do.
    vacated: Option<Path>,
    /// The new name, while files are copied there or removed again. Reads wait for that too.
    filling: Option<Path>,
}

/// The lock of a call or of a rename, which is released on drop.
#[derive(Debug)]
pub(crate) struct LockGuard {
    locks: Arc<RenameLocks>,
    id: u64,
}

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
            let guard = LockGuard { locks: Arc::clone(self), id: call.id };
            state.calls.push(call);
            Some(guard)
        })
        .await
    }

    /// Keeps new calls with at least `intent` out of both directories of a rename.
    pub(crate) fn begin(self: &Arc<Self>, rename: &DirectoryRename, intent: Intent) -> LockGuard {
        self.begin_at(vec![rename.from.clone(), rename.to.clone()], intent)
    }

    /// Like [`RenameLocks::begin`], for any files or directories.
    pub(crate) fn begin_at(self: &Arc<Self>, paths: Vec<Path>, intent: Intent) -> LockGuard {
        let mut state = self.state.lock();
        let lock = state.new_lock(intent, paths);
        let guard = LockGuard { locks: Arc::clone(self), id: lock.id };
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
        guard.drain(|_| true).await;
        guard
    }

    /// Returns the old name at or above `path` that a rename is removing, if any.
    pub(crate) fn vacated(&self, path: &Path) -> Option<Path> {
        let state = self.state.lock();
        state.renames.iter().flat_map(|it| &it.vacated).find(|it| is_at_or_below(path, it)).cloned()
    }

    /// Returns whether a read at `paths` would have to wait.
    pub(crate) fn excludes_read(&self, paths: impl FnOnce() -> Vec<Path>) -> bool {
        let mut state = self.state.lock();
        if state.renames.is_empty() {
            return false;
        }
        let read = state.new_lock(Intent::Read, paths());
        state.renames.iter().any(|rename| rename.excludes(&read))
    }

    /// Lets reads into `directory`, which has all its files now.
    pub(crate) fn end_filling(&self, directory: &Path) {
        for rename in &mut self.state.lock().renames {
            rename.filling.take_if(|it| it == directory);
            // The step of an earlier rename outlasts the crash of its node.
            rename.vacated.take_if(|it| it == directory);
        }
        self.has_changed.notify_waiters();
    }

    /// Returns whether the kernel may cache the name of a directory until `end`, and records that.
    pub(crate) fn lease_name(&self, number: u64, directory: &Path, end: Duration) -> bool {
        let mut state = self.state.lock();
        let is_stable = state.renames.iter().all(|it| !it.paths.contains(directory));
        if is_stable {
            let expiry = state.names.entry(number % NAME_SLOTS).or_default();
            *expiry = (end + REPLY_MARGIN).max(*expiry);
        }
        is_stable
    }

    /// Returns when the kernel has stopped using the name of the directory `number`.
    pub(crate) fn name_expiry(&self, number: u64) -> Duration {
        self.state.lock().names.get(&(number % NAME_SLOTS)).copied().unwrap_or_default()
    }

    /// Returns `true` once for each thread while the name of the directory `number` may be cached.
    pub(crate) fn needs_lookup(&self, number: u64, thread: u32, now: Duration) -> bool {
        let expiry = self.name_expiry(number);
        let informed = &mut self.state.lock().informed;
        informed.retain(|(_, expiry)| now < *expiry);
        now < expiry && informed.insert((thread, expiry))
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
        Lock { id: self.last_id, intent, paths, vacated: None, filling: None }
    }
}

impl Lock {
    fn excludes(&self, call: &Self) -> bool {
        let is_below = |path| self.paths.iter().any(|directory| is_at_or_below(path, directory));
        (call.intent >= self.intent && call.paths.iter().any(is_below))
            || call.paths.iter().any(|path| self.fills(path))
    }

    fn fills(&self, path: &Path) -> bool {
        self.filling.as_ref().is_some_and(|directory| is_at_or_below(path, directory))
    }
}

impl LockGuard {
    /// Records that the files of `path` have their new names.
    pub(crate) fn vacate(&self, path: Path) {
        self.update(|own| own.vacated = Some(path));
    }

    /// Keeps reads out of `directory` until [`RenameLocks::end_filling`], or the rename's end.
    pub(crate) fn begin_filling(&self, directory: Path) {
        self.update(|own| own.filling = Some(directory));
    }

    fn update(&self, change: impl FnOnce(&mut Lock)) {
        let mut state = self.locks.state.lock();
        if let Some(own) = state.renames.iter_mut().find(|it| it.id == self.id) {
            change(own);
        }
    }

    /// Waits for the excluded calls with at `most` that intent. It skips those with two paths,
    /// because the renames of two nodes would wait for each other.
    pub(crate) async fn drain_for_peer(&self, most: Intent) {
        self.drain(|call| call.intent <= most && call.paths.len() == 1).await;
    }

    async fn drain(&self, counts: impl Fn(&Lock) -> bool) {
        let drained = self.locks.wait_for(|state| {
            let own = state.renames.iter().find(|it| it.id == self.id)?;
            (!state.calls.iter().any(|call| counts(call) && own.excludes(call))).then_some(())
        });
        drained.await;
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        let mut state = self.locks.state.lock();
        let has_waiters = !state.renames.is_empty();
        state.calls.retain(|it| it.id != self.id);
        state.renames.retain(|it| it.id != self.id);
        if has_waiters {
            self.locks.has_changed.notify_waiters();
        }
    }
}

/// Returns whether `path` is the file or directory `top`, or is below its name.
pub(crate) fn is_at_or_below(path: &Path, top: &Path) -> bool {
    let is_directory = top.key.is_root() || top.key.as_str().ends_with('/');
    let rest = path.key.as_str().strip_prefix(top.key.as_str()).filter(|_| path.mount == top.mount);
    rest.is_some_and(|it| is_directory || it.is_empty() || it.starts_with('/'))
}
