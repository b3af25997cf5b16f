// SPDX-License-Identifier: Apache-2.0
//! Larder's own directories: its mount point, state and caches. They are hidden from every store.
//!
//! Each of these directories is identified by its parent directory and its name. This still works
//! after something is mounted on the directory, and it needs no access to the directory itself.
//! That matters because accessing Larder's own mount point would deadlock the calling thread. If
//! such a directory is also mounted elsewhere, it is recognized there by device and inode.

use std::{
    ffi::{OsStr, OsString},
    fs::canonicalize,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::RwLock;
use rustix::{
    fs::{AtFlags, CWD, FileType, Stat, Statx, StatxFlags, makedev, statx},
    io::Errno,
};

/// The device and inode that identify a file, regardless of its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct InodeId {
    pub(super) device: u64,
    inode: u64,
}

impl InodeId {
    pub(super) fn of(stat: &Statx) -> Self {
        let device = makedev(stat.stx_dev_major, stat.stx_dev_minor);
        Self { device, inode: stat.stx_ino }
    }
}

impl From<&Stat> for InodeId {
    fn from(stat: &Stat) -> Self {
        Self { device: stat.st_dev, inode: stat.st_ino }
    }
}

/// Returns the type and identity of `path`, without following a final symbolic link. It uses cached
/// attributes instead of querying a file server, so it is safe on Larder's own mount.
pub(super) fn stat_cached(directory: impl std::os::fd::AsFd, path: &Path) -> Result<Statx, Errno> {
    let flags = AtFlags::SYMLINK_NOFOLLOW
        | AtFlags::NO_AUTOMOUNT
        | AtFlags::STATX_DONT_SYNC
        | AtFlags::EMPTY_PATH;
    statx(directory, path, flags, StatxFlags::TYPE | StatxFlags::INO)
}

pub(super) fn type_of(stat: &Statx) -> FileType {
    FileType::from_raw_mode(stat.stx_mode.into())
}

/// The set of Larder's own directories. Clones share the same set.
#[derive(Debug, Clone, Default)]
pub(crate) struct OwnDirectories(Arc<RwLock<Vec<OwnDirectory>>>);

#[derive(Debug)]
struct OwnDirectory {
    path: PathBuf,
    name: OsString,
    parent: InodeId,
}

impl OwnDirectories {
    /// Adds `directory` to the set.
    pub(crate) fn add(&self, directory: &Path) {
        let found = canonicalize(directory).or_else(|error| match directory.file_name() {
            // The directory may be a stale mount point or not exist yet, so canonicalize its parent
            // instead.
            Some(name) => Ok(canonicalize(directory.parent().unwrap_or(directory))?.join(name)),
            None => Err(error),
        });
        let entry = found.ok().and_then(|path| {
            let parent = stat_cached(CWD, path.parent()?).ok()?;
            let name = path.file_name()?.to_owned();
            Some(OwnDirectory { name, parent: InodeId::of(&parent), path })
        });
        let Some(entry) = entry else {
            let directory = directory.display();
            tracing::warn!(
                %directory,
                "cannot identify this directory, so local mounts will not hide it"
            );
            return;
        };
        let mut entries = self.0.write();
        if entries.iter().all(|known| known.path != entry.path) {
            entries.push(entry);
        }
    }

    fn any(&self, predicate: impl FnMut(&OwnDirectory) -> bool) -> bool {
        self.0.read().iter().any(predicate)
    }

    /// Returns whether any of the directories has this name, regardless of its parent.
    pub(super) fn contains_name(&self, name: &OsStr) -> bool {
        self.any(|entry| entry.name == name)
    }

    /// Returns whether `name` in the directory `parent` is one of Larder's directories.
    pub(super) fn contains(&self, parent: InodeId, name: &OsStr) -> bool {
        self.any(|entry| entry.name == name && entry.parent == parent)
    }

    /// Returns whether the mount root `mounted` is one of Larder's directories.
    pub(super) fn is_mounted_at(&self, mounted: InodeId) -> bool {
        self.any(|entry| {
            stat_cached(CWD, &entry.path).is_ok_and(|stat| InodeId::of(&stat) == mounted)
        })
    }
}
