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
//! Locking: a lock guards each list, and is held only to copy or extend it.

use std::sync::{Arc, OnceLock, Weak};

use futures::future::{join_all, try_join_all};
use larder_core::{Error, Key, Path, Result, SnapshotName};
use parking_lot::RwLock;

use crate::{
    Caller, FrontEndKind,
    filesystem::{Barrier, BarrierKind, PeerBarrier, PeerBarriers, UnsavedChanges},
    mount_table::MountTable,
    queued_uploads::{PeerQueues, QueuedUploads, UploadScope, directory_part, has_marker_name},
};

/// Why a marker is refused.
const LOST: &str = "a change that was made in this directory on a FUSE mount has been lost, so the \
                    directory is incomplete; see `larder status` and the log";

/// The upload queues that a node knows of.
#[derive(Debug, Default)]
pub(crate) struct KnownQueues {
    /// The queues of this node's FUSE mounts, once they have queued something.
    local: RwLock<Vec<Weak<dyn QueuedUploads>>>,
    pub(crate) peers: OnceLock<Weak<dyn PeerQueues>>,
    /// What barriers cover on this node, with or without write-back.
    unsaved: RwLock<Vec<Weak<dyn UnsavedChanges>>>,
    pub(crate) barriers: OnceLock<Weak<dyn PeerBarriers>>,
}

impl KnownQueues {
    pub(crate) fn add(&self, queue: &Arc<dyn QueuedUploads>) {
        let mut local = self.local.write();
        local.retain(|it| it.strong_count() > 0);
        local.push(Arc::downgrade(queue));
    }

    fn local(&self) -> Vec<Arc<dyn QueuedUploads>> {
        self.local.read().iter().filter_map(Weak::upgrade).collect()
    }

    pub(crate) fn add_unsaved(&self, changes: &Arc<dyn UnsavedChanges>) {
        let mut unsaved = self.unsaved.write();
        unsaved.retain(|it| it.strong_count() > 0);
        unsaved.push(Arc::downgrade(changes));
    }

    pub(crate) fn unsaved(&self) -> Vec<Arc<dyn UnsavedChanges>> {
        self.unsaved.read().iter().filter_map(Weak::upgrade).collect()
    }

    /// Fails if `barrier` must report a lost change of this node.
    pub(crate) async fn report_losses(&self, barrier: &Barrier) -> Result<()> {
        let unsaved = self.unsaved();
        join_all(unsaved.iter().map(|it| it.report_losses(barrier))).await.into_iter().collect()
    }

    pub(crate) fn are_used(&self) -> bool {
        !self.local.read().is_empty() || self.has_peer_queues()
    }

    pub(crate) fn has_peer_queues(&self) -> bool {
        self.peers().is_some()
    }

    pub(crate) fn peer_barriers(&self) -> Option<Arc<dyn PeerBarriers>> {
        self.barriers.get()?.upgrade()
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

    /// Keeps a write of `path` from overtaking the changes that are queued.
    pub(crate) async fn recall_for_change(&self, caller: &Caller, path: &Path) -> Result<()> {
        self.recall_for_unlink(caller, path).await?;
        let key = path.key.name();
        if is_remote(caller) && has_marker_name(key) {
            let directory = Path::new(path.mount.clone(), Key::new(directory_part(key))?);
            // Clients would repeat the request after `Unavailable`, and a loss fails only one.
            self.recall_complete(None, &directory).await.map_err(|error| {
                if error.is_marked_permanent() { Error::invalid(LOST) } else { error }
            })?;
        }
        Ok(())
    }

    /// Like [`Self::recall_for_change`], for a removal. That of a marker claims nothing.
    pub(crate) async fn recall_for_unlink(&self, caller: &Caller, path: &Path) -> Result<()> {
        if !is_remote(caller) {
            // A mount takes a directory whose marker is queued to have no stored entries.
            for queue in self.queues.local() {
                queue.wait_for(UploadScope::Parents(path)).await?;
            }
            return Ok(());
        }
        self.recall_except(None, UploadScope::Mount(&path.mount)).await?;
        self.recall_except(None, UploadScope::Parents(path)).await
    }

    /// Waits for the changes in `scope` on all nodes, except those in the queues `own`.
    pub(crate) async fn recall_except(
        &self,
        own: Option<&dyn QueuedUploads>,
        scope: UploadScope<'_>,
    ) -> Result<()> {
        if !self.queues.are_used() {
            return Ok(());
        }
        let recall = async {
            self.recall_on_node(own, scope).await?;
            match self.queues.peers().zip(self.mount(scope.mount()).ok()) {
                Some((peers, mount)) => peers.recall(&mount, scope).await,
                None => Ok(()),
            }
        };
        Box::pin(recall).await.map_err(|error| hide_cause(&error))
    }

    /// Like [`Self::recall_tree`], before a change that tells readers that `directory` is complete.
    ///
    /// Fails with a permanent `Unavailable` if a queued change below it was lost.
    pub(crate) async fn recall_complete(
        &self,
        own: Option<&dyn QueuedUploads>,
        directory: &Path,
    ) -> Result<()> {
        let kind = BarrierKind::Marker(self.queues.peer_barriers().map_or(0, |it| it.node()));
        self.recall_tree(kind, own, directory).await?;
        let Ok(mount) = self.mount(&directory.mount) else { return Ok(()) };
        let barrier = Barrier::at(kind, &mount, &directory.key, &self.mounts());
        Box::pin(self.queues.report_losses(&barrier)).await.map_err(|error| hide_cause(&error))
    }

    /// Like [`Self::recall_except`] for all below `directory`, but passes over no silent node.
    pub(crate) async fn recall_tree(
        &self,
        kind: BarrierKind,
        own: Option<&dyn QueuedUploads>,
        directory: &Path,
    ) -> Result<()> {
        if !self.queues.are_used() {
            return Ok(());
        }
        let recall = async {
            let Path { mount, key } = directory;
            self.recall_on_node(own, UploadScope::Prefix(mount, key.as_str())).await?;
            let Some((peers, mount)) = self.queues.peer_barriers().zip(self.mount(mount).ok())
            else {
                return Ok(());
            };
            peers.pass(PeerBarrier::new(kind, &mount, key.clone())).await
        };
        Box::pin(recall).await.map_err(|error| hide_cause(&error))
    }

    /// A FUSE mount shows its `own` queued changes only in the mount where they were made. So it
    /// too must recall those of the other mounts that have the same files.
    async fn recall_on_node(
        &self,
        own: Option<&dyn QueuedUploads>,
        scope: UploadScope<'_>,
    ) -> Result<()> {
        let local = self.queues.local();
        if local.is_empty() {
            return Ok(());
        }
        let is_own = |it: &Arc<dyn QueuedUploads>| {
            own.is_some_and(|own| std::ptr::addr_eq(own, Arc::as_ptr(it)))
        };
        let others =
            Vec::from_iter(local.iter().filter(|it| !is_own(it)).map(|it| it.wait_for(scope)));
        try_join_all(others).await?;
        for alias in self.aliases(scope) {
            try_join_all(local.iter().map(|it| it.wait_for(scope.moved_to(&alias)))).await?;
        }
        Ok(())
    }

    /// Returns the paths at which other mounts show what `scope` names.
    fn aliases(&self, scope: UploadScope<'_>) -> Vec<Path> {
        let mounts = self.mounts();
        // A snapshot shows no later change.
        let is_snapshot = SnapshotName::origin_in(scope.mount().as_str()).is_some();
        let Some(own) = mounts.iter().find(|it| it.name == *scope.mount() && !is_snapshot) else {
            return Vec::new();
        };
        let overlapping = mounts.iter().filter(|it| {
            it.name != own.name && (it.uri.starts_with(&own.uri) || own.uri.starts_with(&it.uri))
        });
        let aliases = overlapping
            .filter_map(|it| Some(Path::new(it.name.clone(), own.alias(&scope.key()?, it)?)));
        aliases.collect()
    }
}

/// The cause may name a file that the caller must not see, so only the log has it.
fn hide_cause(error: &Error) -> Error {
    tracing::warn!(%error, "a call has failed, because a queued change has not reached the store");
    if error.is_marked_permanent() {
        return Error::unavailable(LOST).permanent();
    }
    Error::unavailable(
        "a file that was written on a FUSE mount must reach the store first, but its upload has \
         failed or its node does not respond; see `larder status` and the log",
    )
}

fn is_remote(caller: &Caller) -> bool {
    matches!(caller.front_end, FrontEndKind::S3 | FrontEndKind::Control)
}
