// SPDX-License-Identifier: Apache-2.0
//! Has a node that was frozen ask its peers what has changed, before it answers from its cache.
//!
//! A writer stops waiting for a peer that is silent for a third of a second. Such a peer can't know
//! which changes it has missed. But the peer can tell that it was silent, because its timer is
//! late.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use futures::future::join_all;
use larder_core::{Clock, Freshness, TaskKind, Timestamp};
use larder_protocol::{
    member::WorkerId,
    wire::peer::{PeerOperation, PeerResponse},
};
use tokio::sync::Notify;

use super::change::ChangePublisher;
use crate::{
    invalidation::NewFileState,
    mount::WorkerMounts,
    peers::{PeerRouter, peer_request},
    resources::Resources,
};

const TICK: Duration = Duration::from_millis(50);
/// A longer time without a tick is a freeze.
const SILENCE_MAX_MS: u64 = 250;
/// After a longer freeze, a node may have joined or returned that this one does not ask.
const MEMBERS_AGE_MAX: Duration = Duration::from_secs(2);
/// How long requests wait for the peers' answers.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node does not ask again, for each pair of nodes and at most. An overloaded machine
/// freezes again and again, and each question to all peers adds to the overload.
const PAUSE_PER_PAIR_MS: u64 = 6;
const PAUSE_MAX_MS: u64 = 60_000;
/// For how long a node that does not ask uses no cached metadata.
const UNASKED_NANOS: i64 = 1_000_000_000;

/// Notices freezes, and holds requests back until this node has caught up.
#[derive(Debug)]
pub(crate) struct CatchUp {
    /// When this process was last seen running, in milliseconds since boot; 0 outside a cluster.
    ticked_ms: AtomicU64,
    /// Until when the peers are not asked again, on the same clock.
    quiet_until_ms: AtomicU64,
    /// The number of catch-ups in progress.
    running: AtomicU32,
    finished: Notify,
    id: WorkerId,
    clock: Clock,
    mounts: Arc<WorkerMounts>,
    router: Arc<PeerRouter>,
    publisher: Arc<ChangePublisher>,
}

impl CatchUp {
    pub(crate) fn new(
        resources: &Resources,
        router: &Arc<PeerRouter>,
        publisher: &Arc<ChangePublisher>,
    ) -> Arc<Self> {
        Arc::new(Self {
            ticked_ms: AtomicU64::new(0),
            quiet_until_ms: AtomicU64::new(0),
            running: AtomicU32::new(0),
            finished: Notify::new(),
            id: resources.id,
            clock: resources.clock.clone(),
            mounts: Arc::clone(&resources.mounts),
            router: Arc::clone(router),
            publisher: Arc::clone(publisher),
        })
    }

    /// Watches for freezes, and delivers the changes that peers have missed. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.tick();
            if let Some(peers) = self.router.cluster() {
                self.publisher.notifier.start_redelivery(peers);
            }
            self.clock.tick(TICK).await;
        }
    }

    /// Returns once this node has no reason to think that it has missed a change.
    pub(crate) async fn wait(self: &Arc<Self>) {
        let ticked_ms = self.ticked_ms.load(SeqCst);
        if ticked_ms > 0 && self.now_ms() > ticked_ms + SILENCE_MAX_MS {
            self.tick();
        }
        while self.running.load(SeqCst) > 0 {
            let finished = Box::pin(self.finished.notified());
            if self.running.load(SeqCst) > 0 {
                finished.await;
            }
        }
    }

    fn tick(self: &Arc<Self>) {
        // Counted first, so that no request sees the new time and no catch-up.
        self.running.fetch_add(1, SeqCst);
        let now_ms = self.now_ms();
        let ticked_ms = self.ticked_ms.fetch_max(now_ms, SeqCst);
        if ticked_ms == 0 || now_ms <= ticked_ms + SILENCE_MAX_MS {
            return self.finish();
        }
        let this = Arc::clone(self);
        TaskKind::Recovery.spawn(async move {
            this.catch_up(ticked_ms).await;
            this.finish();
        });
    }

    fn finish(&self) {
        self.running.fetch_sub(1, SeqCst);
        self.finished.notify_waiters();
    }

    /// Expires the files that peers have changed since `ticked_ms`. If one of them does not say,
    /// or may not have been asked, all files expire, except on immutable mounts.
    async fn catch_up(&self, ticked_ms: u64) {
        let shared: Vec<_> = self.mounts.all().filter(|it| it.record.is_shared).collect();
        let (Some(peers), Some(any)) = (self.router.cluster(), shared.first()) else { return };
        // The margin is for the notifications that were on their way, and for this request.
        let age = Duration::from_millis(self.now_ms() - ticked_ms + SILENCE_MAX_MS);
        let request = peer_request(any, PeerOperation::CatchUp { node: self.id, age });
        let mut nodes = peers.reachable();
        let is_too_soon = self.now_ms() < self.quiet_until_ms.load(SeqCst);
        if is_too_soon {
            nodes.clear();
        } else {
            let pause_ms = PAUSE_PER_PAIR_MS * (nodes.len() as u64).pow(2);
            self.quiet_until_ms.store(self.now_ms() + pause_ms.min(PAUSE_MAX_MS), SeqCst);
        }
        let asked = nodes.into_iter().map(|node| peers.send_request(node, request.clone()));
        let mut responses = tokio::select! {
            responses = join_all(asked) => responses.into_iter().map(Result::ok).collect(),
            () = self.clock.sleep(CATCH_UP_TIMEOUT) => vec![None],
        };
        if is_too_soon || age > MEMBERS_AGE_MAX {
            responses.push(None);
        }
        for response in responses {
            let Some(PeerResponse::Changed(files)) = response else {
                let mutable =
                    shared.iter().filter(|it| it.record.freshness != Freshness::Immutable);
                // Peers that were not asked take this node for silent until they repeat a change.
                let ahead = if is_too_soon { UNASKED_NANOS } else { 0 };
                let until = Timestamp(self.clock.timestamp().0 + ahead);
                mutable.for_each(|mount| self.publisher.distrust(mount, until));
                continue;
            };
            for file in files {
                if let Ok(mount) = self.mounts.get(&file.mount) {
                    let state = NewFileState::AttributesChanged;
                    self.publisher.apply_change_locally(&mount, &file.key, state);
                }
            }
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.clock.since_boot().as_millis()).unwrap_or(u64::MAX)
    }
}
