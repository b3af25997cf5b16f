// SPDX-License-Identifier: Apache-2.0
//! Invalidation after a file is changed through Larder: its metadata, the listings that cover it,
//! and earlier store requests that are still in flight.
//!
//! Interested peers are notified before the writer gets its response. A peer that does not
//! acknowledge within a second is notified later (`notifier`).
//!
//! A store's change notification takes the same path, but only *expires* a file. Its pages stay
//! until the store shows another version, so a late or repeated notification costs one request.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use futures::future::{join, join_all};
use larder_core::{Clock, Freshness, Key, Path, Result, TaskKind, Timestamp, UnixMillis};
use larder_meta::{MetaStore, PathState};
use larder_protocol::{member::WorkerId, wire::peer::PeerOperation};

use super::{
    exposed_removals::ExposedRemovals,
    notifier::{Delivery, Notifier},
};
use crate::{
    foundation::Foundation,
    interest::{Need, Touched},
    invalidation::{Invalidator, NewFileState},
    mount::{Mount, WorkerMounts},
    replaced::ReplacedVersions,
    resources::Resources,
};

/// How long a change notification waits for peers, so that a slow one does not hold up the next.
const EXPIRE_WAIT_MAX: Duration = Duration::from_millis(100);
/// How long the first change to a mount waits for the mount's "modified" marker to be written to
/// disk.
const MARKER_TIMEOUT: Duration = Duration::from_secs(1);

/// Makes a change visible to later requests on all nodes.
#[derive(Debug)]
pub(crate) struct ChangePublisher {
    mounts: Arc<WorkerMounts>,
    meta: Arc<MetaStore>,
    clock: Clock,
    pub(super) invalidator: Arc<Invalidator>,
    pub(super) replaced: Arc<ReplacedVersions>,
    pub(crate) notifier: Arc<Notifier>,
    pub(crate) removals: ExposedRemovals,
    /// When a peer last expired files here, in [`UnixMillis`]; 0 if none has.
    expired_by_peer_at: AtomicI64,
}

impl ChangePublisher {
    pub(crate) fn new(resources: &Resources, foundation: &Foundation) -> Arc<Self> {
        Arc::new(Self {
            mounts: Arc::clone(&resources.mounts),
            meta: Arc::clone(&resources.meta),
            clock: resources.clock.clone(),
            invalidator: Arc::clone(&foundation.invalidator),
            replaced: Arc::clone(&foundation.replaced),
            notifier: Notifier::new(resources, &foundation.interests),
            removals: ExposedRemovals::new(resources, &foundation.router),
            expired_by_peer_at: AtomicI64::new(0),
        })
    }

    /// Applies file changes locally and notifies peers, so that later requests on any node see
    /// them, through any mount of the same location.
    pub(super) async fn publish_changes(&self, mount: &Mount, files: &[(Key, NewFileState)]) {
        self.publish_in_all(mount, files).await;
    }

    /// Publishes a write that the store has accepted, and that began `age` ago.
    ///
    /// Fails if the move of an earlier version by another node may have removed it.
    pub(super) async fn publish_write(
        &self,
        mount: &Mount,
        key: &Key,
        state: NewFileState,
        age: Duration,
    ) -> Result<()> {
        let files = [(key.clone(), state)];
        let publish = Box::pin(self.publish_in_all(mount, &files));
        let confirmed = self.removals.confirm_write(mount, key, age, publish).await;
        if confirmed.is_err() {
            self.publish_changes(mount, &[(key.clone(), NewFileState::Unknown)]).await;
        }
        confirmed
    }

    async fn publish_in_all(&self, mount: &Mount, files: &[(Key, NewFileState)]) -> Delivery {
        let mut aliases = Vec::new();
        for other in self
            .mounts
            .all()
            .filter(|it| it.record.name != mount.record.name && it.record.kind == mount.record.kind)
        {
            // A new time for the marker of the other mount's root must not expire all of its files.
            let alias = |key: &Key| {
                mount.record.alias(key, &other.record).filter(|it| !it.is_root() || key.is_root())
            };
            let keys = files.iter().filter_map(|(key, _)| alias(key));
            let changes: Vec<_> = keys.map(|key| (key, NewFileState::Unknown)).collect();
            if !changes.is_empty() {
                aliases.push(async move { self.publish_in(&other, &changes).await });
            }
        }
        let (mut delivery, others) = join(self.publish_in(mount, files), join_all(aliases)).await;
        for other in others {
            delivery.is_incomplete |= other.is_incomplete;
            delivery.removals.extend(other.removals);
        }
        delivery
    }

    async fn publish_in(&self, mount: &Mount, files: &[(Key, NewFileState)]) -> Delivery {
        if files.is_empty() {
            return Delivery::default();
        }
        let _in_flight = self.notifier.in_flight.enter();
        let written = files
            .iter()
            .filter(|(_, state)| matches!(state, NewFileState::Known(PathState::Present(_), _)));
        let needs: Vec<_> = written.map(|(key, _)| Need::written_file(mount, key)).collect();
        let touched = || Touched::by_change(mount, files.iter().map(|(key, _)| key));
        let audience = self.invalidator.interests.audience(mount, &needs, touched).await;
        for (key, now) in files {
            self.apply_change_locally(mount, key, now.clone());
        }
        self.finish_locally(mount).await;
        let keys = files.iter().map(|(key, _)| key.clone()).collect();
        self.notifier.notify(mount, &audience, keys, PeerOperation::Changed).await
    }

    /// Returns the peers that would be told of a change to `key`.
    pub(super) async fn interested_peers(&self, mount: &Mount, key: &Key) -> Vec<WorkerId> {
        let interests = &self.invalidator.interests;
        let Some(peers) = interests.router.peers(mount) else { return Vec::new() };
        let touched = || Touched::by_change(mount, std::iter::once(key));
        interests.select(&interests.audience(mount, &[], touched).await, peers.reachable())
    }

    /// Makes sure that the other nodes tell this one when they write `key`.
    pub(super) async fn watch(&self, mount: &Mount, key: &Key) {
        self.invalidator.interests.hold(&[Need::file(mount, key)]).await;
    }

    /// Has all nodes revalidate files before their next use.
    pub(crate) async fn expire(self: &Arc<Self>, mount: Arc<Mount>, keys: Vec<Key>) {
        self.expire_locally(&mount, &keys).await;
        let this = Arc::clone(self);
        let in_flight = self.notifier.in_flight.enter();
        let notified = async move {
            let _in_flight = in_flight;
            let touched = || Touched::by_change(&mount, keys.iter());
            let audience = this.invalidator.interests.audience(&mount, &[], touched).await;
            this.notifier.notify(&mount, &audience, keys, PeerOperation::Expire).await;
        };
        self.clock.timeout(EXPIRE_WAIT_MAX, TaskKind::Notification.spawn(notified)).await;
    }

    pub(crate) async fn apply_changes_of_peer(&self, mount: &Mount, keys: &[Key]) {
        for key in keys {
            self.invalidator.record_peer_write(mount, key);
            self.apply_change_locally(mount, key, NewFileState::Unknown);
        }
        self.finish_locally(mount).await;
    }

    pub(crate) async fn expire_for_peer(&self, mount: &Mount, keys: &[Key]) {
        self.expired_by_peer_at.store(self.clock.now().0, Ordering::Relaxed);
        self.expire_locally(mount, keys).await;
    }

    pub(crate) fn last_expired_by_peer(&self) -> Option<UnixMillis> {
        Some(UnixMillis(self.expired_by_peer_at.load(Ordering::Relaxed))).filter(|at| at.0 > 0)
    }

    async fn expire_locally(&self, mount: &Mount, keys: &[Key]) {
        for key in keys {
            self.apply_change_locally(mount, key, NewFileState::AttributesChanged);
        }
        self.finish_locally(mount).await;
    }

    /// Applies a file change to the cached state of this node only.
    pub(crate) fn apply_change_locally(&self, mount: &Mount, key: &Key, now: NewFileState) {
        if key.is_root() {
            return self.distrust(mount, self.clock.timestamp());
        }
        let path = Path::new(mount.record.name.clone(), key.clone());
        self.invalidator.apply_change(mount, &path, now);
        self.replaced.notify_changed(&path);
    }

    /// Expires the mounts that peers may have changed, and waits for the front ends to follow.
    pub(crate) async fn distrust_shared_mounts(&self) {
        for mount in self.mounts.all() {
            let record = &mount.record;
            if record.is_shared && (record.is_writable || record.freshness != Freshness::Immutable)
            {
                self.distrust(&mount, self.clock.timestamp());
            }
        }
        self.replaced.settled().await;
    }

    /// Expires all that this node has requested of `mount` before the time `until`.
    pub(super) fn distrust(&self, mount: &Mount, until: Timestamp) {
        mount.distrust(until);
        let root = Key::new("").expect("the empty key is valid");
        self.replaced.notify_changed(&Path::new(mount.record.name.clone(), root));
    }

    /// Waits until the changes that were applied hold in the front ends, and after a crash.
    async fn finish_locally(&self, mount: &Mount) {
        self.replaced.settled().await;
        self.persist_change_marker(mount).await;
    }

    /// Persists a marker that this mount was modified in this run, so that its cached metadata is
    /// revalidated after a crash. Only the first change waits for the write.
    async fn persist_change_marker(&self, mount: &Mount) {
        let persist = || async {
            let meta = Arc::clone(&self.meta);
            let name = mount.record.name.clone();
            let task = tokio::task::spawn_blocking(move || meta.record_mount_change(&name));
            tokio::select! {
                // A panic in the task has already been reported.
                result = task => if let Ok(Err(error)) = result {
                    tracing::warn!(
                        mount = mount.name(),
                        %error,
                        "failed to persist the change marker; stale metadata may be served after \
                         a crash"
                    );
                },
                () = self.clock.sleep(MARKER_TIMEOUT) => {}
            }
        };
        mount.first_change.get_or_init(persist).await;
    }
}
