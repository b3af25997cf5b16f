// SPDX-License-Identifier: Apache-2.0
//! From a path below the root to what lies there.
//!
//! The kernel finds a path without links and mounts by itself. Where it meets one, the path is
//! searched by hand: a link is followed if it leads to a place below the root, however that is
//! spelt, and Larder's own directories are not entered. What is opened in the end is a path
//! without links below the root, and the kernel sees to that, whatever is moved meanwhile.

use std::{
    ffi::OsString,
    fs::canonicalize,
    os::{
        fd::{BorrowedFd, OwnedFd},
        unix::ffi::OsStringExt,
    },
    path::{Component, Path, PathBuf},
};

use rustix::{
    fs::{CWD, FileType, Mode, OFlags, ResolveFlags, StatxAttributes, openat2, readlinkat},
    io::Errno,
};

use super::{
    own::{Id, look, type_of},
    root::Root,
    survey::Survey,
};

/// Tries of a resolution that a concurrent rename disturbed.
const TRIES: u32 = 16;
/// Links on the way to one file at most, as in the kernel.
pub(super) const LINKS_MAX: u32 = 40;

/// The root directory, open.
pub(super) struct Top<'a> {
    pub(super) root: &'a Root,
    pub(super) directory: OwnedFd,
    /// Set while a job lists a tree.
    pub(super) survey: Option<&'a Survey>,
}

impl Top<'_> {
    /// Opens `path`. Outside of the root there is nothing: a link that leads there is `XDEV`.
    pub(super) fn resolve(&self, path: impl AsRef<Path>, flags: OFlags) -> Result<OwnedFd, Errno> {
        let path = path.as_ref();
        let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
        if !path.iter().any(|name| self.root.own.is_name(name)) {
            match self.open(path, flags, ResolveFlags::NO_XDEV) {
                Err(Errno::LOOP | Errno::XDEV) => {}
                done => return done,
            }
        }
        let mut tries = 1;
        loop {
            let mut plain = Search::new(self).find(path)?;
            if path.as_os_str().as_encoded_bytes().ends_with(b"/.") {
                plain.push(".");
            }
            match self.open(&plain, flags, ResolveFlags::empty()) {
                // A part of it has become a link meanwhile.
                Err(Errno::LOOP) if tries < TRIES => tries += 1,
                done => return done,
            }
        }
    }

    fn open(&self, path: &Path, flags: OFlags, rules: ResolveFlags) -> Result<OwnedFd, Errno> {
        let rules = rules | ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        let flags = flags | OFlags::CLOEXEC;
        let mut tries = 1;
        loop {
            match openat2(&self.directory, path, flags, Mode::empty(), rules) {
                Err(Errno::AGAIN | Errno::INTR) if tries < TRIES => tries += 1,
                done => return done,
            }
        }
    }
}

/// A search by hand.
struct Search<'a> {
    top: &'a Top<'a>,
    /// Where it is: below the root, or an absolute path outside of it. No part of it is a link.
    at: PathBuf,
    is_outside: bool,
    /// The root's absolute path without links, once a link has led out.
    root: PathBuf,
    links: u32,
}

impl<'a> Search<'a> {
    fn new(top: &'a Top<'a>) -> Self {
        Self { top, at: PathBuf::new(), is_outside: false, root: PathBuf::new(), links: 0 }
    }

    /// The same place as a path below the root without links.
    fn find(mut self, path: &Path) -> Result<PathBuf, Errno> {
        let mut parts = reversed(path);
        while let Some(part) = parts.pop() {
            if part == "/" {
                self.leave()?;
                self.at = "/".into();
            } else if part != ".." {
                if let Some(target) = self.step(&part)? {
                    parts.extend(reversed(&target));
                }
            } else if !self.at.pop() && !self.is_outside {
                self.leave()?;
                self.at.pop();
            }
            if self.is_outside && self.at == self.root {
                (self.is_outside, self.at) = (false, PathBuf::new());
            }
        }
        match self.is_outside {
            true => Err(Errno::XDEV),
            false if self.at.as_os_str().is_empty() => Ok(".".into()),
            false => Ok(self.at),
        }
    }

    /// Stands at the root, seen from outside.
    fn leave(&mut self) -> Result<(), Errno> {
        self.root = canonicalize(&self.top.root.path).map_err(|_| Errno::XDEV)?;
        (self.is_outside, self.at) = (true, self.root.clone());
        Ok(())
    }

    fn directory(&self) -> BorrowedFd<'_> {
        if self.is_outside { CWD } else { std::os::fd::AsFd::as_fd(&self.top.directory) }
    }

    /// Goes on to `name`, or gives the target where that is a link.
    fn step(&mut self, name: &OsString) -> Result<Option<PathBuf>, Errno> {
        let own = &self.top.root.own;
        let here = || look(self.directory(), &self.at).map(|stat| Id::of(&stat));
        if !self.is_outside && own.is_name(name) && own.holds(here()?, name) {
            return Err(Errno::NOENT);
        }
        let next = self.at.join(name);
        let stat = look(self.directory(), &next)?;
        if type_of(&stat) == FileType::Symlink {
            self.links += 1;
            if self.links > LINKS_MAX {
                return Err(Errno::LOOP);
            }
            let target = readlinkat(self.directory(), &next, Vec::new())?;
            return Ok(Some(OsString::from_vec(target.into_bytes()).into()));
        }
        let id = Id::of(&stat);
        if !self.is_outside {
            let is_mount = stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT);
            if is_mount && own.is_shown_at(id) {
                return Err(Errno::NOENT);
            }
        } else if !self.root.starts_with(&next) && here()?.device != id.device {
            // Another disk or server, maybe one that does not answer. The root is not there.
            return Err(Errno::XDEV);
        }
        self.at = next;
        Ok(None)
    }
}

/// The parts of a path, the first last; of an absolute one that is `/`.
fn reversed(path: &Path) -> Vec<OsString> {
    let parts = path.components().filter(|part| *part != Component::CurDir);
    parts.rev().map(|part| part.as_os_str().to_owned()).collect()
}
