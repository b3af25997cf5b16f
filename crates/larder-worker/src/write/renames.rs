// SPDX-License-Identifier: Apache-2.0
//! Announces the steps of a rename to the other mounts, so that their open files follow it.
//!
//! A node confirms a step once its listeners have applied it. The listeners hold their calls back
//! until the renaming node ends the step, or stops renewing its lease. A directory's steps go to
//! all nodes, and the steps of a file or of a removal go to the nodes with an interest in that
//! name. A step keeps no other rename out; claims do that.
//!
//! Locking: one mutex guards the table of steps, and is taken before that of a step's expiry.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::future::join_all;
use larder_core::{
    Error, Path, Random, Result, TaskKind,
    background::standby,
    request::{Wait, waiting},
};
use larder_protocol::{
    member::WorkerId,
    wire::{
        move_lock::NameGuard,
        peer::{PeerOperation, PeerResponse},
        rename::{Rename, RenameMessage, RenameStage},
    },
};
use parking_lot::Mutex;
use tokio::sync::{SetOnce, oneshot};

use super::{
    change::ChangePublisher,
    move_locks::{ANSWER_WAIT_MAX, DRAIN_WAIT_MAX, LEASE, RENEWAL_INTERVAL},
};
use crate::{
    interest::Need,
    mount::Mount,
    peers::{PeerRouter, TELL_WAIT_MAX},
    resources::Resources,
};

/// How often the interests in open files are checked.
const INTEREST_INTERVAL: Duration = Duration::from_secs(2);
/// A peer that has been silent for longer has not just stalled, and no further step waits for it.
const STALL_MAX: Duration = Duration::from_secs(6);
/// The pause before a step is sent again to the peers that have not applied it.
const RESEND_PAUSE: Duration = Duration::from_millis(10);

/// Sends and receives the steps of renames.
#[derive(Debug)]
pub(crate) struct Renames {
    /// The steps that this node's listeners follow, by id.
    followed: Mutex<HashMap<u64, Arc<FollowedStep>>>,
    random: Random,
    resources: Resources,
    router: Arc<PeerRouter>,
    publisher: Arc<ChangePublisher>,
}

/// A step for which this node's listeners hold their calls back.
#[derive(Debug, Default)]
struct FollowedStep {
    applied: SetOnce<()>,
    ended: SetOnce<()>,
    /// When the step ends, unless it is renewed.
    expiry: Mutex<Duration>,
}

/// Which node makes a rename.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Renamer {
    ThisNode,
    Peer,
}

/// A step of one of this node's renames. Dropping it ends the step on all nodes.
#[derive(Debug)]
struct AnnouncedStep {
    renames: Arc<Renames>,
    id: u64,
    /// Ends the task that renews the lease.
    _renewal: Option<oneshot::Sender<()>>,
}

impl Renames {
    pub(crate) fn new(
        resources: Resources,
        router: Arc<PeerRouter>,
        publisher: Arc<ChangePublisher>,
    ) -> Arc<Self> {
        let random = Random::new();
        Arc::new(Self { followed: Mutex::default(), random, resources, router, publisher })
    }

    /// Returns once the reachable mounts have applied a step.
    pub(crate) async fn announce(self: &Arc<Self>, step: Rename) -> Result<NameGuard> {
        let mount = self.resources.mounts.get(&step.from.mount)?;
        let nodes = match self.router.peers(&mount) {
            Some(peers) if step.is_directory() && step.stage != RenameStage::Removal => {
                peers.reachable()
            }
            _ => self.publisher.interested_peers(&mount, &step.from.key).await,
        };
        let id = self.random.next();
        let location_id = mount.record.location_id();
        let message = RenameMessage { id, location_id, step: Arc::new(step) };
        let renewal = (!nodes.is_empty()).then(|| {
            let (sender, ended) = oneshot::channel();
            TaskKind::Release.spawn(Arc::clone(self).renew(message.clone(), nodes.clone(), ended));
            sender
        });
        let announced = AnnouncedStep { renames: Arc::clone(self), id, _renewal: renewal };
        waiting(Wait::Peer, self.deliver(&message, nodes)).await?;
        while !self.apply(&message, Renamer::ThisNode).await {}
        Ok(NameGuard::new(announced))
    }

    /// Applies or renews a peer's step. Returns `false` if the listeners need more time.
    pub(crate) async fn apply_for_peer(self: &Arc<Self>, message: &RenameMessage) -> bool {
        self.apply(message, Renamer::Peer).await
    }

    /// Lets the calls continue that the step `id` holds back on this node.
    pub(crate) fn end(&self, id: u64) {
        if let Some(step) = self.followed.lock().get(&id) {
            _ = step.ended.set(());
        }
    }

    /// Keeps an interest in the files that are being written, however idle. Never returns.
    pub(crate) async fn keep_interests(self: Arc<Self>) {
        loop {
            self.resources.clock.tick(INTEREST_INTERVAL).await;
            let mut paths = Vec::new();
            self.publisher.replaced.listeners.for_each(|it| paths.extend(it.written_files()));
            for mount in Vec::from_iter(self.resources.mounts.all()) {
                let own = paths.iter().filter(|it| it.mount == mount.record.name);
                let needs: Vec<_> = own.map(|it| Need::written_file(&mount, &it.key)).collect();
                self.publisher.invalidator.interests.hold(&needs).await;
            }
        }
    }

    /// Sends a step to each of `nodes` until that node has applied it, or is given up on.
    async fn deliver(&self, message: &RenameMessage, mut nodes: Vec<WorkerId>) -> Result<()> {
        let clock = &self.resources.clock;
        let began = clock.elapsed();
        loop {
            let is_patient = clock.elapsed() < began + ANSWER_WAIT_MAX;
            let sent = nodes.iter().map(|node| self.send(*node, message, is_patient));
            let mut is_pending = join_all(sent).await.into_iter();
            nodes.retain(|_| is_pending.next() == Some(true));
            if nodes.is_empty() {
                return Ok(());
            }
            if clock.elapsed() > began + DRAIN_WAIT_MAX {
                return Err(Error::exhausted("another node did not follow the rename in time"));
            }
            clock.sleep(RESEND_PAUSE).await;
        }
    }

    /// Sends a step to one peer, and returns whether it has to be sent again.
    async fn send(&self, node: WorkerId, message: &RenameMessage, is_patient: bool) -> bool {
        let Some(peers) = self.router.cluster() else { return false };
        let clock = &self.resources.clock;
        let timeout = clock.elapsed() + TELL_WAIT_MAX;
        if !peers.is_silent(node) {
            let request = PeerOperation::FollowRename(message.clone());
            if let Ok(response) = self.router.tell_node(node, request).await {
                return matches!(response, PeerResponse::Following { is_applied: false });
            }
        }
        // A peer that misses a step sets its open files aside, so a short silence is waited out.
        // A peer that is gone fails before the timeout.
        is_patient
            && (clock.elapsed() >= timeout
                || (peers.is_silent(node) && peers.was_heard_within(node, STALL_MAX)))
    }

    /// Renews a step on `nodes` until it has `ended`, and then ends it there.
    async fn renew(
        self: Arc<Self>,
        message: RenameMessage,
        nodes: Vec<WorkerId>,
        mut ended: oneshot::Receiver<()>,
    ) {
        let tell_all = |request: PeerOperation| {
            join_all(nodes.iter().map(|node| self.router.tell_node(*node, request.clone())))
        };
        while standby(self.resources.clock.timeout(RENEWAL_INTERVAL, &mut ended)).await.is_none() {
            tell_all(PeerOperation::FollowRename(message.clone())).await;
        }
        tell_all(PeerOperation::EndRename { id: message.id }).await;
    }

    /// Has the listeners apply a step, once. Returns `false` if they need more time.
    async fn apply(self: &Arc<Self>, message: &RenameMessage, renamer: Renamer) -> bool {
        let renames = self.translate(message, renamer);
        if renames.is_empty() {
            return true;
        }
        let clock = &self.resources.clock;
        let expiry = match renamer {
            Renamer::ThisNode => Duration::MAX,
            Renamer::Peer => clock.elapsed() + LEASE,
        };
        let step = Arc::clone(self.followed.lock().entry(message.id).or_insert_with(|| {
            let step = Arc::new(FollowedStep { expiry: expiry.into(), ..FollowedStep::default() });
            let follow = Arc::clone(self).follow(message.id, Arc::clone(&step), renames);
            TaskKind::Notification.spawn(follow);
            step
        }));
        *step.expiry.lock() = expiry;
        clock.timeout(TELL_WAIT_MAX / 4, step.applied.wait()).await.is_some()
    }

    /// Keeps the guards of the listeners until the step has ended or expired.
    async fn follow(self: Arc<Self>, id: u64, step: Arc<FollowedStep>, renames: Vec<Rename>) {
        let mut applying = Vec::new();
        self.publisher.replaced.listeners.for_each(|listener| {
            applying.extend(renames.iter().filter_map(|it| listener.apply(it)));
        });
        let _guards = join_all(applying).await;
        _ = step.applied.set(());
        let clock = &self.resources.clock;
        loop {
            let left = step.expiry.lock().saturating_sub(clock.elapsed());
            if left.is_zero() || clock.timeout(left.min(LEASE), step.ended.wait()).await.is_some() {
                break;
            }
        }
        self.followed.lock().remove(&id);
    }

    /// Returns the step in each mount that has both names, except the one that makes the rename.
    fn translate(&self, message: &RenameMessage, renamer: Renamer) -> Vec<Rename> {
        let RenameMessage { location_id, step, .. } = message;
        let mounts = &self.resources.mounts;
        let Ok(source) = mounts.get(&step.from.mount) else { return Vec::new() };
        if !source.record.is_shared || source.record.location_id() != *location_id {
            return Vec::new();
        }
        let in_mount = |other: Arc<Mount>| {
            let [from, to] = [&step.from, &step.to].map(|it| {
                let key = source.record.alias(&it.key, &other.record).filter(|it| !it.is_root());
                Some(Path::new(other.record.name.clone(), key?))
            });
            Some(Rename { from: from?, to: to?, stage: step.stage.clone() })
        };
        let all = mounts.all().filter_map(in_mount);
        all.filter(|it| renamer == Renamer::Peer || it.from != step.from).collect()
    }
}

impl Drop for AnnouncedStep {
    fn drop(&mut self) {
        self.renames.end(self.id);
    }
}
