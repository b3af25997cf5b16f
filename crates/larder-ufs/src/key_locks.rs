// SPDX-License-Identifier: Apache-2.0
//! One lock for each key, which makes a check and the change that depends on it one step for all
//! writers of this mount on this node. It orders nothing between nodes.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use tokio::sync::OwnedMutexGuard;

/// The right to change one key, until it is dropped.
pub type KeyLock = OwnedMutexGuard<()>;

/// The locks of a mount. The table holds only those that somebody has or waits for.
#[derive(Debug, Clone, Default)]
pub(crate) struct KeyLocks(Arc<Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>>);

impl KeyLocks {
    pub(crate) async fn lock(&self, key: &str) -> KeyLock {
        let lock = {
            let mut table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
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
    async fn only_the_same_key_waits() {
        let locks = KeyLocks::default();
        let held = locks.lock("a").await;
        assert!(locks.lock("a").now_or_never().is_none());
        assert!(locks.lock("b").now_or_never().is_some());
        drop(held);
        assert!(locks.lock("a").now_or_never().is_some());
        assert_eq!(locks.0.lock().expect("not poisoned").len(), 1);
    }
}
