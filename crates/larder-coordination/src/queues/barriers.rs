// SPDX-License-Identifier: Apache-2.0
//! Takes barriers to the nodes that have announced a queue, and decides when one no longer counts.
//!
//! Readers pass over an announcement that has expired. A barrier does not, because the silent node
//! may still have the only copy of a file. So an announcement ends only if its holder withdraws it,
//! or is no longer a member. The holder does not withdraw a directory with a stranded change.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};

use futures::future::join_all;
use larder_async_trait::async_trait;
use larder_client::{
    Filesystem,
    filesystem::{PeerBarrier, PeerBarriers},
};
use larder_core::{
    Error, Result, TaskKind,
    request::{Wait, waiting},
};
use tokio::sync::watch;

use super::{
    announced::{Counted, Reach},
    exchange::{ANNOUNCEMENT_TIMEOUT, QueueExchange, RECALL_PAUSE, RECALL_WAIT_MAX, RecallOutcome},
    messages::{Awaited, NodeDirectories, QueueMessage, Recall},
};

/// How long a holder may have been silent before a barrier fails. It may only be restarting.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The exchange, as barriers use it.
#[derive(Debug)]
pub(super) struct BarrierRoute(pub(super) Weak<QueueExchange>);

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
        waiting(Wait::Peer, exchange.withdraw_closed()).await;
        waiting(Wait::Peer, exchange.repeat_stranded()).await;
    }

    async fn announce_stranded(&self) {
        let Some(exchange) = self.0.upgrade() else { return };
        exchange.announce_stranded().await;
    }
}

impl QueueExchange {
    /// Makes the barriers of `filesystem` reach the other nodes. Call it before any mount.
    pub fn carry_barriers(self: &Arc<Self>, filesystem: &Filesystem) {
        let route = self.route.get_or_init(|| Arc::new(BarrierRoute(Arc::downgrade(self))));
        filesystem.set_peer_barriers(route);
    }

    /// Begins to answer the other nodes. Call it once `filesystem` knows all changes that a
    /// previous process has left, because an unknown directory then counts as stored.
    pub fn begin_answering(self: &Arc<Self>, filesystem: &Arc<Filesystem>) {
        self.filesystem.get_or_init(|| Arc::downgrade(filesystem));
        let exchange = Arc::clone(self);
        TaskKind::Recovery.spawn(async move { exchange.announce_stranded().await });
    }

    /// Returns the directories in which other nodes may have changes that the store lacks.
    pub fn peer_directories(&self) -> Vec<NodeDirectories> {
        self.announced.read().by_node(|_| true)
    }

    /// Returns a receiver that is notified when [`Self::peer_directories`] changes.
    pub fn watch_peer_directories(&self) -> watch::Receiver<()> {
        self.announced.read().subscribe()
    }

    /// Makes barriers ask for directories that a previous process or a third node knew of.
    pub fn add_peer_directories(self: &Arc<Self>, known: &[NodeDirectories]) {
        for NodeDirectories { node, directories } in
            known.iter().filter(|it| it.node != self.node())
        {
            let mut announced = self.announced.write();
            directories
                .iter()
                .for_each(|it| announced.insert_silent(*node, it, self.members.now()));
            drop(announced);
            self.start_maintenance(&tokio::runtime::Handle::current());
        }
    }

    async fn pass(self: &Arc<Self>, barrier: PeerBarrier) -> Result<()> {
        self.catch_up_if_new().await;
        let holders = self.announced.read().select(&barrier.uri, Reach::Tree, Counted::All);
        // A holder reports a loss only once, so no other failure may take the place of that one.
        let passed = join_all(holders.into_keys().map(|it| self.pass_on(it, &barrier))).await;
        let errors = passed.into_iter().filter_map(Result::err);
        errors.max_by_key(Error::is_marked_permanent).map_or(Ok(()), Err)
    }

    async fn pass_on(&self, holder: u64, barrier: &PeerBarrier) -> Result<()> {
        let select = || self.announced.read().select(&barrier.uri, Reach::Tree, Counted::All);
        let deadline = self.members.now() + RECALL_WAIT_MAX;
        while let Some(directories) = select().remove(&holder) {
            let first = directories[0].clone();
            let heard = self.announced.read().last_heard(holder, &directories);
            let recall = Recall { directories, awaited: Awaited::Barrier(barrier.clone()) };
            match self.send_recall(holder, recall).await? {
                RecallOutcome::Stored => break,
                RecallOutcome::Silent if self.drop_former_members().contains(&holder) => continue,
                RecallOutcome::Silent if heard + SILENCE_MAX <= self.members.now() => {
                    return Err(Error::unavailable(format!(
                        "node {holder:016x} has unsaved changes in {first} and does not respond; \
                         bring it back, or give its changes up with `larder forget {holder:016x}`"
                    )));
                }
                RecallOutcome::Silent | RecallOutcome::Pending => {}
            }
            if deadline <= self.members.now() {
                let message = format!("node {holder:016x} is still uploading to {first}");
                return Err(Error::unavailable(message));
            }
            self.members.sleep(RECALL_PAUSE).await;
        }
        Ok(())
    }

    /// Tells the other nodes of the directories that were closed since the last call.
    pub(super) async fn withdraw_closed(&self) {
        if self.own.lock().is_empty() {
            return;
        }
        let _turn = self.announcing_turn.lock().await;
        let closed = self.own.lock().take_closed();
        self.withdraw_settled(closed).await;
    }

    /// Withdraws those of `directories` that are settled. The caller has the turn to announce.
    pub(super) async fn withdraw_settled(&self, directories: Vec<String>) {
        let directories = self.settled(directories).await;
        if directories.is_empty() {
            return;
        }
        let withdrawal = NodeDirectories { node: self.node(), directories };
        let message = QueueMessage::WithdrawDirectories(withdrawal.clone());
        if !self.tell(self.members.responding(), &message).await {
            // If the message is only late, it must not end a new announcement.
            for uri in &withdrawal.directories {
                self.own.lock().suspend(uri, self.members.now());
            }
        }
    }

    /// Returns those of `directories` in which this node has nothing that the store lacks.
    pub(super) async fn settled(&self, mut directories: Vec<String>) -> Vec<String> {
        // Before the losses are read, because a change becomes one while its directory is open.
        directories.retain(|uri| self.own.lock().is_closed(uri));
        if directories.is_empty() {
            return directories;
        }
        let found = self.stranded_directories().await;
        // A change whose directory is unknown may be in any of them.
        let stranded: Option<BTreeSet<String>> = found.and_then(|it| it.into_iter().collect());
        let Some(stranded) = stranded else { return Vec::new() };
        directories.retain(|uri| !stranded.contains(uri));
        directories
    }

    /// Asks the holders of expired announcements whether those still count. This node may have
    /// missed a withdrawal, and a holder that has restarted sends none.
    pub(super) async fn review_expired(&self) {
        let asked_at = self.members.now();
        let mut expired = self.announced.read().by_node(|it| it.is_due_for_review(asked_at));
        if expired.is_empty() {
            return;
        }
        self.drop_former_members();
        let responding = self.members.responding();
        expired.retain(|it| responding.contains(&it.node));
        let review = async |NodeDirectories { node, directories }| {
            let message = QueueMessage::ReviewDirectories(directories.clone());
            let reply =
                self.members.call::<Vec<String>>(node, &message, ANNOUNCEMENT_TIMEOUT).await;
            let Ok(settled) = reply else { return };
            let mut announced = self.announced.write();
            settled.iter().for_each(|uri| announced.remove_if_older(node, uri, asked_at));
            directories.iter().for_each(|uri| announced.record_review(node, uri, asked_at));
        };
        join_all(expired.into_iter().map(review)).await;
    }

    /// Ends the expired announcements of the nodes that have left or were forgotten, and returns
    /// those nodes.
    fn drop_former_members(&self) -> BTreeSet<u64> {
        let roster = self.members.environment.host.roster();
        let now = self.members.now();
        // A node that has just started may not know all members yet.
        if roster.is_isolated || now < self.catch_up_end {
            return BTreeSet::new();
        }
        let members = BTreeSet::from_iter(roster.nodes);
        self.announced.write().remove_expired(|node| !members.contains(&node), now)
    }
}
