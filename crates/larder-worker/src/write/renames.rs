// SPDX-License-Identifier: Apache-2.0
//! Announces the steps of a rename to the other mounts, so that their open files follow it.
//!
//! A step is a lock that excludes no other. A node grants the lock once its listeners have applied
//! the step. The listeners hold their calls back until the lock is released. A directory's steps go
//! to all nodes, and the steps of a file or of a removal go to the nodes with an interest in that
//! name.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::future::join_all;
use larder_core::{Path, Result, TaskKind};
use larder_protocol::wire::move_lock::{LockReply, MoveGuard, MoveKind, MoveLock, Rename};
use parking_lot::Mutex;
use tokio::sync::SetOnce;

use super::{change::ChangePublisher, move_locks::MoveLocks};
use crate::{interest::Need, mount::Mount, peers::TELL_WAIT_MAX, resources::Resources};

/// How often the interests in open files are checked.
const INTEREST_INTERVAL: Duration = Duration::from_secs(2);

/// Sends and receives the steps of renames.
#[derive(Debug)]
pub(crate) struct Renames {
    /// For the id of each lock, whether the listeners have applied its step.
    applied: Mutex<HashMap<u64, Arc<SetOnce<()>>>>,
    resources: Resources,
    locks: Arc<MoveLocks>,
    publisher: Arc<ChangePublisher>,
}

impl Renames {
    pub(crate) fn new(
        resources: Resources,
        locks: Arc<MoveLocks>,
        publisher: Arc<ChangePublisher>,
    ) -> Arc<Self> {
        Arc::new(Self { applied: Mutex::default(), resources, locks, publisher })
    }

    /// Returns once the reachable mounts have applied a step.
    pub(crate) async fn announce(self: &Arc<Self>, rename: Rename) -> Result<MoveGuard> {
        let mount = self.resources.mounts.get(&rename.from.mount)?;
        let nodes = match self.publisher.invalidator.interests.router.peers(&mount) {
            Some(peers) if rename.is_directory() && !rename.is_removal() => peers.reachable(),
            _ => self.publisher.interested_peers(&mount, &rename.from.key).await,
        };
        let lock = self.locks.new_lock(MoveKind::Rename, mount.record.location_id());
        let lock = MoveLock { rename: Some(Arc::new(rename)), ..lock };
        let guard = self.locks.lock_on(&lock, nodes).await?;
        while self.apply(&lock).await == LockReply::Draining {}
        Ok(guard)
    }

    /// Has the listeners apply the step of a lock that is in the table, if it has one.
    pub(crate) async fn apply(self: &Arc<Self>, lock: &MoveLock) -> LockReply {
        let Some(renames) = self.translate(lock) else { return LockReply::Granted };
        let applied = Arc::clone(self.applied.lock().entry(lock.id).or_insert_with(|| {
            let applied = Arc::default();
            TaskKind::Notification.spawn(Arc::clone(self).follow(
                lock.clone(),
                renames,
                Arc::clone(&applied),
            ));
            applied
        }));
        let is_applied = self.resources.clock.timeout(TELL_WAIT_MAX / 4, applied.wait()).await;
        is_applied.map_or(LockReply::Draining, |()| LockReply::Granted)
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

    async fn follow(self: Arc<Self>, lock: MoveLock, all: Vec<Rename>, applied: Arc<SetOnce<()>>) {
        let mut steps = Vec::new();
        let listeners = &self.publisher.replaced.listeners;
        listeners.for_each(|listener| steps.extend(all.iter().filter_map(|it| listener.apply(it))));
        let _guards = join_all(steps).await;
        _ = applied.set(());
        self.locks.released(&lock).await;
        self.applied.lock().remove(&lock.id);
    }

    /// Returns the step in each mount that has both names, except the one that makes the rename.
    fn translate(&self, lock: &MoveLock) -> Option<Vec<Rename>> {
        let rename = lock.rename.as_ref()?;
        let mounts = &self.resources.mounts;
        let source = mounts.get(&rename.from.mount).ok()?;
        let is_own = lock.node == self.resources.id;
        let in_mount = |other: Arc<Mount>| {
            let [from, to] = [&rename.from, &rename.to].map(|it| {
                let key = source.record.alias(&it.key, &other.record).filter(|it| !it.is_root());
                Some(Path::new(other.record.name.clone(), key?))
            });
            Some(Rename { from: from?, to: to?, ..Rename::clone(rename) })
        };
        let all = mounts.all().filter_map(in_mount).filter(|it| !is_own || it.from != rename.from);
        let is_same = source.record.is_shared && source.record.location_id() == lock.from;
        Some(Vec::from_iter(all)).filter(|it| is_same && !it.is_empty())
    }
}
