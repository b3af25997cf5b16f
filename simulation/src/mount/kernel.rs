// SPDX-License-Identifier: Apache-2.0
//! Turns system calls into requests as Linux does: it walks paths, counts lookups, uses its caches,
//! checks what it can without the file system, and repeats a call once after `ESTALE`.

use std::{collections::BTreeMap, os::unix::fs::FileExt, rc::Rc, sync::Arc, time::SystemTime};

use larder_coordination::{Blocking, Lock, Span};
use larder_core::{Error, ErrorKind, Result};
use larder_vfs::{
    AttributeChanges, Entry, EntryName, InodeKind, Kernel as _, Opened, ROOT, ReadArgs, ReadSource,
    Request, Stat, Vfs, WriteArgs,
};
use rustix::fs::OFlags;

use crate::{
    kernel_caches::SystemCall,
    kernel_checks::{check_same_kind, directory, refusal, regular},
    model::{MODE, Output, TARGET, is_below},
    server::{MOUNT, Server},
    step::{Call, DESCRIPTORS, Fd},
};

/// Two threads that /proc does not know.
const WRITER: u32 = 1 << 30;
const OTHER: u32 = WRITER + 1;
/// The entries in one readdir reply.
const ENTRIES_PER_REPLY: usize = 3;

pub(crate) struct Kernel {
    server: Rc<Server>,
    inodes: BTreeMap<u64, CachedInode>,
    /// The inode and the handle of each descriptor.
    pub(crate) descriptors: [Option<(u64, Opened)>; DESCRIPTORS],
    /// The result of a lookup that the next open does not repeat.
    pub(crate) earlier_lookup: Option<Stat>,
    /// Whether a call is being repeated after `ESTALE`, and so uses no cached name.
    is_repeating: bool,
}

#[derive(Default)]
struct CachedInode {
    lookups: u64,
    /// The whole file, if it is in the page cache.
    pages: Option<Vec<u8>>,
    modified: Option<SystemTime>,
}

impl Kernel {
    pub(crate) fn new(server: Rc<Server>) -> Self {
        Self {
            server,
            inodes: BTreeMap::new(),
            descriptors: [None; DESCRIPTORS],
            earlier_lookup: None,
            is_repeating: false,
        }
    }

    pub(crate) async fn call(&mut self, call: Call) -> Result<Output> {
        let mut result = Box::pin(self.attempt(call)).await;
        if call.has_path() && result.as_ref().is_err_and(|it| it.kind() == ErrorKind::Stale) {
            self.is_repeating = true;
            result = Box::pin(self.attempt(call)).await;
            self.is_repeating = false;
        }
        self.server.caches.set_system_call(SystemCall::Other);
        self.server.caches.set_open(self.descriptors.iter().flatten().map(|(inode, _)| *inode));
        result
    }

    /// Takes an exclusive flock(2), which the descriptor's close releases. Returns whether it did.
    pub(crate) async fn lock(&mut self, fd: Fd, blocking: Blocking) -> Result<bool> {
        let (inode, Opened { handle, .. }) = self.descriptors[fd].expect("the file is open");
        let span = Span { is_flock: true, ..Span::WHOLE };
        let lock = Lock { owner: handle, inode, handle, process: WRITER, ..Lock::of(span) };
        let call = async |vfs: &Arc<Vfs>, request| vfs.lock(request, lock, blocking).await;
        Ok(self.server.request(WRITER, call).await?.is_none())
    }

    /// If the mount has ended, forgets everything and uses the next one. Returns whether it has.
    pub(crate) fn remount_if_lost(&mut self) -> bool {
        let is_lost = self.server.has_lost_mount.take();
        if is_lost {
            *self = Self::new(Rc::clone(&self.server));
        }
        is_lost
    }

    /// Drops all pages, and the inodes that are not open.
    pub(crate) fn evict(&mut self) {
        let is_open = |number| self.descriptors.iter().flatten().any(|(inode, _)| *inode == number);
        for (number, inode) in self.inodes.extract_if(.., |number, _| !is_open(*number)) {
            self.server.caches.evict(number);
            self.server.vfs().forget(number, inode.lookups);
        }
        self.inodes.values_mut().for_each(|inode| inode.pages = None);
    }

    pub(crate) async fn find(&mut self, path: &str) -> Result<Stat> {
        let name = self.name(path).await?;
        self.look_up(&name).await
    }

    pub(crate) async fn sync_directory(&mut self, path: &str) -> Result<()> {
        let inode = self.find(path).await?.inode;
        self.server.request(WRITER, async |vfs, _| vfs.sync_directory(inode).await).await
    }

    pub(crate) async fn stat(&mut self, inode: u64) -> Result<Stat> {
        self.attributes(inode, true).await
    }

    async fn attributes(&self, inode: u64, is_open: bool) -> Result<Stat> {
        let caches = &self.server.caches;
        if let Some(stat) = caches.attributes_of(inode) {
            return Ok(stat);
        }
        let sent = caches.version();
        let call = async |vfs: &Arc<Vfs>, request| vfs.stat(request, inode, is_open).await;
        let stat = self.server.request(WRITER, call).await?;
        caches.insert_attributes(stat, sent);
        Ok(stat)
    }

    async fn look_up(&mut self, name: &EntryName) -> Result<Stat> {
        let caches = &self.server.caches;
        if let Some(inode) = caches.inode_of(name).filter(|_| !self.is_repeating) {
            // The kernel needs the attributes to check permissions.
            return self.attributes(inode, false).await;
        }
        caches.remove_name(name);
        let sent = caches.version();
        let call = async |vfs: &Arc<Vfs>, request| vfs.lookup(request, name).await;
        let entry = self.server.request(WRITER, call).await?;
        caches.insert_entry(name, &entry, sent);
        self.inodes.entry(entry.stat.inode).or_default().lookups += 1;
        Ok(entry.stat)
    }

    async fn attempt(&mut self, call: Call) -> Result<Output> {
        self.server.caches.set_system_call(SystemCall::of(call));
        let descriptors = self.descriptors;
        let open = |fd: Fd| descriptors[fd].expect("only allowed calls are made");
        match call {
            Call::Open(fd, path, flags) => {
                self.descriptors[fd] = Some(self.open(path, flags).await?)
            }
            Call::Close(fd) => {
                self.descriptors[fd] = None;
                let (_, opened) = open(fd);
                self.close(opened).await?;
            }
            Call::Write(fd, offset, content) => {
                let (inode, opened) = open(fd);
                self.write(inode, opened, offset, &content.bytes()).await?
            }
            Call::Resize(fd, length) => {
                let (inode, opened) = open(fd);
                self.resize(WRITER, inode, Some(opened.handle), length).await?;
            }
            Call::Sync(fd) => {
                let (_, opened) = open(fd);
                self.server
                    .request(WRITER, async |vfs, request| vfs.sync(request, opened.handle).await)
                    .await?
            }
            Call::Read(fd) => {
                let (inode, opened) = open(fd);
                return self.read(inode, opened).await;
            }
            Call::Cat(path) => return self.cat(path).await,
            Call::Stat(path) => return self.find(path).await.map(|stat| shown(&stat)),
            Call::List(path) => return self.list(path).await,
            Call::Truncate(path, length) => {
                let file = self.find(path).await.and_then(regular)?;
                self.resize(OTHER, file.inode, None, length).await?;
            }
            Call::Chmod(path, mode) => {
                let inode = self.find(path).await?.inode;
                let changes = AttributeChanges { permissions: Some(mode), ..Default::default() };
                self.set(WRITER, inode, changes).await?;
            }
            Call::Unlink(path) => self.remove(path, false).await?,
            Call::RemoveDirectory(path) => self.remove(path, true).await?,
            Call::MakeDirectory(path) => {
                let name = self.unused(path).await?;
                self.entry(async |vfs, request| vfs.make_directory(request, &name, 0o755).await)
                    .await?;
            }
            Call::Rename { from, to, replaces, is_by_writer } => {
                self.rename(from, to, replaces, if is_by_writer { WRITER } else { OTHER }).await?;
            }
            Call::Symlink(path) => {
                let name = self.unused(path).await?;
                let target = String::from_utf8_lossy(TARGET);
                self.entry(async |vfs, request| {
                    vfs.symlink(request, &name, (*target).into()).await
                })
                .await?;
            }
            Call::Link(from, to) => {
                let source = self.find(from).await.and_then(regular)?;
                let name = self.unused(to).await?;
                self.entry(async |vfs, request| vfs.link(request, source.inode, &name).await)
                    .await?;
            }
        }
        Ok(Output::Done)
    }

    /// Makes a request that returns an entry.
    async fn entry(
        &mut self,
        call: impl AsyncFn(&Arc<Vfs>, Request) -> Result<Entry>,
    ) -> Result<Stat> {
        let stat = self.server.request(WRITER, call).await?.stat;
        self.inodes.entry(stat.inode).or_default().lookups += 1;
        Ok(stat)
    }

    /// Walks to the directory of `path`.
    async fn name(&mut self, path: &str) -> Result<EntryName> {
        if path.is_empty() {
            return Ok(EntryName { parent: ROOT, name: MOUNT.into() });
        }
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        Ok(EntryName {
            parent: Box::pin(self.find(parent)).await.and_then(directory)?.inode,
            name: name.into(),
        })
    }

    async fn find_optional(&mut self, name: &EntryName) -> Result<Option<Stat>> {
        match self.look_up(name).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            found => found.map(Some),
        }
    }

    async fn unused(&mut self, path: &str) -> Result<EntryName> {
        let name = self.name(path).await?;
        self.find_optional(&name)
            .await?
            .map_or(Ok(name), |_| Err(refusal(ErrorKind::AlreadyExists)))
    }

    async fn open(&mut self, path: &str, flags: OFlags) -> Result<(u64, Opened)> {
        let name = self.name(path).await?;
        let found = match self.earlier_lookup.take() {
            Some(stat) => Some(stat),
            None => self.find_optional(&name).await?,
        };
        let (inode, opened) = match found {
            Some(_) if flags.contains(OFlags::EXCL) => {
                return Err(refusal(ErrorKind::AlreadyExists));
            }
            Some(stat) => {
                let inode = regular(stat)?.inode;
                (
                    inode,
                    self.server
                        .request(WRITER, async |vfs, request| vfs.open(request, inode, flags).await)
                        .await?,
                )
            }
            None if flags.contains(OFlags::CREATE) => {
                let create =
                    async |vfs: &Arc<Vfs>, request| vfs.create(request, &name, MODE, flags).await;
                let (entry, opened) = self.server.request(WRITER, create).await?;
                self.inodes.entry(entry.stat.inode).or_default().lookups += 1;
                (entry.stat.inode, opened)
            }
            None => return Err(refusal(ErrorKind::NotFound)),
        };
        self.pages(inode).take_if(|_| !opened.keeps_cache);
        if found.is_some() && flags.contains(OFlags::TRUNC) {
            let resized = self.resize(WRITER, inode, None, 0).await;
            if resized.is_err() {
                self.release(opened).await;
            }
            resized?;
        }
        Ok((inode, opened))
    }

    async fn close(&mut self, opened: Opened) -> Result<()> {
        let flush = async |vfs: &Arc<Vfs>, request| vfs.flush(request, opened.handle).await;
        let flushed =
            if opened.needs_flush { self.server.request(WRITER, flush).await } else { Ok(()) };
        self.release(opened).await;
        flushed
    }

    async fn release(&mut self, opened: Opened) {
        _ = self
            .server
            .request(0, async |vfs, _| {
                vfs.release(opened.handle);
                Ok(())
            })
            .await;
    }

    fn pages(&mut self, inode: u64) -> &mut Option<Vec<u8>> {
        for dropped in self.server.caches.take_dropped_pages() {
            self.inodes.entry(dropped).and_modify(|it| it.pages = None);
        }
        &mut self.inodes.get_mut(&inode).expect("the inode was looked up").pages
    }

    async fn write(
        &mut self,
        inode: u64,
        opened: Opened,
        offset: Option<usize>,
        bytes: &[u8],
    ) -> Result<()> {
        let start = match offset {
            Some(offset) => offset,
            None => self.stat(inode).await?.length as usize,
        };
        let args = WriteArgs {
            handle: opened.handle,
            offset: start as u64,
            is_writeback: false,
            is_append: offset.is_none(),
        };
        let pages = self.pages(inode).take();
        self.server
            .request(WRITER, async |vfs, request| match vfs.try_write(request, args, bytes)? {
                Some(()) => Ok(()),
                None => vfs.write(request, args, bytes.into()).await,
            })
            .await?;
        self.server.caches.expire_attributes(inode);
        *self.pages(inode) = pages.map(|mut pages| {
            pages.resize(pages.len().max(start + bytes.len()), 0);
            pages[start..][..bytes.len()].copy_from_slice(bytes);
            pages
        });
        Ok(())
    }

    async fn resize(
        &mut self,
        by: u32,
        inode: u64,
        handle: Option<u64>,
        length: usize,
    ) -> Result<()> {
        *self.pages(inode) = None;
        let length = Some(length as u64);
        self.set(by, inode, AttributeChanges { length, handle, ..Default::default() }).await
    }

    async fn set(&mut self, by: u32, inode: u64, changes: AttributeChanges) -> Result<()> {
        let set = async |vfs: &Arc<Vfs>, request| vfs.set_attributes(request, inode, changes).await;
        self.server.caches.expire_attributes(inode);
        self.server.request(by, set).await.map(drop)
    }

    /// Reads from the file system, and checks that the page cache would have given the same.
    async fn read(&mut self, inode: u64, opened: Opened) -> Result<Output> {
        if let Some(id) = opened.backing {
            return Ok(Output::Data(self.read_backing_file(id)));
        }
        let Stat { length, modified, .. } = self.stat(inode).await?;
        let is_shared = self.server.is_shared();
        // `FUSE_AUTO_INVAL_DATA`.
        let length = length as usize;
        let cached = self.inodes.entry(inode).or_default();
        if cached.modified.replace(modified) != Some(modified) && is_shared {
            cached.pages = None;
        }
        let args = ReadArgs { handle: opened.handle, offset: 0, length, is_buffered: false };
        let data = self
            .server
            .request(WRITER, async |vfs, request| {
                let mut data = vec![0; length];
                let count = match vfs.read(request, args)? {
                    ReadSource::Memory(bytes) => return Ok(bytes.to_vec()),
                    ReadSource::Staged(staged) => staged.read(&mut data, 0)?,
                    ReadSource::Stored(read) => read.read(&mut data).await?.unwrap_or(0),
                };
                data.truncate(count);
                Ok(data)
            })
            .await?;
        match self.pages(inode).replace(data.clone()) {
            Some(pages) if pages != data => Err(Error::corrupt("the page cache has other data")),
            _ => Ok(Output::Data(data)),
        }
    }

    fn read_backing_file(&self, id: u32) -> Vec<u8> {
        let file = self.server.caches.backing_file(id).expect("an open file keeps its backing id");
        let mut data = vec![0; file.metadata().expect("the file is open").len() as usize];
        file.read_exact_at(&mut data, 0).expect("the file is in memory");
        data
    }

    async fn cat(&mut self, path: &str) -> Result<Output> {
        let stat = self.find(path).await?;
        if stat.kind == InodeKind::Symlink {
            return self
                .server
                .request(WRITER, async |vfs, request| vfs.read_link(request, stat.inode).await)
                .await
                .map(Output::Data);
        }
        self.earlier_lookup = Some(stat);
        let (inode, opened) =
            self.open(path, OFlags::RDONLY).await.inspect_err(|_| self.earlier_lookup = None)?;
        let read = self.read(inode, opened).await;
        self.close(opened).await.and(read)
    }

    async fn list(&mut self, path: &str) -> Result<Output> {
        let inode = self.find(path).await.and_then(directory)?.inode;
        let handle = self
            .server
            .request(WRITER, async |vfs, request| vfs.open_directory(request, inode))
            .await?;
        let mut names = Vec::new();
        let mut position = 0;
        let listed = loop {
            let reply = self
                .server
                .request(WRITER, async |vfs, request| {
                    let mut entries = Vec::new();
                    vfs.read_directory(request, inode, handle, position).await?.fill_with_lookups(
                        |name, next, entry| {
                            let is_full = entries.len() == ENTRIES_PER_REPLY;
                            entries.extend((!is_full).then(|| (name.to_owned(), next, entry.stat)));
                            is_full
                        },
                    );
                    Ok(entries)
                })
                .await;
            let Some((_, next, _)) = reply.as_ref().ok().and_then(|it| it.last()) else {
                break reply;
            };
            position = *next;
            for (name, _, stat) in reply?.into_iter().filter(|(name, ..)| !name.starts_with('.')) {
                self.inodes.entry(stat.inode).or_default().lookups += 1;
                names.push((name, stat.kind));
            }
        };
        self.server.vfs().release_directory(handle);
        names.sort_by(|(one, _), (other, _)| one.cmp(other));
        listed.map(|_| Output::Names(names))
    }

    async fn remove(&mut self, path: &str, is_directory: bool) -> Result<()> {
        let name = self.name(path).await?;
        let stat = self.find(path).await?;
        check_same_kind(is_directory, &stat)?;
        self.server.caches.remove_name(&name);
        self.server
            .request(WRITER, async |vfs, request| match is_directory {
                true => vfs.remove_directory(request, &name).await,
                false => vfs.unlink(request, &name).await,
            })
            .await
    }

    async fn rename(&mut self, from: &str, to: &str, replaces: bool, thread: u32) -> Result<()> {
        let old = self.name(from).await?;
        let new = self.name(to).await?;
        let source = self.find_optional(&old).await?.ok_or(refusal(ErrorKind::NotFound))?;
        // The target of a rename is always looked up.
        self.server.caches.remove_name(&new);
        match self.find_optional(&new).await? {
            Some(_) if !replaces => return Err(refusal(ErrorKind::AlreadyExists)),
            Some(target) if target.inode == source.inode => return Ok(()),
            _ if is_below(to, from) => return Err(refusal(ErrorKind::Invalid)),
            _ if is_below(from, to) => return Err(refusal(ErrorKind::NotEmpty)),
            Some(target) => check_same_kind(source.kind == InodeKind::Directory, &target)?,
            None => {}
        }
        self.server.caches.remove_name(&old);
        self.server.caches.remove_name(&new);
        self.server
            .request(thread, async |vfs, request| vfs.rename(request, &old, &new, replaces).await)
            .await
    }
}

pub(crate) fn shown(stat: &Stat) -> Output {
    Output::Stat(stat.kind, stat.length, (stat.kind == InodeKind::File).then_some(stat.permissions))
}
