// SPDX-License-Identifier: Apache-2.0
//! Handlers for FUSE requests that mutate the tree or access a draft. They run inline where
//! possible: a write only goes to the page cache of the staging disk.

use std::{
    ffi::OsString,
    future::ready,
    ops::Range,
    sync::Arc,
    time::{Duration, SystemTime},
};

use fuser::{
    AccessFlags, FileHandle, Generation, INodeNo, RenameFlags, ReplyAttr, ReplyData, ReplyEmpty,
    ReplyEntry, ReplyStatfs, ReplyWrite, TimeOrNow,
};
use larder_client::{Grant, write::Precondition};
use larder_core::{
    Error, PAGE_SIZE, Result,
    request::{self, Wait},
};
use larder_staging::{OpenMode, SaveTrigger, StagedFile, checked_end};
use rustix::fs::FallocateFlags;

use crate::{
    attribute::DRAFT_TTL,
    authorization::EntryAction,
    changes::{AttributeChanges, IfExists},
    errno::{ErrnoCode, errno_error, record_refusal, sync_error},
    executor::{FuseCall, FuseOperation, METADATA_TIMEOUT},
    inode::Inode,
    kernel::FuseServer,
    program::CallingProcess,
    tree::{NAME_LENGTH_MAX, OwnedEntryName, Tree, name},
};

const READ: FuseOperation = FuseOperation("read");
const WRITE: FuseOperation = FuseOperation("write");
const FLUSH: FuseOperation = FuseOperation("flush");
const FSYNC: FuseOperation = FuseOperation("fsync");
pub(crate) const CREATE: FuseOperation = FuseOperation("create");
const SETATTR: FuseOperation = FuseOperation("setattr");
const MKDIR: FuseOperation = FuseOperation("mkdir");
const SYMLINK: FuseOperation = FuseOperation("symlink");
const READLINK: FuseOperation = FuseOperation("readlink");
const LINK: FuseOperation = FuseOperation("link");
const UNLINK: FuseOperation = FuseOperation("unlink");
const RMDIR: FuseOperation = FuseOperation("rmdir");
const RENAME: FuseOperation = FuseOperation("rename");
const ALLOCATE: FuseOperation = FuseOperation("fallocate");

/// The data and offset of a write request.
pub(crate) struct WriteArgs<'a> {
    pub(crate) offset: u64,
    pub(crate) data: &'a [u8],
    /// Whether the kernel is writing back pages of a memory mapping.
    pub(crate) is_writeback: bool,
}

/// The arguments of fallocate(2).
pub(crate) struct FallocateArgs {
    pub(crate) range: Range<u64>,
    pub(crate) mode: i32,
}

impl FuseServer {
    /// Reads a file from the staging disk.
    pub(crate) fn read_staged(
        &self,
        program: CallingProcess,
        staged: Arc<StagedFile>,
        range: Range<u64>,
        reply: ReplyData,
    ) {
        let tree = Arc::clone(&self.tree);
        let read = move || {
            let size =
                usize::try_from(range.end - range.start).expect("request size fits in usize");
            let mut buffer = Arc::clone(&tree.buffers).take(size);
            let length = staged.read(buffer.as_mut_slice(), range.start)?;
            buffer.truncate(length);
            Ok(buffer)
        };
        self.run_disk_io(READ.by(program), read, |result| match result {
            Ok(buffer) => reply.data(buffer.as_slice()),
            Err(code) => reply.error(code.errno),
        });
    }

    /// Runs `work`, which may block only on the staging disk. It runs inline, or on the blocking
    /// pool if too many FUSE threads are already using that disk.
    fn run_disk_io<T: Send + 'static>(
        &self,
        call: FuseCall,
        work: impl FnOnce() -> Result<T> + Send + 'static,
        reply: impl FnOnce(Result<T, ErrnoCode>) + Send + 'static,
    ) {
        if let Ok(_permit) = self.tree.disk_permits.try_acquire() {
            return self.executor.run_on_disk(call, work, reply);
        }
        let work = async {
            let _waiting = request::wait(Wait::Disk);
            let join_error = |error| Error::internal("staged read task failed").with_source(error);
            tokio::task::spawn_blocking(work).await.map_err(join_error)?
        };
        // No grant is needed, because the work does not contact a store.
        self.executor.run_mutation(call, ready(Ok(Grant::internal())), work, reply);
    }

    pub(crate) fn write_at(
        &self,
        program: CallingProcess,
        fh: FileHandle,
        args: WriteArgs<'_>,
        reply: ReplyWrite,
    ) {
        let WriteArgs { offset, data, is_writeback } = args;
        let Ok(handle) = self.tree.draft_handles.get(fh.0) else {
            return reply.error(self.read_only());
        };
        let length = u32::try_from(data.len()).expect("request size fits in u32");
        let draft = Arc::clone(&handle.draft);
        let reply = move |result: Result<(), ErrnoCode>| match result {
            Ok(()) => reply.written(length),
            Err(code) => {
                record_refusal(&draft, code);
                reply.error(code.errno);
            }
        };
        if let Err(error) = handle.draft.authorize_writer(&handle.grant) {
            return reply(self.executor.finish(WRITE, Err(error)));
        }
        match is_writeback {
            true => handle.record_writeback(&self.tree.journal),
            false => handle.record_write(&self.tree.journal, program),
        }
        let permit = self.tree.disk_permits.try_acquire();
        let written = match &permit {
            // A resent request takes the slow path, where it is supervised.
            Ok(_) if !program.request.is_resent() => {
                handle.draft.write(offset, data, self.tree.now())
            }
            _ => Ok(None),
        };
        drop(permit);
        match written.transpose() {
            Some(written) => reply(self.executor.finish(WRITE, written)),
            None => {
                let (tree, data) = (Arc::clone(&self.tree), Arc::from(data));
                let grant = ready(Ok(handle.grant.clone()));
                let work = async move { tree.write(&handle.draft, offset, data).await };
                self.executor.run_mutation(WRITE.by(program), grant, work, reply);
            }
        }
    }

    /// Handles the close of a descriptor, which usually uploads the draft.
    pub(crate) fn flush_draft(&self, program: CallingProcess, fh: FileHandle, reply: ReplyEmpty) {
        let Ok(handle) = self.tree.draft_handles.get(fh.0) else { return reply.ok() };
        // Kernels before 5.16 also flush read-only descriptors. Such a flush must not trigger an
        // upload.
        if handle.access == OpenMode::Read {
            return reply.ok();
        }
        let (tree, grant) = (Arc::clone(&self.tree), ready(Ok(handle.grant.clone())));
        let work = async move { tree.flush(&handle, program).await };
        self.executor.run_mutation(FLUSH.by(program), grant, work, reply_empty(reply));
    }

    /// Handles `fsync` by uploading the draft.
    pub(crate) fn sync_draft(&self, program: CallingProcess, fh: FileHandle, reply: ReplyEmpty) {
        let Ok(handle) = self.tree.draft_handles.get(fh.0) else { return reply.ok() };
        let (tree, grant) = (Arc::clone(&self.tree), ready(Ok(handle.grant.clone())));
        let work =
            async move { tree.save(&handle.draft, SaveTrigger::Program).await.map_err(sync_error) };
        self.executor.run_mutation(FSYNC.by(program), grant, work, reply_empty(reply));
    }

    pub(crate) fn release_draft(&self, fh: FileHandle) {
        if let Some(settling) = self.tree.close_draft(fh.0) {
            self.executor.spawn_background(settling);
        }
    }

    /// Creates a regular file without opening it, and uploads it immediately.
    pub(crate) fn make_node(
        &self,
        (program, entry_name): (CallingProcess, OwnedEntryName),
        mode: u32,
        reply: ReplyEntry,
    ) {
        if mode & S_IFMT != S_IFREG && mode & S_IFMT != 0 {
            let refused = errno_error(
                fuser::Errno::EPERM,
                "EPERM",
                "only regular files can be created in a store",
            );
            return reply_entry(&self.tree, program, reply)(
                self.executor.finish(CREATE, Err(refused)),
            );
        }
        let tree = Arc::clone(&self.tree);
        let reply = reply_entry(&self.tree, program, reply);
        let grant = Arc::clone(&tree).authorize(EntryAction::Create, entry_name.clone());
        let work = async move {
            let creation = async {
                let draft =
                    tree.create(name(&entry_name), permissions(mode), IfExists::Fail).await?;
                if let Err(error) = tree.save(&draft, SaveTrigger::Program).await {
                    tree.discard_draft(&draft);
                    return Err(error);
                }
                tree.retire(&draft);
                Ok(tree.lookup(name(&entry_name)).await?.inode)
            };
            tree.create_once(name(&entry_name), Box::pin(creation)).await
        };
        self.executor.run_mutation(CREATE.by(program), grant, work, reply);
    }

    pub(crate) fn make_directory(
        &self,
        (program, entry_name): (CallingProcess, OwnedEntryName),
        mode: u32,
        reply: ReplyEntry,
    ) {
        let tree = Arc::clone(&self.tree);
        let reply = reply_entry(&self.tree, program, reply);
        let grant = Arc::clone(&tree).authorize(EntryAction::CreateDirectory, entry_name.clone());
        let work = async move { tree.make_directory(name(&entry_name), permissions(mode)).await };
        self.executor.run_mutation(MKDIR.by(program), grant, work, reply);
    }

    pub(crate) fn make_link(
        &self,
        (program, entry_name): (CallingProcess, OwnedEntryName),
        target: OsString,
        reply: ReplyEntry,
    ) {
        let tree = Arc::clone(&self.tree);
        let grant = Arc::clone(&tree).authorize(EntryAction::Link, entry_name.clone());
        let work = async move {
            let name = name(&entry_name);
            tree.create_once(name, Box::pin(tree.make_link(name, target))).await
        };
        self.executor.run_mutation(
            SYMLINK.by(program),
            grant,
            work,
            reply_entry(&self.tree, program, reply),
        );
    }

    pub(crate) fn make_hard_link(
        &self,
        (program, entry_name): (CallingProcess, OwnedEntryName),
        ino: INodeNo,
        reply: ReplyEntry,
    ) {
        let tree = Arc::clone(&self.tree);
        let grant = Arc::clone(&tree).authorize(EntryAction::Link, entry_name.clone());
        let work = async move { tree.make_hard_link(ino.0, name(&entry_name), program.user).await };
        self.executor.run_mutation(
            LINK.by(program),
            grant,
            work,
            reply_entry(&self.tree, program, reply),
        );
    }

    pub(crate) fn read_link(&self, program: CallingProcess, ino: INodeNo, reply: ReplyData) {
        let tree = Arc::clone(&self.tree);
        let work = async move { tree.read_link(ino.0).await };
        self.executor.run(READLINK.by(program), METADATA_TIMEOUT, work, |result| match result {
            Ok(target) => reply.data(&target),
            Err(code) => reply.error(code.errno),
        });
    }

    pub(crate) fn remove(
        &self,
        program: CallingProcess,
        entry_name: OwnedEntryName,
        is_directory: bool,
        reply: ReplyEmpty,
    ) {
        let tree = Arc::clone(&self.tree);
        let operation = if is_directory { RMDIR } else { UNLINK };
        let action = if is_directory { EntryAction::RemoveDirectory } else { EntryAction::Remove };
        let grant = Arc::clone(&tree).authorize(action, entry_name.clone());
        let removed = is_directory.then(|| (Arc::clone(&tree), entry_name.clone()));
        let reply = move |result: Result<(), ErrnoCode>| {
            if let (Ok(()), Some((tree, entry_name))) = (&result, removed) {
                tree.retire_directory(name(&entry_name));
            }
            reply_empty(reply)(result);
        };
        let work = async move {
            match is_directory {
                true => tree.remove_directory(name(&entry_name)).await,
                false => tree.remove(name(&entry_name)).await,
            }
        };
        self.executor.run_mutation(operation.by(program), grant, work, reply);
    }

    pub(crate) fn rename_to(
        &self,
        program: CallingProcess,
        (old, new): (OwnedEntryName, OwnedEntryName),
        flags: RenameFlags,
        reply: ReplyEmpty,
    ) {
        if !(flags - RenameFlags::RENAME_NOREPLACE).is_empty() {
            return reply.error(fuser::Errno::EINVAL);
        }
        let only_if = (!flags.is_empty()).then_some(Precondition::Absent);
        let tree = Arc::clone(&self.tree);
        let grant = Arc::clone(&tree).authorize_rename(old.clone(), new.clone());
        let work =
            async move { tree.rename_once(name(&old), name(&new), only_if, program.task()).await };
        self.executor.run_mutation(RENAME.by(program), grant, work, reply_empty(reply));
    }

    pub(crate) fn set_attributes(
        &self,
        (program, ino): (CallingProcess, INodeNo),
        changes: AttributeChanges,
        reply: ReplyAttr,
    ) {
        let tree = Arc::clone(&self.tree);
        let grant = ready(tree.authorize_inode(program, ino.0, AccessFlags::W_OK));
        let work =
            async move { Ok(tree.seen_by(program, tree.set_attributes(ino.0, changes).await?)) };
        self.executor.run_mutation(SETATTR.by(program), grant, work, |result| match result {
            Ok(attributes) => reply.attr(&DRAFT_TTL, &attributes),
            Err(code) => reply.error(code.errno),
        });
    }

    pub(crate) fn time(&self, time: Option<TimeOrNow>) -> Option<SystemTime> {
        time.map(|time| match time {
            TimeOrNow::SpecificTime(time) => time,
            TimeOrNow::Now => self.tree.now(),
        })
    }

    pub(crate) fn allocate(
        &self,
        program: CallingProcess,
        fh: FileHandle,
        args: FallocateArgs,
        reply: ReplyEmpty,
    ) {
        let FallocateArgs { range, mode } = args;
        let Ok(handle) = self.tree.draft_handles.get(fh.0) else {
            return reply.error(self.read_only());
        };
        let known =
            FallocateFlags::KEEP_SIZE | FallocateFlags::PUNCH_HOLE | FallocateFlags::ZERO_RANGE;
        let flags = FallocateFlags::from_bits_retain(mode.cast_unsigned());
        if !known.contains(flags) {
            return reply.error(fuser::Errno::EOPNOTSUPP);
        }
        let tree = Arc::clone(&self.tree);
        let grant =
            ready(handle.draft.authorize_writer(&handle.grant).map(|()| handle.grant.clone()));
        let draft = Arc::clone(&handle.draft);
        let reply = move |result: Result<(), ErrnoCode>| {
            reply_empty(reply)(result.inspect_err(|code| record_refusal(&draft, *code)));
        };
        let work = async move {
            let range = range.start..checked_end(range.start, range.end - range.start)?;
            tree.allocate(&handle.draft, range, flags).await
        };
        self.executor.run_mutation(ALLOCATE.by(program), grant, work, reply);
    }

    /// Replies to statfs(2). A store's capacity is unknown, so a read-only file system reports
    /// zeros, which `df` omits. A writable one reports the staging disk, because programs check for
    /// free space before writing.
    pub(crate) fn reply_statfs(&self, reply: ReplyStatfs) {
        let block = u32::try_from(PAGE_SIZE).expect("PAGE_SIZE fits in u32");
        let names = u32::try_from(NAME_LENGTH_MAX).expect("NAME_LENGTH_MAX fits in u32");
        let drafts = self.tree.drafts.as_ref().filter(|_| self.tree.defaults.is_writable());
        let space = drafts.and_then(|drafts| drafts.staging.space().ok());
        let Some(space) = space else { return reply.statfs(0, 0, 0, 0, 0, block, names, block) };
        let unit = u32::try_from(space.f_frsize).unwrap_or(block);
        let (blocks, free, available) = (space.f_blocks, space.f_bfree, space.f_bavail);
        reply.statfs(blocks, free, available, space.f_files, space.f_ffree, unit, names, unit);
    }
}

pub(crate) fn reply_empty(
    reply: ReplyEmpty,
) -> impl FnOnce(Result<(), ErrnoCode>) + Send + 'static {
    |result| match result {
        Ok(()) => reply.ok(),
        Err(code) => reply.error(code.errno),
    }
}

fn reply_entry(
    tree: &Arc<Tree>,
    program: CallingProcess,
    reply: ReplyEntry,
) -> impl FnOnce(Result<Inode, ErrnoCode>) + Send + 'static {
    let tree = Arc::clone(tree);
    move |result| match result {
        Ok(inode) => {
            let attributes = tree.seen_by(program, tree.remember(&inode));
            let ttl = Duration::ZERO;
            reply.entry_with_ttls(&DRAFT_TTL, &ttl, &attributes, Generation(0));
        }
        Err(code) => reply.error(code.errno),
    }
}

/// The file type mask of a mode, and the type of a regular file.
const S_IFMT: u32 = 0o170_000;
const S_IFREG: u32 = 0o100_000;

pub(crate) fn permissions(mode: u32) -> u16 {
    u16::try_from(mode & 0o777).expect("nine bits fit in u16")
}
