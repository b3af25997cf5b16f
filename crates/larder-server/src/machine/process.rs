// SPDX-License-Identifier: Apache-2.0
//! Process plumbing that needs no async runtime: inherited descriptors, termination signals and the
//! service manager's notification socket.

use std::{
    collections::BTreeSet,
    ffi::c_int,
    fs, io,
    mem::MaybeUninit,
    os::{
        fd::RawFd,
        linux::net::SocketAddrExt,
        unix::{
            ffi::OsStrExt,
            fs::MetadataExt,
            net::{SocketAddr, UnixDatagram},
        },
    },
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
};

/// `PROC_USER_INIT_INO` in the kernel's `linux/proc_ns.h`: the inode of the host's user namespace.
const HOST_USER_NAMESPACE: u64 = 0xEFFF_FFFD;

static IS_TERMINATED: AtomicBool = AtomicBool::new(false);
/// One bit for each signal that [`DeferredSignals`] has caught.
static CAUGHT: AtomicU32 = AtomicU32::new(0);

/// The signals that the server handles.
const SERVER_SIGNALS: [c_int; 4] = [libc::SIGHUP, libc::SIGUSR2, libc::SIGTERM, libc::SIGINT];

/// Carries the server's signals from an `exec`, which resets their handlers, to the moment at which
/// the successor has installed its own.
#[derive(Debug)]
pub(crate) struct DeferredSignals(());

/// The descriptors above stderr that were open at some moment.
#[derive(Debug)]
pub struct OpenDescriptors(pub(crate) BTreeSet<RawFd>);

impl OpenDescriptors {
    /// Lists the descriptors that are open now, apart from the standard streams.
    pub fn list() -> Self {
        let entries = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
        let listed: Vec<RawFd> =
            entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
        // The listing contains its own descriptor, which is closed by now.
        let is_open = |number: &RawFd| fs::read_link(format!("/proc/self/fd/{number}")).is_ok();
        Self(listed.into_iter().filter(|number| *number > 2).filter(is_open).collect())
    }

    /// Closes the descriptors. Call it only at startup, before this process has opened any.
    pub fn close_inherited(self) {
        for number in self.0 {
            // SAFETY: nothing in this process owns an inherited descriptor.
            #[expect(unsafe_code, reason = "an inherited descriptor has no owner to drop")]
            let _ = unsafe { libc::close(number) };
        }
    }

    /// Sets `FD_CLOEXEC` on all other descriptors. LMDB, for one, opens its file without this flag.
    pub(crate) fn close_others_on_exec(&self) {
        for number in Self::list().0.difference(&self.0) {
            // SAFETY: the call takes no pointer, and fails harmlessly on a closed descriptor.
            #[expect(unsafe_code, reason = "the descriptors belong to other libraries")]
            let _ = unsafe { libc::fcntl(*number, libc::F_SETFD, libc::FD_CLOEXEC) };
        }
    }
}

/// Returns whether this process is in a user namespace, whose root has no rights on the host.
pub fn is_in_user_namespace() -> bool {
    fs::metadata("/proc/self/ns/user").is_ok_and(|it| it.ino() != HOST_USER_NAMESPACE)
}

/// Returns whether the process exists and is not a zombie.
pub fn is_alive(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status"));
    status.is_ok_and(|status| !status.contains("\nState:\tZ"))
}

/// Returns a flag that SIGTERM and SIGINT set from now on. Without handlers, the first process of a
/// container ignores both signals.
pub fn catch_termination() -> &'static AtomicBool {
    extern "C" fn record(_: c_int) {
        IS_TERMINATED.store(true, Ordering::Relaxed);
    }
    for signal in [libc::SIGTERM, libc::SIGINT] {
        // SAFETY: the handler only stores to an atomic, which is async-signal-safe.
        #[expect(unsafe_code, reason = "there is no safe way to set a signal handler")]
        let _ = unsafe { libc::signal(signal, record as *const () as libc::sighandler_t) };
    }
    &IS_TERMINATED
}

impl DeferredSignals {
    /// Blocks the signals in this thread. Call it just before `exec`.
    pub(crate) fn block() {
        for signal in SERVER_SIGNALS {
            change_mask(libc::SIG_BLOCK, Some(signal));
        }
    }

    /// Catches and unblocks the signals that are blocked. Call it before starting any thread or
    /// child process, which would inherit the mask.
    pub(crate) fn catch() -> Self {
        extern "C" fn record(signal: c_int) {
            CAUGHT.fetch_or(1 << signal, Ordering::Relaxed);
        }
        let blocked = change_mask(libc::SIG_BLOCK, None);
        for signal in SERVER_SIGNALS {
            // SAFETY: the set is initialized, and the handler only updates an atomic.
            #[expect(unsafe_code, reason = "there is no safe way to set a signal handler")]
            unsafe {
                if libc::sigismember(&raw const blocked, signal) == 1 {
                    libc::signal(signal, record as *const () as libc::sighandler_t);
                }
            }
            change_mask(libc::SIG_UNBLOCK, Some(signal));
        }
        Self(())
    }

    /// Raises the caught signals again. Call it once the real handlers are installed.
    pub(crate) fn deliver(self) {
        let caught = CAUGHT.load(Ordering::Relaxed);
        for signal in SERVER_SIGNALS.into_iter().filter(|it| caught & (1 << it) != 0) {
            // SAFETY: the call takes no pointer.
            #[expect(unsafe_code, reason = "rustix has no raise(3)")]
            let _ = unsafe { libc::raise(signal) };
        }
    }
}

/// Blocks or unblocks `signal` in this thread, and returns the previous mask.
fn change_mask(how: c_int, signal: Option<c_int>) -> libc::sigset_t {
    let mut set = MaybeUninit::zeroed();
    let mut previous = MaybeUninit::zeroed();
    // SAFETY: both pointers refer to a `sigset_t`, for which all zeros are the empty set.
    #[expect(unsafe_code, reason = "rustix has no stable wrapper of the signal mask")]
    unsafe {
        if let Some(signal) = signal {
            libc::sigaddset(set.as_mut_ptr(), signal);
        }
        libc::pthread_sigmask(how, set.as_ptr(), previous.as_mut_ptr());
        previous.assume_init()
    }
}

/// Sends `READY=1` as `sd_notify` does, so that `systemctl start` returns and dependent units
/// start.
pub fn notify_ready() -> io::Result<()> {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(&name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.send_to_addr(b"READY=1", &address).map(drop)
}
