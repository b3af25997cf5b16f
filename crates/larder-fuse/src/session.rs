// SPDX-License-Identifier: Apache-2.0
//! The threads that take requests from the kernel, for a new mount and for an adopted one.
//!
//! The FUSE library starts a session only with `FUSE_INIT`, which the kernel sends once per mount.
//! So a session is always started on a socket, with a recording of that request, and its
//! descriptor is then pointed at the device. All threads share that descriptor: a request taken on
//! a cloned one is aborted, not resent, when the process dies.

use std::{
    io,
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, RawFd},
        unix::net::UnixDatagram,
    },
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use fuser::{Config, InitFlags, MountOption, Notifier, Session, SessionACL};
use parking_lot::Mutex;
use rustix::{io::Errno, process::Pid};

use crate::{Settings, device::Device, drain::ReplyRelay, prefault::Prefault, state::FuseServer};

/// The offset of `flags2` in `FUSE_INIT`: after `struct fuse_in_header` and four 32-bit fields.
const FLAGS2_OFFSET: usize = 40 + 16;

/// Returns whether the kernel that sent `init` can resend unanswered requests.
pub(crate) fn offers_resend(init: &[u8]) -> bool {
    let high = init.get(FLAGS2_OFFSET..).and_then(<[u8]>::first_chunk).copied();
    let flags = u64::from(high.map_or(0, u32::from_ne_bytes)) << 32;
    InitFlags::from_bits_retain(flags).contains(InitFlags::FUSE_HAS_RESEND)
}

/// A session that has negotiated, but takes no requests yet.
#[derive(Debug)]
pub(crate) struct IdleSession {
    session: Session<FuseServer>,
    /// The other end of the socket that the session reads from.
    kernel: UnixDatagram,
    threads: usize,
    prefault: Arc<Prefault>,
    /// The reply to `FUSE_INIT`.
    pub(crate) init_reply: Vec<u8>,
}

/// A session that takes requests.
#[derive(Debug)]
pub(crate) struct RunningSession {
    descriptor: RawFd,
    /// Keeps `descriptor` open, even after the session has ended, until it is drained.
    channel: Option<Notifier>,
    threads: Vec<Pid>,
    /// Disconnects when the session ends. The mutex only makes this type `Sync`.
    ended: Mutex<mpsc::Receiver<()>>,
}

impl IdleSession {
    /// Lets `server` answer `init`, without sending the reply to the kernel.
    pub(crate) fn negotiate(
        server: FuseServer,
        settings: &Settings,
        init: &[u8],
    ) -> io::Result<Self> {
        let mut config = Config::default();
        let threads = settings.threads.get().into();
        let prefault = Arc::clone(&server.prefault);
        config.n_threads = Some(threads);
        if settings.is_id_mappable {
            // The library accepts id mappings only if it knows that the kernel checks permissions.
            config.mount_options.push(MountOption::DefaultPermissions);
        }
        let acl = if settings.allow_other { SessionACL::All } else { SessionACL::Owner };
        let (kernel, library) = UnixDatagram::pair()?;
        kernel.send(init)?;
        let session = Session::from_fd(server, library.into(), acl, config)?;
        let mut init_reply = vec![0; 4096];
        let length = kernel.recv(&mut init_reply)?;
        init_reply.truncate(length);
        Ok(Self { session, kernel, threads, prefault, init_reply })
    }

    /// Starts to take requests from `device`, and calls `on_end` when no more will come.
    pub(crate) fn run(
        self,
        device: &Device,
        on_end: impl FnOnce() + Send + 'static,
    ) -> io::Result<RunningSession> {
        let session = self.session;
        let descriptor = session.as_fd().as_raw_fd();
        let channel = session.notifier();
        let (ending, ended) = mpsc::channel();
        thread::Builder::new().name("larder-fuse".into()).spawn(move || {
            // A drain ends the threads by giving them a descriptor that they cannot read.
            let is_drain = |error: &io::Error| Errno::from_io_error(error) == Some(Errno::BADF);
            if let Some(error) = session.run().err().filter(|error| !is_drain(error)) {
                tracing::warn!(%error, "FUSE session failed");
            }
            on_end();
            drop(ending);
        })?;
        let threads = self
            .prefault
            .run(&self.kernel, self.threads, || redirect(descriptor, device.as_fd()))?;
        Ok(RunningSession { descriptor, channel: Some(channel), threads, ended: Mutex::new(ended) })
    }
}

impl RunningSession {
    pub(crate) fn wait_for_end(&mut self, bound: Duration) {
        // No message is ever sent; the channel disconnects when the session ends.
        let ended = self.ended.get_mut();
        let _ = ended.recv_timeout(bound);
    }

    /// Takes no more requests, and answers those in progress for at most `bound`. Returns whether
    /// none is left. Later replies are discarded, such as the `EIO` of a task that is dropped at
    /// shutdown.
    pub(crate) fn drain(&mut self, device: &Device, bound: Duration) -> io::Result<bool> {
        let relay = ReplyRelay::start(&self.threads, |sink| redirect(self.descriptor, sink))?;
        self.channel = None;
        relay.run(device, bound)
    }
}

/// Makes the session's `descriptor` refer to the same file as `target`.
fn redirect(descriptor: RawFd, target: BorrowedFd<'_>) -> io::Result<()> {
    #[expect(unsafe_code, reason = "the FUSE library only lends its descriptor")]
    // SAFETY: both descriptors are open, and dup3(2) replaces the second one atomically, so its
    // owner never sees it closed.
    let result = unsafe { libc::dup3(target.as_raw_fd(), descriptor, libc::O_CLOEXEC) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resend_is_bit_39_of_the_offer() {
        let init = |flags2: u32| [&[0xff; 56][..], &flags2.to_ne_bytes(), &[0; 44]].concat();
        assert!(offers_resend(&init(1 << 7)) && !offers_resend(&init(!(1 << 7))));
        assert!(!offers_resend(&[0xff; 56]), "kernels before 5.17 send no second word of flags");
    }
}
