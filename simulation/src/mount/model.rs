// SPDX-License-Identifier: Apache-2.0
//! The reference file system: POSIX in memory, with the differences that `docs/mount.md` lists.

use std::collections::BTreeMap;

use larder_core::ErrorKind;
use larder_vfs::InodeKind;
use rustix::fs::OFlags;

use crate::step::{Call, DESCRIPTORS, Fd, Name};

/// The target of every symlink.
pub(crate) const TARGET: &[u8] = b"target";
/// The permissions of new files.
pub(crate) const MODE: u16 = 0o644;

/// What a call returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Output {
    Done,
    Data(Vec<u8>),
    /// The type, the length and the permissions of a file.
    Stat(InodeKind, u64, Option<u16>),
    Names(Vec<(String, InodeKind)>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Node {
    /// An index into [`Model::files`].
    File(usize),
    Directory,
    Symlink,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct File {
    pub(crate) data: Vec<u8>,
    /// `None` if a failure has left it open.
    pub(crate) mode: Option<u16>,
    /// Whether the store may lack the data.
    pub(crate) is_unsaved: bool,
    /// Whether the unsaved changes are more than appends.
    pub(crate) is_edited: bool,
    /// Whether the upload only replaces what it expects: the file is new or renamed, or a save has
    /// failed.
    pub(crate) is_conditional: bool,
    /// Whether it was truncated to zero since its last save, so the next one replaces any file.
    pub(crate) is_rewrite: bool,
    /// Whether its present writers have created or emptied it. Otherwise their saves are edits.
    pub(crate) began_empty: bool,
    /// Whether another writer has replaced or removed it.
    pub(crate) is_superseded: bool,
    /// Whether it was empty then, and versions are digests. A later empty file at its name is the
    /// same version, so its descriptors may follow that file.
    pub(crate) may_return: bool,
    /// The name that the file has lost in the store. A call that may change that name clears it.
    pub(crate) former_name: Option<Name>,
    /// What another writer has left at its name during a rewrite.
    pub(crate) rival: Option<Option<Vec<u8>>>,
    /// Whether reads may fail, because no copy could be made for them.
    pub(crate) may_be_stale: bool,
    /// The open file that this one was linked from, and gets the saves of.
    pub(crate) follows: Option<usize>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Descriptor {
    pub(crate) file: usize,
    pub(crate) is_writable: bool,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Model {
    pub(crate) names: BTreeMap<String, Node>,
    pub(crate) files: Vec<File>,
    pub(crate) descriptors: [Option<Descriptor>; DESCRIPTORS],
    /// Whether the mount is on a node of a cluster.
    pub(crate) is_shared: bool,
}

impl Model {
    /// Returns whether a program could make `call`, and the manual defines its effect.
    pub(crate) fn allows(&self, call: Call) -> bool {
        let is_own = |name| self.file_at(name).is_none_or(|it| self.files[it].follows.is_none());
        match call {
            Call::Open(fd, name, _) => self.descriptors[fd].is_none() && is_own(name),
            Call::Close(fd) | Call::Read(fd) => self.descriptors[fd].is_some(),
            Call::Write(fd, ..) if self.former_name_of(fd).is_some() => true,
            Call::Write(fd, ..) | Call::Resize(fd, _) | Call::Sync(fd) => self.descriptors[fd]
                .is_some_and(|it| it.is_writable && !self.files[it.file].is_superseded),
            Call::Truncate(name, _) | Call::Chmod(name, _) | Call::Link(name, _) => {
                is_own(name) && self.names.get(name) != Some(&Node::Symlink)
            }
            _ => true,
        }
    }

    pub(crate) fn apply(&mut self, call: Call) -> Result<Output, ErrorKind> {
        for file in &mut self.files {
            file.former_name.take_if(|name| call.may_change(name));
        }
        match call {
            Call::Open(fd, name, flags) => self.open(fd, name, flags)?,
            Call::Close(fd) => self.close(fd),
            Call::Write(fd, offset, content) => {
                let file = self.file_of(fd);
                self.files[file].is_edited |= offset.is_some();
                let data = self.change(file);
                let start = offset.unwrap_or(data.len());
                data.resize(data.len().max(start + content.length), 0);
                data[start..][..content.length].copy_from_slice(&content.bytes());
            }
            Call::Resize(fd, length) => self.resize(self.file_of(fd), length),
            Call::Sync(fd) => self.save(self.file_of(fd)),
            Call::Read(fd) => return Ok(Output::Data(self.files[self.file_of(fd)].data.clone())),
            Call::Cat(name) if self.find(name)? == Node::Symlink => {
                return Ok(Output::Data(TARGET.into()));
            }
            Call::Cat(name) => {
                return Ok(Output::Data(self.files[self.find_file(name)?].data.clone()));
            }
            Call::Stat(name) => return Ok(self.stat(self.find(name)?)),
            Call::List(name) => return self.list(name),
            Call::Truncate(name, length) => {
                let file = self.find_file(name)?;
                self.resize(file, length);
                if self.is_shared || !self.has_writer(file) {
                    self.save(file);
                }
            }
            Call::Chmod(name, mode) => {
                if let Node::File(file) = self.find(name)? {
                    self.files[file].mode = Some(mode);
                    // A cluster saves the mode at once, unless there is unsaved data.
                    let links = self.files.iter_mut().filter(|it| it.follows == Some(file));
                    links.filter(|_| self.is_shared).for_each(|link| link.mode = None);
                }
            }
            Call::Unlink(name) if self.find(name)? == Node::Directory => {
                return Err(ErrorKind::IsADirectory);
            }
            Call::Unlink(name) => drop(self.names.remove(name)),
            Call::MakeDirectory(name) => self.add(name, Node::Directory)?,
            Call::RemoveDirectory(name) => self.remove_directory(name)?,
            Call::Rename { from, to, replaces, .. } => self.rename(from, to, replaces)?,
            Call::Symlink(name) => self.add(name, Node::Symlink)?,
            Call::Link(from, to) => self.link(from, to)?,
        }
        Ok(Output::Done)
    }

    /// Puts another writer's file at `name`, or removes it.
    pub(crate) fn replace(&mut self, name: &str, data: Option<Vec<u8>>, mode: Option<u16>) {
        if let Some(Node::File(file)) = self.names.remove(name) {
            (self.files[file].is_superseded, self.files[file].may_be_stale) = (true, true);
        }
        if let Some(data) = data {
            self.files.push(File { data, mode, ..File::default() });
            self.names.insert(name.to_owned(), Node::File(self.files.len() - 1));
        }
    }

    /// Returns the name that a writer's file had before another writer replaced or removed it.
    pub(crate) fn former_name_of(&self, fd: Fd) -> Option<Name> {
        self.files[self.descriptors[fd].filter(|it| it.is_writable)?.file].former_name
    }

    pub(crate) fn file_at(&self, name: &str) -> Option<usize> {
        self.find_file(name).ok()
    }

    pub(crate) fn file_of(&self, fd: Fd) -> usize {
        self.descriptors[fd].expect("only allowed calls are made").file
    }

    pub(crate) fn has_writer(&self, file: usize) -> bool {
        self.descriptors.iter().flatten().any(|it| it.file == file && it.is_writable)
    }

    /// Checks that the directory of `name` exists.
    pub(crate) fn check_parent(&self, name: &str) -> Result<(), ErrorKind> {
        match name.rsplit_once('/').map(|(parent, _)| self.find(parent)).transpose()? {
            Some(Node::Directory) | None => Ok(()),
            Some(_) => Err(ErrorKind::NotADirectory),
        }
    }

    fn find(&self, name: &str) -> Result<Node, ErrorKind> {
        self.check_parent(name)?;
        let root = name.is_empty().then_some(Node::Directory);
        self.names.get(name).copied().or(root).ok_or(ErrorKind::NotFound)
    }

    /// Symlinks are not followed.
    fn find_file(&self, name: &str) -> Result<usize, ErrorKind> {
        match self.find(name)? {
            Node::File(file) => Ok(file),
            Node::Directory => Err(ErrorKind::IsADirectory),
            Node::Symlink => Err(ErrorKind::Invalid),
        }
    }

    fn add(&mut self, name: &str, node: Node) -> Result<(), ErrorKind> {
        self.check_parent(name)?;
        if self.names.contains_key(name) {
            return Err(ErrorKind::AlreadyExists);
        }
        self.names.insert(name.to_owned(), node);
        Ok(())
    }

    fn open(&mut self, fd: Fd, name: &str, flags: OFlags) -> Result<(), ErrorKind> {
        if flags.contains(OFlags::EXCL)
            || (flags.contains(OFlags::CREATE) && !self.names.contains_key(name))
        {
            self.add(name, Node::File(self.files.len()))?;
            self.files.push(File {
                mode: Some(MODE),
                is_unsaved: true,
                is_conditional: true,
                began_empty: true,
                ..File::default()
            });
        }
        let file = self.find_file(name)?;
        self.descriptors[fd] = Some(Descriptor { file, is_writable: flags.contains(OFlags::RDWR) });
        if flags.contains(OFlags::TRUNC) {
            self.resize(file, 0);
        }
        Ok(())
    }

    fn close(&mut self, fd: Fd) {
        if let Some(Descriptor { file, is_writable: true }) = self.descriptors[fd].take() {
            self.save(file);
            if !self.has_writer(file) {
                self.files[file].began_empty = false;
                self.files.iter_mut().for_each(|it| _ = it.follows.take_if(|it| *it == file));
            }
        }
    }

    fn change(&mut self, file: usize) -> &mut Vec<u8> {
        self.files[file].is_unsaved = true;
        &mut self.files[file].data
    }

    fn resize(&mut self, file: usize, length: usize) {
        if self.files[file].data.len() != length {
            self.change(file).resize(length, 0);
            self.files[file].is_rewrite |= length == 0;
            self.files[file].is_edited = true;
        }
        self.files[file].began_empty |= length == 0 && self.has_writer(file);
    }

    fn save(&mut self, file: usize) {
        let saved = &mut self.files[file];
        (saved.is_unsaved, saved.is_conditional) = (false, false);
        (saved.is_rewrite, saved.rival) = (false, None);
        saved.is_edited = false;
        let data = saved.data.clone();
        let mode = saved.mode;
        for link in self.files.iter_mut().filter(|it| it.follows == Some(file)) {
            (link.data, link.mode) = (data.clone(), mode);
        }
    }

    pub(crate) fn stat(&self, node: Node) -> Output {
        match node {
            Node::File(file) => Output::Stat(
                InodeKind::File,
                self.files[file].data.len() as u64,
                self.files[file].mode,
            ),
            Node::Directory => Output::Stat(InodeKind::Directory, 0, None),
            Node::Symlink => Output::Stat(InodeKind::Symlink, TARGET.len() as u64, None),
        }
    }

    fn list(&self, name: &str) -> Result<Output, ErrorKind> {
        if self.find(name)? != Node::Directory {
            return Err(ErrorKind::NotADirectory);
        }
        let entries = self.names.iter().filter_map(|(path, node)| {
            let (parent, child) = path.rsplit_once('/').unwrap_or(("", path));
            let Output::Stat(kind, ..) = self.stat(*node) else { return None };
            (parent == name).then(|| (child.to_owned(), kind))
        });
        Ok(Output::Names(entries.collect()))
    }

    fn remove_directory(&mut self, name: &str) -> Result<(), ErrorKind> {
        if self.list(name)? != Output::Names(Vec::new()) {
            return Err(ErrorKind::NotEmpty);
        }
        self.names.remove(name);
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str, replaces: bool) -> Result<(), ErrorKind> {
        self.check_parent(from).and(self.check_parent(to))?;
        let is_directory = self.find(from)? == Node::Directory;
        match self.names.get(to).copied() {
            Some(_) if !replaces => return Err(ErrorKind::AlreadyExists),
            _ if from == to => return Ok(()),
            _ if is_below(to, from) => return Err(ErrorKind::Invalid),
            _ if is_below(from, to) => return Err(ErrorKind::NotEmpty),
            Some(_) if is_directory => self.remove_directory(to)?,
            Some(Node::Directory) => return Err(ErrorKind::IsADirectory),
            _ => {}
        }
        let moved: Vec<_> =
            self.names.extract_if(.., |it, _| it == from || is_below(it, from)).collect();
        for (path, node) in moved {
            if let Node::File(file) = node {
                self.files[file].is_conditional |= self.files[file].is_unsaved;
                // The rename of a file leaves the other writer's version where it is.
                if let Some(rival) = self.files[file].rival.take_if(|_| !is_directory) {
                    self.replace(&path, rival, Some(MODE));
                }
            }
            self.names.insert(format!("{to}{}", &path[from.len()..]), node);
        }
        Ok(())
    }

    /// A hard link is a copy.
    fn link(&mut self, from: &str, to: &str) -> Result<(), ErrorKind> {
        let source = self.find_file(from)?;
        self.add(to, Node::File(self.files.len()))?;
        let File { data, mode, .. } = self.files[source].clone();
        let follows = self.has_writer(source).then_some(source);
        self.files.push(File { data, mode, follows, ..File::default() });
        Ok(())
    }
}

pub(crate) fn is_below(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.starts_with('/'))
}
