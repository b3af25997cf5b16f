// SPDX-License-Identifier: Apache-2.0
//! Faults in the request buffer of each session thread, before it takes a request from the kernel.
//!
//! The kernel does not fault in pages for a process that is being killed. If a thread takes a
//! request at that moment and its buffer is not resident, the request fails with `EIO` instead of
//! waiting for the next process.
//!
//! The FUSE library hides the buffers, so each thread is sent a made-up request, whose address
//! shows where its buffer is. The thread is held until all have had one.

use std::{io, os::unix::net::UnixDatagram, ptr, time::Duration};

use fuser::Forget;
use parking_lot::{Condvar, Mutex};
use rustix::{process::Pid, thread::gettid};

use crate::buffer::READ_MAX;

/// The inode number in the made-up request, a `FUSE_BATCH_FORGET`. The kernel never uses it.
pub(crate) const PREFAULT_INODE: u64 = 0;
const FUSE_BATCH_FORGET: u32 = 42;
/// The size of `struct fuse_in_header`, `fuse_batch_forget_in` and one `fuse_forget_one`.
const FORGET_BYTES: u32 = 40 + 8 + 16;
/// How long the threads may take to start.
const START_WAIT_MAX: Duration = Duration::from_secs(30);

/// The meeting point of a session's threads and the thread that starts them.
#[derive(Debug, Default)]
pub(crate) struct Prefault {
    /// The number of threads that are being held.
    held: Mutex<usize>,
    changed: Condvar,
    /// The ids of the session's threads.
    threads: Mutex<Vec<Pid>>,
}

impl Prefault {
    /// Sends a request through `socket` to each of `threads`, and calls `connect` while all of them
    /// are held. Returns their ids.
    pub(crate) fn run(
        &self,
        socket: &UnixDatagram,
        threads: usize,
        connect: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<Vec<Pid>> {
        let header = [FORGET_BYTES, FUSE_BATCH_FORGET].map(u32::to_ne_bytes).concat();
        let request = [&header[..], &[0; 32], &1_u32.to_ne_bytes(), &[0; 4 + 16]];
        socket.set_write_timeout(Some(START_WAIT_MAX))?;
        (0..threads).try_for_each(|_| socket.send(&request.concat()).map(drop))?;
        let mut held = self.held.lock();
        let timeout = self.changed.wait_while_for(&mut held, |it| *it < threads, START_WAIT_MAX);
        let connected =
            if timeout.timed_out() { Err(io::ErrorKind::TimedOut.into()) } else { connect() };
        *held = 0;
        self.changed.notify_all();
        connected.map(|()| self.threads.lock().clone())
    }

    /// Handles the made-up `request`, which lies in the first page of the calling thread's buffer.
    pub(crate) fn arrive(&self, request: &Forget) {
        let page = rustix::param::page_size();
        let start = ptr::from_ref(request).cast_mut().map_addr(|address| address / page * page);
        #[expect(unsafe_code, reason = "there is no safe wrapper for madvise")]
        // SAFETY: populating pages changes neither their contents nor their permissions. It fails
        // only on kernels that cannot resend requests anyway, or if memory is short.
        unsafe {
            libc::madvise(start.cast(), READ_MAX + 2 * page, libc::MADV_POPULATE_WRITE)
        };
        self.threads.lock().push(gettid());
        let mut held = self.held.lock();
        *held += 1;
        self.changed.notify_all();
        self.changed.wait_while(&mut held, |held| *held > 0);
    }
}
