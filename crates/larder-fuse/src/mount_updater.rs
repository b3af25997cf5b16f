// SPDX-License-Identifier: Apache-2.0
//! Adapts the kernel's mount to the mount table: records added mounts, and switches from `ro` to
//! `rw` when one is writable. It never switches back.

use std::{io, path::PathBuf, sync::Weak};

use larder_vfs::Vfs;

use crate::{device::remount_writable, mountpoint};

/// A handle to a FUSE mount that does not keep it alive.
#[derive(Debug)]
pub struct MountUpdater {
    pub(crate) vfs: Weak<Vfs>,
    pub(crate) mountpoint: PathBuf,
    /// The mount's `major:minor`.
    pub(crate) device: String,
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
        let line = mountpoint::mounted_at(&self.mountpoint).map_err(io::Error::other)?;
        if line.is_none_or(|line| line.device != self.device) {
            return Err(io::Error::other("it is not the mount at its mount point"));
        }
        remount_writable(&self.mountpoint)?;
        vfs.set_mounted_writable();
        tracing::info!(mountpoint = %self.mountpoint.display(), "remounted as writable");
        Ok(())
    }
}
