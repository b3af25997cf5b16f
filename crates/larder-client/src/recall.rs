// SPDX-License-Identifier: Apache-2.0
//! Has queued changes sent to the store before a client reads or changes what they concern.
//!
//! With write-back, a change on the mount is acknowledged while it is still queued. Every other
//! front end, mount and node therefore *recalls* the queued changes that it touches, and this
//! module is the one place that does so.
//!
//! The requests of S3 clients and commands recall by themselves. A FUSE mount recalls when a call
//! begins, and not for each of its requests, so that no upload waits for another queue.
//!
//! Locking: one lock guards the list of queues, and is held only to copy or extend it.

use std::sync::{Arc, OnceLock, Weak};

use futures::future::try_join_all;
use larder_core::{Error, Path, Result};
use parking_lot::RwLock;

use crate::{
    Caller, FrontEndKind,
    mount_table::MountTable,
    queued_uploads::{PeerQueues, QueuedUploads, UploadScope, directory_part, has_marker_name},
};

/// The upload queues that a node knows of.
#[derive(Debug, Default)]
pub(crate) struct KnownQueues {
    /// The queues of this node's FUSE mounts, once they have queued something.
    local: RwLock<Vec<Weak<dyn QueuedUploads>>>,
    pub(crate) peers: OnceLock<Weak<dyn PeerQueues>>,
}

impl KnownQueues {
    pub(crate) fn add(&self, queue: &Arc<dyn QueuedUploads>) {
        let mut local = self.local.write();
        local.retain(|it| it.strong_count() > 0);
        local.push(Arc::downgrade(queue));
    }

    pub(crate) fn local(&self) -> Vec<Arc<dyn QueuedUploads>> {
        self.local.read().iter().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn are_used(&self) -> bool {
        !self.local.read().is_empty() || self.peers().is_some()
    }

    fn peers(&self) -> Option<Arc<dyn PeerQueues>> {
        self.peers.get()?.upgrade().filter(|it| it.has_peer_queues())
    }
}

impl MountTable {
    /// Lets a client of another front end than the FUSE mount see the changes in `scope`.
    pub(crate) async fn recall(&self, caller: &Caller, scope: UploadScope<'_>) -> Result<()> {
        if is_remote(caller) { self.recall_except(None, scope).await } else { Ok(()) }
    }

    /// Keeps a change of `path` from overtaking those that are queued.
    pub(crate) async fn recall_for_change(&self, caller: &Caller, path: &Path) -> Result<()> {
        if !is_remote(caller) {
            // A mount takes a directory whose marker is queued to have no stored entries.
            for queue in self.queues.local() {
                queue.wait_for(UploadScope::Parents(path)).await?;
            }
            return Ok(());
        }
        self.recall_except(None, UploadScope::Mount(&path.mount)).await?;
        self.recall_except(None, UploadScope::Parents(path)).await?;
        let key = path.key.name();
        if has_marker_name(key) {
            self.recall_except(None, UploadScope::Prefix(&path.mount, directory_part(key))).await?;
        }
        Ok(())
    }

    /// Waits for the changes in `scope` on all nodes, except those in the queues `own`.
    pub(crate) async fn recall_except(
        &self,
        own: Option<&dyn QueuedUploads>,
        scope: UploadScope<'_>,
    ) -> Result<()> {
        let mut local = self.queues.local();
        local.retain(|it| !own.is_some_and(|own| std::ptr::addr_eq(own, Arc::as_ptr(it))));
        let peers = self.queues.peers();
        if local.is_empty() && peers.is_none() {
            return Ok(());
        }
        let recall = async {
            try_join_all(local.iter().map(|it| it.wait_for(scope))).await?;
            match peers.zip(self.mount(scope.mount()).ok()) {
                Some((peers, mount)) => peers.recall(&mount, scope).await,
                None => Ok(()),
            }
        };
        // The cause may name a file that the caller must not see.
        Box::pin(recall).await.map_err(|_| {
            Error::unavailable(
                "a file that was written on a FUSE mount must reach the store first, but its \
                 upload has failed; see `larder status`",
            )
        })
    }
}

fn is_remote(caller: &Caller) -> bool {
    matches!(caller.front_end, FrontEndKind::S3 | FrontEndKind::Control)
}
