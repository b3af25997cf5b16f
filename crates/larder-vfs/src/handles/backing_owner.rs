// SPDX-License-Identifier: Apache-2.0
//! Records for which mount the kernel has been given a cache file.
//!
//! Snapshots and other mounts of a store share its cache files, and their mappings can outlive
//! every handle and this process. So the record is an extended attribute of the file. A writer may
//! take the file over only if no other mount has ever had it.

use std::fs::File;

use larder_core::{FileId, MountName};
use larder_staging::Staging;
use rustix::{
    fs::{XattrFlags, fgetxattr, fsetxattr},
    io::Errno,
};

const OWNER: &str = "user.larder.owner";

/// A mount of one FUSE file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BackingOwner([u8; 16]);

impl BackingOwner {
    /// The owner of a file that must never change.
    const NOBODY: Self = Self([0; 16]);

    pub(crate) fn new(staging: &Staging, mount: &MountName) -> Self {
        Self(FileId::of_uri(&format!("{} {mount}", staging.directory().display())).0.to_le_bytes())
    }

    /// Becomes the owner of a file that has none, and returns whether it owns the file.
    pub(crate) fn claim(self, file: &File) -> bool {
        // This fails if the file has an owner, whom a concurrent open may just have recorded.
        fsetxattr(file, OWNER, &self.0, XattrFlags::CREATE).is_ok() || self.owns(file)
    }

    pub(crate) fn owns(self, file: &File) -> bool {
        let mut owner = [0; 16];
        fgetxattr(file, OWNER, &mut owner).is_ok() && owner == self.0
    }

    /// Keeps all writers away from `file`, and returns whether that has worked.
    pub(crate) fn freeze(file: &File) -> bool {
        let set = || fsetxattr(file, OWNER, &Self::NOBODY.0, XattrFlags::empty());
        Self::NOBODY.owns(file) || matches!(set(), Ok(()) | Err(Errno::NOTSUP))
    }
}
