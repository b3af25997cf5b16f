// SPDX-License-Identifier: Apache-2.0
//! Adapts the kernel's mount to the mount table: records added mounts, and switches from `ro` to
//! `rw` when one is writable. It never switches back.

use std::{io, sync::Weak};

use larder_vfs::Vfs;

use crate::{device::remount_writable, mount_watch::MountWatch};

/// A handle to a FUSE mount that does not keep it alive.
#[derive(Debug)]
pub struct MountUpdater {
    pub(crate) vfs: Weak<Vfs>,
    pub(crate) watch: MountWatch,
}

impl MountUpdater {
    /// Call this after each change of the mount table. `is_writable` says whether programs should
    /// be able to write. Blocks.
    ///
    /// Fails if the mount is read-only and cannot be made writable.
    pub fn update(&self, is_writable: bool) -> io::Result<()> {
        let Some(vfs) = self.vfs.upgrade() else { return Ok(()) };
        vfs.refresh_mounts();
        if !is_writable || vfs.is_mounted_writable() {
            return Ok(());
        }
        if self.watch.loss().is_some() {
            return Err(io::Error::other("it is not the mount at its mount point"));
        }
        let mountpoint = self.watch.mountpoint();
        remount_writable(mountpoint)?;
        vfs.set_mounted_writable();
        tracing::info!(mountpoint = %mountpoint.display(), "remounted as writable");
        Ok(())
    }
}
