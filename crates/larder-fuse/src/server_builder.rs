// SPDX-License-Identifier: Apache-2.0
//! Composes the server of a new or an adopted mount from the settings.

use std::{sync::Arc, time::Duration};

use fuser::InitFlags;
use larder_client::Filesystem;
use larder_core::Result;
use larder_staging::mount_journal::MountJournal;
use larder_vfs::{Vfs, VfsParts, ignores_modes};
use tokio::{runtime, sync::Semaphore};

use crate::{
    Settings,
    adoption::MountRecord,
    channel::KernelChannel,
    device::{Device, MountOptions},
    executor::Executor,
    mountpoint::MountLine,
    name_helper::NameHelper,
    negotiate,
    state::FuseServer,
};

/// What a server is built from.
#[derive(Debug)]
pub(crate) struct ServerBuilder<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) filesystem: Arc<Filesystem>,
    pub(crate) runtime: runtime::Handle,
}

impl ServerBuilder<'_> {
    pub(crate) fn options(&self) -> MountOptions {
        MountOptions {
            is_writable: self.settings.staging.is_some() && !self.settings.starts_read_only,
            // Let the kernel check mode bits only without per-user access control. With it,
            // policies decide instead.
            default_permissions: self.settings.is_id_mappable
                || !ignores_modes(&self.filesystem, self.settings.key.as_deref()),
            allow_other: self.settings.allow_other,
            owner: rustix::process::geteuid().as_raw(),
        }
    }

    /// Builds a server with no inodes. An `adopted` mount keeps its capabilities.
    pub(crate) fn build(
        &self,
        device: &Arc<Device>,
        line: &MountLine,
        journal: &MountJournal,
        adopted: Option<&MountRecord>,
    ) -> Result<FuseServer> {
        let Self { settings, filesystem, runtime } = self;
        let helper = settings.name_helper.map(|it| NameHelper::new(it, &line.point));
        let channel =
            Arc::new(KernelChannel::new(Arc::clone(device), settings.passthrough, helper));
        let is_shared = adopted
            .map_or(settings.locks.is_connected(), |it| negotiate::has_sharing(&it.init_reply));
        let mut required = if is_shared { negotiate::SHARING } else { InitFlags::empty() };
        required.set(InitFlags::FUSE_ALLOW_IDMAP, settings.is_id_mappable);
        let vfs = Vfs::new(VfsParts {
            filesystem: Arc::clone(filesystem),
            runtime: runtime.clone(),
            kernel: Arc::clone(&channel) as _,
            journal: journal.clone(),
            root: settings.view.root.clone(),
            uid: settings.view.uid,
            gid: settings.view.gid,
            device: line.device.clone(),
            is_writable: line.is_writable,
            mounted: adopted.map(|it| it.mounted),
            is_shared,
            locks: Arc::clone(&settings.locks),
            staging: settings.staging.clone(),
            keep_free_percent: settings.keep_free_percent,
            key: settings.key.clone(),
            owners: settings.shown_owners(),
            is_id_mappable: settings.is_id_mappable,
            allows_others: settings.allow_other,
            trash: settings.trash.clone(),
            write_back: settings.write_back.clone(),
        })?;
        let timeout = Duration::from_secs(settings.operation_timeout_s.get().into());
        let executor =
            Executor::new(Arc::clone(&vfs), Arc::clone(filesystem), runtime.clone(), timeout);
        Ok(FuseServer {
            vfs,
            executor: Arc::new(executor),
            channel,
            buffers: Arc::default(),
            disk_permits: Arc::new(Semaphore::new(usize::from(settings.threads.get()).div_ceil(2))),
            prefault: Arc::default(),
            required,
        })
    }
}
