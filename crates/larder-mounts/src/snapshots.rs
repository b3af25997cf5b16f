// SPDX-License-Identifier: Apache-2.0
//! Adapts the worker and the mount table to the interface that snapshots need.

use std::sync::Arc;

use larder_client::MountRecord;
use larder_core::{FileStatus, MountName, Path, Result, SnapshotName};
use larder_snapshots::SnapshotHost;
use larder_ufs::mount::{MountedStore, StoreView};

use crate::{MountRegistry, table::MountTable};

/// The node's mount table and its ID.
#[derive(derive_more::Debug)]
#[debug("WorkerSnapshotHost({node:?})")]
pub struct WorkerSnapshotHost {
    table: Arc<MountTable>,
    node: u64,
}

impl WorkerSnapshotHost {
    /// Lets the snapshots of the node with the ID `node` mount themselves in `mounts`.
    pub fn new(mounts: &MountRegistry, node: u64) -> Self {
        Self { table: Arc::clone(&mounts.table), node }
    }
}

impl SnapshotHost for WorkerSnapshotHost {
    fn node(&self) -> u64 {
        self.node
    }

    fn storage(&self, mount: &MountName) -> Result<MountedStore> {
        self.table.worker.storage(mount)
    }

    fn last_status(&self, path: &Path) -> Option<FileStatus> {
        self.table.worker.last_status(path)
    }

    fn set(&self, name: &SnapshotName, origin: &MountRecord, view: Option<StoreView>) {
        self.table.set_snapshot(name, origin, view);
    }
}
