// SPDX-License-Identifier: Apache-2.0
//! The queues of all mounts. Each mount has its own, so that a store that is down holds back no
//! other.

use std::{collections::HashMap, sync::Arc};

use larder_core::{Clock, MountName};
use parking_lot::RwLock;

use super::upload_queue::UploadQueue;

/// The queues of the mounts that have been changed.
#[derive(Debug, Default)]
pub(crate) struct UploadQueues(RwLock<HashMap<MountName, Arc<UploadQueue>>>);

impl UploadQueues {
    /// Returns the mounts whose stores lack an acknowledged change.
    pub(crate) fn with_acknowledged_changes(&self) -> Vec<MountName> {
        let queues = self.0.read();
        let used = queues.iter().filter(|(_, queue)| queue.size().entries > 0);
        used.map(|(mount, _)| mount.clone()).collect()
    }

    pub(super) fn get(&self, mount: &MountName) -> Option<Arc<UploadQueue>> {
        self.0.read().get(mount).cloned()
    }

    pub(super) fn get_or_create(&self, mount: &MountName, clock: &Clock) -> Arc<UploadQueue> {
        let new = || Arc::new(UploadQueue::new(clock.clone()));
        let create = || Arc::clone(self.0.write().entry(mount.clone()).or_insert_with(new));
        self.get(mount).unwrap_or_else(create)
    }
}
