// SPDX-License-Identifier: Apache-2.0
//! Per-content locks that serialize changes to a content's files and records.
//!
//! Each content has its own lock, so a thread stuck on an unresponsive disk blocks only threads
//! that need the same content.

use std::{collections::HashSet, time::Duration};

use larder_core::ContentId;
use parking_lot::{Condvar, Mutex};

#[derive(Debug, Default)]
struct ContentLockTable {
    contents: HashSet<ContentId>,
    /// Number of threads waiting for a lock.
    waiting: usize,
}

/// The set of contents that are currently locked.
#[derive(Debug, Default)]
pub(crate) struct ContentLocks {
    table: Mutex<ContentLockTable>,
    released: Condvar,
}

/// Grants exclusive access to a content's files and records until dropped.
#[derive(Debug)]
pub(crate) struct ContentGuard<'a> {
    locks: &'a ContentLocks,
    content: ContentId,
}

impl ContentLocks {
    /// Locks a content, blocking until it is available.
    pub(crate) fn acquire(&self, content: ContentId) -> ContentGuard<'_> {
        self.acquire_timeout(content, Duration::MAX).expect("an unbounded wait cannot time out")
    }

    /// Locks a content, or returns `None` after waiting for `wait_max`.
    pub(crate) fn acquire_timeout(
        &self,
        content: ContentId,
        wait_max: Duration,
    ) -> Option<ContentGuard<'_>> {
        let mut table = self.table.lock();
        if table.contents.contains(&content) {
            table.waiting += 1;
            let is_taken = |table: &mut ContentLockTable| table.contents.contains(&content);
            self.released.wait_while_for(&mut table, is_taken, wait_max);
            table.waiting -= 1;
        }
        table.contents.insert(content).then(|| ContentGuard { locks: self, content })
    }
}

impl Drop for ContentGuard<'_> {
    fn drop(&mut self) {
        let mut table = self.locks.table.lock();
        table.contents.remove(&self.content);
        if table.waiting > 0 {
            self.locks.released.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread, time::Duration};

    use larder_core::ContentId;

    use super::ContentLocks;

    #[test]
    fn locks_are_exclusive_per_content() {
        let locks = ContentLocks::default();
        let guard = locks.acquire(ContentId(1));
        drop(locks.acquire(ContentId(2)));
        assert!(locks.acquire_timeout(ContentId(1), Duration::from_millis(1)).is_none());
        let (sender, receiver) = mpsc::channel();
        thread::scope(|scope| {
            scope.spawn(|| {
                let _guard = locks.acquire(ContentId(1));
                sender.send(()).expect("the receiver is alive");
            });
            assert!(
                receiver.recv_timeout(Duration::from_millis(20)).is_err(),
                "the second thread should block"
            );
            drop(guard);
            assert!(receiver.recv_timeout(Duration::from_secs(60)).is_ok());
        });
        assert!(locks.acquire_timeout(ContentId(1), Duration::ZERO).is_some());
    }
}
