// SPDX-License-Identifier: Apache-2.0
//! The state of a mount's renames.

use std::{collections::HashMap, fmt::Debug, sync::Arc};

use larder_client::{move_lock::NameGuard, write::Receipt};
use larder_core::{Key, TokenBucket};
use larder_staging::DirectoryRename;
use parking_lot::Mutex;
use tokio::sync::SetOnce;

use super::failure::warning_limit;
use crate::{
    context::MountContext, coordinator::Coordinator, foundation::Foundation, handles::Handles,
    kernel_caches::KernelCaches, locks::FileLocks, names::Names, queue::ChangeQueue,
    rename_locks::LockGuard, resolver::Resolver, saves::SavePipeline, store::Namespace,
    versions::Versions,
};

/// Maximum number of open files that a rename works on concurrently.
pub(super) const CONCURRENCY: usize = 16;

/// A directory rename that a previous process had begun to copy. It had found its new name free,
/// so what others have written there since counts as written after the rename.
#[derive(Debug)]
pub(super) struct InterruptedCopy {
    pub(super) rename: DirectoryRename,
    /// The originals whose copies those writers have replaced.
    pub(super) replaced: HashMap<Key, Receipt>,
}

/// Makes the renames of a mount, and follows those of other mounts.
#[derive(Debug)]
pub(crate) struct Renames {
    pub(super) context: Arc<MountContext>,
    pub(super) namespace: Arc<Namespace>,
    pub(super) coordinator: Arc<dyn Coordinator>,
    pub(super) names: Arc<Names>,
    pub(super) handles: Arc<Handles>,
    pub(super) caches: Arc<KernelCaches>,
    pub(super) versions: Arc<Versions>,
    pub(super) locks: Arc<FileLocks>,
    pub(super) queue: Arc<ChangeQueue>,
    pub(super) saves: Arc<SavePipeline>,
    pub(super) resolver: Arc<Resolver>,
    /// The locks of the copied directories whose inodes a previous process may not have moved.
    pub(super) adopted_renames: Mutex<Vec<LockGuard>>,
    /// Kept for the requests that the kernel resends.
    pub(super) interrupted_copies: Mutex<Vec<InterruptedCopy>>,
    /// Set once the directory renames of a previous process are completed or rolled back.
    pub(super) renames_recovered: SetOnce<()>,
    /// Limits the warnings about failed renames.
    pub(super) warnings: Mutex<TokenBucket>,
}

impl Renames {
    pub(crate) fn new(
        foundation: &Foundation,
        versions: &Arc<Versions>,
        locks: &Arc<FileLocks>,
        resolver: &Arc<Resolver>,
        queue: &Arc<ChangeQueue>,
        saves: &Arc<SavePipeline>,
    ) -> Arc<Self> {
        let Foundation { context, namespace, coordinator, names, handles } = foundation.clone();
        Arc::new(Self {
            warnings: warning_limit(context.elapsed()).into(),
            context,
            namespace,
            coordinator,
            names,
            handles,
            caches: Arc::clone(&versions.caches),
            versions: Arc::clone(versions),
            locks: Arc::clone(locks),
            queue: Arc::clone(queue),
            saves: Arc::clone(saves),
            resolver: Arc::clone(resolver),
            adopted_renames: Mutex::default(),
            interrupted_copies: Mutex::default(),
            renames_recovered: SetOnce::new(),
        })
    }
}

/// Runs a move whose removals fail once its claim has lapsed.
pub(super) async fn fence_removals<T>(
    lock: Option<&NameGuard>,
    work: impl Future<Output = T>,
) -> T {
    match lock {
        Some(lock) => lock.fence_removals(work).await,
        None => work.await,
    }
}
