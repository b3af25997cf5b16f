// SPDX-License-Identifier: Apache-2.0
//! The barriers of moves that one node knows of, and its changes in progress. No I/O.
//!
//! Files are named by their URIs without the endpoint, so that two mounts of one bucket, even at
//! two addresses, share their locks. At worst an unrelated change waits.

use std::{collections::HashMap, time::Duration};

use larder_protocol::{
    member::WorkerId,
    wire::move_lock::{LockReply, MoveKind, MoveLock},
};

/// What a change does to its files. Only a write can be lost to a removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChangeKind {
    Write,
    Removal,
}

/// The locks and the changes of one node.
#[derive(Debug, Default)]
pub(super) struct MoveLockTable {
    locks: Vec<HeldLock>,
    /// The changes in progress, by number.
    changes: HashMap<u64, RunningChange>,
    last_change: u64,
}

/// A lock in the table.
#[derive(Debug)]
struct HeldLock {
    lock: MoveLock,
    /// When the lock ends, unless it is renewed.
    expiry: Duration,
    /// The peers that have granted a lock of this node.
    granted_by: Vec<WorkerId>,
}

/// A change that has begun and not yet ended.
#[derive(Debug)]
struct RunningChange {
    kind: ChangeKind,
    /// The files that the change applies to.
    files: Vec<String>,
}

impl MoveLockTable {
    /// Takes or renews a lock. A lock for which `is_superseded` holds does not exclude it.
    pub(super) fn lock(
        &mut self,
        lock: &MoveLock,
        now: Duration,
        expiry: Duration,
        is_superseded: impl Fn(&MoveLock) -> bool,
    ) -> LockReply {
        self.locks.retain(|held| held.expiry > now);
        if let Some(held) = self.locks.iter_mut().find(|held| held.lock == *lock) {
            held.expiry = expiry;
        } else if self.locks.iter().any(|it| excludes(&it.lock, lock) && !is_superseded(&it.lock)) {
            return LockReply::Refused;
        } else {
            self.locks.push(HeldLock { lock: lock.clone(), expiry, granted_by: Vec::new() });
        }
        let mut changing = self.changes.values().flat_map(|change| &change.files);
        let is_written = self.changes.values().any(|it| holds_back(lock, it.kind, &it.files));
        match is_written || changing.any(|file| covers(lock, file)) {
            true => LockReply::Draining,
            false => LockReply::Granted,
        }
    }

    pub(super) fn record_grants(&mut self, lock: &MoveLock, nodes: Vec<WorkerId>) {
        if let Some(held) = self.locks.iter_mut().find(|held| held.lock == *lock) {
            held.granted_by = nodes;
        }
    }

    pub(super) fn granted_by(&self, lock: &MoveLock) -> Vec<WorkerId> {
        let held = self.locks.iter().find(|held| held.lock == *lock);
        held.map(|it| it.granted_by.clone()).unwrap_or_default()
    }

    /// Returns the locks of `node`.
    pub(super) fn barriers_of(&self, node: WorkerId) -> Vec<MoveLock> {
        let locks = self.locks.iter().map(|held| &held.lock);
        locks.filter(|it| it.node == node).cloned().collect()
    }

    pub(super) fn unlock(&mut self, lock: &MoveLock) {
        self.locks.retain(|held| held.lock != *lock);
    }

    /// Registers a change of `files` and returns its number, unless it has to wait.
    pub(super) fn begin_change(
        &mut self,
        kind: ChangeKind,
        files: &[String],
        now: Duration,
    ) -> Option<u64> {
        self.locks.retain(|held| held.expiry > now);
        if files.iter().any(|file| self.must_wait(file))
            || self.locks.iter().any(|held| holds_back(&held.lock, kind, files))
        {
            return None;
        }
        self.last_change += 1;
        self.changes.insert(self.last_change, RunningChange { kind, files: files.to_vec() });
        Some(self.last_change)
    }

    /// Returns whether a directory above `file` is being renamed.
    pub(super) fn must_wait(&self, file: &str) -> bool {
        self.locks.iter().any(|held| covers(&held.lock, file))
    }

    pub(super) fn end_change(&mut self, number: u64) {
        self.changes.remove(&number);
    }
}

fn covers(lock: &MoveLock, file: &str) -> bool {
    lock.kind == MoveKind::Directory && (file.starts_with(&lock.from) || file.starts_with(&lock.to))
}

fn holds_back(lock: &MoveLock, kind: ChangeKind, files: &[String]) -> bool {
    (lock.kind, kind) == (MoveKind::Removal, ChangeKind::Write) && files.contains(&lock.from)
}

/// Claims keep the renames of directories apart too, but only while their arbiter is undisputed.
fn excludes(held: &MoveLock, new: &MoveLock) -> bool {
    let contains = |outer, inner: &MoveLock| covers(outer, &inner.from) || covers(outer, &inner.to);
    held.kind == new.kind && (contains(held, new) || contains(new, held))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::ZERO;
    const EXPIRY: Duration = Duration::from_secs(10);

    fn lock(kind: MoveKind, from: &str, to: &str) -> MoveLock {
        MoveLock { node: WorkerId(1), id: 0, kind, from: from.into(), to: to.into() }
    }

    #[test]
    fn a_directory_lock_drains_the_changes_below_it_and_holds_back_new_ones() {
        let mut table = MoveLockTable::default();
        let rename = lock(MoveKind::Directory, "a/", "b/");
        let begin = |table: &mut MoveLockTable, file: &str, now| {
            table.begin_change(ChangeKind::Write, &[file.into()], now)
        };
        let earlier = begin(&mut table, "a/x", NOW).unwrap();
        assert!(begin(&mut table, "ab", NOW).is_some_and(|other| other != earlier));
        assert_eq!(table.lock(&rename, NOW, EXPIRY, |_| false), LockReply::Draining);
        assert_eq!(begin(&mut table, "a/y", NOW), None);
        assert_eq!(begin(&mut table, "b/deep/y", NOW), None);
        assert!(begin(&mut table, "c/y", NOW).is_some());
        table.end_change(earlier);
        assert_eq!(table.lock(&rename, NOW, EXPIRY, |_| false), LockReply::Granted);
        assert!(begin(&mut table, "a/y", EXPIRY).is_some(), "the lease has expired");
    }

    #[test]
    fn the_renames_of_directories_exclude_each_other_only_if_their_names_overlap() {
        use MoveKind::{Directory, Removal};
        let cases = [
            (lock(Directory, "a/", "c/"), lock(Removal, "a/x", "a/x"), false),
            (lock(Directory, "a/", "b/"), lock(Directory, "a/x/", "c/"), true),
            (lock(Directory, "a/", "b/x/"), lock(Directory, "c/", "b/"), true),
            (lock(Directory, "a/", "b/"), lock(Directory, "ab/", "c/"), false),
        ];
        for (first, second, is_excluded) in cases {
            let mut table = MoveLockTable::default();
            assert_eq!(table.lock(&first, NOW, EXPIRY, |_| false), LockReply::Granted);
            let is_refused = table.lock(&second, NOW, EXPIRY, |_| false) == LockReply::Refused;
            assert_eq!(is_refused, is_excluded, "{first:?} {second:?}");
            table.unlock(&first);
            assert_eq!(table.lock(&second, NOW, EXPIRY, |_| false), LockReply::Granted);
        }
    }
}
