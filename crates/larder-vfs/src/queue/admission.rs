// SPDX-License-Identifier: Apache-2.0
//! Decides which changes may be acknowledged early, and makes the others wait for their turns.

use std::sync::Arc;

use larder_client::QueuePermit;
use larder_core::{Fence, Path, Result};
use larder_staging::{Draft, Order, is_table_commit};
use tokio::sync::MutexGuard;

use super::policy::WriteBackPolicy;
use crate::{
    context::MountContext, coordinator::Coordinator, foundation::Foundation, handles::Handles,
    inodes::parent_directory, names::Names, resolver::Resolver, store::Namespace,
};

/// The mount's way into the queues.
#[derive(Debug)]
pub(crate) struct ChangeQueue {
    pub(super) context: Arc<MountContext>,
    pub(super) namespace: Arc<Namespace>,
    pub(super) coordinator: Arc<dyn Coordinator>,
    pub(super) names: Arc<Names>,
    pub(super) handles: Arc<Handles>,
    pub(super) resolver: Arc<Resolver>,
    policy: Option<Arc<dyn WriteBackPolicy>>,
}

impl ChangeQueue {
    pub(crate) fn new(
        foundation: &Foundation,
        resolver: &Arc<Resolver>,
        policy: Option<Arc<dyn WriteBackPolicy>>,
    ) -> Arc<Self> {
        let Foundation { context, namespace, coordinator, names, handles } = foundation.clone();
        let resolver = Arc::clone(resolver);
        Arc::new(Self { context, namespace, coordinator, names, handles, resolver, policy })
    }

    /// Waits for the turn of a change that the caller sends itself, and that may remove data from
    /// the store or point a reader to other files.
    pub(crate) async fn wait_in_line(&self, path: &Path) -> Result<()> {
        self.names.drafts_of(path)?.staging.wait_in_line(&path.mount, Order::AfterAll).await
    }

    /// Takes the operation lock of a draft that is about to be renamed or removed. Unless the
    /// change `is_local` under that lock, waits for its turn first.
    pub(crate) async fn lock_in_order<'a>(
        &self,
        draft: &'a Draft,
        is_local: impl Fn() -> bool,
    ) -> Result<MutexGuard<'a, ()>> {
        let lock = draft.operation_lock.lock().await;
        let path = draft.path();
        let staging = &self.names.drafts_of(&path)?.staging;
        if !staging.must_wait(&path.mount, Order::AfterAll) || is_local() {
            return Ok(lock);
        }
        drop(lock);
        match self.wait_in_line(&path).await {
            // If the upload that was given up is the draft's own, the caller finds that out.
            Err(error) if !draft.is_abandoned() => Err(error),
            _ => Ok(draft.operation_lock.lock().await),
        }
    }

    /// Returns whether the user has chosen write-back for `file`.
    pub(super) async fn is_chosen(&self, file: &Path) -> bool {
        let Some(policy) = &self.policy else { return false };
        policy.covers(file).await
    }

    /// Returns whether write-back is chosen for `file`, and suits it. What is written under a
    /// cluster's lock must reach the store under its fence.
    pub(super) async fn writes_back(&self, file: &Path) -> bool {
        !is_table_commit(file.key.as_str())
            && !self.names.needs_placeholder(file)
            && Fence::current().is_none()
            && self.is_chosen(file).await
    }

    /// Returns the right to acknowledge a change of `path` early. The caller has claimed its name.
    pub(super) async fn permit(&self, path: &Path) -> Option<QueuePermit> {
        if !self.writes_back(path).await {
            return None;
        }
        self.names.permit_in(&parent_directory(path)?).await
    }
}
