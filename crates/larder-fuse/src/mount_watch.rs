// SPDX-License-Identifier: Apache-2.0
//! Tells whether programs still reach a mount at its mount point, and what the kernel grants it.
//! Never accesses the mount.

use std::{
    path::{Path, PathBuf},
    sync::Weak,
    time::Duration,
};

use larder_core::Clock;
use larder_vfs::Kernel;

use crate::{
    channel::KernelChannel,
    device::Device,
    mountinfo::{MountLine, covering_all, mount_table},
    mountpoint::read_ahead_file,
};

/// Interval between checks for the end of a mount.
const END_INTERVAL: Duration = Duration::from_millis(100);

/// A handle to a FUSE mount that does not keep it alive.
#[derive(Debug, Clone)]
pub struct MountWatch {
    /// The mount's line in the mount table when this process began to serve it.
    pub(crate) line: MountLine,
    pub(crate) device: Weak<Device>,
    pub(crate) channel: Weak<KernelChannel>,
}

/// Why programs do not reach a mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MountLoss {
    /// It was unmounted, perhaps lazily, or moved.
    Unmounted,
    /// Its connection has ended, but it seems to be mounted still. The kernel reuses device
    /// numbers, so the mount at its path may also be a later one with the same source.
    Aborted,
    /// It is hidden by the mount at this path.
    Covered(PathBuf),
}

impl MountWatch {
    /// Returns the mount point as an absolute path with symlinks resolved.
    pub fn mountpoint(&self) -> &Path {
        &self.line.point
    }

    /// Returns why the mount is lost, or `None` if it is not.
    pub fn loss(&self) -> Option<MountLoss> {
        // This fails only for lack of descriptors or memory, which says nothing about the mount.
        let table = mount_table().ok()?;
        let copies: Vec<_> = table.iter().filter(|it| it.resembles(&self.line)).collect();
        if copies.is_empty() {
            return Some(MountLoss::Unmounted);
        }
        // A mount that is connected after the table was read had its number at that time.
        if !self.is_connected() {
            return Some(MountLoss::Aborted);
        }
        covering_all(&table, &copies).map(|cover| MountLoss::Covered(cover.point.clone()))
    }

    /// Returns why the mount has no passthrough, or `None` if it has.
    pub fn passthrough_disabled_reason(&self) -> Option<&'static str> {
        self.channel.upgrade()?.passthrough_disabled_reason()
    }

    /// Returns whether Larder can revoke a cached dentry of this mount.
    pub fn can_revoke_names(&self) -> bool {
        self.channel.upgrade().is_some_and(|it| it.supports_prune() || it.supports_revalidation())
    }

    /// Returns the file in sysfs that holds the size of the kernel's read-ahead, in KiB.
    pub fn read_ahead_file(&self) -> PathBuf {
        read_ahead_file(&self.line.device)
    }

    /// Waits until the file system is unmounted everywhere, and its last file is closed.
    pub async fn wait_for_end(&self) {
        while self.is_connected() {
            Clock::system().sleep(END_INTERVAL).await;
        }
    }

    /// Returns whether the mount still serves programs. After an unmount, those are the ones with
    /// open files, and the users of its bind mounts.
    pub fn is_connected(&self) -> bool {
        self.device.upgrade().is_some_and(|device| device.is_connected())
    }
}
