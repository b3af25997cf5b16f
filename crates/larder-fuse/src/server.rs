// SPDX-License-Identifier: Apache-2.0
//! FUSE request handlers, one per operation. Each parses the request, passes a call of the file
//! system to the executor and replies with the result. Other operations get `ENOSYS`, after which
//! the kernel uses its generic code for `lseek`, `copy_file_range` and `statx`.

use std::{ffi::OsStr, io, path::Path, sync::Arc, time::Duration};

use fuser::{
    AccessFlags, Errno, FileHandle, FileType, Filesystem, FopenFlags, Forget, INodeNo, IoctlFlags,
    KernelConfig, LockOwner, LockType, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock,
    ReplyOpen, ReplyStatfs, ReplyWrite, ReplyXattr, Request, SecurityContext, SetAttr, WriteFlags,
    XattrFlags,
};
use larder_vfs::{InodeKind, ReadArgs, WriteArgs};
use rustix::fs::{Access, FallocateFlags, OFlags};

use crate::{
    arguments::{attribute_changes, entry, inode_kind, permissions, request, xattr_change},
    data::is_buffered,
    executor::{FuseOperation, METADATA_TIMEOUT},
    locks::{LockArgs, LockRange},
    negotiate,
    prefault::PREFAULT_INODE,
    reply::{
        reply_created, reply_directory, reply_directory_plus, reply_empty, reply_entry,
        reply_opened, reply_stat, reply_statfs, reply_xattr,
    },
    state::FuseServer,
};

impl Filesystem for FuseServer {
    fn init(&mut self, _req: &Request, config: &mut KernelConfig) -> io::Result<()> {
        negotiate::configure(config, &self.channel, self.required)
    }

    fn lookup(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let (vfs, request) = self.begin(req);
        let name = entry(parent, name);
        let may_wait = vfs.is_retrying(request) || vfs.awaits_rename(&name);
        let limit = if may_wait { Duration::MAX } else { METADATA_TIMEOUT };
        let work = async move { vfs.lookup(request, &name).await };
        self.executor.run(FuseOperation("lookup").by(request), limit, work, reply_entry(reply));
    }

    fn forget(&self, _req: &Request, ino: INodeNo, nlookup: u64) {
        self.vfs.forget(ino.0, nlookup);
    }

    fn batch_forget(&self, _req: &Request, nodes: &[Forget]) {
        match nodes {
            [only] if only.ino().0 == PREFAULT_INODE => self.prefault.arrive(only),
            _ => nodes.iter().for_each(|it| self.vfs.forget(it.ino().0, it.nlookup())),
        }
    }

    fn getattr(&self, req: &Request, ino: INodeNo, fh: Option<FileHandle>, reply: ReplyAttr) {
        let (vfs, request) = self.begin(req);
        let work = async move {
            match fh {
                Some(handle) => vfs.stat_for_read(request, ino.0, handle.0).await,
                None => vfs.stat(request, ino.0, false).await,
            }
        };
        let call = FuseOperation("getattr").by(request);
        self.executor.run(call, METADATA_TIMEOUT, work, reply_stat(reply));
    }

    fn open(&self, req: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let (vfs, request) = self.begin(req);
        let executor = Arc::clone(&self.executor);
        let flags = OFlags::from_bits_retain(flags.0.cast_unsigned());
        let work = async move { vfs.open(request, ino.0, flags).await };
        let call = FuseOperation("open").by(request);
        self.executor.run(call, Duration::MAX, work, move |result| match result {
            Ok(opened) => {
                if opened.backing.is_some() {
                    executor.count(FuseOperation("passthrough"), "ok");
                }
                reply_opened(reply, &opened);
            }
            Err(code) => reply.error(code.errno),
        });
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
        let length = size as usize;
        let is_buffered = is_buffered(flags, lock_owner);
        self.read_data(request(req), ReadArgs { handle: fh.0, offset, length, is_buffered }, reply);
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
        self.vfs.release(fh.0);
        reply.ok();
    }

    fn flush(&self, req: &Request, ino: INodeNo, fh: FileHandle, by: LockOwner, reply: ReplyEmpty) {
        let (vfs, request) = self.begin(req);
        let work = async move {
            vfs.flush(request, fh.0).await.and(vfs.unlock_owner(request, ino.0, by.0).await)
        };
        self.executor.run_mutation(FuseOperation("flush").by(request), work, reply_empty(reply));
    }

    fn fsync(&self, req: &Request, _: INodeNo, fh: FileHandle, _: bool, reply: ReplyEmpty) {
        let (vfs, request) = self.begin(req);
        let work = async move { vfs.sync(request, fh.0).await };
        self.executor.run_mutation(FuseOperation("fsync").by(request), work, reply_empty(reply));
    }

    fn getlk(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        owner: LockOwner,
        start: u64,
        last: u64,
        kind: LockType,
        reply: ReplyLock,
    ) {
        let range = LockRange::Bytes { start, last };
        self.test_lock(req, LockArgs { ino, fh, owner, range, kind, pid: 0 }, reply);
    }

    fn setlk(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        owner: LockOwner,
        start: u64,
        last: u64,
        kind: LockType,
        pid: u32,
        waits: bool,
        reply: ReplyEmpty,
    ) {
        let range = LockRange::Bytes { start, last };
        self.set_lock(req, LockArgs { ino, fh, owner, range, kind, pid }, waits, reply);
    }

    fn flock(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        owner: LockOwner,
        kind: LockType,
        pid: u32,
        waits: bool,
        reply: ReplyEmpty,
    ) {
        let range = LockRange::Flock;
        self.set_lock(req, LockArgs { ino, fh, owner, range, kind, pid }, waits, reply);
    }

    fn opendir(&self, req: &Request, ino: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        let opened = self.vfs.open_directory(request(req), ino.0);
        match self.executor.finish(FuseOperation("opendir"), opened) {
            Ok(handle) => reply.opened(FileHandle(handle), FopenFlags::empty()),
            Err(code) => reply.error(code.errno),
        }
    }

    fn readdir(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        reply: ReplyDirectory,
    ) {
        let (vfs, request) = self.begin(req);
        let work = async move { vfs.read_directory(request, ino.0, fh.0, offset).await };
        let call = FuseOperation("readdir").by(request);
        let reply = reply_directory(reply, self.untyped_listing(request));
        self.executor.run(call, METADATA_TIMEOUT, work, reply);
    }

    fn readdirplus(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        reply: ReplyDirectoryPlus,
    ) {
        let (vfs, request) = self.begin(req);
        let work = async move { vfs.read_directory(request, ino.0, fh.0, offset).await };
        let call = FuseOperation("readdirplus").by(request);
        let reply = reply_directory_plus(reply, self.untyped_listing(request));
        self.executor.run(call, METADATA_TIMEOUT, work, reply);
    }

    fn releasedir(
        &self,
        _req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.vfs.release_directory(fh.0);
        reply.ok();
    }

    fn fsyncdir(&self, req: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let (vfs, request) = self.begin(req);
        let work = async move { vfs.sync_directory(ino.0).await };
        self.executor.run_mutation(FuseOperation("fsyncdir").by(request), work, reply_empty(reply));
    }

    fn statfs(&self, _req: &Request, _ino: INodeNo, reply: ReplyStatfs) {
        reply_statfs(reply, self.vfs.is_writable());
    }

    fn getxattr(&self, req: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        self.get_xattr(req, ino, name, size, reply);
    }

    fn listxattr(&self, req: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let (vfs, request) = self.begin(req);
        let work = async move { vfs.xattr_names(request, ino.0).await };
        let call = FuseOperation("listxattr").by(request);
        self.executor.run(call, METADATA_TIMEOUT, work, reply_xattr(reply, size));
    }

    /// Called only if policies decide about access; otherwise the kernel checks permissions itself.
    fn access(&self, req: &Request, ino: INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        let mask = Access::from_bits_retain(mask.bits().cast_unsigned());
        let permitted = self.vfs.access(request(req), ino.0, mask);
        reply_empty(reply)(self.executor.finish(FuseOperation("access"), permitted));
    }

    fn readlink(&self, req: &Request, ino: INodeNo, reply: ReplyData) {
        let (vfs, request) = self.begin(req);
        let work = async move { vfs.read_link(request, ino.0).await };
        let call = FuseOperation("readlink").by(request);
        self.executor.run(call, METADATA_TIMEOUT, work, |result| match result {
            Ok(target) => reply.data(&target),
            Err(code) => reply.error(code.errno),
        });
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
        changes: SetAttr,
        fh: Option<FileHandle>,
        _kills_set_id: bool,
        reply: ReplyAttr,
    ) {
        let wanted = attribute_changes(&changes, fh, self.vfs.now());
        let (vfs, request) = self.begin(req);
        let work = async move { vfs.set_attributes(request, ino.0, wanted).await };
        self.executor.run_mutation(FuseOperation("setattr").by(request), work, reply_stat(reply));
    }

    fn mknod(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        rdev: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let (vfs, request) = self.begin_creation(req, owner);
        let name = entry(parent, name);
        let kind = inode_kind(kind);
        let mode = permissions(mode, umask);
        let work = async move {
            match kind {
                InodeKind::File => vfs.make_file(request, &name, mode).await,
                _ => vfs.make_special(request, &name, kind, mode, rdev).await,
            }
        };
        self.executor.run_mutation(FuseOperation("create").by(request), work, reply_entry(reply));
    }

    fn mkdir(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let (vfs, request) = self.begin_creation(req, owner);
        let name = entry(parent, name);
        let work =
            async move { vfs.make_directory(request, &name, permissions(mode, umask)).await };
        self.executor.run_mutation(FuseOperation("mkdir").by(request), work, reply_entry(reply));
    }

    fn unlink(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (vfs, request) = self.begin(req);
        let name = entry(parent, name);
        let work = async move { vfs.unlink(request, &name).await };
        self.executor.run_mutation(FuseOperation("unlink").by(request), work, reply_empty(reply));
    }

    fn rmdir(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (vfs, request) = self.begin(req);
        let name = entry(parent, name);
        let work = async move { vfs.remove_directory(request, &name).await };
        self.executor.run_mutation(FuseOperation("rmdir").by(request), work, reply_empty(reply));
    }

    fn symlink(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let target = target.into();
        let (vfs, request) = self.begin_creation(req, owner);
        let name = entry(parent, name);
        let work = async move { vfs.symlink(request, &name, target).await };
        self.executor.run_mutation(FuseOperation("symlink").by(request), work, reply_entry(reply));
    }

    fn link(&self, req: &Request, ino: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let (vfs, request) = self.begin(req);
        let name = entry(parent, name);
        let work = async move { vfs.link(request, ino.0, &name).await };
        self.executor.run_mutation(FuseOperation("link").by(request), work, reply_entry(reply));
    }

    fn rename(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        _whiteout_owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if !(flags - RenameFlags::RENAME_NOREPLACE).is_empty() {
            return reply.error(Errno::EINVAL);
        }
        let old = entry(parent, name);
        let new = entry(newparent, newname);
        let (vfs, request) = self.begin(req);
        let work = async move { vfs.rename(request, &old, &new, flags.is_empty()).await };
        let call = FuseOperation("rename").by(request);
        self.executor.run_committing(call, Some(()), work, reply_empty(reply));
    }

    fn write(
        &self,
        req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let is_writeback = write_flags.contains(WriteFlags::FUSE_WRITE_CACHE);
        let is_append = flags.0 & libc::O_APPEND != 0;
        let args = WriteArgs { handle: fh.0, offset, is_writeback, is_append };
        self.write_data(request(req), args, data, reply);
    }

    fn create(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _kills_set_id: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let (vfs, request) = self.begin_creation(req, owner);
        let name = entry(parent, name);
        let mode = permissions(mode, umask);
        let flags = OFlags::from_bits_retain(flags.0.cast_unsigned());
        let work = async move { vfs.create(request, &name, mode, flags).await };
        let call = FuseOperation("create").by(request);
        let vfs = Arc::clone(&self.vfs);
        self.executor.run(call, Duration::MAX, work, move |result| {
            match result {
                Ok((entry, opened)) => reply_created(reply, &entry, &opened),
                Err(code) => reply.error(code.errno),
            }
            vfs.answered(request);
        });
    }

    fn fallocate(
        &self,
        req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: fuser::FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let range = offset..offset.saturating_add(length);
        let flags = FallocateFlags::from_bits_retain(mode.bits().cast_unsigned());
        let (vfs, request) = self.begin(req);
        let work = async move { vfs.allocate(request, fh.0, range, flags).await };
        let call = FuseOperation("fallocate").by(request);
        self.executor.run_mutation(call, work, reply_empty(reply));
    }

    fn setxattr(
        &self,
        req: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _position: u32,
        _kills_set_gid: bool,
        reply: ReplyEmpty,
    ) {
        self.change_xattr(req, ino, xattr_change(name, Some(value), flags), reply);
    }

    fn removexattr(&self, req: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.change_xattr(req, ino, xattr_change(name, None, XattrFlags::XATTR_REPLACE), reply);
    }
}
