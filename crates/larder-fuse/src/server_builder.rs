// SPDX-License-Identifier: Apache-2.0
//! Composes the server of a new or an adopted mount from the settings.

use std::{sync::Arc, time::SystemTime};

use larder_client::Filesystem;
use larder_core::Result;
use larder_staging::{Drafts, Staging, mount_journal::MountJournal};
use tokio::{runtime, sync::Semaphore};

use crate::{
    Settings,
    adoption::PendingRequests,
    attribute::AttributeDefaults,
    device::{Device, MountOptions},
    executor::Executor,
    inode::InodeTable,
    kernel::FuseServer,
    mountpoint::MountLine,
    namespace::Namespace,
    open_retry::OpenRetries,
    passthrough::IoModes,
    program::Callers,
    prune::KernelNotifier,
    reopen::DormantFiles,
    small_files::SmallFileMemory,
    tree::Tree,
    write_state::{DirectoryTimes, EmptiedDirectories, OpenLinks},
};

/// What a server is built from.
#[derive(Debug)]
pub(crate) struct ServerBuilder<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) filesystem: Arc<Filesystem>,
    pub(crate) runtime: runtime::Handle,
}

impl ServerBuilder<'_> {
    fn callers(&self) -> Callers {
        Callers { filesystem: Arc::clone(&self.filesystem), key: self.settings.key.clone() }
    }

    pub(crate) fn options(&self) -> MountOptions {
        MountOptions {
            is_writable: self.settings.staging.is_some() && !self.settings.starts_read_only,
            // Let the kernel check mode bits only without per-user access control. With it,
            // policies decide instead, because all files have the same owner.
            default_permissions: !self.callers().ignores_modes(),
            allow_other: self.settings.allow_other,
            owner: rustix::process::geteuid().as_raw(),
        }
    }

    /// Builds a server with an empty tree. `mounted` is the mount time, if the mount is adopted.
    pub(crate) fn build(
        &self,
        (device, line): (&Arc<Device>, &MountLine),
        journal: &MountJournal,
        mounted: Option<SystemTime>,
    ) -> Result<FuseServer> {
        let Self { settings, filesystem, runtime } = self;
        let open = |directory| Staging::open(directory, Arc::clone(filesystem), runtime.clone());
        let staging = settings.staging.clone().map(open).transpose()?;
        let staging = staging.map(|it| it.with_key(settings.key.clone()));
        let defaults = AttributeDefaults {
            mounted: mounted.unwrap_or_else(|| filesystem.clock().now().to_system_time()),
            uid: rustix::process::geteuid().as_raw(),
            gid: rustix::process::getegid().as_raw(),
            is_writable: line.is_writable.into(),
        };
        let requests = Arc::new(PendingRequests::new(journal.clone()));
        let timeout = settings.operation_timeout();
        let executor =
            Executor::new(self.callers(), runtime.clone(), timeout, Arc::clone(&requests));
        let tree = Tree {
            namespace: Namespace::new(Arc::clone(filesystem)),
            callers: self.callers(),
            journal: journal.clone(),
            device: line.device.clone(),
            is_adopted: mounted.is_some(),
            requests,
            renames_recovered: Default::default(),
            defaults,
            buffers: Default::default(),
            read_permits: Default::default(),
            small_files: SmallFileMemory::new(filesystem.budget()),
            declined_inodes: Default::default(),
            inodes: InodeTable::new(filesystem.budget(), journal.clone()),
            cached_mounts: Default::default(),
            notifier: KernelNotifier::new(Arc::clone(device)),
            files: Default::default(),
            open_retries: OpenRetries::new(runtime.clone()),
            dormant: DormantFiles::new(runtime.clone()),
            io_modes: IoModes::new(Arc::clone(device), journal.clone(), settings.passthrough),
            listings: Default::default(),
            drafts: staging.map(|it| Arc::new(Drafts::new(it.with_journal(journal.clone())))),
            draft_handles: Default::default(),
            disk_permits: Arc::new(Semaphore::new(usize::from(settings.threads.get()).div_ceil(2))),
            pending_changes: Default::default(),
            emptied: EmptiedDirectories::new(journal.clone()),
            open_links: OpenLinks::new(journal.clone()),
            write_permissions: Default::default(),
            directory_times: DirectoryTimes::new(journal.clone()),
            scan_detector: Default::default(),
            content_types: Default::default(),
            always_show_posix: settings.metadata,
            trash: settings.trash.clone(),
        };
        Ok(FuseServer {
            tree: Arc::new(tree),
            executor: Arc::new(executor),
            prefault: Arc::default(),
        })
    }
}
