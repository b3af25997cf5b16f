// SPDX-License-Identifier: Apache-2.0
//! The names that a directory shows, and why others are left out.

use std::{cell::OnceCell, ffi::OsStr, os::fd::OwnedFd, os::unix::ffi::OsStrExt, path::Path};

use larder_core::path::KEY_LENGTH_MAX;
use rustix::{
    fs::{AtFlags, Dir, DirEntry, FileType, OFlags, Stat, fstat, statat},
    io::{Errno, Result},
};

use crate::left_out::Why;

use super::{
    own::{Id, look},
    print::Print,
    top::Top,
    unfinished::HIDDEN,
};

/// Symbolic links to directories on one path at most, in one walk.
const LINKS_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct Name {
    /// With a slash at its end if it is a directory.
    pub(super) text: String,
    pub(super) kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    File,
    LinkedFile,
    Directory,
    LinkedDirectory,
    /// A symbolic link that is not resolved.
    Link,
}

fn id_of(open: &OwnedFd) -> Result<Id> {
    Ok(Id::of(&look(open, Path::new(""))?))
}

/// What a link leads to.
pub(super) fn stat_link(root: &Top<'_>, full: &str) -> Result<Stat> {
    fstat(root.resolve(full.trim_end_matches('/'), OFlags::PATH)?)
}

/// The names, as the file system gives them.
pub(super) struct Names<'a> {
    root: &'a Top<'a>,
    path: &'a str,
    /// `None` where the directory may not be read.
    open: Option<(&'a OwnedFd, Id, Dir)>,
    /// Directories that the walk entered by a link on its way here.
    links: usize,
    /// This directory and those above it. Only a link to a directory needs them.
    above: OnceCell<Vec<Id>>,
}

impl<'a> Names<'a> {
    pub(super) fn read(
        root: &'a Top<'a>,
        directory: Option<&'a OwnedFd>,
        path: &'a str,
        links: usize,
    ) -> Result<Self> {
        let open = directory.map(|open| Ok((open, id_of(open)?, Dir::read_from(open)?)));
        Ok(Self { root, path, open: open.transpose()?, links, above: OnceCell::new() })
    }

    /// All, the last first.
    pub(super) fn sorted(self) -> Result<Vec<Name>> {
        let mut names = self.collect::<Result<Vec<_>>>()?;
        names.sort_unstable_by(|a, b| b.text.cmp(&a.text));
        Ok(names)
    }

    /// `None` for what is left out.
    fn shown(&self, entry: &DirEntry) -> Option<Name> {
        let bytes = entry.file_name().to_bytes();
        if matches!(bytes, b"." | b"..") {
            return None;
        }
        if bytes.starts_with(HIDDEN.as_bytes()) {
            let name = String::from_utf8_lossy(bytes);
            self.root.root.unfinished.note(format!("{}{name}", self.path));
            return None;
        }
        let left_out = |why| {
            let is_directory =
                entry.file_type() == FileType::Directory || why == Why::LinkLeadsBack;
            let end = if is_directory && self.root.survey.is_some() { "/" } else { "" };
            let name = format!("{}{}{end}", self.path, String::from_utf8_lossy(bytes));
            self.root.omit(why, &name, || {
                let stat = statat(self.open.as_ref()?.0, bytes, AtFlags::SYMLINK_NOFOLLOW).ok()?;
                Some(Print::of(&stat).listed())
            });
            None
        };
        let Ok(text) = str::from_utf8(bytes) else { return left_out(Why::NotUtf8) };
        let kind = match self.kind(entry, text)? {
            Ok(kind) => kind,
            Err(why) => return left_out(why),
        };
        let is_directory = matches!(kind, Kind::Directory | Kind::LinkedDirectory);
        let text = if is_directory { format!("{text}/") } else { text.to_owned() };
        if self.path.len() + text.len() > KEY_LENGTH_MAX {
            return left_out(Why::TooLong);
        }
        Some(Name { text, kind })
    }

    /// What a name is, or why it is not shown; `None` where it is gone.
    fn kind(&self, entry: &DirEntry, text: &str) -> Option<std::result::Result<Kind, Why>> {
        let (open, id, _) = self.open.as_ref()?;
        if self.root.root.own.holds(*id, OsStr::from_bytes(text.as_bytes())) {
            return Some(Err(Why::OwnDirectory));
        }
        let kind = match entry.file_type() {
            FileType::Unknown => {
                let stat = statat(open, text, AtFlags::SYMLINK_NOFOLLOW).ok()?;
                FileType::from_raw_mode(stat.st_mode)
            }
            known => known,
        };
        Some(match kind {
            FileType::RegularFile => Ok(Kind::File),
            FileType::Directory => Ok(Kind::Directory),
            FileType::Symlink if self.root.keeps_links() => Ok(Kind::Link),
            FileType::Symlink => self.target(text),
            _ => Err(Why::SpecialFile),
        })
    }

    fn target(&self, text: &str) -> std::result::Result<Kind, Why> {
        let stat = match stat_link(self.root, &format!("{}{text}", self.path)) {
            Ok(stat) => stat,
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV | Errno::NAMETOOLONG) => {
                return Err(Why::LinkLeadsOut);
            }
            Err(_) => return Err(Why::NotReadable),
        };
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => Ok(Kind::LinkedFile),
            FileType::Directory => {
                let leads_back = self.above().contains(&Id::from(&stat));
                let is_shown = !leads_back && self.links < LINKS_MAX;
                if is_shown { Ok(Kind::LinkedDirectory) } else { Err(Why::LinkLeadsBack) }
            }
            _ => Err(Why::SpecialFile),
        }
    }

    fn above(&self) -> &[Id] {
        self.above.get_or_init(|| {
            let paths = self.path.match_indices('/').map(|(slash, _)| &self.path[..slash]);
            // What can't be opened here can't be entered either.
            let id = |path: &str| id_of(&self.root.resolve(path, OFlags::PATH).ok()?).ok();
            paths.chain([""]).filter_map(id).collect()
        })
    }
}

impl Iterator for Names<'_> {
    type Item = Result<Name>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.open.as_mut()?.2.next()? {
                Ok(entry) => {
                    if let Some(name) = self.shown(&entry) {
                        return Some(Ok(name));
                    }
                }
                Err(errno) => return Some(Err(errno)),
            }
        }
    }
}
