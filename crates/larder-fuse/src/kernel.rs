// SPDX-License-Identifier: Apache-2.0
//! FUSE request handlers, one per operation. Each parses the request, passes the work to the
//! [`Executor`] and replies with the result.
//!
//! Mutating requests are handled in `kernel_writes`.

use std::{
    ffi::OsStr,
    io,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use fuser::{
    AccessFlags, BsdFileFlags, CopyFileRangeFlags, Errno, FileHandle, Filesystem, FopenFlags,
    Generation, INodeNo, IoctlFlags, KernelConfig, LockOwner, OpenFlags, RenameFlags, ReplyAttr,
    ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyIoctl,
    ReplyLseek, ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr, Request, TimeOrNow, WriteFlags,
};
use larder_staging::DataSource;
use rustix::fs::OFlags;

use crate::{
    changes::{AttributeChanges, IfExists},
    executor::{Executor, FuseOperation, METADATA_TIMEOUT},
    faults::may_be_read_around,
    inode::{Inode, abandoned},
    kernel_opens::OpenArgs,
    kernel_writes::{FallocateArgs, WriteArgs, permissions, reply_empty},
    listing::OpenDirectory,
    mount_changes::unmounted,
    negotiate,
    prefault::{PREFAULT_INODE, Prefault},
    program::CallingProcess,
    tree::{EntryName, NAME_LENGTH_MAX, Tree},
    xattr::{PREFIX, reply_xattr},
};

const LOOKUP: FuseOperation = FuseOperation("lookup");
const GETATTR: FuseOperation = FuseOperation("getattr");
pub(crate) const READ: FuseOperation = FuseOperation("read");
const OPENDIR: FuseOperation = FuseOperation("opendir");
const READDIR: FuseOperation = FuseOperation("readdir");
const READDIRPLUS: FuseOperation = FuseOperation("readdirplus");
const GETXATTR: FuseOperation = FuseOperation("getxattr");
const ACCESS: FuseOperation = FuseOperation("access");
const WRITE: FuseOperation = FuseOperation("write");

/// The [`fuser::Filesystem`] implementation that serves kernel requests.
#[derive(Debug, Clone)]
pub(crate) struct FuseServer {
    pub(crate) tree: Arc<Tree>,
    pub(crate) executor: Arc<Executor>,
    pub(crate) prefault: Arc<Prefault>,
}

impl FuseServer {
    pub(crate) fn read_only(&self) -> Errno {
        self.executor.count(WRITE, "EROFS");
        Errno::EROFS
    }
}

impl Filesystem for FuseServer {
    fn init(&mut self, _req: &Request, config: &mut KernelConfig) -> io::Result<()> {
        negotiate::configure(config, &self.tree.io_modes);
        Ok(())
    }

    fn lookup(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if name.len() > NAME_LENGTH_MAX {
            self.executor.count(LOOKUP, "ENAMETOOLONG");
            return reply.error(Errno::ENAMETOOLONG);
        }
        let tree = Arc::clone(&self.tree);
        let name = name.to_owned();
        let program = CallingProcess::of(req);
        let is_retry = tree.open_retries.includes(program);
        let work = async move {
            let name = EntryName { parent: parent.0, name: &name };
            let resolved = match is_retry {
                true => Box::pin(tree.lookup_in_retry(program, name)).await?,
                false => tree.lookup_visible(name).await?,
            };
            Ok((tree, resolved))
        };
        let limit = if is_retry { Duration::MAX } else { METADATA_TIMEOUT };
        self.executor.run(LOOKUP.by(program), limit, work, move |result| match result {
            Ok((tree, resolved)) => {
                let attributes = tree.seen_by(program, tree.remember(&resolved.inode));
                let (attr_ttl, name_ttl) = (tree.attribute_ttl(&resolved.inode), resolved.ttl);
                reply.entry_with_ttls(&attr_ttl, &name_ttl, &attributes, Generation(0));
            }
            Err(code) => reply.error(code.errno),
        });
    }

    fn forget(&self, req: &Request, ino: INodeNo, nlookup: u64) {
        match ino.0 {
            PREFAULT_INODE => self.prefault.arrive(req),
            number => self.tree.forget(number, nlookup),
        }
    }

    fn getattr(&self, req: &Request, ino: INodeNo, fh: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = self.tree.inode(ino.0).and_then(|inode| match &*inode {
            Inode::Draft(draft) if fh.is_none() && draft.is_abandoned() => Err(abandoned()),
            Inode::File(..) if fh.is_none() && self.tree.is_unmounted(ino.0) => Err(unmounted()),
            _ => Ok((self.tree.attribute_ttl(&inode), inode)),
        });
        let attributes =
            attributes.map(|(ttl, inode)| (ttl, self.tree.attributes_of(ino.0, &inode)));
        match self.executor.finish(GETATTR, attributes) {
            Ok((ttl, attributes)) => {
                reply.attr(&ttl, &self.tree.seen_by(CallingProcess::of(req), attributes))
            }
            Err(code) => reply.error(code.errno),
        }
    }

    fn open(&self, req: &Request, ino: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        self.open_file(OpenArgs { program: CallingProcess::of(req), ino, flags }, reply);
    }

    fn read(
        &self,
        req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        flags: OpenFlags,
        lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let program = CallingProcess::of(req);
        let (file, open) = match self.tree.source(fh.0) {
            Ok((DataSource::Stored(file), open)) => (file, open),
            Ok((DataSource::Staged(staged), _)) => {
                let range = offset..offset.saturating_add(size.into());
                return self.read_staged(program, staged, range, reply);
            }
            Err(error) => {
                let failed = self.executor.finish::<()>(READ, Err(error));
                return reply.error(failed.err().map_or(Errno::EIO, |code| code.errno));
            }
        };
        let is_buffered = may_be_read_around(flags, lock_owner);
        let held =
            open.as_ref().and_then(|it| self.tree.read_held(it, (offset, size), is_buffered));
        if let Some(bytes) = held {
            return reply.data(bytes);
        }
        let permits = Arc::clone(&file.read_permits);
        let buffered = open.filter(|_| is_buffered).map(|open| (open, program.task()));
        let reads = Arc::clone(&self.tree).read(file, offset, size, buffered);
        self.executor.run_read(READ.by(program), permits, reads, |result| match result {
            Ok(Some(buffer)) => reply.data(buffer.as_slice()),
            Ok(None) => reply.error(Errno::EAGAIN),
            Err(code) => reply.error(code.errno),
        });
    }

    fn release(
        &self,
        _req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        self.tree.release(fh.0);
        self.release_draft(fh);
        reply.ok();
    }

    fn flush(&self, req: &Request, _: INodeNo, fh: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        self.flush_draft(CallingProcess::of(req), fh, reply);
    }

    fn fsync(&self, req: &Request, _: INodeNo, fh: FileHandle, _: bool, reply: ReplyEmpty) {
        self.sync_draft(CallingProcess::of(req), fh, reply);
    }

    fn opendir(&self, req: &Request, ino: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        match self.executor.finish(OPENDIR, self.tree.directory(ino.0)) {
            Ok(directory) => {
                let number = CallingProcess::of(req).request.number();
                let listing = OpenDirectory::new(&self.tree.journal, number, directory);
                self.tree.listings.insert(number, listing);
                reply.opened(FileHandle(number), FopenFlags::empty());
            }
            Err(code) => reply.error(code.errno),
        }
    }

    fn readdir(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let call = READDIR.by(CallingProcess::of(req));
        let work = Arc::clone(&self.tree).list(ino.0, fh.0, offset);
        self.executor.run(call, METADATA_TIMEOUT, work, move |result| match result {
            Ok(entries) => {
                for entry in entries.entries_from(offset) {
                    let kind = entry.attributes.kind;
                    if reply.add(entry.attributes.ino, entry.next_position, kind, &entry.name) {
                        break;
                    }
                }
                reply.ok();
            }
            Err(code) => reply.error(code.errno),
        });
    }

    fn readdirplus(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        mut reply: ReplyDirectoryPlus,
    ) {
        let (program, tree) = (CallingProcess::of(req), Arc::clone(&self.tree));
        let call = READDIRPLUS.by(program);
        let work = Arc::clone(&self.tree).list(ino.0, fh.0, offset);
        self.executor.run(call, METADATA_TIMEOUT, work, move |result| match result {
            Ok(entries) => {
                for entry in entries.entries_from(offset) {
                    let attributes = tree.seen_by(program, entries.remember(&entry));
                    let (name, ttl) = (&entry.name, &entry.ttl);
                    let ino = attributes.ino;
                    if reply.add(ino, entry.next_position, name, ttl, &attributes, Generation(0)) {
                        entries.forget(&entry, ino.0);
                        break;
                    }
                }
                reply.ok();
            }
            Err(code) => reply.error(code.errno),
        });
    }

    fn releasedir(
        &self,
        _req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        let _last_use_may_be_elsewhere = self.tree.listings.remove(fh.0);
        reply.ok();
    }

    fn fsyncdir(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        reply.ok();
    }

    fn statfs(&self, _req: &Request, _ino: INodeNo, reply: ReplyStatfs) {
        self.reply_statfs(reply);
    }

    /// Reads an extended attribute. ACLs and security labels fail with `EOPNOTSUPP`, which tells
    /// `ls -l` not to query them for any other file on this file system.
    fn getxattr(&self, req: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        if !name.as_encoded_bytes().starts_with(b"user.") {
            return reply.error(Errno::EOPNOTSUPP);
        }
        let name = name.to_str().filter(|name| name.starts_with(PREFIX)).map(str::to_owned);
        let Some(name) = name else { return reply.error(Errno::NO_XATTR) };
        let tree = Arc::clone(&self.tree);
        let work = async move { tree.xattrs(ino.0).await };
        let call = GETXATTR.by(CallingProcess::of(req));
        self.executor.run(call, METADATA_TIMEOUT, work, move |result| match result {
            Ok(xattrs) => match xattrs.get(&name) {
                Some(value) => reply_xattr(reply, size, value),
                None => reply.error(Errno::NO_XATTR),
            },
            Err(code) => reply.error(code.errno),
        });
    }

    // List nothing, because `cp -a` would copy every listed attribute along with the file.
    fn listxattr(&self, _req: &Request, _ino: INodeNo, size: u32, reply: ReplyXattr) {
        reply_xattr(reply, size, &[]);
    }

    /// Called only if policies decide about access; otherwise the kernel checks permissions itself.
    fn access(&self, req: &Request, ino: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        let permitted = self.tree.authorize_inode(CallingProcess::of(req), ino.0, mask).map(drop);
        reply_empty(reply)(self.executor.finish(ACCESS, permitted));
    }

    fn readlink(&self, req: &Request, ino: INodeNo, reply: ReplyData) {
        self.read_link(CallingProcess::of(req), ino, reply);
    }

    /// Replies `ENOSYS`, so that the kernel handles `SEEK_DATA` and `SEEK_HOLE` itself from now on.
    fn lseek(&self, _: &Request, _: INodeNo, _: FileHandle, _: i64, _: i32, reply: ReplyLseek) {
        reply.error(Errno::ENOSYS);
    }

    // Language runtimes send an ioctl for each file they open, to check whether it is a terminal.
    fn ioctl(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        _flags: IoctlFlags,
        _cmd: u32,
        _in_data: &[u8],
        _out_size: u32,
        reply: ReplyIoctl,
    ) {
        reply.error(Errno::ENOTTY);
    }

    fn setattr(
        &self,
        req: &Request,
        ino: INodeNo,
        mode: Option<u32>,
        _uid: Option<u32>,
        _gid: Option<u32>,
        length: Option<u64>,
        _atime: Option<TimeOrNow>,
        mtime: Option<TimeOrNow>,
        _ctime: Option<SystemTime>,
        _fh: Option<FileHandle>,
        _crtime: Option<SystemTime>,
        _chgtime: Option<SystemTime>,
        _bkuptime: Option<SystemTime>,
        _flags: Option<BsdFileFlags>,
        reply: ReplyAttr,
    ) {
        let (permissions, modified) = (mode.map(permissions), self.time(mtime));
        self.set_attributes(
            (CallingProcess::of(req), ino),
            AttributeChanges { length, permissions, modified },
            reply,
        );
    }

    fn mknod(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        _rdev: u32,
        reply: ReplyEntry,
    ) {
        self.make_node((CallingProcess::of(req), (parent, name.to_owned())), mode & !umask, reply);
    }

    fn mkdir(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        reply: ReplyEntry,
    ) {
        let entry_name = (parent, name.to_owned());
        self.make_directory((CallingProcess::of(req), entry_name), mode & !umask, reply);
    }

    fn unlink(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.remove(CallingProcess::of(req), (parent, name.to_owned()), false, reply);
    }

    fn rmdir(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.remove(CallingProcess::of(req), (parent, name.to_owned()), true, reply);
    }

    fn symlink(&self, req: &Request, at: INodeNo, name: &OsStr, target: &Path, reply: ReplyEntry) {
        self.make_link((CallingProcess::of(req), (at, name.to_owned())), target.into(), reply);
    }

    fn link(&self, req: &Request, ino: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.make_hard_link((CallingProcess::of(req), (parent, name.to_owned())), ino, reply);
    }

    fn rename(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        reply: ReplyEmpty,
    ) {
        let names = ((parent, name.to_owned()), (newparent, newname.to_owned()));
        self.rename_to(CallingProcess::of(req), names, flags, reply);
    }

    fn write(
        &self,
        req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let is_writeback = write_flags.contains(WriteFlags::FUSE_WRITE_CACHE);
        self.write_at(CallingProcess::of(req), fh, WriteArgs { offset, data, is_writeback }, reply);
    }

    fn create(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        flags: i32,
        reply: ReplyCreate,
    ) {
        let flags = OFlags::from_bits_retain(flags.cast_unsigned());
        let if_exists = match flags {
            flags if flags.contains(OFlags::EXCL) => IfExists::Fail,
            flags if flags.contains(OFlags::TRUNC) => IfExists::Replace,
            _ => IfExists::Open,
        };
        let entry_name = (parent, name.to_owned());
        self.create_file((CallingProcess::of(req), entry_name), mode & !umask, if_exists, reply);
    }

    fn fallocate(
        &self,
        req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        let range = offset..offset.saturating_add(length);
        self.allocate(CallingProcess::of(req), fh, FallocateArgs { range, mode }, reply);
    }

    /// Replies `ENOSYS`, so that the kernel falls back to its generic copy for this and later
    /// calls.
    fn copy_file_range(
        &self,
        _req: &Request,
        _ino_in: INodeNo,
        _fh_in: FileHandle,
        _offset_in: u64,
        _ino_out: INodeNo,
        _fh_out: FileHandle,
        _offset_out: u64,
        _len: u64,
        _flags: CopyFileRangeFlags,
        reply: ReplyWrite,
    ) {
        reply.error(Errno::ENOSYS);
    }

    fn setxattr(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _name: &OsStr,
        _value: &[u8],
        _flags: i32,
        _position: u32,
        reply: ReplyEmpty,
    ) {
        reply.error(Errno::EOPNOTSUPP);
    }

    fn removexattr(&self, _req: &Request, _ino: INodeNo, _name: &OsStr, reply: ReplyEmpty) {
        reply.error(Errno::EOPNOTSUPP);
    }
}
