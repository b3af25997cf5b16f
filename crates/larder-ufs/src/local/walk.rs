// SPDX-License-Identifier: Apache-2.0
//! A walk over a directory tree in the byte order of full keys.
//!
//! A directory takes part in its parent's order as `name/`, because that is how the keys below it
//! begin: `a-b` comes before `a/x`. Between pages a walk sleeps without open descriptors, so that
//! it keeps no file system busy. What vanishes meanwhile is left out.
//!
//! A directory that shows nothing is met as its marker: the key `name/`, without bytes. So there is
//! a key behind every common prefix, as in S3.

use std::os::fd::OwnedFd;

use larder_core::Result;
use rustix::{
    fs::{AtFlags, FileType, OFlags, fstat, statat},
    io::Errno,
};

use crate::left_out::Why;

use super::{
    names::{Kind, Name, Names, stat_link},
    root::{File, Print, failed},
    top::Top,
};

/// Whether directories are entered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    /// Only the names of one directory.
    One,
    /// All below it.
    All,
}

/// What a walk meets.
#[derive(Debug)]
pub(super) enum Item {
    /// A regular file, or the marker of a directory.
    File { key: String, print: Print },
    /// A directory that is not entered; ends with a slash.
    Directory(String),
}

/// Where a walk begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum From {
    /// With keys greater than this.
    After(String),
    /// Behind all keys that begin with this.
    Behind(String),
}

/// The walk.
#[derive(Debug)]
pub(super) struct Walk {
    depth: Depth,
    from: Option<From>,
    /// That of the directory in which the walk begins.
    marker: Option<Item>,
    levels: Vec<Level>,
}

#[derive(Debug)]
struct Level {
    /// The directory's path below the root; empty or ending with a slash.
    path: String,
    open: Option<OwnedFd>,
    /// Of this directory and those above it, the walk entered so many by a link.
    links: usize,
    /// In reverse order: the next is the last.
    names: Vec<Name>,
}

impl Walk {
    /// A walk over keys that begin with `prefix`. A directory that does not exist has no keys.
    pub(super) fn new(
        root: &Top<'_>,
        prefix: &str,
        depth: Depth,
        from: Option<From>,
    ) -> Result<Self> {
        let (path, partial) = match prefix.rfind('/') {
            Some(slash) => prefix.split_at(slash + 1),
            None => ("", prefix),
        };
        let mut walk = Self { depth, from, marker: None, levels: Vec::new() };
        let holdable = path.is_empty() || super::root::is_legal(path.trim_end_matches('/'));
        if holdable && !path.ends_with("//") {
            let marker = walk.enter(root, path.to_owned(), 0)?;
            walk.marker = marker.filter(|_| partial.is_empty());
        }
        if let Some(level) = walk.levels.last_mut() {
            level.names.retain(|name| name.text.starts_with(partial));
        }
        Ok(walk)
    }

    /// Names held in memory.
    pub(super) fn names(&self) -> usize {
        self.levels.iter().map(|level| level.names.len()).sum()
    }

    /// Closes what is open until the next call.
    pub(super) fn rest(&mut self) {
        for level in &mut self.levels {
            level.open = None;
        }
    }

    /// The next item in order.
    pub(super) fn next(&mut self, root: &Top<'_>) -> Result<Option<Item>> {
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
            let links = level.links + usize::from(name.kind == Kind::LinkedDirectory);
            match name.kind {
                Kind::File | Kind::LinkedFile | Kind::Link => {
                    if !self.wants_file(&full) {
                        continue;
                    }
                    if let Some(print) = self.print(root, &name, &full)? {
                        return Ok(Some(Item::File { key: full, print }));
                    }
                }
                Kind::Directory | Kind::LinkedDirectory => match self.depth {
                    Depth::All if root.skips(&full) => match self.wants_file(&full) {
                        true => return Ok(Some(Item::File { key: full, print: Print::default() })),
                        false => continue,
                    },
                    Depth::All if self.wants_inside(&full) => {
                        if let Some(marker) = self.enter(root, full, links)? {
                            return Ok(Some(marker));
                        }
                    }
                    Depth::One if self.wants_prefix(root, &full)? => {
                        return Ok(Some(Item::Directory(full)));
                    }
                    _ => {}
                },
            }
        }
    }

    fn wants_file(&self, key: &str) -> bool {
        match &self.from {
            None => true,
            Some(From::After(after)) => key > after.as_str(),
            Some(From::Behind(group)) => key > group.as_str() && !key.starts_with(group.as_str()),
        }
    }

    fn wants_inside(&self, directory: &str) -> bool {
        match &self.from {
            None => true,
            Some(From::After(at)) => directory > at.as_str() || at.starts_with(directory),
            Some(From::Behind(group)) if directory.starts_with(group.as_str()) => false,
            Some(From::Behind(at)) => directory > at.as_str() || at.starts_with(directory),
        }
    }

    /// Whether a directory that is not entered holds keys behind the start.
    fn wants_prefix(&self, root: &Top<'_>, directory: &str) -> Result<bool> {
        match &self.from {
            Some(From::After(at)) if at.starts_with(directory) => {
                let mut inside = Walk::new(root, directory, Depth::All, self.from.clone())?;
                Ok(inside.next(root)?.is_some())
            }
            _ => Ok(self.wants_inside(directory)),
        }
    }

    /// Reads a directory and puts it on top; gives its marker if it shows nothing. One that has
    /// vanished has no keys.
    fn enter(&mut self, root: &Top<'_>, path: String, links: usize) -> Result<Option<Item>> {
        let Some(open) = Open::new(root, &path)? else { return Ok(None) };
        let names = open.names(root, &path, links)?.sorted();
        let names = names.map_err(|errno| failed(errno, &named(&path)))?;
        if names.is_empty() {
            let is_wanted = !path.is_empty() && self.wants_file(&path);
            return Ok(is_wanted.then_some(Item::File { key: path, print: open.print }));
        }
        self.levels.push(Level { path, open: Some(open.directory), links, names });
        Ok(None)
    }

    /// The print of a file in the current directory; `None` when it is gone or something else.
    fn print(&mut self, root: &Top<'_>, name: &Name, full: &str) -> Result<Option<Print>> {
        let stat = if name.kind == Kind::LinkedFile {
            stat_link(root, full)
        } else {
            let Some(level) = self.levels.last_mut() else { return Ok(None) };
            if level.open.is_none() {
                level.open = Open::new(root, &level.path)?.map(|open| open.directory);
            }
            let Some(open) = &level.open else { return Ok(None) };
            statat(open, &name.text, AtFlags::SYMLINK_NOFOLLOW)
        };
        match stat {
            Ok(stat) => {
                let is_shown = match FileType::from_raw_mode(stat.st_mode) {
                    FileType::Symlink => root.keeps_links(),
                    kind => kind == FileType::RegularFile,
                };
                Ok(is_shown.then(|| Print::of(&stat)))
            }
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV) => Ok(None),
            // Who took it for gone would remove its copy.
            Err(_) => {
                root.omit(Why::NotReadable, full, || None);
                Ok(None)
            }
        }
    }
}

/// The marker of the directory `path`, which ends with a slash, if that shows nothing.
pub(super) fn open_marker(root: &Top<'_>, path: &str) -> Result<Option<File>> {
    let Some(open) = Open::new(root, path)? else { return Ok(None) };
    let first = open.names(root, path, 0)?.next().transpose();
    let first = first.map_err(|errno| failed(errno, &named(path)))?;
    Ok(first.is_none().then_some(File { file: open.directory, print: open.print }))
}

/// A directory as an error names it.
fn named(path: &str) -> String {
    match path {
        "" => "the mount's root directory".to_owned(),
        path => format!("the directory '{path}'"),
    }
}

/// An open directory.
struct Open {
    directory: OwnedFd,
    may_be_read: bool,
    print: Print,
}

impl Open {
    /// `None` where there is none.
    fn new(root: &Top<'_>, path: &str) -> Result<Option<Self>> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY;
        // The dot asks for the right to open what is in it, too.
        let opened = match root.resolve(format!("{path}."), flags) {
            Err(Errno::ACCESS | Errno::PERM) if !path.is_empty() => {
                root.omit(Why::NotReadable, path, || None);
                let closed = root.resolve(path, OFlags::PATH | OFlags::DIRECTORY);
                closed.map(|directory| (directory, false))
            }
            opened => opened.map(|directory| (directory, true)),
        };
        let (directory, may_be_read) = match opened {
            Ok(opened) => opened,
            Err(
                Errno::NOENT
                | Errno::NOTDIR
                | Errno::LOOP
                | Errno::XDEV
                | Errno::NAMETOOLONG
                | Errno::ACCESS,
            ) if !path.is_empty() => return Ok(None),
            Err(errno) => return Err(failed(errno, &named(path))),
        };
        let stat = fstat(&directory).map_err(|errno| failed(errno, &named(path)))?;
        Ok(Some(Self { directory, may_be_read, print: Print::of(&stat) }))
    }

    /// What it shows: nothing where it may not be read.
    fn names<'a>(&'a self, root: &'a Top<'a>, path: &'a str, links: usize) -> Result<Names<'a>> {
        let directory = self.may_be_read.then_some(&self.directory);
        Names::read(root, directory, path, links).map_err(|errno| failed(errno, &named(path)))
    }
}
