// SPDX-License-Identifier: Apache-2.0
//! The barriers: `fsync`, `sync DIR`, `larder flush`, and the end of a server.
//!
//! A barrier succeeds only if the store has every acknowledged change that it covers. Unlike a
//! recall, it therefore fails for a node that is silent, a queue that no mount uploads, and a
//! change that was given up.

use std::sync::Arc;

use futures::future::join_all;
use larder_core::{Key, Path, Result};
use larder_protocol::wire::message::ListRequest;

use super::{
    Filesystem,
    barrier_scope::{
        Barrier, BarrierKind, PeerBarrier, PeerBarriers, StrandedChange, UnsavedChanges,
    },
};
use crate::{Caller, directory::root};

impl Filesystem {
    /// Makes this node's barriers cover `changes`, for as long as they exist.
    pub fn add_unsaved(&self, changes: &Arc<dyn UnsavedChanges>) {
        self.mounts.queues.add_unsaved(changes);
    }

    /// Makes barriers and markers reach the other nodes.
    pub fn set_peer_barriers(&self, peers: &Arc<dyn PeerBarriers>) {
        self.mounts.queues.barriers.get_or_init(|| Arc::downgrade(peers));
    }

    /// Waits until the store has the changes of all nodes at or below `top`.
    ///
    /// Fails with `Unavailable` if one can't be sent, was lost, or is queued on a silent node.
    pub async fn flush(&self, top: &Path) -> Result<()> {
        for top in self.with_inner_mounts(top) {
            self.pass(&self.barrier_at(&top)?, std::slice::from_ref(&top)).await?;
        }
        Ok(())
    }

    /// Like [`Self::flush`], for all mounts.
    pub async fn flush_all(&self) -> Result<()> {
        let roots = Vec::from_iter(self.mounts().iter().map(|it| root(it.name.clone())));
        self.pass(&Barrier::whole_node(BarrierKind::Flush), &roots).await
    }

    /// Like [`Self::flush`], for the changes of this node.
    pub async fn flush_on_node(&self, top: &Path) -> Result<()> {
        for top in self.with_inner_mounts(top) {
            self.pass(&self.barrier_at(&top)?, &[]).await?;
        }
        Ok(())
    }

    /// Passes a barrier that covers all changes of this node.
    pub async fn flush_node(&self, kind: BarrierKind) -> Result<()> {
        self.pass(&Barrier::whole_node(kind), &[]).await
    }

    /// Passes the barrier of another node on this one.
    pub async fn flush_for_peer(&self, barrier: PeerBarrier) -> Result<()> {
        let barrier = Barrier::from_peer(barrier, &self.mounts());
        self.wait_on_node(&barrier).await?;
        self.mounts.queues.report_losses(&barrier).await
    }

    /// Returns the changes of this node that fail a barrier, although they are in no upload queue.
    pub async fn stranded_changes(&self) -> Result<Vec<StrandedChange>> {
        let mut stranded = Vec::new();
        for changes in self.mounts.queues.unsaved() {
            stranded.extend(changes.stranded().await?);
        }
        Ok(stranded)
    }

    /// Makes the barriers of the other nodes ask this one about its stranded changes.
    pub async fn announce_stranded(&self) {
        if let Some(peers) = self.mounts.queues.peer_barriers() {
            peers.announce_stranded().await;
        }
    }

    /// Returns the barrier of a flush at and below `top`.
    pub fn barrier_at(&self, top: &Path) -> Result<Barrier> {
        Ok(Barrier::at(BarrierKind::Flush, &self.mount(&top.mount)?, &top.key, &self.mounts()))
    }

    /// Returns `top`, unless it only leads to mounts, and the roots of the mounts inside it.
    fn with_inner_mounts(&self, top: &Path) -> Vec<Path> {
        let Some(points) = self.mounts.nested_points() else { return vec![top.clone()] };
        let inner = points.inside(top);
        let own = (inner.is_empty() || points.contains(&top.mount)).then(|| top.clone());
        own.into_iter().chain(inner.into_iter().map(root)).collect()
    }

    /// Passes `barrier` on this node, and a flush of each of `shared_tops` on the others.
    async fn pass(&self, barrier: &Barrier, shared_tops: &[Path]) -> Result<()> {
        let passed = async {
            self.wait_on_node(barrier).await?;
            for top in shared_tops {
                self.flush_on_peers(top).await?;
            }
            // Last, because a loss is reported only once.
            self.mounts.queues.report_losses(barrier).await
        };
        let passed = Box::pin(passed).await;
        // The caller may now release this machine.
        if let Some(peers) = self.mounts.queues.peer_barriers() {
            peers.withdraw_idle().await;
        }
        passed
    }

    async fn wait_on_node(&self, barrier: &Barrier) -> Result<()> {
        let unsaved = self.mounts.queues.unsaved();
        join_all(unsaved.iter().map(|it| it.wait_until_stored(barrier))).await.into_iter().collect()
    }

    async fn flush_on_peers(&self, top: &Path) -> Result<()> {
        let queues = &self.mounts.queues;
        let Some(peers) = queues.peer_barriers().filter(|_| queues.has_peer_queues()) else {
            return Ok(());
        };
        let kind = BarrierKind::PeerFlush(peers.node());
        let key = self.directory_key(top).await.unwrap_or_else(|| top.key.clone());
        peers.pass(PeerBarrier::new(kind, &self.mount(&top.mount)?, key)).await
    }

    /// Returns the key with a slash, if `top` lacks one and the store has such a directory. A name
    /// without a slash may be a file, so it also depends on every node that queues beside it.
    async fn directory_key(&self, top: &Path) -> Option<Key> {
        if top.key.is_root() || top.key.as_str().ends_with('/') {
            return None;
        }
        let listed = self.list(&Caller::larder(), ListRequest::probe_directory(top)).await.ok()?;
        Key::new(&format!("{}/", top.key)).ok().filter(|_| !listed.page.entries.is_empty())
    }
}
