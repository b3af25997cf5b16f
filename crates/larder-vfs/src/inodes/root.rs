// SPDX-License-Identifier: Apache-2.0
//! The inode with the number [`ROOT`](super::ROOT). The kernel never forgets it, so it is kept
//! apart from the others.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use larder_client::directory;
use larder_core::{MountName, MountPoints};

use super::inode::Inode;

/// What the FUSE mount point shows: one mount, or else the whole namespace.
#[derive(Debug)]
pub(crate) struct RootInode {
    without_root_mount: Arc<Inode>,
    with_root_mount: Arc<Inode>,
    /// Whether a mount is at `/`. It may be added and removed at any time.
    has_root_mount: AtomicBool,
}

impl RootInode {
    pub(super) fn new(shown: Option<MountName>) -> Self {
        let of = |mount| Inode::Directory(directory::root(mount));
        Self {
            without_root_mount: shown.clone().map_or(Inode::Root, of).into(),
            with_root_mount: of(shown.unwrap_or_else(MountName::root)).into(),
            has_root_mount: false.into(),
        }
    }

    pub(crate) fn get(&self) -> &Arc<Inode> {
        match self.has_root_mount.load(Ordering::Relaxed) {
            true => &self.with_root_mount,
            false => &self.without_root_mount,
        }
    }

    /// Call this after each change of the mounts. Returns whether that has changed the inode.
    pub(crate) fn follow(&self, points: &MountPoints) -> bool {
        self.has_root_mount.swap(points.has_root(), Ordering::Relaxed) != points.has_root()
    }
}
