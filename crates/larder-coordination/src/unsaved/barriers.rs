// SPDX-License-Identifier: Apache-2.0
//! Takes barriers to the nodes that list a directory, even if that list has expired.
//!
//! A silent node can't repeat its lists, so the caller keeps a record of them across a restart.

use std::{
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use futures::future::join_all;
use larder_async_trait::async_trait;
use larder_client::{
    Filesystem,
    filesystem::{PeerBarrier, PeerBarriers},
};
use larder_core::{
    Error, Result,
    request::{Wait, waiting},
};
use tokio::{runtime, sync::watch};

use super::{
    exchange::UnsavedExchange,
    messages::{ANYWHERE, Awaited, Recall},
    queues::{RECALL_PAUSE, RECALL_WAIT_MAX, RecallOutcome},
    table::NodeDirectories,
};

/// How long a holder may have been silent before a barrier fails. It may only be restarting.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The exchange, as barriers use it.
#[derive(Debug)]
struct BarrierRoute(Weak<UnsavedExchange>);

#[async_trait]
impl PeerBarriers for BarrierRoute {
    fn node(&self) -> u64 {
        self.0.upgrade().map_or(0, |it| it.node())
    }

    async fn pass(&self, barrier: PeerBarrier) -> Result<()> {
        let exchange =
            self.0.upgrade().ok_or_else(|| Error::unavailable("the node is stopping"))?;
        waiting(Wait::Peer, exchange.pass(barrier)).await
    }

    async fn withdraw_idle(&self) {
        let Some(exchange) = self.0.upgrade() else { return };
        exchange.own.lock().close_idle(exchange.members.now());
        waiting(Wait::Peer, exchange.publish_if_listed()).await;
    }

    async fn announce_stranded(&self) {
        let Some(exchange) = self.0.upgrade() else { return };
        exchange.publish().await;
    }
}

impl UnsavedExchange {
    /// Makes the barriers of `filesystem` reach the other nodes. Call it before any mount.
    pub fn carry_barriers(self: &Arc<Self>, filesystem: &Filesystem) {
        let route = self.route.get_or_init(|| Arc::new(BarrierRoute(Arc::downgrade(self))));
        filesystem.set_peer_barriers(route);
    }

    /// Returns the directories in which other nodes may have changes that the store lacks.
    pub fn peer_directories(&self) -> Vec<NodeDirectories> {
        self.table.read().directories()
    }

    /// Returns a receiver that is notified when [`Self::peer_directories`] changes.
    pub fn watch_peer_directories(&self) -> watch::Receiver<()> {
        self.table.read().watch_directories()
    }

    /// Makes barriers ask for the [`Self::peer_directories`] of a previous process. If their record
    /// is lost, each member counts as having changes anywhere, until it has sent its lists.
    pub fn restore_peer_directories(self: &Arc<Self>, record: Option<Vec<NodeDirectories>>) {
        self.is_record_lost.store(record.is_none(), Ordering::SeqCst);
        self.table.write().restore(record.unwrap_or_default(), self.members.now());
        self.resolve_lost_record();
        self.start_delivery(&runtime::Handle::current());
    }

    /// Returns whether [`Self::peer_directories`] can't stand in for a lost record yet, because
    /// this node does not know its members.
    pub fn has_lost_record(&self) -> bool {
        self.is_record_lost.load(Ordering::SeqCst)
    }

    pub(super) fn resolve_lost_record(&self) {
        if !self.has_lost_record() {
            return;
        }
        let roster = self.members.environment.host.roster();
        if !roster.is_isolated {
            let anywhere = |node| NodeDirectories { node, directories: [ANYWHERE.into()].into() };
            // Whoever sees the flag cleared must find the members in the table.
            let mut table = self.table.write();
            table.restore(roster.nodes.into_iter().map(anywhere).collect(), self.members.now());
            self.is_record_lost.store(false, Ordering::SeqCst);
        }
    }

    async fn pass(self: &Arc<Self>, barrier: PeerBarrier) -> Result<()> {
        if self.has_lost_record() {
            return Err(Error::unavailable(
                "this node has lost its record of the unsaved changes of other nodes, and has not \
                 reached its cluster since; start another member",
            ));
        }
        self.catch_up_if_new().await;
        let holders = self.table.read().under_barrier(&barrier.uri);
        // A holder reports a loss only once, so no other failure may take the place of that one.
        let passed = join_all(holders.into_keys().map(|it| self.pass_on(it, &barrier))).await;
        let errors = passed.into_iter().filter_map(Result::err);
        errors.max_by_key(Error::is_marked_permanent).map_or(Ok(()), Err)
    }

    async fn pass_on(self: &Arc<Self>, holder: u64, barrier: &PeerBarrier) -> Result<()> {
        let select = || self.table.read().under_barrier(&barrier.uri).remove(&holder);
        let deadline = self.members.now() + RECALL_WAIT_MAX;
        let id = self.next_revision();
        while let Some(directories) = select() {
            let first = directories.iter().find(|it| *it != ANYWHERE).cloned();
            let heard = self.table.read().last_heard(holder);
            let recall = Recall { id, directories, awaited: Awaited::Barrier(barrier.clone()) };
            match self.send_recall(holder, recall).await? {
                RecallOutcome::Stored => break,
                RecallOutcome::Silent if self.drop_former_members().contains(&holder) => continue,
                RecallOutcome::Silent if heard + SILENCE_MAX <= self.members.now() => {
                    let state = match first {
                        Some(directory) => format!("has unsaved changes in {directory}"),
                        None => "may have unsaved changes in any directory".to_owned(),
                    };
                    return Err(Error::unavailable(format!(
                        "node {holder:016x} {state} and does not respond; bring it back, or give \
                         its changes up with `larder forget {holder:016x}`"
                    )));
                }
                RecallOutcome::Silent | RecallOutcome::Pending => {}
            }
            if deadline <= self.members.now() {
                let place = first.as_ref().unwrap_or(&barrier.uri);
                let message = format!("node {holder:016x} is still uploading to {place}");
                return Err(Error::unavailable(message));
            }
            self.members.sleep(RECALL_PAUSE).await;
        }
        Ok(())
    }
}
