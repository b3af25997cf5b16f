// SPDX-License-Identifier: Apache-2.0
//! The methods of [`Filesystem`] that read or prefetch many files at once.

use std::sync::Arc;

use futures::future::BoxFuture;
use larder_core::{Path, Result};

use super::Filesystem;
use crate::{
    Caller,
    batch::{Announcement, AnnouncementReply, BatchEntry, BatchPermit, BatchWindow},
};

impl Filesystem {
    /// Reserves `bytes` of memory for the request of a batch. Never waits.
    ///
    /// Fails with `Exhausted` if other batches or readers hold that memory.
    pub fn admit_batch(&self, bytes: u64) -> Result<BatchPermit> {
        self.batches.admit(bytes)
    }

    /// Runs `entries`, each of which starts a read, as concurrently as pays and as memory allows.
    pub fn batch<I, T>(&self, entries: I) -> BatchWindow<I, T>
    where
        I: Iterator<Item: Future<Output = T> + Send + 'static>,
        T: BatchEntry,
    {
        BatchWindow::new(Arc::clone(&self.batches), entries)
    }

    /// Queues files to be prefetched in the background. Each is authorized as a read.
    pub fn announce<'a>(
        &'a self,
        caller: &'a Caller,
        announcement: Announcement,
    ) -> BoxFuture<'a, AnnouncementReply> {
        Box::pin(self.announcer.announce(caller, announcement))
    }

    /// Cancels the announced prefetches of all callers for the files that `path` covers.
    pub async fn cancel_prefetches(&self, path: &Path) {
        self.announcer.cancel(path).await;
    }
}
