// SPDX-License-Identifier: Apache-2.0
//! Tells the peers which files have changed: at once, and again until they acknowledge it.
//!
//! Locking: one mutex guards the log, and is held only while it is read or updated.

use std::{collections::HashSet, sync::Arc, time::Duration};

use futures::future::join_all;
use larder_core::{Clock, Key, Path, TaskKind, Timestamp, background::InFlightCounter};
use larder_protocol::{
    member::WorkerId,
    wire::{
        move_lock::MoveLock,
        peer::{PeerOperation, PeerResponse, Peers},
    },
};
use parking_lot::Mutex;

use super::change_log::{Backlog, ChangeLog, root};
use crate::{
    interest::{Audience, Interests},
    mount::{Mount, WorkerMounts},
    peers::{PeerRouter, TELL_WAIT_MAX},
    resources::Resources,
};

/// Maximum number of files in one message.
const BATCH_SIZE: usize = 1_000;
/// A peer that is frozen for this long notices it, and asks what it has missed (`catch_up`).
const NOTICED_FREEZE: Duration = Duration::from_millis(333);
/// The pause after an attempt to deliver missed changes has failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Sends change notifications to the peers.
#[derive(Debug)]
pub(crate) struct Notifier {
    log: Mutex<ChangeLog>,
    /// The peers to which missed changes are being delivered.
    redelivering: Mutex<HashSet<WorkerId>>,
    /// Counts each change until the log knows who has missed it.
    pub(super) in_flight: InFlightCounter,
    mounts: Arc<WorkerMounts>,
    clock: Clock,
    router: Arc<PeerRouter>,
    interests: Arc<Interests>,
}

/// What the peers have answered to a notification.
#[derive(Debug, Default)]
pub(super) struct Delivery {
    /// Whether a peer that was told has not answered.
    pub(super) is_incomplete: bool,
    /// The peers' recent removals of the changed files, which this node may not have waited for.
    pub(super) removals: Vec<MoveLock>,
}

impl Notifier {
    pub(crate) fn new(resources: &Resources, interests: &Arc<Interests>) -> Arc<Self> {
        let Resources { mounts, clock, .. } = resources.clone();
        let log = Mutex::default();
        let redelivering = Mutex::default();
        let in_flight = InFlightCounter::default();
        let router = Arc::clone(&interests.router);
        let interests = Arc::clone(interests);
        Arc::new(Self { log, redelivering, in_flight, mounts, clock, router, interests })
    }

    /// Sends an operation on `keys` to an audience, and waits for the peers that are reachable. A
    /// silent peer that has already missed a change gets both changes together later.
    pub(super) async fn notify(
        &self,
        mount: &Mount,
        audience: &Audience,
        keys: Vec<Key>,
        operation: fn(Vec<Key>) -> PeerOperation,
    ) -> Delivery {
        let mut delivery = Delivery::default();
        let Some(peers) = self.router.peers(mount) else { return delivery };
        let time = self.append(peers, mount, &keys);
        let reachable = peers.reachable();
        let mut current: HashSet<_> = reachable.iter().copied().collect();
        let is_mount = keys.iter().any(Key::is_root);
        let mut nodes =
            if is_mount { reachable } else { self.interests.select(audience, reachable) };
        nodes.iter().for_each(|node| _ = current.remove(node));
        nodes.retain(|node| !peers.is_silent(*node) || !self.is_behind(*node));
        let sent = nodes.into_iter().map(|node| {
            let sent = self.send(node, mount, operation(keys.clone()));
            async move {
                let noticed_at = self.clock.elapsed() + NOTICED_FREEZE;
                let response = sent.await;
                // Probes that it has missed earlier may make a peer count as silent sooner.
                if response.is_none() && peers.is_silent(node) {
                    self.clock.sleep(noticed_at.saturating_sub(self.clock.elapsed())).await;
                }
                (node, response)
            }
        });
        for (node, response) in join_all(sent).await {
            delivery.is_incomplete |= response.is_none();
            current.extend(response.is_some().then_some(node));
            if let Some(PeerResponse::Moves(removals)) = response {
                delivery.removals.extend(removals);
            }
        }
        self.log.lock().record_missed(&current, time);
        delivery
    }

    /// Tells a peer again of the changes within the last `age`, which may have been withheld.
    pub(crate) fn repeat(&self, node: WorkerId, age: Duration) {
        let since = self.clock.timestamp().before(age.saturating_add(TELL_WAIT_MAX));
        let since = Some(since).filter(|it| *it > self.router.last_clock_step());
        self.log.lock().requeue(node, since.unwrap_or_default());
    }

    /// Has every peer revalidate a mount whose notifications an earlier process may have lost.
    pub(crate) fn notify_of_lost_changes(&self, mount: &Mount) {
        if let Some(peers) = self.router.peers(mount) {
            let time = self.append(peers, mount, &[root(&mount.record.name).key]);
            self.log.lock().record_missed(&HashSet::new(), time);
        }
    }

    /// Returns what has changed within the last `age`, for a peer that was frozen.
    pub(crate) fn recent_changes(&self, age: Duration) -> Vec<Path> {
        let since = self.clock.timestamp().before(age);
        self.log.lock().since(since, BATCH_SIZE).into_iter().collect()
    }

    /// Returns whether a member still has to be told of a change, however long it has been away.
    pub(crate) fn has_backlog(&self) -> bool {
        self.router.cluster().is_some()
            && (!self.in_flight.is_idle() || !self.peers_behind().is_empty())
    }

    /// Returns the members that have missed a change whose writer has had its response.
    pub(crate) fn peers_behind(&self) -> Vec<WorkerId> {
        let Some(peers) = self.router.cluster() else { return Vec::new() };
        let members = peers.others().into_iter().chain(peers.absent());
        members.filter(|peer| self.is_behind(*peer)).collect()
    }

    fn is_behind(&self, peer: WorkerId) -> bool {
        let log = self.log.lock();
        log.has_missed(peer) || self.redelivering.lock().contains(&peer)
    }

    /// Starts to deliver the changes that reachable peers have missed.
    pub(super) fn start_redelivery(self: &Arc<Self>, peers: &Arc<dyn Peers>) {
        let reachable = peers.reachable();
        let mut log = self.log.lock();
        log.add_peers(&reachable);
        for node in reachable {
            if log.has_missed(node) && self.redelivering.lock().insert(node) {
                let this = Arc::clone(self);
                let peers = Arc::clone(peers);
                TaskKind::Notification.spawn(async move { this.redeliver(&peers, node).await });
            }
        }
    }

    /// Sends a peer what it has missed until it has acknowledged all of it, or is unreachable. What
    /// is left then goes back to the log.
    async fn redeliver(&self, peers: &Arc<dyn Peers>, node: WorkerId) {
        let mut backlog = Backlog::default();
        loop {
            self.log.lock().take_missed(node, &mut backlog);
            // A mount that the peer refuses must not hold up the others.
            for name in backlog.mounts() {
                while let Some(keys) = backlog.first(&name, BATCH_SIZE) {
                    if let Ok(mount) = self.mounts.get(&name)
                        && self
                            .send(node, &mount, PeerOperation::Changed(keys.clone()))
                            .await
                            .is_none()
                    {
                        break;
                    }
                    backlog.remove(&name, &keys);
                }
            }
            let Some(since) = backlog.since() else { break };
            self.clock.sleep(RETRY_INTERVAL).await;
            if !peers.reachable().contains(&node) {
                self.log.lock().requeue(node, since);
                break;
            }
        }
        self.redelivering.lock().remove(&node);
    }

    fn append(&self, peers: &Arc<dyn Peers>, mount: &Mount, keys: &[Key]) -> Timestamp {
        let others = peers.others();
        let mut log = self.log.lock();
        let now = self.clock.timestamp();
        log.add_peers(&others);
        log.append(&mount.record.name, keys, now);
        now
    }

    /// Returns the response, if the peer has acknowledged the operation.
    async fn send(
        &self,
        node: WorkerId,
        mount: &Mount,
        operation: PeerOperation,
    ) -> Option<PeerResponse> {
        let response = self.router.tell(mount, node, operation).await;
        response.inspect_err(|error| tracing::debug!(%node, %error, "failed to notify a peer")).ok()
    }
}
