// SPDX-License-Identifier: Apache-2.0
//! Protects the mount point while nothing is mounted on it.
//!
//! A program that saves a file then would write to the local disk, and believe that the store has
//! the file. So the directory holds a *placeholder* for each writable mount: a dangling symbolic
//! link, through which not even root can create anything. Unlike the immutable flag, placeholders
//! need no privilege and do not hinder `rm -r`.
//!
//! Anything else that appears in a directory that this node has mounted on is a *stray*. Strays are
//! moved aside and reported, so that they neither prevent the next start nor vanish under the
//! mount. An extended attribute on the directory names the node.
//!
//! The directory is opened before it is mounted on, so placeholders can be updated under the mount.

use std::{
    fs::{self, DirEntry},
    io,
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
        unix::fs::symlink,
    },
    path::{Path, PathBuf},
};

use larder_core::{Clock, Result};
use rustix::fs::{Mode, OFlags, XattrFlags, fgetxattr, fremovexattr, fsetxattr, open};

use crate::mountpoint::{self, MARK, UnmountMode};

/// The target of placeholders. Nobody can create it.
const PLACEHOLDER_TARGET: &str = "/proc/LARDER-IS-NOT-MOUNTED";
/// The extended attribute that names the node that mounts on the directory.
const NODE_ATTRIBUTE: &str = "user.larder.node";
/// The start of the suffix of a directory that holds strays.
const UNSAVED: &str = "unsaved-";

/// The directory of a mount point, as opposed to what is mounted on it.
#[derive(Debug)]
pub struct BareMountpoint {
    path: PathBuf,
    directory: OwnedFd,
    node: String,
}

/// Returns whether Larder itself put this entry into a mount point.
pub fn is_placeholder(entry: &DirEntry) -> bool {
    entry.file_name() == MARK
        || fs::read_link(entry.path()).is_ok_and(|it| it == Path::new(PLACEHOLDER_TARGET))
}

/// Returns the directories beside `mountpoint` to which strays were moved. Never accesses the
/// mount.
pub fn stray_directories(mountpoint: &Path) -> Vec<PathBuf> {
    let Ok(point) = mountpoint::absolute(mountpoint) else { return Vec::new() };
    let prefix = format!("{}.{UNSAVED}", point.display());
    let entries = point.parent().into_iter().flat_map(fs::read_dir).flatten().flatten();
    entries.map(|it| it.path()).filter(|it| it.to_string_lossy().starts_with(&prefix)).collect()
}

/// Checks that `directory` can be mounted on. Unmounts a Larder mount whose descriptors have all
/// been closed, and leaves any other mount alone.
///
/// Fails if the directory cannot be used. The message gives the cause and the remedy.
pub fn prepare_mountpoint(directory: &Path) -> Result<()> {
    mountpoint::prepare(directory).map(drop)
}

/// Detaches the Larder mount at `mountpoint`, an absolute path, without accessing it.
pub fn detach_mount(mountpoint: &Path) {
    if crate::is_mounted(mountpoint)
        && let Err(error) = mountpoint::detach(mountpoint, UnmountMode::Lazily)
    {
        let shown = mountpoint.display();
        tracing::warn!(%error, "cannot unmount {shown}; run `umount -l {shown}`");
    }
}

impl BareMountpoint {
    /// Returns `None` if `directory` does not exist or has a mount on it, which is not accessed.
    pub fn find(directory: &Path, node: String) -> Option<Self> {
        let path = mountpoint::absolute(directory).ok()?;
        matches!(mountpoint::mounted_at(&path), Ok(None)).then_some(())?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Some(Self { directory: open(&path, flags, Mode::empty()).ok()?, path, node })
    }

    /// Takes the directory that a previous process opened at the path `kept`. Returns `None` if
    /// `mountpoint` is another place.
    pub fn inherit(
        mountpoint: &Path,
        kept: &Path,
        directory: OwnedFd,
        node: String,
    ) -> Option<Self> {
        let path = mountpoint::absolute(mountpoint).ok().filter(|it| it == kept)?;
        Some(Self { path, directory, node })
    }

    /// Moves strays out of the way if this node has mounted here before, and returns whether it
    /// has.
    pub fn set_strays_aside(&self) -> bool {
        let mut value = [0; 64];
        let length = fgetxattr(&self.directory, NODE_ATTRIBUTE, &mut value[..]);
        if !length.is_ok_and(|length| value[..length] == *self.node.as_bytes()) {
            return false;
        }
        let (_, strays) = self.entries();
        if strays.is_empty() {
            return true;
        }
        let suffix = format!("{UNSAVED}{}", Clock::system().now().0);
        let mut beside = self.path.clone().into_os_string();
        beside.push(format!(".{suffix}"));
        // The parent directory may not be writable. The second place is hidden by the mount.
        let places = [beside.into(), self.path.join(MARK).join(suffix)];
        if let Some(place) = places.iter().find(|place| self.move_strays(place).is_ok()) {
            tracing::error!(
                mountpoint = %self.path.display(),
                moved_to = %place.display(),
                "files were written to the mount point while Larder was not mounted, and are in no \
                 store; copy them to the mount or remove them"
            );
        }
        true
    }

    fn move_strays(&self, place: &Path) -> io::Result<()> {
        fs::create_dir_all(place)?;
        let (_, strays) = self.entries();
        strays.iter().try_for_each(|it| fs::rename(it.path(), place.join(it.file_name())))
    }

    /// Leaves a placeholder for each of `names` and no others. Does nothing to a directory that
    /// holds other files.
    pub fn guard(&self, names: &[String]) {
        let (placeholders, strays) = self.entries();
        if !strays.is_empty() {
            return;
        }
        // Errors are ignored: an immutable or read-only directory needs no protection.
        let _ =
            fsetxattr(&self.directory, NODE_ATTRIBUTE, self.node.as_bytes(), XattrFlags::empty());
        for placeholder in placeholders {
            let name = placeholder.file_name();
            if name != MARK && !names.iter().any(|it| name == it.as_str()) {
                let _ = fs::remove_file(placeholder.path());
            }
        }
        for name in names {
            let _ = symlink(PLACEHOLDER_TARGET, self.unhidden().join(name));
        }
    }

    /// Undoes [`BareMountpoint::guard`], after mounting has failed.
    pub fn disown(&self) {
        if matches!(mountpoint::mounted_at(&self.path), Ok(None)) {
            self.guard(&[]);
            let _ = fremovexattr(&self.directory, NODE_ATTRIBUTE);
        }
    }

    /// Returns the placeholders and the other entries.
    fn entries(&self) -> (Vec<DirEntry>, Vec<DirEntry>) {
        fs::read_dir(self.unhidden()).into_iter().flatten().flatten().partition(is_placeholder)
    }

    /// Returns a path that leads to the directory even while a mount hides it.
    fn unhidden(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.directory.as_raw_fd()).into()
    }
}

impl AsFd for BareMountpoint {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.directory.as_fd()
    }
}
