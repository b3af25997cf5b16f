// SPDX-License-Identifier: Apache-2.0
//! The upload queues of all mounts. Each mount has its own, so that a store that is down holds back
//! no other.

use std::{collections::HashMap, sync::Arc};

use larder_core::{Clock, MountName};
use parking_lot::RwLock;

use super::queue::UploadQueue;

/// The queues of the mounts on which a file has been queued.
#[derive(Debug, Default)]
pub(crate) struct UploadQueues(RwLock<HashMap<MountName, Arc<UploadQueue>>>);

impl UploadQueues {
    pub(crate) fn is_unused(&self) -> bool {
        self.0.read().is_empty()
    }

    pub(super) fn mounts(&self) -> Vec<MountName> {
        self.0.read().keys().cloned().collect()
    }

    pub(super) fn get(&self, mount: &MountName) -> Option<Arc<UploadQueue>> {
        self.0.read().get(mount).cloned()
    }

    pub(super) fn get_or_create(&self, mount: &MountName, clock: &Clock) -> Arc<UploadQueue> {
        let new = || Arc::new(UploadQueue::new(clock.clone()));
        Arc::clone(self.0.write().entry(mount.clone()).or_insert_with(new))
    }
}
