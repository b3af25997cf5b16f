// SPDX-License-Identifier: Apache-2.0
//! Lets a thread of this process decide the outcome of each system call that changes a directory.
//!
//! A seccomp filter holds the calls and reports them; see seccomp_unotify(2). Unlike a wrapper of
//! the C library, it also sees the calls that rustix makes directly. It does not see stores to a
//! mapped file.
#![expect(unsafe_code, reason = "there are no safe wrappers for seccomp")]

use std::{
    ffi::{CStr, OsStr},
    fs, io,
    mem::{offset_of, zeroed},
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::{Path, PathBuf},
    ptr,
    sync::mpsc,
    thread,
};

use libc::{c_long, seccomp_data, seccomp_notif, seccomp_notif_resp, sock_filter};
use rustix::io::Errno;

/// A system call that is about to change a file.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) call: &'static str,
    pub(super) path: PathBuf,
}

/// Which arguments of a system call name the file that it changes.
#[derive(Debug, Clone, Copy)]
enum Operand {
    Descriptor(usize),
    Path(usize),
    /// A directory's descriptor, followed by a path.
    At(usize),
}

struct SystemCall {
    number: c_long,
    name: &'static str,
    operand: Operand,
}

macro_rules! system_calls {
    ($($operand:expr => $($name:ident)+;)+) => {
        &[$($(SystemCall { number: libc::$name, name: stringify!($name), operand: $operand },)+)+]
    };
}

const CALLS: &[SystemCall] = system_calls! {
    Operand::Descriptor(0) => SYS_write SYS_writev SYS_pwrite64 SYS_pwritev SYS_pwritev2
        SYS_ftruncate SYS_fallocate SYS_fchmod SYS_fchown SYS_fsetxattr SYS_fremovexattr
        SYS_fsync SYS_fdatasync;
    Operand::Descriptor(2) => SYS_copy_file_range SYS_splice;
    Operand::Path(0) => SYS_truncate SYS_setxattr SYS_removexattr;
    Operand::At(0) => SYS_openat SYS_mkdirat SYS_unlinkat SYS_fchmodat SYS_fchownat SYS_utimensat;
    Operand::At(1) => SYS_symlinkat;
    Operand::At(2) => SYS_renameat2 SYS_linkat;
};
#[cfg(target_arch = "x86_64")]
const ARCHITECTURE_CALLS: &[SystemCall] = system_calls! {
    Operand::Descriptor(0) => SYS_sendfile;
    Operand::Path(0) => SYS_open SYS_creat SYS_mkdir SYS_rmdir SYS_unlink SYS_chmod SYS_chown;
    Operand::Path(1) => SYS_rename SYS_link SYS_symlink;
    Operand::At(2) => SYS_renameat;
};
#[cfg(not(target_arch = "x86_64"))]
const ARCHITECTURE_CALLS: &[SystemCall] = &[
    SystemCall { number: 38, name: "SYS_renameat", operand: Operand::At(2) },
    SystemCall { number: 71, name: "SYS_sendfile", operand: Operand::Descriptor(0) },
];

/// Has `decide` pass or fail each write below `directory`, or below a sibling whose name begins
/// with that name. That applies to this thread and those that it starts, until they end.
pub(super) fn intercept(
    directory: PathBuf,
    decide: impl FnMut(&Write) -> Result<(), Errno> + Send + 'static,
) -> io::Result<()> {
    let (send, receive) = mpsc::channel();
    // It is started first, so that the filter does not apply to it.
    thread::spawn(move || receive.recv().map(|listener| supervise(&listener, &directory, decide)));
    send.send(install_filter()?).map_err(io::Error::other)
}

fn all_calls() -> impl Iterator<Item = &'static SystemCall> {
    CALLS.iter().chain(ARCHITECTURE_CALLS)
}

/// Returns the descriptor on which the calls are reported.
fn install_filter() -> io::Result<OwnedFd> {
    let instruction = |code: u32, k: u32, jf: u8| sock_filter { code: code as u16, jt: 0, jf, k };
    let load = |at: usize| instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, at as u32, 0);
    let skip_unless = |test, value, count| instruction(libc::BPF_JMP | test, value, count);
    let report = instruction(libc::BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0);
    let allow = instruction(libc::BPF_RET, libc::SECCOMP_RET_ALLOW, 0);
    let mut filter = vec![load(offset_of!(seccomp_data, nr))];
    for call in all_calls() {
        let reports_if_changing = |flags: usize| {
            let changing = (libc::O_CREAT | libc::O_TRUNC) as u32;
            let flags = load(offset_of!(seccomp_data, args) + 8 * flags);
            vec![flags, skip_unless(libc::BPF_JSET, changing, 1), report, allow]
        };
        let body = match call.name {
            "SYS_open" => reports_if_changing(1),
            "SYS_openat" => reports_if_changing(2),
            _ => vec![report],
        };
        filter.push(skip_unless(libc::BPF_JEQ, call.number as u32, body.len() as u8));
        filter.extend(body);
    }
    filter.push(allow);
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    rustix::thread::set_no_new_privs(true)?;
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;
    // SAFETY: `program` and its filter outlive the call.
    match unsafe {
        libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program)
    } {
        -1 => Err(io::Error::last_os_error()),
        // SAFETY: the call has returned a new descriptor.
        listener => Ok(unsafe { OwnedFd::from_raw_fd(listener as i32) }),
    }
}

/// Answers the reported calls until no thread has the filter.
fn supervise(
    listener: &OwnedFd,
    directory: &Path,
    mut decide: impl FnMut(&Write) -> Result<(), Errno>,
) {
    let is_below = |write: &Write| {
        let path = write.path.as_os_str().as_bytes();
        path.strip_prefix(directory.as_os_str().as_bytes()).is_some_and(|it| it.contains(&b'/'))
    };
    while let Some(held) = receive(listener) {
        let decision = write_of(&held.data).filter(is_below).map_or(Ok(()), |it| decide(&it));
        let (error, flags) = match decision {
            Ok(()) => (0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32),
            Err(errno) => (-errno.raw_os_error(), 0),
        };
        let mut reply = seccomp_notif_resp { id: held.id, val: 0, error, flags };
        // SAFETY: the request reads one `seccomp_notif_resp`.
        unsafe {
            libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut reply)
        };
    }
}

fn receive(listener: &OwnedFd) -> Option<seccomp_notif> {
    let fd = listener.as_raw_fd();
    let mut waiting = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
    while waiting.revents & libc::POLLHUP == 0 {
        // SAFETY: zeros are a valid `seccomp_notif`, and each call writes only to its one argument.
        unsafe {
            let mut held: seccomp_notif = zeroed();
            if libc::poll(&raw mut waiting, 1, -1) == 1
                && waiting.revents & libc::POLLIN != 0
                && libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut held) == 0
            {
                return Some(held);
            }
        }
    }
    None
}

fn write_of(held: &seccomp_data) -> Option<Write> {
    let call = all_calls().find(|it| it.number == c_long::from(held.nr))?;
    let descriptor = |at: usize| fs::read_link(format!("/proc/self/fd/{}", held.args[at] as i32));
    let path = |at: usize| {
        let text: *const libc::c_char = ptr::with_exposed_provenance(held.args[at] as usize);
        // SAFETY: a thread of this process has passed the string, and waits for the reply.
        let text = if text.is_null() { c"" } else { unsafe { CStr::from_ptr(text) } };
        PathBuf::from(OsStr::from_bytes(text.to_bytes()))
    };
    let path = match call.operand {
        Operand::Descriptor(at) => descriptor(at).ok()?,
        Operand::Path(at) => path(at),
        Operand::At(at) => descriptor(at).unwrap_or_default().join(path(at + 1)),
    };
    Some(Write { call: call.name.trim_start_matches("SYS_"), path })
}
