// SPDX-License-Identifier: Apache-2.0
//! Reads the visible entries of a directory, and records why others are skipped.

use std::{cell::OnceCell, ffi::OsStr, os::fd::OwnedFd, os::unix::ffi::OsStrExt, path::Path};

use larder_core::path::KEY_LENGTH_MAX;
use rustix::{
    fs::{AtFlags, Dir, DirEntry, FileType, OFlags, Stat, fstat, statat},
    io::{Errno, Result},
};

use crate::skipped::SkipReason;

use super::{
    fingerprint::Fingerprint,
    own::{InodeId, stat_cached},
    resolve::OpenRoot,
    temporary::TEMPORARY_PREFIX,
};

/// Maximum number of symbolic links to directories that a walk follows along one path.
const LINKS_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct VisibleEntry {
    /// The entry's name, with a trailing slash if it is a directory.
    pub(super) text: String,
    pub(super) kind: VisibleEntryKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VisibleEntryKind {
    File,
    LinkedFile,
    Directory,
    LinkedDirectory,
    /// A symbolic link that is not resolved.
    Link,
}

fn id_of(open: &OwnedFd) -> Result<InodeId> {
    Ok(InodeId::of(&stat_cached(open, Path::new(""))?))
}

/// Returns the `stat` of a link's target.
pub(super) fn stat_link(root: &OpenRoot<'_>, full: &str) -> Result<Stat> {
    fstat(root.resolve(full.trim_end_matches('/'), OFlags::PATH)?)
}

/// Iterates over the visible entries of a directory, in file system order.
pub(super) struct VisibleEntries<'a> {
    root: &'a OpenRoot<'a>,
    path: &'a str,
    /// `None` if the directory is not readable.
    open: Option<ReadableDirectory<'a>>,
    /// Number of symbolic links that the walk followed to reach this directory.
    links: usize,
    /// The ids of this directory and its ancestors, computed lazily to detect link cycles.
    ancestors: OnceCell<Vec<InodeId>>,
}

/// A directory that is open for listing.
struct ReadableDirectory<'a> {
    descriptor: &'a OwnedFd,
    id: InodeId,
    /// The entries that have not been read yet.
    entries: Dir,
}

impl<'a> VisibleEntries<'a> {
    pub(super) fn read(
        root: &'a OpenRoot<'a>,
        directory: Option<&'a OwnedFd>,
        path: &'a str,
        links: usize,
    ) -> Result<Self> {
        let open = directory.map(|descriptor| {
            let id = id_of(descriptor)?;
            Ok(ReadableDirectory { descriptor, id, entries: Dir::read_from(descriptor)? })
        });
        Ok(Self { root, path, open: open.transpose()?, links, ancestors: OnceCell::new() })
    }

    /// Collects all entries in descending order.
    pub(super) fn sorted(self) -> Result<Vec<VisibleEntry>> {
        let mut names = self.collect::<Result<Vec<_>>>()?;
        names.sort_unstable_by(|a, b| b.text.cmp(&a.text));
        Ok(names)
    }

    /// Converts a directory entry, or returns `None` if it is skipped.
    fn to_visible(&self, entry: &DirEntry) -> Option<VisibleEntry> {
        let bytes = entry.file_name().to_bytes();
        if matches!(bytes, b"." | b"..") {
            return None;
        }
        if bytes.starts_with(TEMPORARY_PREFIX.as_bytes()) {
            let name = String::from_utf8_lossy(bytes);
            self.root.root.temporary_files.record(format!("{}{name}", self.path));
            return None;
        }
        let skip = |reason| {
            let is_directory =
                entry.file_type() == FileType::Directory || reason == SkipReason::CyclicLink;
            let end = if is_directory && self.root.tree_listing.is_some() { "/" } else { "" };
            let name = format!("{}{}{end}", self.path, String::from_utf8_lossy(bytes));
            self.root.omit(reason, &name, || {
                let directory = self.open.as_ref()?.descriptor;
                let stat = statat(directory, bytes, AtFlags::SYMLINK_NOFOLLOW).ok()?;
                Some(Fingerprint::from_stat(&stat).listing_status())
            });
            None
        };
        let Ok(text) = str::from_utf8(bytes) else { return skip(SkipReason::NotUtf8) };
        let kind = match self.kind(entry, text)? {
            Ok(kind) => kind,
            Err(reason) => return skip(reason),
        };
        let is_directory =
            matches!(kind, VisibleEntryKind::Directory | VisibleEntryKind::LinkedDirectory);
        let text = if is_directory { format!("{text}/") } else { text.to_owned() };
        if self.path.len() + text.len() > KEY_LENGTH_MAX {
            return skip(SkipReason::TooLong);
        }
        Some(VisibleEntry { text, kind })
    }

    /// Returns the entry's kind or the reason to skip it, or `None` if it has vanished.
    fn kind(
        &self,
        entry: &DirEntry,
        text: &str,
    ) -> Option<std::result::Result<VisibleEntryKind, SkipReason>> {
        let ReadableDirectory { descriptor: open, id, .. } = self.open.as_ref()?;
        if self.root.root.own.contains(*id, OsStr::from_bytes(text.as_bytes())) {
            return Some(Err(SkipReason::OwnDirectory));
        }
        let kind = match entry.file_type() {
            FileType::Unknown => {
                let stat = statat(open, text, AtFlags::SYMLINK_NOFOLLOW).ok()?;
                FileType::from_raw_mode(stat.st_mode)
            }
            known => known,
        };
        Some(match kind {
            FileType::RegularFile => Ok(VisibleEntryKind::File),
            FileType::Directory => Ok(VisibleEntryKind::Directory),
            FileType::Symlink if self.root.keeps_links() => Ok(VisibleEntryKind::Link),
            FileType::Symlink => self.target(text),
            _ => Err(SkipReason::SpecialFile),
        })
    }

    fn target(&self, text: &str) -> std::result::Result<VisibleEntryKind, SkipReason> {
        let stat = match stat_link(self.root, &format!("{}{text}", self.path)) {
            Ok(stat) => stat,
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV | Errno::NAMETOOLONG) => {
                return Err(SkipReason::EscapingLink);
            }
            Err(_) => return Err(SkipReason::NotReadable),
        };
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => Ok(VisibleEntryKind::LinkedFile),
            FileType::Directory => {
                let is_cycle = self.ancestors().contains(&InodeId::from(&stat));
                let is_visible = !is_cycle && self.links < LINKS_MAX;
                if is_visible {
                    Ok(VisibleEntryKind::LinkedDirectory)
                } else {
                    Err(SkipReason::CyclicLink)
                }
            }
            _ => Err(SkipReason::SpecialFile),
        }
    }

    fn ancestors(&self) -> &[InodeId] {
        self.ancestors.get_or_init(|| {
            let paths = self.path.match_indices('/').map(|(slash, _)| &self.path[..slash]);
            // Ignore ancestors that cannot be opened: the walk cannot enter them through a link
            // either, so they cannot form a cycle.
            let id = |path: &str| id_of(&self.root.resolve(path, OFlags::PATH).ok()?).ok();
            paths.chain([""]).filter_map(id).collect()
        })
    }
}

impl Iterator for VisibleEntries<'_> {
    type Item = Result<VisibleEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.open.as_mut()?.entries.next()? {
                Ok(entry) => {
                    if let Some(name) = self.to_visible(&entry) {
                        return Some(Ok(name));
                    }
                }
                Err(errno) => return Some(Err(errno)),
            }
        }
    }
}
