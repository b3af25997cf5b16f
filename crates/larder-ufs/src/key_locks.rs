// SPDX-License-Identifier: Apache-2.0
//! Per-key locks that make check-then-write atomic for all writers of a mount on this node. They
//! give no ordering between nodes.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// A guard that grants exclusive write access to one key until it is dropped.
pub type KeyLock = OwnedMutexGuard<()>;

/// The per-key locks of a mount. The table contains only locks that are held or awaited.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeyLocks(Arc<Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>>);

impl KeyLocks {
    pub(crate) async fn lock(&self, key: &str) -> KeyLock {
        let lock = {
            let mut table = self.0.lock();
            table.retain(|_, lock| lock.strong_count() > 0);
            table.get(key).and_then(Weak::upgrade).unwrap_or_else(|| {
                let lock = Arc::default();
                table.insert(key.to_owned(), Arc::downgrade(&lock));
                lock
            })
        };
        lock.lock_owned().await
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn lock_blocks_only_the_same_key() {
        let locks = KeyLocks::default();
        let held = locks.lock("a").await;
        assert!(locks.lock("a").now_or_never().is_none());
        assert!(locks.lock("b").now_or_never().is_some());
        drop(held);
        assert!(locks.lock("a").now_or_never().is_some());
        assert_eq!(locks.0.lock().len(), 1);
    }
}
