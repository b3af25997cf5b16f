// SPDX-License-Identifier: Apache-2.0
//! What a file system is built from.

use std::{fmt::Debug, path::PathBuf, sync::Arc, time::SystemTime};

use larder_client::Filesystem;
use larder_coordination::LockService;
use larder_core::{MountName, Owners, Result};
use larder_staging::{Drafts, Staging, mount_journal::MountJournal};
use tokio::runtime;

use crate::{
    context::MountContext,
    coordinator::{ClusteredCoordinator, Coordinator, LocalCoordinator},
    kernel::Kernel,
    pending_requests::PendingRequests,
    queue::WriteBackPolicy,
    request::Callers,
    store::{Namespace, NamespaceSettings},
};

/// What a file system is built from.
#[derive(Debug)]
pub struct VfsParts {
    /// Larder's namespace.
    pub filesystem: Arc<Filesystem>,
    /// Runs the background work.
    pub runtime: runtime::Handle,
    /// The kernel's side of the mount.
    pub kernel: Arc<dyn Kernel>,
    /// Records what the next process needs to adopt the mount.
    pub journal: MountJournal,
    /// The mount whose files are in the root directory. Without one, the root lists the mounts.
    pub root: Option<MountName>,
    /// The owner of files that record none. Defaults to the user of this process.
    pub uid: Option<u32>,
    /// The group of files that record none. Defaults to the group of this process.
    pub gid: Option<u32>,
    /// The mount's device, as `major:minor`.
    pub device: String,
    /// Whether the kernel's mount is `rw`.
    pub is_writable: bool,
    /// The mount time, if a previous process mounted the file system.
    pub mounted: Option<SystemTime>,
    /// The directory for written files. Without it, no mount is writable.
    pub staging: Option<PathBuf>,
    /// The percentage of its disk that large files leave free.
    pub keep_free_percent: u32,
    /// The access key whose rights apply to every program, whatever its user.
    pub key: Option<Arc<str>>,
    /// Which owners and upper mode bits are shown.
    pub owners: Owners,
    /// Whether other users than that of Larder can use the mount.
    pub allows_others: bool,
    /// Whether the kernel maps ids. It then hides most callers, and checks the modes.
    pub is_id_mappable: bool,
    /// Whether the node is part of a cluster, so that the kernel passes on locks, and drops the
    /// pages of a file whose time has changed.
    pub is_shared: bool,
    /// Shares those locks with the other nodes.
    pub locks: Arc<LockService>,
    /// The mount that holds the trash, if configured.
    pub trash: Option<String>,
    /// Selects the files whose close does not wait for the store.
    pub write_back: Option<Arc<dyn WriteBackPolicy>>,
}

impl VfsParts {
    pub(crate) fn drafts(&self) -> Result<Option<Arc<Drafts>>> {
        let Some(directory) = self.staging.clone() else { return Ok(None) };
        let mut staging =
            Staging::open(directory, Arc::clone(&self.filesystem), self.runtime.clone())?;
        (staging.key, staging.journal) = (self.key.clone(), self.journal.clone());
        (staging.keep_free_percent, staging.is_shared) = (self.keep_free_percent, self.is_shared);
        let drafts = Arc::new(Drafts::new(staging));
        self.filesystem.add_unsaved(&(Arc::clone(&drafts) as _));
        Ok(Some(drafts))
    }

    pub(crate) fn context(&self) -> MountContext {
        MountContext {
            runtime: self.runtime.clone(),
            journal: self.journal.clone(),
            callers: Callers { filesystem: Arc::clone(&self.filesystem), key: self.key.clone() },
            requests: PendingRequests::new(self.journal.clone()),
            device: self.device.clone(),
            is_adopted: self.mounted.is_some(),
        }
    }

    pub(crate) fn coordinator(&self, namespace: &Arc<Namespace>) -> Arc<dyn Coordinator> {
        match self.is_shared {
            true => Arc::new(ClusteredCoordinator {
                namespace: Arc::clone(namespace),
                unsaved_exchange: self.locks.unsaved_exchange(),
            }),
            false => Arc::new(LocalCoordinator { filesystem: Arc::clone(&self.filesystem) }),
        }
    }

    pub(crate) fn namespace(&self) -> Namespace {
        let Self { owners, allows_others, is_id_mappable, .. } = *self;
        let can_write = self.staging.is_some();
        let settings = NamespaceSettings { can_write, owners, allows_others, is_id_mappable };
        Namespace::new(Arc::clone(&self.filesystem), settings)
    }
}
