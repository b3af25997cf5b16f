// SPDX-License-Identifier: Apache-2.0
//! Schedules reads and writes. They run inline where possible: a write only goes to the page cache
//! of the staging disk.

use std::sync::Arc;

use fuser::{Errno, LockOwner, OpenFlags, ReplyData, ReplyWrite};
use larder_core::{
    Result,
    request::{self, Wait},
    unblock,
};
use larder_staging::StagedFile;
use larder_vfs::{ReadArgs, ReadSource, Request, StoredRead, WriteArgs};
use rustix::fs::OFlags;

use crate::{
    buffer::ReplyBuffer,
    errno::ErrnoCode,
    executor::{FuseOperation, ReadPaths},
    state::FuseServer,
};

const READ: FuseOperation = FuseOperation("read");
const WRITE: FuseOperation = FuseOperation("write");

/// `__FMODE_EXEC` in the kernel's `linux/fs.h`: the file was opened by execve(2).
const OPENED_TO_EXECUTE: i32 = 0x20;

/// Returns whether a request may be the read-around of a data file. Direct reads have a lock owner.
pub(crate) fn is_buffered(flags: OpenFlags, owner: Option<LockOwner>) -> bool {
    owner.is_none() && flags.0 & (OFlags::DIRECT.bits().cast_signed() | OPENED_TO_EXECUTE) == 0
}

impl FuseServer {
    pub(crate) fn read_data(&self, request: Request, args: ReadArgs, reply: ReplyData) {
        match self.vfs.read(request, args) {
            Ok(ReadSource::Memory(bytes)) => reply.data(&bytes),
            Ok(ReadSource::Staged(staged)) => self.read_staged(request, staged, args, reply),
            Ok(ReadSource::Stored(read)) => self.read_stored(request, read, args, reply),
            Err(error) => reply_data(reply)(self.executor.finish(READ, Err(error))),
        }
    }

    fn read_stored(&self, request: Request, read: StoredRead, args: ReadArgs, reply: ReplyData) {
        let length = args.length;
        let reply = self.reply_in_order(args, read.is_of_staged_file(), reply);
        let permits = Arc::clone(read.permits());
        let buffers = Arc::clone(&self.buffers);
        let cached = read.clone();
        let resident = async move {
            let mut buffer = buffers.take(length);
            let length = cached.read_cached(buffer.as_mut_slice()).await?;
            Some(Some(buffer.truncated(length)))
        };
        let buffers = Arc::clone(&self.buffers);
        let full = async move {
            let mut buffer = buffers.take(length);
            let length = read.read(buffer.as_mut_slice()).await?;
            Ok(length.map(|length| buffer.truncated(length)))
        };
        let paths = ReadPaths { resident, full };
        self.executor.run_read(READ.by(request), permits, paths, reply);
    }

    /// Reads from the staging disk: inline, or on the blocking pool if too many FUSE threads are
    /// already using that disk.
    fn read_staged(
        &self,
        request: Request,
        staged: Arc<StagedFile>,
        args: ReadArgs,
        reply: ReplyData,
    ) {
        let buffers = Arc::clone(&self.buffers);
        let read = move || -> Result<_> {
            let mut buffer = buffers.take(args.length);
            let length = staged.read(buffer.as_mut_slice(), args.offset)?;
            Ok(Some(buffer.truncated(length)))
        };
        let reply = self.reply_in_order(args, true, reply);
        if let Ok(_permit) = self.disk_permits.try_acquire() {
            return self.executor.run_on_disk(READ.by(request), read, reply);
        }
        let work = async {
            let _waiting = request::wait(Wait::Disk);
            unblock(read).await?
        };
        self.executor.run_mutation(READ.by(request), work, reply);
    }

    /// Returns the function that replies to a read. If the file `is_staged`, a short reply follows
    /// that to the truncation that has cut it.
    fn reply_in_order(
        &self,
        args: ReadArgs,
        is_staged: bool,
        reply: ReplyData,
    ) -> impl FnOnce(Result<Option<ReplyBuffer>, ErrnoCode>) + Send + use<> {
        let vfs = (is_staged && args.is_buffered).then(|| Arc::clone(&self.vfs));
        move |result| match (result, vfs) {
            (Ok(Some(it)), Some(vfs)) if it.as_slice().len() < args.length => {
                let read = args.offset..args.offset + it.as_slice().len() as u64;
                vfs.after_truncation(args.handle, read, move || reply.data(it.as_slice()));
            }
            (result, _) => reply_data(reply)(result),
        }
    }

    pub(crate) fn write_data(
        &self,
        request: Request,
        args: WriteArgs,
        data: &[u8],
        reply: ReplyWrite,
    ) {
        let length = u32::try_from(data.len()).expect("request size fits in u32");
        let reply = move |result: Result<(), ErrnoCode>| match result {
            Ok(()) => reply.written(length),
            Err(code) => reply.error(code.errno),
        };
        let written = match self.disk_permits.try_acquire() {
            Ok(_permit) => self.vfs.try_write(request, args, data).transpose(),
            Err(_) => None,
        };
        if let Some(written) = written {
            return reply(self.executor.finish(WRITE, written));
        }
        let vfs = Arc::clone(&self.vfs);
        let data = Arc::from(data);
        let work = async move { vfs.write(request, args, data).await };
        self.executor.run_mutation(WRITE.by(request), work, reply);
    }
}

/// Replies with the data, or with `EAGAIN` to a read that was declined.
fn reply_data(reply: ReplyData) -> impl FnOnce(Result<Option<ReplyBuffer>, ErrnoCode>) {
    |result| match result {
        Ok(Some(buffer)) => reply.data(buffer.as_slice()),
        Ok(None) => reply.error(Errno::EAGAIN),
        Err(code) => reply.error(code.errno),
    }
}
