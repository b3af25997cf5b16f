// SPDX-License-Identifier: Apache-2.0
//! Composes the parts of a mounted file system.

use std::{
    fmt::Debug,
    sync::{Arc, atomic::Ordering},
    time::SystemTime,
};

use larder_core::Result;
use larder_staging::Drafts;

use crate::{
    context::MountContext,
    coordinator::Coordinator,
    foundation::Foundation,
    handles::{DraftHandle, Handles, OpenTable},
    inodes::ROOT,
    kernel_caches::KernelCaches,
    listing::OpenDirectory,
    locks::FileLocks,
    mount_changes::CachedMounts,
    names::Names,
    open_retry::OpenRetries,
    parts::VfsParts,
    queue::ChangeQueue,
    renames::Renames,
    request::Request,
    resolver::Resolver,
    saves::SavePipeline,
    store::Namespace,
    unsaved_server::UnsavedServer,
    versions::Versions,
};

/// A mounted file system. Each part calls only those that are listed before it.
#[derive(Debug)]
pub struct Vfs {
    pub(crate) context: Arc<MountContext>,
    pub(crate) namespace: Arc<Namespace>,
    pub(crate) coordinator: Arc<dyn Coordinator>,
    pub(crate) names: Arc<Names>,
    pub(crate) handles: Arc<Handles>,
    pub(crate) caches: Arc<KernelCaches>,
    pub(crate) versions: Arc<Versions>,
    pub(crate) locks: Arc<FileLocks>,
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) queue: Arc<ChangeQueue>,
    pub(crate) saves: Arc<SavePipeline>,
    pub(crate) renames: Arc<Renames>,
    pub(crate) unsaved_server: Option<Arc<UnsavedServer>>,
    pub(crate) open_retries: OpenRetries,
    pub(crate) listings: OpenTable<OpenDirectory>,
    pub(crate) cached_mounts: CachedMounts,
}

impl Vfs {
    /// Creates a file system in which the kernel knows only the root. Call [`Vfs::recover`] or
    /// [`Vfs::adopt`] next, and then [`Vfs::start`].
    pub fn new(parts: VfsParts) -> Result<Arc<Self>> {
        let foundation = Foundation::new(&parts)?;
        let caches = KernelCaches::new(&foundation, parts.kernel);
        let versions = Versions::new(&foundation, &caches);
        if let Some(drafts) = &foundation.names.drafts {
            drafts.staging.set_update_listener(&versions);
        }
        let locks = FileLocks::new(&foundation, &caches, &versions, Arc::clone(&parts.locks));
        parts.locks.add_mount(&(Arc::clone(&locks) as _));
        let resolver = Resolver::new(&foundation, &caches, &versions);
        let queue = ChangeQueue::new(&foundation, &resolver, parts.write_back);
        let saves = SavePipeline::new(&foundation, &caches, &versions, &locks, &queue);
        versions.set_closer(&saves);
        let renames = Renames::new(&foundation, &versions, &locks, &resolver, &queue, &saves);
        let unsaved_server = UnsavedServer::new(&foundation, &versions, &locks, &saves);
        let Foundation { context, namespace, coordinator, names, handles } = foundation;
        Ok(Arc::new(Self {
            context,
            namespace,
            coordinator,
            names,
            handles,
            caches,
            versions,
            locks,
            resolver,
            queue,
            saves,
            renames,
            unsaved_server,
            open_retries: OpenRetries::default(),
            listings: OpenTable::default(),
            cached_mounts: CachedMounts::default(),
        }))
    }

    /// Returns the current time, for file timestamps.
    pub fn now(&self) -> SystemTime {
        self.context.now()
    }

    /// Returns when the file system was mounted.
    pub fn mounted(&self) -> SystemTime {
        self.names.defaults.mounted
    }

    /// Returns whether a previous process mounted the file system.
    pub fn is_adopted(&self) -> bool {
        self.context.is_adopted
    }

    /// Returns the files that are being written, or `None` without a staging directory.
    pub fn drafts(&self) -> Option<&Arc<Drafts>> {
        self.names.drafts.as_ref()
    }

    /// Returns whether permissions, times or writes to mappings are waiting to be saved.
    pub fn has_unsaved_metadata(&self) -> bool {
        self.names.drafts.as_ref().is_some_and(|it| it.has_unsaved_metadata())
            || self.names.directories.has_unsaved_changes()
            || !self.handles.drafts.find(DraftHandle::is_lingering).is_empty()
    }

    /// Returns whether the kernel's mount is `rw`.
    pub fn is_mounted_writable(&self) -> bool {
        self.names.defaults.is_writable()
    }

    /// Records that the kernel's mount has become `rw`, which changes all permissions.
    pub fn set_mounted_writable(&self) {
        self.names.defaults.is_writable.store(true, Ordering::Relaxed);
        let numbers = self.names.inodes.find(|_| true).into_iter().map(|(number, _)| number);
        numbers.chain([ROOT]).for_each(|number| _ = self.caches.kernel.expire_attributes(number));
    }

    /// Returns whether programs can write to any mount.
    pub fn is_writable(&self) -> bool {
        self.names.drafts.is_some() && self.names.defaults.is_writable()
    }

    /// Records that the kernel has the reply to a mutation, and will not resend it.
    pub fn answered(&self, request: Request) {
        self.context.requests.end(request.id);
        self.caches.end_truncation(request);
    }
}
