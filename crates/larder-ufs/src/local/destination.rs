// SPDX-License-Identifier: Apache-2.0
//! Resolves the destination of a write: an open directory and a name in it.
//!
//! A write to a symbolic link replaces the link's target and keeps the link. If the target is not
//! under the root, the write is rejected, because it would overwrite something that is not visible
//! through Larder.

use std::{
    ffi::OsString,
    os::{fd::OwnedFd, unix::ffi::OsStringExt},
    path::PathBuf,
};

use larder_core::{Error, Key, Result};
use rustix::{
    fs::{FileType, fstat, readlinkat},
    io::Errno,
};

use super::{
    directories::{DIRECTORY, open_or_create},
    inherit::ReplacedFile,
    own::InodeId,
    resolve::{LINKS_MAX, OpenRoot},
    root::{LocalRoot, errno_to_error, is_valid_key},
};

/// The directory and name that a file is written to.
pub(super) struct WriteDestination {
    pub(super) directory: OwnedFd,
    pub(super) name: OsString,
    /// The URI, for error messages.
    pub(super) uri: String,
}

impl WriteDestination {
    /// Resolves `key`, following all symbolic links and creating missing parent directories.
    pub(super) fn resolve(root: &LocalRoot, key: &Key) -> Result<Self> {
        let root_dir = root.open()?;
        let mut destination = Self::resolve_no_follow(&root_dir, key)?;
        destination.follow(&root_dir, key.as_str().into()).map_err(|errno| match errno {
            Errno::XDEV | Errno::LOOP | Errno::NOENT | Errno::NOTDIR => Error::denied(format!(
                "{} is a link with no valid target inside the mount; remove it before writing",
                destination.uri
            )),
            errno => errno_to_error(errno, &destination.uri),
        })?;
        Ok(destination)
    }

    /// Like `resolve`, but does not follow `key` itself if it is a symbolic link.
    pub(super) fn resolve_no_follow(root_dir: &OpenRoot<'_>, key: &Key) -> Result<Self> {
        Self::resolve_with(root_dir, key, |parent| open_or_create(root_dir, parent))
    }

    /// Like `resolve_no_follow`, for an entry that must exist, and so creates no directory.
    pub(super) fn resolve_existing(root_dir: &OpenRoot<'_>, key: &Key) -> Result<Self> {
        Self::resolve_with(root_dir, key, |parent| root_dir.resolve(parent, DIRECTORY))
    }

    fn resolve_with(
        root_dir: &OpenRoot<'_>,
        key: &Key,
        open_parent: impl FnOnce(&str) -> std::result::Result<OwnedFd, Errno>,
    ) -> Result<Self> {
        let uri = root_dir.root.uri(key.as_str());
        if !is_valid_key(key.as_str()) {
            return Err(Error::invalid(format!(
                "{uri} is not a valid file name: segments must be 1 to 255 bytes and not '.' or \
                 '..'"
            )));
        }
        let (parent, name) = split(key.as_str());
        let directory = open_parent(parent).map_err(|errno| match errno {
            Errno::NOTDIR => Error::not_a_directory(format!("a parent of {uri} is a file")),
            Errno::XDEV => Error::denied(format!("{uri} follows a link out of the mount")),
            errno => errno_to_error(errno, &uri),
        })?;
        Ok(Self { directory, name: name.into(), uri })
    }

    /// Follows symbolic links to their final target. `path` is the current destination relative to
    /// the root.
    fn follow(
        &mut self,
        root_dir: &OpenRoot<'_>,
        mut path: PathBuf,
    ) -> std::result::Result<(), Errno> {
        for _ in 0..LINKS_MAX {
            let target = match readlinkat(&self.directory, &self.name, Vec::new()) {
                Ok(target) => OsString::from_vec(target.into_bytes()),
                Err(Errno::INVAL | Errno::NOENT) => return Ok(()),
                Err(errno) => return Err(errno),
            };
            path.pop();
            path.push(target);
            let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
                return Err(Errno::ISDIR);
            };
            self.directory = root_dir.resolve(parent, DIRECTORY)?;
            self.name = name.to_owned();
        }
        Err(Errno::LOOP)
    }

    /// Returns the regular file currently at this destination, if any.
    pub(super) fn existing_file(&self) -> Result<Option<ReplacedFile>> {
        let found = ReplacedFile::open_at(&self.directory, &self.name);
        let found = found.map_err(|errno| errno_to_error(errno, &self.uri))?;
        match found.as_ref().map(ReplacedFile::kind) {
            None | Some(FileType::RegularFile) => Ok(found),
            // Treat a symbolic link as no existing file, so nothing is inherited from it. This
            // happens only when the link is replaced by a copy of its own target.
            Some(FileType::Symlink) => Ok(None),
            Some(FileType::Directory) => Err(errno_to_error(Errno::ISDIR, &self.uri)),
            Some(_) => Err(Error::denied(format!("{} is not a regular file; remove it", self.uri))),
        }
    }

    pub(super) fn is_link(&self) -> bool {
        readlinkat(&self.directory, &self.name, Vec::new()).is_ok()
    }

    /// Returns whether the two destinations differ in name or directory.
    pub(super) fn differs_from(&self, other: &Self) -> std::result::Result<bool, Errno> {
        let [one, two] = [fstat(&self.directory)?, fstat(&other.directory)?];
        Ok(self.name != other.name || InodeId::from(&one) != InodeId::from(&two))
    }
}

/// Splits a valid key into its directory and file name.
pub(super) fn split(key: &str) -> (&str, &str) {
    key.rsplit_once('/').unwrap_or(("", key))
}
