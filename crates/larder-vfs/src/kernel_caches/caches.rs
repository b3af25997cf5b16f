// SPDX-License-Identifier: Apache-2.0
//! The state of the kernel's caches.

use std::{
    fmt::Debug,
    sync::{Arc, Weak},
};

use larder_core::background::{InFlightCounter, InFlightGuard};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    index::NameIndex,
    leases::NameLeases,
    revalidation::RevokedName,
    system_call::{SystemCall, TraceableThreads},
};
use crate::{
    context::MountContext, coordinator::Coordinator, foundation::Foundation, handles::Handles,
    kernel::Kernel, names::Names, pending_requests::Truncation, process::ProcessTask,
    request::Request, store::Namespace,
};

/// Maximum number of inodes in one prune notification.
const PRUNE_BATCH: usize = 512;

/// Tracks and invalidates what the kernel has cached of a mount.
#[derive(Debug)]
pub(crate) struct KernelCaches {
    pub(super) this: Weak<Self>,
    pub(super) context: Arc<MountContext>,
    pub(super) namespace: Arc<Namespace>,
    pub(super) coordinator: Arc<dyn Coordinator>,
    pub(super) names: Arc<Names>,
    pub(super) handles: Arc<Handles>,
    pub(crate) kernel: Arc<dyn Kernel>,
    pub(super) name_leases: Mutex<NameLeases>,
    /// The names that wait for their revalidation.
    pub(super) revoked_names: Mutex<Vec<RevokedName>>,
    pub(super) name_index: Mutex<NameIndex>,
    /// The truncations that short reads wait for.
    pub(super) truncating: watch::Sender<Vec<Truncation>>,
    /// The tasks that bring a backing file up to date.
    pub(super) following: InFlightCounter,
    traceable: TraceableThreads,
}

impl KernelCaches {
    pub(crate) fn new(foundation: &Foundation, kernel: Arc<dyn Kernel>) -> Arc<Self> {
        let Foundation { context, namespace, coordinator, names, handles } = foundation.clone();
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            context,
            namespace,
            coordinator,
            names,
            handles,
            kernel,
            name_leases: Mutex::default(),
            revoked_names: Mutex::default(),
            name_index: Mutex::default(),
            truncating: watch::Sender::default(),
            following: InFlightCounter::default(),
            traceable: TraceableThreads::default(),
        })
    }

    /// Asks the kernel to evict these inodes, unless they are in use.
    pub(crate) fn prune(&self, numbers: &[u64]) {
        numbers.chunks(PRUNE_BATCH).for_each(|batch| self.kernel.prune(batch));
    }

    /// Has the kernel forget inodes if there are too many. Call this once for each lookup.
    pub(super) fn limit_inodes(&self) {
        let inodes = &self.names.inodes;
        if !self.kernel.supports_prune() {
            if inodes.is_due_for_emptying() {
                self.kernel.prune_all();
            }
        } else if let Some(candidates) = inodes.prune_candidates() {
            self.kernel.prune(&candidates);
        }
    }

    /// Returns whether Larder can see in /proc what the caller of a lookup or an open does.
    pub(crate) fn may_trace(&self, request: Request) -> bool {
        self.traceable.contains(&*self.kernel, request.task(), self.context.elapsed())
    }

    /// Returns the system call in which `thread` waits, or `None` if /proc does not tell.
    pub(crate) async fn system_call(&self, thread: ProcessTask) -> Option<SystemCall> {
        SystemCall::of(thread, &self.kernel, self.context.clock()).await
    }

    /// Counts a task that brings a backing file up to date. Notifications wait for it.
    pub(crate) fn begin_following(&self) -> InFlightGuard {
        self.following.enter()
    }
}
