// SPDX-License-Identifier: Apache-2.0
//! The barriers that keep changes without a claim out of a move: those over S3, and those of jobs.
//!
//! The rename of a directory bars both of its names on every node. It begins once the changes below
//! them have ended, and new ones wait until it is over. Where the store ignores the condition of a
//! removal, writes also wait from the last check of a moved file to its removal, on the nodes that
//! are told of changes to the file.
//!
//! A peer keeps a barrier as a lease that the mover renews. A mover that freezes loses its claim
//! sooner, and then removes nothing. A move does not wait for a peer that is unreachable. The
//! removal's condition protects the writes through that peer, or else `exposed_removals` does. A
//! node that has just started asks its peers for their barriers before its first change.
//!
//! A move that is refused anywhere releases all that it has, so waits form no cycle.
//!
//! Locking: one mutex guards the table, and is held only while it is read or updated. `asked` is
//! held while the peers answer, so that changes wait for their barriers.

use std::{collections::HashSet, sync::Arc, time::Duration};

use futures::future::join_all;
use larder_core::{
    Clock, Error, Key, Path, Random, Result, TaskKind,
    background::standby,
    request::{Wait, waiting},
};
use larder_protocol::{
    member::WorkerId,
    wire::{
        move_lock::{LockReply, MoveKind, MoveLock, NameGuard},
        peer::{PeerOperation, PeerResponse},
    },
};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::lock_table::{ChangeKind, MoveLockTable};
use crate::{
    mount::{Mount, WorkerMounts},
    peers::{PeerRouter, TELL_WAIT_MAX},
    resources::Resources,
};

/// How long a peer keeps a lock, or the step of a rename, that is not renewed.
pub(super) const LEASE: Duration = Duration::from_secs(10);
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a change or a move waits for the lock of another move.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(600);
/// How long a rename waits for the changes in progress, during which new ones wait too.
pub(super) const DRAIN_WAIT_MAX: Duration = Duration::from_secs(60);
/// How long a move keeps asking a peer that may only have stalled.
pub(super) const ANSWER_WAIT_MAX: Duration = Duration::from_secs(3);
/// The bounds of the random pause between two attempts, which grows with the time spent waiting.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Takes the locks of this node's moves, and applies those of all nodes to its changes.
#[derive(Debug)]
pub(crate) struct MoveLocks {
    table: Mutex<MoveLockTable>,
    unlocked: Notify,
    /// When this process started.
    started: Duration,
    /// The peers that this process has asked for their barriers. `None` until it first does.
    asked: tokio::sync::Mutex<Option<HashSet<WorkerId>>>,
    id: WorkerId,
    random: Random,
    clock: Clock,
    mounts: Arc<WorkerMounts>,
    router: Arc<PeerRouter>,
}

/// A change in progress, which a directory rename waits for.
#[derive(Debug)]
pub(super) struct ChangeGuard {
    locks: Arc<MoveLocks>,
    /// The number of the change in the lock table.
    number: u64,
}

/// One attempt to take a lock. Dropping it releases the lock on all nodes.
#[derive(Debug)]
struct Attempt {
    locks: Arc<MoveLocks>,
    lock: MoveLock,
    /// Ends the task that renews the lease.
    _renewal: Option<oneshot::Sender<()>>,
}

impl MoveLocks {
    pub(crate) fn new(resources: &Resources, router: &Arc<PeerRouter>) -> Arc<Self> {
        Arc::new(Self {
            table: Mutex::default(),
            unlocked: Notify::new(),
            started: resources.clock.elapsed(),
            asked: tokio::sync::Mutex::default(),
            id: resources.id,
            random: Random::new(),
            clock: resources.clock.clone(),
            mounts: Arc::clone(&resources.mounts),
            router: Arc::clone(router),
        })
    }

    /// Waits until no directory above `keys` is being renamed, and no move is about to remove what
    /// would be written. Call it before taking any permit.
    pub(super) async fn begin_change(
        self: &Arc<Self>,
        mount: &Mount,
        keys: &[Key],
        kind: ChangeKind,
    ) -> Result<Option<ChangeGuard>> {
        if keys.is_empty() || NameGuard::is_in_scope() {
            return Ok(None);
        }
        // Later, a renewal has brought every barrier.
        if mount.record.is_shared && self.clock.elapsed() < self.started + LEASE {
            waiting(Wait::Peer, Box::pin(self.fetch_barriers())).await;
        }
        let files: Vec<_> = keys.iter().map(|key| mount.record.store_uri(key)).collect();
        let deadline = self.clock.elapsed() + LOCK_WAIT_MAX;
        while self.clock.elapsed() < deadline {
            let unlocked = self.unlocked.notified();
            if let Some(number) = self.table.lock().begin_change(kind, &files, self.clock.elapsed())
            {
                return Ok(Some(ChangeGuard { locks: Arc::clone(self), number }));
            }
            self.clock.timeout(PAUSE_MAX, waiting(Wait::Peer, unlocked)).await;
        }
        Err(Error::exhausted("the file's directory is still being renamed; try again later"))
    }

    /// Asks for the peers' barriers at the start, so that the first change need not wait for them.
    pub(crate) async fn prefetch_barriers(self: Arc<Self>) {
        if self.mounts.all().any(|it| it.record.is_shared && it.record.check_writable().is_ok()) {
            self.fetch_barriers().await;
        }
    }

    /// Takes the barriers of each responding peer that has not been asked for them yet.
    async fn fetch_barriers(&self) {
        let Some(peers) = self.router.cluster() else { return };
        let mut asked = self.asked.lock().await;
        if asked.is_none() {
            self.router.wait_for_members(self.clock.since_boot()).await;
        }
        let asked = asked.get_or_insert_default();
        let mut nodes = peers.reachable();
        nodes.retain(|node| !asked.contains(node) && !peers.is_silent(*node));
        let request = PeerOperation::ListMoves { node: self.id };
        let ask = |node: &WorkerId| self.router.tell_node(*node, request.clone());
        for response in join_all(nodes.iter().map(ask)).await {
            let Ok(PeerResponse::Moves(locks)) = response else { continue };
            for lock in &locks {
                self.lock_for_peer(lock);
            }
        }
        asked.extend(nodes);
    }

    /// Returns the barriers of this node's moves.
    pub(crate) fn own_barriers(&self) -> Vec<MoveLock> {
        self.table.lock().barriers_of(self.id)
    }

    /// Returns the peers that have granted a lock of this node.
    pub(super) fn granted_by(&self, lock: &MoveLock) -> Vec<WorkerId> {
        self.table.lock().granted_by(lock)
    }

    /// Returns whether a change of `key` would have to wait for the rename of a directory.
    pub(super) fn is_renaming(&self, mount: &Mount, key: &Key) -> bool {
        !NameGuard::is_in_scope() && self.table.lock().must_wait(&mount.record.store_uri(key))
    }

    /// Bars both names of a directory that is to be renamed.
    pub(crate) async fn lock_directories(
        self: &Arc<Self>,
        from: &Path,
        to: &Path,
    ) -> Result<NameGuard> {
        let mount = self.mounts.get(&from.mount)?;
        let began = self.clock.elapsed();
        while self.clock.elapsed() < began + LOCK_WAIT_MAX {
            // The release of an earlier attempt may still be on its way, so each has its own id.
            let lock = MoveLock {
                from: mount.record.store_uri(&from.key),
                ..self.new_lock(MoveKind::Directory, mount.record.store_uri(&to.key))
            };
            let nodes = self.router.peers(&mount).map(|it| it.reachable()).unwrap_or_default();
            if let Some(attempt) = waiting(Wait::Peer, self.try_lock(&lock, nodes)).await? {
                return Ok(NameGuard::new(attempt));
            }
            self.pause(began).await;
        }
        Err(Error::exhausted(format!("{from} or {to} is still being moved; try again later")))
    }

    /// Returns a new lock of one name.
    pub(super) fn new_lock(&self, kind: MoveKind, to: String) -> MoveLock {
        MoveLock { node: self.id, id: self.random.next(), kind, from: to.clone(), to }
    }

    /// Takes a lock that no other excludes, on this node and on `nodes`.
    pub(super) async fn lock_on(
        self: &Arc<Self>,
        lock: &MoveLock,
        nodes: Vec<WorkerId>,
    ) -> Result<NameGuard> {
        waiting(Wait::Peer, self.try_lock(lock, nodes)).await.map(NameGuard::new)
    }

    /// Takes or renews a peer's lock. The peer keeps its own moves apart, so an earlier lock of the
    /// same peer is over, or belongs to a process that has ended.
    pub(crate) fn lock_for_peer(&self, lock: &MoveLock) -> LockReply {
        let now = self.clock.elapsed();
        self.table.lock().lock(lock, now, now + LEASE, |other| other.node == lock.node)
    }

    /// Releases a lock on this node.
    pub(crate) fn unlock(&self, lock: &MoveLock) {
        self.table.lock().unlock(lock);
        self.unlocked.notify_waiters();
    }

    /// Returns `None` if another move has a lock that excludes this one.
    async fn try_lock(
        self: &Arc<Self>,
        lock: &MoveLock,
        mut nodes: Vec<WorkerId>,
    ) -> Result<Option<Attempt>> {
        let lock_here =
            || self.table.lock().lock(lock, self.clock.elapsed(), Duration::MAX, |_| false);
        if lock_here() == LockReply::Refused {
            return Ok(None);
        }
        let renewal = (!nodes.is_empty()).then(|| {
            let (sender, ended) = oneshot::channel();
            TaskKind::Release.spawn(Arc::clone(self).renew(lock.clone(), nodes.clone(), ended));
            sender
        });
        let attempt = Attempt { locks: Arc::clone(self), lock: lock.clone(), _renewal: renewal };
        let began = self.clock.elapsed();
        let mut granted_by = Vec::new();
        loop {
            let is_patient = self.clock.elapsed() < began + ANSWER_WAIT_MAX;
            let replies =
                join_all(nodes.iter().map(|node| self.ask(*node, lock, is_patient))).await;
            let granted = nodes.iter().zip(&replies).filter(|it| *it.1 == Some(LockReply::Granted));
            granted_by.extend(granted.map(|(node, _)| *node));
            match replies.iter().flatten().copied().fold(lock_here(), LockReply::max) {
                LockReply::Granted => {
                    self.table.lock().record_grants(lock, granted_by);
                    return Ok(Some(attempt));
                }
                LockReply::Refused => return Ok(None),
                LockReply::Draining if self.clock.elapsed() > began + DRAIN_WAIT_MAX => {
                    return Err(Error::exhausted(
                        "a file that is to be moved is still being uploaded; try again later",
                    ));
                }
                LockReply::Draining => self.pause(began).await,
            }
            let mut replies = replies.into_iter();
            nodes.retain(|_| replies.next().flatten() == Some(LockReply::Draining));
        }
    }

    /// Returns `None` if the move goes on without an answer.
    async fn ask(&self, node: WorkerId, lock: &MoveLock, is_patient: bool) -> Option<LockReply> {
        if self.router.cluster().is_none_or(|peers| peers.is_silent(node)) {
            return None;
        }
        // A peer that is gone fails before the timeout.
        let timeout = self.clock.elapsed() + TELL_WAIT_MAX;
        match self.router.tell_node(node, PeerOperation::LockMove(lock.clone())).await {
            Ok(PeerResponse::Lock(reply)) => Some(reply),
            Err(_) if is_patient && self.clock.elapsed() >= timeout => Some(LockReply::Draining),
            _ => None,
        }
    }

    /// Renews a lock until it has `ended`, and then releases it. A directory's lock also goes to
    /// nodes that join or restart.
    async fn renew(
        self: Arc<Self>,
        lock: MoveLock,
        mut nodes: Vec<WorkerId>,
        mut ended: oneshot::Receiver<()>,
    ) {
        loop {
            let has_ended =
                standby(self.clock.timeout(RENEWAL_INTERVAL, &mut ended)).await.is_some();
            if let (MoveKind::Directory, Some(peers)) = (lock.kind, self.router.cluster()) {
                nodes = peers.reachable();
            }
            let operation =
                if has_ended { PeerOperation::UnlockMove } else { PeerOperation::LockMove };
            let tell = |node: &WorkerId| self.router.tell_node(*node, operation(lock.clone()));
            join_all(nodes.iter().map(tell)).await;
            if has_ended {
                return;
            }
        }
    }

    async fn pause(&self, began: Duration) {
        let most = (self.clock.elapsed().saturating_sub(began) / 4).clamp(PAUSE_MIN, PAUSE_MAX);
        let pause = Duration::from_millis(1 + self.random.below(most.subsec_millis().into()));
        waiting(Wait::Peer, self.clock.sleep(pause)).await;
    }
}

impl Drop for ChangeGuard {
    fn drop(&mut self) {
        self.locks.table.lock().end_change(self.number);
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        self.locks.unlock(&self.lock);
    }
}
