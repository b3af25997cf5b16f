// SPDX-License-Identifier: Apache-2.0
//! The parts that a save uses. What is unsaved is recorded in each draft.

use std::{
    fmt::Debug,
    sync::{Arc, atomic::AtomicU32},
};

use super::batching::RsyncFiles;
use crate::{
    context::MountContext, coordinator::Coordinator, foundation::Foundation, handles::Handles,
    kernel_caches::KernelCaches, locks::FileLocks, names::Names, queue::ChangeQueue,
    store::Namespace, versions::Versions,
};

/// Saves the drafts of a mount.
#[derive(Debug)]
pub(crate) struct SavePipeline {
    pub(super) context: Arc<MountContext>,
    pub(super) namespace: Arc<Namespace>,
    pub(super) coordinator: Arc<dyn Coordinator>,
    pub(super) names: Arc<Names>,
    pub(super) handles: Arc<Handles>,
    pub(super) caches: Arc<KernelCaches>,
    pub(super) versions: Arc<Versions>,
    pub(super) locks: Arc<FileLocks>,
    pub(super) queue: Arc<ChangeQueue>,
    pub(super) rsync_files: RsyncFiles,
    /// The number of the descriptor that a close has last found open in another process.
    pub(super) last_descriptor: Arc<AtomicU32>,
}

impl SavePipeline {
    pub(crate) fn new(
        foundation: &Foundation,
        caches: &Arc<KernelCaches>,
        versions: &Arc<Versions>,
        locks: &Arc<FileLocks>,
        queue: &Arc<ChangeQueue>,
    ) -> Arc<Self> {
        let Foundation { context, namespace, coordinator, names, handles } = foundation.clone();
        Arc::new(Self {
            context,
            namespace,
            coordinator,
            names,
            handles,
            caches: Arc::clone(caches),
            versions: Arc::clone(versions),
            locks: Arc::clone(locks),
            queue: Arc::clone(queue),
            rsync_files: RsyncFiles::default(),
            last_descriptor: Arc::default(),
        })
    }
}
