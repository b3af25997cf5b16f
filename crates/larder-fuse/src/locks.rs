// SPDX-License-Identifier: Apache-2.0
//! Translates the requests for locks. The kernel sends them only in a cluster.

use std::sync::Arc;

use fuser::{Errno, FileHandle, INodeNo, LockOwner, LockType, ReplyEmpty, ReplyLock, Request};
use larder_coordination::{Blocking, Lock, Span};

use crate::{arguments::request, executor::FuseOperation, reply::reply_empty, state::FuseServer};

/// The last byte that a lock can cover: `OFFSET_MAX` in the kernel.
const OFFSET_MAX: u64 = i64::MAX.cast_unsigned();

/// What a lock covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LockRange {
    /// The bytes from `start` to `last`, as in fcntl(2).
    Bytes { start: u64, last: u64 },
    /// The whole file, as in flock(2).
    Flock,
}

/// The arguments of a request for a lock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LockArgs {
    pub(crate) ino: INodeNo,
    pub(crate) fh: FileHandle,
    pub(crate) owner: LockOwner,
    pub(crate) range: LockRange,
    pub(crate) kind: LockType,
    /// The process that asks for the lock.
    pub(crate) pid: u32,
}

impl FuseServer {
    pub(crate) fn test_lock(&self, req: &Request, args: LockArgs, reply: ReplyLock) {
        let vfs = Arc::clone(&self.vfs);
        let request = request(req);
        let lock = lock_of(args);
        let work = async move { vfs.lock(request, lock, Blocking::Test).await };
        let call = FuseOperation("getlk").by(request);
        self.executor.run_lock(call, Blocking::Test, work, |result| match result {
            Ok(None) => reply.locked(0, 0, LockType::Unlock, 0),
            Ok(Some(Lock { span, process, .. })) => {
                let kind = if span.is_exclusive { LockType::Write } else { LockType::Read };
                reply.locked(span.start, span.end - 1, kind, process);
            }
            Err(code) => reply.error(code.errno),
        });
    }

    pub(crate) fn set_lock(&self, req: &Request, args: LockArgs, waits: bool, reply: ReplyEmpty) {
        let vfs = Arc::clone(&self.vfs);
        let request = request(req);
        let lock = lock_of(args);
        let call = FuseOperation("setlk").by(request);
        if args.kind == LockType::Unlock {
            let work = async move { vfs.unlock(request, lock).await };
            return self.executor.run_mutation(call, work, reply_empty(reply));
        }
        let blocking = if waits { Blocking::Wait } else { Blocking::Fail };
        let work = async move { vfs.lock(request, lock, blocking).await };
        self.executor.run_lock(call, blocking, work, |result| match result {
            Ok(Some(_)) => reply.error(Errno::EAGAIN),
            result => reply_empty(reply)(result.map(drop)),
        });
    }
}

fn lock_of(LockArgs { ino, fh, owner, range, kind, pid }: LockArgs) -> Lock {
    let (start, last) = match range {
        LockRange::Bytes { start, last } => (start, last),
        LockRange::Flock => (0, OFFSET_MAX),
    };
    let is_flock = range == LockRange::Flock;
    let span = Span {
        is_flock,
        is_exclusive: kind == LockType::Write,
        start,
        end: last.saturating_add(1),
    };
    Lock { owner: owner.0, inode: ino.0, handle: fh.0, process: pid, ..Lock::of(span) }
}
