// SPDX-License-Identifier: Apache-2.0
//! Creates and removes parent directories automatically, so that they behave like prefixes in an
//! object store. Such an *implicit* directory is created when the first file is written under it,
//! and removed when its last file is deleted.
//!
//! An *explicit* directory is kept even when it is empty. A directory is explicit if it was created
//! directly on disk, or by writing its marker `d/`, as `mkdir` on the mount does.
//!
//! To tell the two kinds apart, Larder tags each implicit directory with an extended attribute. The
//! attribute records the directory's mode and owner, so a later `chmod` or `chown` makes the
//! directory explicit. On file systems without extended attributes, no directory is removed
//! automatically.
//!
//! Races cannot lose files: a non-empty directory cannot be removed, and a writer whose directory
//! has vanished creates it again.

use std::os::fd::{AsFd, OwnedFd};

use parking_lot::Mutex;
use rustix::{
    fs::{
        AtFlags, Mode, OFlags, XattrFlags, fgetxattr, fremovexattr, fsetxattr, fstat, mkdirat,
        openat, unlinkat,
    },
    io::{Errno, Result},
};

use super::{destination::split, resolve::OpenRoot};

pub(super) const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY);
/// Maximum attempts to create a directory that is concurrently pruned for being empty.
pub(super) const ATTEMPTS_MAX: u32 = 16;
/// The extended attribute that marks an implicit directory.
pub(super) const IMPLICIT_XATTR: &str = "user.larder.for-key";

/// A lock that is held while directories are created or removed.
#[derive(Debug, Default)]
pub(super) struct DirectoryChangeLock(Mutex<()>);

/// Opens the directory `path`, creating it as an implicit directory if it is missing.
pub(super) fn open_or_create(root_dir: &OpenRoot<'_>, path: &str) -> Result<OwnedFd> {
    match root_dir.resolve(path, DIRECTORY) {
        Err(Errno::NOENT) => {}
        opened => return opened,
    }
    let _guard = root_dir.root.directory_lock.0.lock();
    create_all(root_dir, path)
}

/// Opens or creates the directory `path` and makes it explicit, so that it stays when empty.
pub(super) fn create_explicit(root_dir: &OpenRoot<'_>, path: &str) -> Result<OwnedFd> {
    let _guard = root_dir.root.directory_lock.0.lock();
    let directory = create_all(root_dir, path)?;
    match fremovexattr(&directory, IMPLICIT_XATTR) {
        Ok(()) | Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(directory),
        Err(errno) => Err(errno),
    }
}

/// Creates a directory, failing if it already exists.
pub(super) fn create_new(root_dir: &OpenRoot<'_>, path: &str) -> Result<()> {
    let _guard = root_dir.root.directory_lock.0.lock();
    let (parent, name) = split(path);
    let parent = match root_dir.resolve(parent, DIRECTORY) {
        Err(Errno::NOENT) => create_all(root_dir, parent),
        opened => opened,
    };
    mkdirat(parent?, name, Mode::from_raw_mode(0o777))
}

fn create_all(root_dir: &OpenRoot<'_>, path: &str) -> Result<OwnedFd> {
    let mut parent = root_dir.resolve("", DIRECTORY)?;
    for (slash, _) in path.match_indices('/').chain([(path.len(), "")]) {
        let (_, name) = split(&path[..slash]);
        let created = mkdirat(&parent, name, Mode::from_raw_mode(0o777));
        if !matches!(created, Ok(()) | Err(Errno::EXIST)) {
            created?;
        }
        parent = root_dir.resolve(&path[..slash], DIRECTORY)?;
        if created.is_ok() {
            // Tag the new directory as implicit. Errors are ignored: an untagged directory is
            // simply not removed when it becomes empty.
            let _ =
                fsetxattr(&parent, IMPLICIT_XATTR, &mode_and_owner(&parent)?, XattrFlags::CREATE);
        }
    }
    Ok(parent)
}

/// Removes the directory `path` and its ancestors, as long as they are empty and implicit.
pub(super) fn prune(root_dir: &OpenRoot<'_>, mut path: &str) {
    while !path.is_empty() {
        let (parent, name) = split(path);
        if remove(root_dir, parent, name).is_err() {
            return;
        }
        path = parent;
    }
}

fn remove(root_dir: &OpenRoot<'_>, parent: &str, name: &str) -> Result<()> {
    let parent = root_dir.resolve(parent, DIRECTORY)?;
    let flags = DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = openat(&parent, name, flags, Mode::empty())?;
    let mut found = [0; 64];
    let _guard = root_dir.root.directory_lock.0.lock();
    let length = fgetxattr(&directory, IMPLICIT_XATTR, &mut found[..])?;
    if found[..length] != mode_and_owner(&directory)? {
        return Err(Errno::NOTEMPTY);
    }
    unlinkat(parent, name, AtFlags::REMOVEDIR)
}

/// Encodes the mode and owner of a directory.
fn mode_and_owner(directory: impl AsFd) -> Result<Vec<u8>> {
    let stat = fstat(directory)?;
    Ok(format!("{:o} {} {}", stat.st_mode, stat.st_uid, stat.st_gid).into_bytes())
}
