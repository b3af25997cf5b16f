// SPDX-License-Identifier: Apache-2.0
//! Gives the entries of a listing their modes and owners, through the FUSE mount.
//!
//! Nobody gains access by it. Where Alluxio's permissions can't be kept, an entry gets fewer.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File, Permissions},
    io,
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, PermissionsExt, chown},
    },
    thread,
};

use larder_alluxio::{ListedEntry, Listing, ancestors};
use rustix::{
    fs::{Mode, OFlags, ResolveFlags, mkdirat, openat2},
    io::Errno,
};

use super::{Outcome, accounts::Accounts};

/// The number of entries that are changed at once. Each change blocks on a request to the store.
const THREADS: usize = 32;
const ALL_BITS: u32 = 0o7777;
const OWNER_BITS: u32 = 0o700;

/// Changes entries below the mount point, or only finds out what it would change.
pub(super) struct FileImport<'a> {
    pub(super) mount_point: File,
    pub(super) accounts: Accounts<'a>,
    pub(super) applies: bool,
}

impl FileImport<'_> {
    /// Handles one level of the tree after the other, and reports each entry that differs.
    pub(super) fn run(&self, listing: &Listing<'_>, mut report: impl FnMut(&str, Outcome)) {
        let mut levels = BTreeMap::<_, Vec<_>>::new();
        for (path, entry) in listing.entries.iter().filter(|(path, _)| **path != "/") {
            levels.entry(ancestors(path).count()).or_default().push((*path, entry));
        }
        // The directories that keep somebody out in Alluxio, and may not here.
        let mut left_open = BTreeSet::new();
        for batch in levels.values().flat_map(|it| it.chunks(THREADS * THREADS)) {
            let import = |&(path, entry): &(&str, &ListedEntry<'_>)| {
                let is_exposed = ancestors(path).any(|it| left_open.contains(it));
                self.import(path, entry, is_exposed)
            };
            for ((path, entry), outcome) in batch.iter().zip(in_parallel(batch, import)) {
                match outcome {
                    Ok(outcome) => outcome.into_iter().for_each(|it| report(path, it)),
                    Err(error) => {
                        let restricts = |it: larder_alluxio::Permissions<'_>| {
                            it.has_acl || it.mode & 0o011 != 0o011
                        };
                        if entry.is_directory && entry.permissions.is_some_and(restricts) {
                            left_open.insert(*path);
                        }
                        report(path, Outcome::Problem(explain(&error)));
                    }
                }
            }
        }
    }

    fn import(
        &self,
        path: &str,
        entry: &ListedEntry<'_>,
        is_exposed: bool,
    ) -> io::Result<Option<Outcome>> {
        let mut changes = Vec::new();
        let file = match self.open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && entry.is_directory => {
                changes.push("create".to_owned());
                self.applies.then(|| self.create(path)).transpose()?
            }
            opened => Some(opened?),
        };
        let mut bytes = 0;
        if let Some(file) = file {
            let before = file.metadata()?;
            if before.is_dir() != entry.is_directory {
                return Err(io::Error::other("it is a file on one side, a directory on the other"));
            }
            bytes = if before.is_dir() { 0 } else { before.len() };
            if let Some(listed) = entry.permissions {
                self.set_permissions(&file, listed, is_exposed, &mut changes)?;
            }
        }
        Ok((!changes.is_empty()).then(|| Outcome::Change { text: changes.join(", "), bytes }))
    }

    fn set_permissions(
        &self,
        file: &File,
        listed: larder_alluxio::Permissions<'_>,
        is_exposed: bool,
        changes: &mut Vec<String>,
    ) -> io::Result<()> {
        // The only way to change what a descriptor of `O_PATH` names.
        let name = format!("/proc/self/fd/{}", file.as_raw_fd());
        let (before, owners) = (file.metadata()?, self.accounts[&listed.owners]);
        let user = owners.user.filter(|it| *it != before.uid());
        let group = owners.group.filter(|it| *it != before.gid());
        changes.extend(user.map(|it| format!("owner {it}")));
        changes.extend(group.map(|it| format!("group {it}")));
        let owned = match self.applies && user.or(group).is_some() {
            true => chown(&name, user, group),
            false => Ok(()),
        };
        let has_group = owners.group.is_some() && (group.is_none() || owned.is_ok());
        let mode = match listed.has_acl || is_exposed {
            true => listed.mode & OWNER_BITS,
            false if has_group => listed.mode,
            false => for_any_group(listed.mode),
        };
        if before.mode() & ALL_BITS != mode {
            changes.push(match mode == listed.mode {
                true => format!("mode {mode:03o}"),
                false => format!("mode {mode:03o} instead of {:03o}", listed.mode),
            });
            if self.applies {
                fs::set_permissions(&name, Permissions::from_mode(mode))?;
            }
        }
        owned?;
        let after = file.metadata()?;
        let is_kept = after.mode() & ALL_BITS == mode
            && user.is_none_or(|it| it == after.uid())
            && group.is_none_or(|it| it == after.gid());
        match self.applies && !is_kept {
            true => Err(io::Error::other("the mount has ignored the change; see fuse.owners")),
            false => Ok(()),
        }
    }

    /// Follows no symbolic link, because anybody who can write to the store could make one.
    fn open(&self, path: &str) -> io::Result<File> {
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        Ok(openat2(&self.mount_point, format!("./{path}"), flags, Mode::empty(), resolve)?.into())
    }

    fn create(&self, path: &str) -> io::Result<File> {
        let (parent, name) = path.rsplit_once('/').unwrap_or_default();
        mkdirat(self.open(parent)?, name, Mode::from_raw_mode(0o777))?;
        self.open(path)
    }
}

/// Leaves the group and the others only what both may do, so that it doesn't matter who is in it.
fn for_any_group(mode: u32) -> u32 {
    let common = mode >> 3 & mode & 0o7;
    mode & OWNER_BITS | common << 3 | common
}

fn explain(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "it is not in the store; run `alluxio fs persist`".to_owned(),
        io::ErrorKind::ReadOnlyFilesystem => {
            "its mount is read-only; make that writable for the import".to_owned()
        }
        _ if Errno::from_io_error(error) == Some(Errno::LOOP) => {
            "it is a symbolic link in Larder, or below one".to_owned()
        }
        _ => error.to_string(),
    }
}

fn in_parallel<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    thread::scope(|scope| {
        let parts = items.chunks(items.len().div_ceil(THREADS));
        let threads = parts.map(|it| scope.spawn(|| Vec::from_iter(it.iter().map(&work))));
        let results = Vec::from_iter(threads).into_iter().map(|it| it.join());
        results.flat_map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}
