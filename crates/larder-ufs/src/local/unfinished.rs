// SPDX-License-Identifier: Apache-2.0
//! A file that is being written. It has no name until it is whole, so that a crash leaves nothing
//! of it. Where the file system has no such files (NFS, SMB, FAT) it has a hidden name beside its
//! place.
//!
//! A crash leaves that name. Another machine may be writing such a file at this moment, so one
//! counts as left only when nothing was written to it for [`LEFT_AFTER`]. It is removed by whoever
//! empties its directory, or changes anything after a listing has met it.

use std::{
    collections::BTreeSet,
    fs::File,
    mem::take,
    os::fd::{AsFd, AsRawFd},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use larder_core::{Random, UnixMillis};
use rustix::{
    fs::{
        AtFlags, CWD, Dir, FileType, Mode, OFlags, RenameFlags, fstat, linkat, openat, renameat,
        renameat_with, statat, unlinkat,
    },
    io::{Errno, Result},
    path::Arg,
};

use crate::Over;

use super::{
    directories::{DIRECTORY, prune},
    place::{Place, split},
    print::keeps_all,
    top::Top,
};

/// How the hidden names begin.
pub(super) const HIDDEN: &str = ".larder-tmp-";
/// Whoever writes a file gives up long before, and the clocks of two machines may differ.
const LEFT_AFTER: Duration = Duration::from_secs(3600);
/// Names that are remembered at most.
const MET_MAX: usize = 1_000;

/// A file on its way to its place.
pub(super) struct Unfinished {
    pub(super) file: File,
    /// Its hidden name, if it has one.
    name: Option<String>,
}

impl Unfinished {
    pub(super) fn create(place: &Place, random: &Random, permissions: u16) -> Result<Self> {
        let (flags, mode) =
            (OFlags::WRONLY | OFlags::CLOEXEC, Mode::from_raw_mode(permissions.into()));
        if may_be_nameless(place) {
            match openat(&place.directory, ".", flags | OFlags::TMPFILE, mode) {
                // The file system has none.
                Err(Errno::OPNOTSUPP | Errno::ISDIR | Errno::INVAL) => {}
                // So says ext4 of a directory that was removed.
                Err(Errno::PERM) if fstat(&place.directory)?.st_nlink == 0 => {
                    return Err(Errno::NOENT);
                }
                made => return Ok(Self { file: made?.into(), name: None }),
            }
        }
        let name = hidden(random);
        let file = openat(&place.directory, &name, flags | OFlags::CREATE | OFlags::EXCL, mode)?;
        Ok(Self { file: file.into(), name: Some(name) })
    }

    /// Puts the file in its place, over what lies there if it may.
    pub(super) fn put(&mut self, place: &Place, random: &Random, over: Over<'_>) -> Result<()> {
        let name = match &self.name {
            Some(name) => name,
            None => match self.link(place, &place.name) {
                // Only a name can be put over another.
                Err(Errno::EXIST) if over != Over::Nothing => {
                    let name = hidden(random);
                    self.link(place, &name)?;
                    self.name.insert(name)
                }
                linked => return linked,
            },
        };
        match over {
            Over::Anything | Over::Version(_) => {
                renameat(&place.directory, name, &place.directory, &place.name)?
            }
            Over::Nothing => rename_new(place, name)?,
        }
        self.name = None;
        Ok(())
    }

    fn link(&self, place: &Place, name: impl Arg) -> Result<()> {
        let file = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        linkat(CWD, file, &place.directory, name, AtFlags::SYMLINK_FOLLOW)
    }

    /// Removes what is left of a file that did not come to its place.
    pub(super) fn discard(self, place: &Place) {
        if let Some(name) = self.name {
            // Whatever fails here, the name is hidden and goes later.
            let _ = unlinkat(&place.directory, name, AtFlags::empty());
        }
    }
}

/// Gives a file another name, which no other may have.
fn rename_new(place: &Place, name: &str) -> Result<()> {
    let directory = &place.directory;
    match renameat_with(directory, name, directory, &place.name, RenameFlags::NOREPLACE) {
        // Network file systems mostly know links, and no such rename.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => {}
        renamed => return renamed,
    }
    match linkat(directory, name, directory, &place.name, AtFlags::empty()) {
        // Those that know neither get a look right before. rclone's mount answers EIO.
        Err(Errno::PERM | Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP | Errno::IO) => {
            match statat(directory, &place.name, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(_) => Err(Errno::EXIST),
                Err(Errno::NOENT) => renameat(directory, name, directory, &place.name),
                Err(errno) => Err(errno),
            }
        }
        linked => linked.and_then(|()| unlinkat(directory, name, AtFlags::empty())),
    }
}

/// A file system that is served by a program may take such a file and never name it.
fn may_be_nameless(place: &Place) -> bool {
    fstat(&place.directory).is_ok_and(|stat| keeps_all(stat.st_dev))
        && std::fs::exists("/proc/self/fd").unwrap_or(false)
}

fn hidden(random: &Random) -> String {
    format!("{HIDDEN}{:016x}", random.next())
}

/// Whether Larder gave this name to a file being written.
fn is_hidden(name: &str) -> bool {
    let number = name.strip_prefix(HIDDEN).unwrap_or_default();
    number.len() == 16 && number.bytes().all(|c| c.is_ascii_hexdigit())
}

/// Hidden names that listings have met, as paths below the root.
#[derive(Debug, Default)]
pub(super) struct Met(Mutex<BTreeSet<String>>);

impl Met {
    fn lock(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note(&self, path: String) {
        let mut met = self.lock();
        if met.len() < MET_MAX {
            met.insert(path);
        }
    }

    /// Removes those that were left; of others the next listing tells again.
    pub(super) fn remove_left(&self, top: &Top<'_>, now: UnixMillis) {
        for path in take(&mut *self.lock()) {
            let (parent, name) = split(&path);
            let directory = top.resolve(parent, DIRECTORY);
            if directory.is_ok_and(|directory| remove_if_left(directory, name, now)) {
                prune(top, parent);
            }
        }
    }
}

/// Removes from an open directory all that was left there.
pub(super) fn remove_left_in(directory: impl AsFd, now: UnixMillis) {
    let Ok(entries) = Dir::read_from(&directory) else { return };
    for entry in entries.flatten() {
        let Ok(name) = entry.file_name().to_str() else { continue };
        remove_if_left(&directory, name, now);
    }
}

fn remove_if_left(directory: impl AsFd, name: &str, now: UnixMillis) -> bool {
    let Ok(stat) = statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) else { return false };
    let changed = UnixMillis(stat.st_ctime.saturating_mul(1_000));
    let is_left = is_hidden(name)
        && FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile
        && now.since(changed) >= LEFT_AFTER;
    is_left && unlinkat(directory, name, AtFlags::empty()).is_ok()
}
