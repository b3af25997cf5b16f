// SPDX-License-Identifier: Apache-2.0
//! Translates the requests for locks. The kernel sends them only in a cluster.

use std::{ptr, sync::Arc};

use fuser::{Errno, FileHandle, INodeNo, LockOwner, ReplyEmpty, ReplyLock, Request};
use larder_locks::{Blocking, Lock, Span};

use crate::{arguments::request, executor::FuseOperation, reply::reply_empty, state::FuseServer};

/// The offset of `lk_flags`: after `struct fuse_in_header`, two ids and `struct fuse_file_lock`.
const FLAGS_OFFSET: usize = 40 + 16 + 24;
/// `FUSE_LK_FLOCK` in the kernel's `linux/fuse.h`.
const FLOCK: u32 = 1;

/// The arguments of a request for a lock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LockArgs {
    pub(crate) ino: INodeNo,
    pub(crate) fh: FileHandle,
    pub(crate) owner: LockOwner,
    /// The first byte of the range.
    pub(crate) start: u64,
    /// The last byte of the range.
    pub(crate) last: u64,
    /// `F_RDLCK`, `F_WRLCK` or `F_UNLCK`.
    pub(crate) kind: i32,
    /// The process that asks for the lock.
    pub(crate) pid: u32,
}

impl FuseServer {
    pub(crate) fn test_lock(&self, req: &Request, args: LockArgs, reply: ReplyLock) {
        let vfs = Arc::clone(&self.vfs);
        let request = request(req);
        let lock = lock_of(req, args);
        let work = async move { vfs.lock(request, lock, Blocking::Test).await };
        let call = FuseOperation("getlk").by(request);
        self.executor.run_lock(call, Blocking::Test, work, |result| match result {
            Ok(None) => reply.locked(0, 0, libc::F_UNLCK, 0),
            Ok(Some(Lock { span, process, .. })) => {
                let kind = if span.is_exclusive { libc::F_WRLCK } else { libc::F_RDLCK };
                reply.locked(span.start, span.end - 1, kind, process);
            }
            Err(code) => reply.error(code.errno),
        });
    }

    pub(crate) fn set_lock(&self, req: &Request, args: LockArgs, waits: bool, reply: ReplyEmpty) {
        let vfs = Arc::clone(&self.vfs);
        let request = request(req);
        let lock = lock_of(req, args);
        let call = FuseOperation("setlk").by(request);
        if args.kind == libc::F_UNLCK {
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

fn lock_of(req: &Request, LockArgs { ino, fh, owner, start, last, kind, pid }: LockArgs) -> Lock {
    const { assert!(size_of::<Request>() == 40, "a request is its header") };
    let flags = ptr::with_exposed_provenance::<u32>(ptr::from_ref(req).addr() + FLAGS_OFFSET);
    #[expect(unsafe_code, reason = "the FUSE library does not pass on `lk_flags`")]
    // SAFETY: `req` is the header in the buffer that read(2) has filled, which stays borrowed. The
    // library has taken the other arguments from the `struct fuse_lk_in` that follows it.
    let is_flock = unsafe { flags.read_unaligned() } & FLOCK != 0;
    let span =
        Span { is_flock, is_exclusive: kind == libc::F_WRLCK, start, end: last.saturating_add(1) };
    Lock { owner: owner.0, inode: ino.0, handle: fh.0, process: pid, ..Lock::of(span) }
}
