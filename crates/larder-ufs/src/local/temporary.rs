// SPDX-License-Identifier: Apache-2.0
//! Temporary files for writes in progress. A file is anonymous (`O_TMPFILE`) until it is complete,
//! so a crash leaves nothing behind. On file systems without `O_TMPFILE` (NFS, SMB, FAT), the file
//! has a hidden name in the destination directory instead.
//!
//! A crash does leave a named temporary file behind. Another machine could still be writing such a
//! file, so it counts as abandoned only after [`ABANDONED_AFTER`] without changes. An abandoned
//! file is removed when its directory is deleted. If a listing finds one, the next write or delete
//! removes it.

use std::{
    collections::BTreeSet,
    fs::File,
    mem::take,
    os::fd::{AsFd, AsRawFd},
    time::Duration,
};

use larder_core::{Random, UnixMillis};
use parking_lot::Mutex;
use rustix::{
    fs::{
        AtFlags, CWD, Dir, FileType, Mode, OFlags, RenameFlags, fstat, linkat, openat, renameat,
        renameat_with, statat, unlinkat,
    },
    io::{Errno, Result},
    path::Arg,
};

use crate::WritePrecondition;

use super::{
    destination::{WriteDestination, split},
    directories::{DIRECTORY, prune},
    fingerprint::has_full_stat,
    resolve::OpenRoot,
    root::check_fence,
};

/// The name prefix of temporary files.
pub(super) const TEMPORARY_PREFIX: &str = ".larder-tmp-";
/// How long an unchanged temporary file is retained. Far longer than any write timeout, to allow
/// for clock skew between machines.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);
/// Maximum number of temporary file names that are tracked.
const SEEN_MAX: usize = 1_000;

/// A file that is being written and is not yet at its destination.
pub(super) struct TemporaryFile {
    pub(super) file: File,
    /// The hidden name, or `None` if the file is anonymous.
    name: Option<String>,
}

impl TemporaryFile {
    pub(super) fn create(
        destination: &WriteDestination,
        random: &Random,
        permissions: u16,
    ) -> Result<Self> {
        let flags = OFlags::WRONLY | OFlags::CLOEXEC;
        let mode = Mode::from_raw_mode(permissions.into());
        if can_use_tmpfile(destination) {
            match openat(&destination.directory, ".", flags | OFlags::TMPFILE, mode) {
                // The file system does not support `O_TMPFILE`, so fall back to a named temporary
                // file.
                Err(Errno::OPNOTSUPP | Errno::ISDIR | Errno::INVAL) => {}
                // ext4 returns EPERM if the directory has been removed.
                Err(Errno::PERM) if fstat(&destination.directory)?.st_nlink == 0 => {
                    return Err(Errno::NOENT);
                }
                created => return Ok(Self { file: created?.into(), name: None }),
            }
        }
        let name = temporary_name(random);
        let file =
            openat(&destination.directory, &name, flags | OFlags::CREATE | OFlags::EXCL, mode)?;
        Ok(Self { file: file.into(), name: Some(name) })
    }

    /// Moves the file to its destination, replacing an existing file if the precondition allows.
    pub(super) fn persist(
        &mut self,
        destination: &WriteDestination,
        random: &Random,
        precondition: WritePrecondition<'_>,
    ) -> Result<()> {
        let name = match &self.name {
            Some(name) => name,
            None => match self.link(destination, &destination.name) {
                // `linkat` cannot replace an existing file, so link the new file to a temporary
                // name and then rename it.
                Err(Errno::EXIST) if precondition != WritePrecondition::IfAbsent => {
                    let name = temporary_name(random);
                    self.link(destination, &name)?;
                    self.name.insert(name)
                }
                linked => return linked,
            },
        };
        check_fence()?;
        match precondition {
            WritePrecondition::None | WritePrecondition::IfVersion(_) => {
                renameat(&destination.directory, name, &destination.directory, &destination.name)?
            }
            WritePrecondition::IfAbsent => rename_no_replace(destination, name)?,
        }
        self.name = None;
        Ok(())
    }

    fn link(&self, destination: &WriteDestination, name: impl Arg) -> Result<()> {
        let file = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        check_fence()?;
        linkat(CWD, file, &destination.directory, name, AtFlags::SYMLINK_FOLLOW)
    }

    /// Removes the temporary name, if the file was not persisted.
    pub(super) fn discard(self, destination: &WriteDestination) {
        if let Some(name) = self.name {
            // On failure, the file stays hidden and is cleaned up later.
            let _ = unlinkat(&destination.directory, name, AtFlags::empty());
        }
    }
}

/// Renames a file, failing if the destination exists.
fn rename_no_replace(destination: &WriteDestination, name: &str) -> Result<()> {
    let directory = &destination.directory;
    match renameat_with(directory, name, directory, &destination.name, RenameFlags::NOREPLACE) {
        // Fall back to a hard link: most network file systems support those but not
        // `RENAME_NOREPLACE`.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => {}
        renamed => return renamed,
    }
    match linkat(directory, name, directory, &destination.name, AtFlags::empty()) {
        // Hard links are unsupported too (an rclone mount reports this as EIO), so check for an
        // existing file just before a plain rename.
        Err(Errno::PERM | Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP | Errno::IO) => {
            match statat(directory, &destination.name, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(_) => Err(Errno::EXIST),
                Err(Errno::NOENT) => renameat(directory, name, directory, &destination.name),
                Err(errno) => Err(errno),
            }
        }
        linked => linked.and_then(|()| unlinkat(directory, name, AtFlags::empty())),
    }
}

/// Returns whether `O_TMPFILE` is safe to use. A userspace file system may accept it but fail to
/// link the file.
fn can_use_tmpfile(destination: &WriteDestination) -> bool {
    fstat(&destination.directory).is_ok_and(|stat| has_full_stat(stat.st_dev))
        && std::fs::exists("/proc/self/fd").unwrap_or(false)
}

fn temporary_name(random: &Random) -> String {
    format!("{TEMPORARY_PREFIX}{:016x}", random.next())
}

/// Returns whether `name` has the exact form of Larder's temporary file names.
fn is_temporary_name(name: &str) -> bool {
    let number = name.strip_prefix(TEMPORARY_PREFIX).unwrap_or_default();
    number.len() == 16 && number.bytes().all(|c| c.is_ascii_hexdigit())
}

/// The temporary files that listings have seen, as paths relative to the root.
#[derive(Debug, Default)]
pub(super) struct SeenTemporaryFiles(Mutex<BTreeSet<String>>);

impl SeenTemporaryFiles {
    pub(super) fn record(&self, path: String) {
        let mut seen = self.0.lock();
        if seen.len() < SEEN_MAX {
            seen.insert(path);
        }
    }

    /// Deletes the tracked temporary files that are abandoned, and clears the set. A later listing
    /// records the remaining files again.
    pub(super) fn remove_abandoned(&self, root_dir: &OpenRoot<'_>, now: UnixMillis) {
        for path in take(&mut *self.0.lock()) {
            let (parent, name) = split(&path);
            let directory = root_dir.resolve(parent, DIRECTORY);
            if directory.is_ok_and(|directory| remove_if_abandoned(directory, name, now)) {
                prune(root_dir, parent);
            }
        }
    }
}

/// Removes all abandoned temporary files from an open directory.
pub(super) fn remove_abandoned_in(directory: impl AsFd, now: UnixMillis) {
    let Ok(entries) = Dir::read_from(&directory) else { return };
    for entry in entries.flatten() {
        let Ok(name) = entry.file_name().to_str() else { continue };
        remove_if_abandoned(&directory, name, now);
    }
}

fn remove_if_abandoned(directory: impl AsFd, name: &str, now: UnixMillis) -> bool {
    let Ok(stat) = statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) else { return false };
    let changed = UnixMillis(stat.st_ctime.saturating_mul(1_000));
    let is_abandoned = is_temporary_name(name)
        && FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile
        && now.since(changed) >= ABANDONED_AFTER;
    is_abandoned && unlinkat(directory, name, AtFlags::empty()).is_ok()
}
