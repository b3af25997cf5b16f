// SPDX-License-Identifier: Apache-2.0
//! The waits for a turn and for the acknowledged changes in a scope, and the limits of a queue.
//!
//! An acknowledged upload takes no lock but that of its draft. So a call may wait under any other.

use std::{sync::Arc, time::Duration};

use larder_async_trait::async_trait;
use larder_client::{QueuedUploads, UploadScope};
use larder_core::{
    Key, MountName, Path, Result,
    request::{Wait, waiting},
};
use rustix::process::{Resource, getrlimit};

use super::upload_queue::{Order, UploadQueue};
use crate::{draft::Draft, drafts::Drafts, staging::Staging};

/// Beyond these limits of a queue, a call waits for its own change.
const FILES_MAX: u64 = 10_000;
const BYTES_MAX: u64 = 64 << 30;
const AGE_MAX: Duration = Duration::from_secs(300);
/// Each queued file is open. Together they take at most this fraction of the descriptors.
const DESCRIPTORS_DIVISOR: u64 = 8;

impl Staging {
    /// Waits for the turn of a change that its caller sends.
    ///
    /// Fails with `Unavailable` if an upload fails that it must follow. The error is permanent if
    /// that upload was given up.
    pub async fn wait_in_line(&self, mount: &MountName, order: Order) -> Result<()> {
        let queue = self.queues.get(mount).filter(|_| self.must_wait(mount, order));
        let Some(queue) = queue else { return Ok(()) };
        Box::pin(waiting(Wait::Store, queue.wait_in_line(order))).await
    }

    /// Returns whether [`Self::wait_in_line`] would have to wait.
    pub fn must_wait(&self, mount: &MountName, order: Order) -> bool {
        let has_uploads = || self.queues.get(mount).is_some_and(|it| it.size().entries > 0);
        order != Order::Any && has_uploads()
    }

    /// Waits until the store has the changes in `scope` that have no draft.
    ///
    /// Fails with `Unavailable` if one of them fails.
    pub async fn wait_for_names(&self, scope: UploadScope<'_>) -> Result<()> {
        let Some(queue) = self.queues.get(scope.mount()) else { return Ok(()) };
        Box::pin(waiting(Wait::Store, queue.wait_for(&self.names.select(scope)))).await
    }

    /// Fails once if a change at or below `top` has been given up.
    pub fn report_losses(&self, top: &Path) -> Result<()> {
        self.losses.report(&self.filesystem.barrier_at(top)?)
    }

    pub(super) fn queue_of(&self, mount: &MountName) -> Arc<UploadQueue> {
        self.queues.get_or_create(mount, self.filesystem.clock())
    }

    pub(super) fn is_full(&self, queue: &UploadQueue) -> bool {
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let free = self.space().map_or(0, |it| it.f_bavail.saturating_mul(it.f_frsize));
        let size = queue.size();
        size.entries as u64 > FILES_MAX.min(descriptors / DESCRIPTORS_DIVISOR)
            || size.bytes > BYTES_MAX.min(free)
            || size.age > AGE_MAX
    }
}

impl Drafts {
    /// Returns a file on `mount` whose save has failed.
    pub fn overdue_on(&self, mount: &MountName) -> Option<Path> {
        self.staging.queues.get(mount).filter(|it| it.has_unacknowledged())?;
        let mut drafts =
            self.all().into_iter().filter(|it| it.is_overdue() && !it.is_acknowledged());
        drafts.find_map(|it| Some(it.path()).filter(|path| path.mount == *mount))
    }

    fn select(&self, scope: UploadScope<'_>) -> Vec<Arc<Draft>> {
        match scope {
            UploadScope::Name(path) => Vec::from_iter(self.get(path)),
            UploadScope::Level(mount, prefix) | UploadScope::Prefix(mount, prefix) => {
                let Ok(key) = Key::new(prefix) else { return Vec::new() };
                let mut below = self.below(&Path::new(mount.clone(), key));
                if matches!(scope, UploadScope::Level(..)) {
                    below.retain(|(path, _)| !path.key.as_str()[prefix.len()..].contains('/'));
                }
                below.into_iter().map(|(_, draft)| draft).collect()
            }
            UploadScope::Parents(_) | UploadScope::Mount(_) => Vec::new(),
        }
    }
}

#[async_trait]
impl QueuedUploads for Drafts {
    async fn wait_for(&self, scope: UploadScope<'_>) -> Result<()> {
        let Some(queue) = self.staging.queues.get(scope.mount()) else { return Ok(()) };
        if matches!(scope, UploadScope::Mount(_)) {
            return waiting(Wait::Store, queue.wait_for_all()).await;
        }
        let mut ids = self.staging.names.select(scope);
        let entries = self.select(scope).into_iter().filter_map(|it| it.acknowledged_entries());
        ids.extend(entries.flat_map(|(_, ids)| ids));
        waiting(Wait::Store, queue.wait_for(&ids)).await
    }
}
