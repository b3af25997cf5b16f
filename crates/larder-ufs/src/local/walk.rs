// SPDX-License-Identifier: Apache-2.0
//! Walks a directory tree in the byte order of full keys.
//!
//! A directory sorts within its parent as `name/`, because that is the prefix of its keys: `a-b`
//! comes before `a/x`. Between pages, a walk closes its descriptors so that it does not keep the
//! file system busy. Entries that vanish in the meantime are skipped.
//!
//! A directory without visible entries is returned as a directory marker: a zero-length object
//! `name/`. As in S3, every common prefix therefore has at least one key.

use std::os::fd::OwnedFd;

use larder_core::Result;
use rustix::{
    fs::{AtFlags, FileType, OFlags, fstat, statat},
    io::Errno,
};

use crate::skipped::SkipReason;

use super::{
    entries::{VisibleEntries, VisibleEntry, VisibleEntryKind, stat_link},
    resolve::OpenRoot,
    root::{Fingerprint, OpenedFile, errno_to_error},
};

/// Whether a walk descends into subdirectories.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WalkDepth {
    /// List only the entries of one directory.
    One,
    /// List recursively.
    All,
}

/// An item returned by a walk.
#[derive(Debug)]
pub(super) enum WalkItem {
    /// A regular file, or the marker of a directory.
    File { key: String, fingerprint: Fingerprint },
    /// The marker of a directory whose entries Larder may not read.
    Unreadable { key: String, fingerprint: Fingerprint },
    /// A directory that is not entered; ends with a slash.
    Directory(String),
}

/// Where a walk starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum WalkStart {
    /// At the first key greater than this one.
    After(String),
    /// After all keys with this prefix.
    AfterPrefix(String),
}

impl WalkStart {
    fn is_inside(&self, directory: &str) -> bool {
        let (Self::After(name) | Self::AfterPrefix(name)) = self;
        name.starts_with(directory)
    }
}

/// The state of a walk over a directory tree.
#[derive(Debug)]
pub(super) struct DirectoryWalk {
    depth: WalkDepth,
    from: Option<WalkStart>,
    /// The marker of the starting directory, if it is empty.
    marker: Option<WalkItem>,
    levels: Vec<WalkFrame>,
}

#[derive(Debug)]
struct WalkFrame {
    /// The directory's path relative to the root; empty or ending with a slash.
    path: String,
    open: Option<OwnedFd>,
    /// Number of symbolic links that the walk followed to reach this directory.
    links: usize,
    /// The remaining entries in reverse order, so that the next one can be popped.
    names: Vec<VisibleEntry>,
}

impl DirectoryWalk {
    /// Starts a walk over the keys with `prefix`. A missing directory has no keys.
    pub(super) fn new(
        root: &OpenRoot<'_>,
        prefix: &str,
        depth: WalkDepth,
        from: Option<WalkStart>,
    ) -> Result<Self> {
        let (path, partial) = match prefix.rfind('/') {
            Some(slash) => prefix.split_at(slash + 1),
            None => ("", prefix),
        };
        let mut walk = Self { depth, from, marker: None, levels: Vec::new() };
        let is_valid = path.is_empty() || super::root::is_valid_key(path.trim_end_matches('/'));
        if is_valid && !path.ends_with("//") {
            let marker = walk.enter(root, path.to_owned(), 0)?;
            if !partial.is_empty() && matches!(marker, Some(WalkItem::Unreadable { .. })) {
                root.check_omission(Errno::ACCESS, path)?;
            }
            walk.marker = marker.filter(|_| partial.is_empty());
        }
        if let Some(level) = walk.levels.last_mut() {
            level.names.retain(|name| name.text.starts_with(partial));
        }
        Ok(walk)
    }

    /// Returns the number of names held in memory.
    pub(super) fn buffered_names(&self) -> usize {
        self.levels.iter().map(|level| level.names.len()).sum()
    }

    /// Closes the open directories; they are reopened on demand.
    pub(super) fn close_descriptors(&mut self) {
        for level in &mut self.levels {
            level.open = None;
        }
    }

    /// Returns the next item in key order.
    pub(super) fn next(&mut self, root: &OpenRoot<'_>) -> Result<Option<WalkItem>> {
        if let Some(marker) = self.marker.take() {
            return Ok(Some(marker));
        }
        loop {
            let Some(level) = self.levels.last_mut() else { return Ok(None) };
            let Some(name) = level.names.pop() else {
                self.levels.pop();
                continue;
            };
            let full = format!("{}{}", level.path, name.text);
            let links = level.links + usize::from(name.kind == VisibleEntryKind::LinkedDirectory);
            match name.kind {
                VisibleEntryKind::File | VisibleEntryKind::LinkedFile | VisibleEntryKind::Link => {
                    if !self.wants_file(&full) {
                        continue;
                    }
                    if let Some(fingerprint) = self.fingerprint(root, &name, &full)? {
                        return Ok(Some(WalkItem::File { key: full, fingerprint }));
                    }
                }
                VisibleEntryKind::Directory | VisibleEntryKind::LinkedDirectory => match self.depth
                {
                    WalkDepth::All if root.skips(&full) => match self.wants_file(&full) {
                        true => {
                            return Ok(Some(WalkItem::File {
                                key: full,
                                fingerprint: Fingerprint::default(),
                            }));
                        }
                        false => continue,
                    },
                    WalkDepth::All if self.wants_inside(&full) => {
                        if let Some(marker) = self.enter(root, full, links)? {
                            return Ok(Some(marker));
                        }
                    }
                    WalkDepth::One if self.wants_prefix(root, &full)? => {
                        return Ok(Some(WalkItem::Directory(full)));
                    }
                    _ => {}
                },
            }
        }
    }

    fn wants_file(&self, key: &str) -> bool {
        match &self.from {
            None => true,
            Some(WalkStart::After(after)) => key > after.as_str(),
            Some(WalkStart::AfterPrefix(group)) => {
                key > group.as_str() && !key.starts_with(group.as_str())
            }
        }
    }

    fn wants_inside(&self, directory: &str) -> bool {
        match &self.from {
            None => true,
            Some(WalkStart::After(at)) => directory > at.as_str() || at.starts_with(directory),
            Some(WalkStart::AfterPrefix(group)) if directory.starts_with(group.as_str()) => false,
            Some(WalkStart::AfterPrefix(at)) => {
                directory > at.as_str() || at.starts_with(directory)
            }
        }
    }

    /// Returns whether `directory` should be listed as a common prefix, because it has keys after
    /// the start position.
    fn wants_prefix(&self, root: &OpenRoot<'_>, directory: &str) -> Result<bool> {
        match &self.from {
            Some(WalkStart::After(at)) if at.starts_with(directory) => {
                let mut inside =
                    DirectoryWalk::new(root, directory, WalkDepth::All, self.from.clone())?;
                Ok(inside.next(root)?.is_some())
            }
            _ => Ok(self.wants_inside(directory)),
        }
    }

    /// Reads a directory and pushes it on the stack, or returns its marker if it has no visible
    /// entries. A directory that has vanished has no keys.
    fn enter(
        &mut self,
        root: &OpenRoot<'_>,
        path: String,
        links: usize,
    ) -> Result<Option<WalkItem>> {
        let Some(open) = WalkedDirectory::new(root, &path)? else { return Ok(None) };
        let names = open.names(root, &path, links)?.sorted();
        let names = names.map_err(|errno| errno_to_error(errno, &describe_directory(&path)))?;
        if !open.is_readable && self.from.as_ref().is_some_and(|it| it.is_inside(&path)) {
            root.check_omission(Errno::ACCESS, &path)?;
        }
        if names.is_empty() {
            let is_wanted = !path.is_empty() && self.wants_file(&path);
            let key = path;
            let fingerprint = open.fingerprint;
            return Ok(is_wanted.then_some(match open.is_readable {
                true => WalkItem::File { key, fingerprint },
                false => WalkItem::Unreadable { key, fingerprint },
            }));
        }
        self.levels.push(WalkFrame { path, open: Some(open.directory), links, names });
        Ok(None)
    }

    /// Returns the fingerprint of a file in the current directory, or `None` if it has vanished or
    /// changed type.
    fn fingerprint(
        &mut self,
        root: &OpenRoot<'_>,
        name: &VisibleEntry,
        full: &str,
    ) -> Result<Option<Fingerprint>> {
        let stat = if name.kind == VisibleEntryKind::LinkedFile {
            stat_link(root, full)
        } else {
            let Some(level) = self.levels.last_mut() else { return Ok(None) };
            if level.open.is_none() {
                level.open = WalkedDirectory::new(root, &level.path)?.map(|open| open.directory);
            }
            let Some(open) = &level.open else { return Ok(None) };
            statat(open, &name.text, AtFlags::SYMLINK_NOFOLLOW)
        };
        match stat {
            Ok(stat) => {
                let is_visible = match FileType::from_raw_mode(stat.st_mode) {
                    FileType::Symlink => root.keeps_links(),
                    kind => kind == FileType::RegularFile,
                };
                Ok(is_visible.then(|| Fingerprint::from_stat(&stat)))
            }
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV) => Ok(None),
            // Report the file as unreadable instead of silently omitting it, or a sync would assume
            // that it was deleted and remove its copy.
            Err(errno) => {
                root.omit(SkipReason::NotReadable, full, || None);
                root.check_omission(errno, full).map(|()| None)
            }
        }
    }
}

/// Opens the marker of the directory `path` (ending with a slash), if it has no visible entries.
pub(super) fn open_marker(root: &OpenRoot<'_>, path: &str) -> Result<Option<OpenedFile>> {
    let Some(open) = WalkedDirectory::new(root, path)? else { return Ok(None) };
    let first = open.names(root, path, 0)?.next().transpose();
    let first = first.map_err(|errno| errno_to_error(errno, &describe_directory(path)))?;
    Ok(first
        .is_none()
        .then_some(OpenedFile { file: open.directory, fingerprint: open.fingerprint }))
}

/// Describes a directory for error messages.
fn describe_directory(path: &str) -> String {
    match path {
        "" => "the mount's root directory".to_owned(),
        path => format!("the directory '{path}'"),
    }
}

/// An open directory.
struct WalkedDirectory {
    directory: OwnedFd,
    is_readable: bool,
    fingerprint: Fingerprint,
}

impl WalkedDirectory {
    /// Opens the directory `path`, or returns `None` if it does not exist.
    fn new(root: &OpenRoot<'_>, path: &str) -> Result<Option<Self>> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY;
        // Appending `.` to the path makes the kernel also check for search (execute) permission on
        // the directory.
        let opened = match root.resolve(format!("{path}."), flags) {
            Err(Errno::ACCESS | Errno::PERM) if !path.is_empty() => {
                root.omit(SkipReason::NotReadable, path, || None);
                let closed = root.resolve(path, OFlags::PATH | OFlags::DIRECTORY);
                closed.map(|directory| (directory, false))
            }
            opened => opened.map(|directory| (directory, true)),
        };
        let (directory, is_readable) = match opened {
            Ok(opened) => opened,
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV | Errno::NAMETOOLONG)
                if !path.is_empty() =>
            {
                return Ok(None);
            }
            Err(Errno::ACCESS) if !path.is_empty() => {
                return root.check_omission(Errno::ACCESS, path).map(|()| None);
            }
            Err(errno) => return Err(errno_to_error(errno, &describe_directory(path))),
        };
        let stat =
            fstat(&directory).map_err(|errno| errno_to_error(errno, &describe_directory(path)))?;
        Ok(Some(Self { directory, is_readable, fingerprint: Fingerprint::from_stat(&stat) }))
    }

    /// Returns the visible entries, or none if the directory is not readable.
    fn names<'a>(
        &'a self,
        root: &'a OpenRoot<'a>,
        path: &'a str,
        links: usize,
    ) -> Result<VisibleEntries<'a>> {
        let directory = self.is_readable.then_some(&self.directory);
        VisibleEntries::read(root, directory, path, links)
            .map_err(|errno| errno_to_error(errno, &describe_directory(path)))
    }
}
