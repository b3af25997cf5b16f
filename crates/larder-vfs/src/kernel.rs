// SPDX-License-Identifier: Apache-2.0
//! What the file system asks of the kernel.

use std::{fmt::Debug, fs::File, path::PathBuf};

use crate::process::ProcessTask;

/// The kernel's side of a mount. A method that blocks waits for requests on its inode.
pub trait Kernel: Debug + Send + Sync {
    /// Returns whether [`Kernel::prune`] has any effect.
    fn supports_prune(&self) -> bool;

    /// Asks the kernel to evict these inodes. It keeps those in use and soon forgets the others.
    fn prune(&self, inodes: &[u64]);

    /// Has the kernel evict all inodes that are not in use, soon and if Larder has the right.
    /// It stands in for [`Kernel::prune`] where that has no effect.
    fn prune_all(&self) {}

    /// Returns whether [`Kernel::revalidate`] has any effect.
    fn supports_revalidation(&self) -> bool;

    /// Has the kernel ask for the attributes of these paths below the mount point, soon.
    fn revalidate(&self, paths: Vec<PathBuf>);

    /// Invalidates the cached attributes of an inode, also those in a reply that is on its way.
    /// Returns whether the kernel knows the inode.
    fn expire_attributes(&self, inode: u64) -> bool;

    /// Writes back and drops the cached pages of an inode, also those that are mapped. Blocks.
    fn drop_pages(&self, inode: u64);

    /// Puts `bytes` into the page cache, which raises the cached length to include them. Returns
    /// whether the kernel took them. Blocks.
    fn store(&self, inode: u64, offset: u64, bytes: &[u8]) -> bool;

    /// Returns whether the kernel can read files directly.
    fn supports_passthrough(&self) -> bool;

    /// Registers a backing file for passthrough and returns its id, or `None` if it is rejected.
    /// Ids are consecutive.
    fn open_backing(&self, file: &File) -> Option<u32>;

    /// Unregisters a backing file, and returns whether it was registered.
    fn close_backing(&self, id: u32) -> bool;

    /// Returns the system call of a thread in the format of `/proc/PID/syscall`, or an empty string
    /// without permission to trace it. May block.
    fn system_call(&self, thread: u32) -> String {
        ProcessTask(thread).system_call()
    }

    /// Returns whether programs can map files. If not, /proc need not be searched for mappings.
    fn supports_mappings(&self) -> bool {
        true
    }
}
