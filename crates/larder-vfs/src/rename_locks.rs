// SPDX-License-Identifier: Apache-2.0
//! Keeps the rename of a directory apart from the calls below it.
//!
//! The kernel locks only the two parents, but here every path below the directory changes. So
//! changes below the directory wait for the whole rename, and reads wait while the inodes get their
//! new paths. A call takes its lock before it uses a path. A second lock could deadlock, unless it
//! is a read lock that a change takes.
//!
//! The kernel moves a directory that has followed another node's rename when its new name is looked
//! up. It only tries the locks that this takes, and fails the lookup with `ESTALE` if a call holds
//! one (`__d_unalias` in `fs/dcache.c`). So that lookup waits for such calls.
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

use crate::inodes::parent_directory;

/// Directories are hashed into this many slots for the expiry of their names.
const NAME_SLOTS: u64 = 4096;
/// How long the kernel may take to apply a reply.
pub(crate) const REPLY_MARGIN: Duration = Duration::from_millis(250);
/// How long after a lookup the kernel may repeat it, because it could not move the directory.
const REPEAT_MARGIN: Duration = Duration::from_secs(2);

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
    /// The directories that the kernel may still have in another parent, by inode number.
    moved: HashMap<u64, MovedDirectory>,
}

/// A directory that another node has moved to another parent.
#[derive(Debug)]
struct MovedDirectory {
    old_parent: Path,
    /// When the kernel has moved it for certain. Unknown until its new name is looked up.
    settled: Option<Duration>,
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
    /// Whether a lookup waits for this call.
    is_awaited: bool,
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

    /// Records that the kernel has the directory `number` in `old_parent`, which it has left.
    pub(crate) fn record_move(&self, number: u64, old_parent: Path) {
        let moved = &mut self.state.lock().moved;
        // Without a lookup since an earlier move, the kernel still has it where it was then.
        if moved.get(&number).is_none_or(|it| it.settled.is_some()) {
            moved.insert(number, MovedDirectory { old_parent, settled: None });
        }
    }

    /// Records that a lookup returns the directory `number`, which makes the kernel move it.
    pub(crate) fn settle_move(&self, number: u64, now: Duration) {
        if let Some(moved) = self.state.lock().moved.get_mut(&number) {
            moved.settled.get_or_insert(now + REPEAT_MARGIN);
        }
    }

    /// Drops the record of a moved directory that the kernel has forgotten.
    pub(crate) fn forget_move(&self, number: u64) {
        self.state.lock().moved.remove(&number);
    }

    /// Returns the calls that keep the kernel from moving a directory to its new parent.
    pub(crate) fn move_blockers(
        &self,
        directory: impl FnOnce() -> Option<u64>,
        now: Duration,
    ) -> Vec<u64> {
        let state = self.state.lock();
        if state.moved.is_empty() {
            return Vec::new();
        }
        let moved = directory().and_then(|number| state.moved.get(&number));
        let Some(moved) = moved.filter(|it| it.settled.is_none_or(|at| now < at)) else {
            return Vec::new();
        };
        let blockers = state.calls.iter().filter(|it| it.blocks_move_from(&moved.old_parent));
        blockers.map(|it| it.id).collect()
    }

    /// Waits until the `calls` from [`RenameLocks::move_blockers`] have ended.
    pub(crate) async fn outwait(&self, calls: &[u64]) {
        self.state.lock().calls.iter_mut().for_each(|it| it.is_awaited |= calls.contains(&it.id));
        let is_running = |state: &LockState| state.calls.iter().any(|it| calls.contains(&it.id));
        self.wait_for(|state| (!is_running(state)).then_some(())).await;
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
        Lock { id: self.last_id, intent, paths, vacated: None, filling: None, is_awaited: false }
    }
}

impl Lock {
    fn excludes(&self, call: &Self) -> bool {
        let is_below = |path| self.paths.iter().any(|directory| is_at_or_below(path, directory));
        (call.intent >= self.intent && call.paths.iter().any(is_below))
            || call.paths.iter().any(|path| self.fills(path))
    }

    /// Returns whether the kernel holds a lock for this call that a move out of `parent` needs:
    /// that of `parent`, or the mount's lock for renames between two directories.
    fn blocks_move_from(&self, parent: &Path) -> bool {
        // A change is locked at the directory of its entry, or at the entry with a slash.
        let is_in_parent = |it: &Path| {
            it == parent || (is_directory(it) && parent_directory(it).as_ref() == Some(parent))
        };
        let is_rename = matches!(&self.paths[..], [old, new] if old != new && is_directory(old));
        self.intent == Intent::Change && (is_rename || self.paths.iter().any(is_in_parent))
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
        let has_waiters = !state.renames.is_empty()
            || state.calls.iter().any(|it| it.id == self.id && it.is_awaited);
        state.calls.retain(|it| it.id != self.id);
        state.renames.retain(|it| it.id != self.id);
        if has_waiters {
            self.locks.has_changed.notify_waiters();
        }
    }
}

/// Returns whether `path` is the file or directory `top`, or is below its name.
pub(crate) fn is_at_or_below(path: &Path, top: &Path) -> bool {
    let rest = path.key.as_str().strip_prefix(top.key.as_str()).filter(|_| path.mount == top.mount);
    rest.is_some_and(|it| is_directory(top) || it.is_empty() || it.starts_with('/'))
}

fn is_directory(path: &Path) -> bool {
    path.key.is_root() || path.key.as_str().ends_with('/')
}
