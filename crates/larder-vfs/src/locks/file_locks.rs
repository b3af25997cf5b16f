// SPDX-License-Identifier: Apache-2.0
//! The state of a mount's file locks.

use std::{collections::HashSet, fmt::Debug, sync::Arc};

use larder_client::{Caller, message::StatRequest};
use larder_coordination::{Lock, LockService, MountLocks};
use larder_core::{Path, Result, optional};
use parking_lot::Mutex;

use super::owner::LockOwner;
use crate::{
    context::MountContext, coordinator::Coordinator, foundation::Foundation, handles::Handles,
    inodes::Inode, kernel_caches::KernelCaches, names::Names, process::ProcessTask,
    store::Namespace, versions::Versions,
};

/// The locks that the programs on a mount hold.
#[derive(Debug)]
pub(crate) struct FileLocks {
    pub(super) context: Arc<MountContext>,
    pub(super) namespace: Arc<Namespace>,
    pub(super) coordinator: Arc<dyn Coordinator>,
    pub(super) names: Arc<Names>,
    pub(super) handles: Arc<Handles>,
    pub(super) caches: Arc<KernelCaches>,
    pub(super) versions: Arc<Versions>,
    pub(crate) held: MountLocks,
    /// The requests in progress.
    pub(super) waiting: Mutex<Vec<Lock>>,
    /// Held while locks move to the new names of their files.
    pub(super) lock_renaming: tokio::sync::Mutex<()>,
    /// The threads whose changes under a lock are in progress.
    pub(super) fenced_calls: Mutex<Vec<ProcessTask>>,
    /// The lock owners whose exit is being watched for.
    pub(super) watched_owners: Mutex<HashSet<LockOwner>>,
}

impl FileLocks {
    pub(crate) fn new(
        foundation: &Foundation,
        caches: &Arc<KernelCaches>,
        versions: &Arc<Versions>,
        service: Arc<LockService>,
    ) -> Arc<Self> {
        let Foundation { context, namespace, coordinator, names, handles } = foundation.clone();
        let held = MountLocks::new(service, context.journal.clone(), context.clock().clone());
        Arc::new(Self {
            context,
            namespace,
            coordinator,
            names,
            handles,
            caches: Arc::clone(caches),
            versions: Arc::clone(versions),
            held,
            waiting: Mutex::default(),
            lock_renaming: tokio::sync::Mutex::default(),
            fenced_calls: Mutex::default(),
            watched_owners: Mutex::default(),
        })
    }

    /// Asks the store for the version of a file, in case the news of its last change was lost.
    pub(super) async fn revalidate_locked(&self, path: Option<Path>) -> Result<()> {
        let Some(path) = path else { return Ok(()) };
        let request = StatRequest { now: true, ..StatRequest::with_user_metadata(path.clone()) };
        let found = self.namespace.filesystem.stat(&Caller::larder(), request).await;
        optional(found.and_then(|it| it.unless_stale(&path))).map(drop)
    }

    pub(crate) fn update_locked_ranges(&self, number: u64) {
        if let Some(Inode::Draft(draft)) = self.names.inodes.get(number).as_deref() {
            let is_range =
                |it: &Lock| it.inode == number && it.span.is_exclusive && !it.span.is_flock;
            let locks = self.held.find(is_range);
            let shared =
                locks.iter().filter(|it| it.session.domain().is_some() && !it.session.has_ended());
            draft.set_locked(shared.map(|it| it.lock.span.start..it.lock.span.end));
        }
    }
}
