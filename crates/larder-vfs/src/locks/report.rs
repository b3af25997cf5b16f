// SPDX-License-Identifier: Apache-2.0
//! Describes the locks of a mount for `larder locks`.

use larder_client::lock_report::LockReport;
use larder_coordination::{Lock, ProgramLocks, Span};

use super::file_locks::FileLocks;

/// Lists a request for a lock until it is dropped.
pub(super) struct WaitingLock<'a> {
    locks: &'a FileLocks,
    lock: Lock,
}

impl FileLocks {
    pub(super) fn list_as_waiting(&self, lock: Lock) -> WaitingLock<'_> {
        self.waiting.lock().push(lock);
        WaitingLock { locks: self, lock }
    }

    fn describe(&self, lock: Lock) -> LockReport {
        let Span { is_flock, is_exclusive, start, end } = lock.span;
        let mode = if is_exclusive { "exclusive" } else { "shared" };
        let kind = match is_flock {
            true => format!("flock {mode}"),
            false if end >= Span::WHOLE.end => format!("fcntl {mode} {start}-"),
            false => format!("fcntl {mode} {start}-{}", end - 1),
        };
        let path = self.names.path_of(lock.inode);
        LockReport {
            uri: path.map(|it| self.names.uri_of(&it)).unwrap_or_default(),
            kind,
            pid: Some(lock.process).filter(|pid| *pid != 0),
            ..LockReport::default()
        }
    }
}

impl ProgramLocks for FileLocks {
    fn list(&self) -> Vec<LockReport> {
        let waiting = self.waiting.lock().clone().into_iter();
        let waiting = waiting.map(|it| LockReport { is_waiting: true, ..self.describe(it) });
        let held = self.held.find(|_| true).into_iter().filter(|it| !it.session.has_ended());
        waiting.chain(held.map(|it| self.describe(it.lock))).collect()
    }
}

impl Drop for WaitingLock<'_> {
    fn drop(&mut self) {
        let mut waiting = self.locks.waiting.lock();
        if let Some(at) = waiting.iter().position(|it| *it == self.lock) {
            waiting.swap_remove(at);
        }
    }
}
