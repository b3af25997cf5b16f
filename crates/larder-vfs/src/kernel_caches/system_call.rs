// SPDX-License-Identifier: Apache-2.0
//! Tells from /proc whether the system call behind a request has named its file by a path.

use std::{collections::HashMap, sync::Arc, time::Duration};

use larder_core::{Clock, unblock};
use parking_lot::Mutex;
use rustix::fs::OFlags;

use crate::{
    kernel::Kernel,
    process::{INSPECTION_TIMEOUT, ProcessTask},
};

/// For how long it is known whether a thread may be traced. Ids are reused, and credentials change.
const TRACEABLE_TTL: Duration = Duration::from_secs(1);
/// The pause while a thread has sent its request, but is not waiting yet.
const RUNNING_PAUSE: Duration = Duration::from_millis(1);
/// The number of fchmodat2(2) on all architectures.
const FCHMODAT2: i64 = 452;

/// How a system call has reached its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SystemCall {
    /// It opens a path with these flags.
    Open(OFlags),
    /// It uses a path in another way. The kernel repeats both kinds after `ESTALE`.
    ByPath,
    /// It removes an entry of an open directory.
    RemoveEntry,
    /// It sets an fcntl(2) lock that belongs to its process.
    ProcessLock,
    /// It uses a descriptor, or is not known to use a path.
    Other,
}

/// Which of the recent callers Larder may trace.
#[derive(Debug, Default)]
pub(crate) struct TraceableThreads(Mutex<KnownThreads>);

#[derive(Debug, Default)]
struct KnownThreads {
    is_traceable: HashMap<u32, bool>,
    expiry: Duration,
}

impl TraceableThreads {
    /// Returns whether Larder may trace a thread that waits for a lookup or an open. Its process
    /// then does not hold the lock of execve(2), so this does not block.
    pub(crate) fn contains(&self, kernel: &dyn Kernel, thread: ProcessTask, now: Duration) -> bool {
        let lock = || self.0.lock();
        let mut known = lock();
        if now >= known.expiry {
            *known = KnownThreads { is_traceable: HashMap::new(), expiry: now + TRACEABLE_TTL };
        }
        if let Some(is_traceable) = known.is_traceable.get(&thread.0) {
            return *is_traceable;
        }
        drop(known);
        let is_traceable = !kernel.system_call(thread.0).is_empty();
        lock().is_traceable.insert(thread.0, is_traceable);
        is_traceable
    }
}

impl SystemCall {
    /// Returns the call in which `thread` waits, or `None` if /proc does not tell.
    pub(crate) async fn of(
        thread: ProcessTask,
        kernel: &Arc<dyn Kernel>,
        clock: &Clock,
    ) -> Option<Self> {
        let inspect = async {
            loop {
                let kernel = Arc::clone(kernel);
                match unblock(move || kernel.system_call(thread.0)).await.ok()?.trim() {
                    "running" => clock.sleep(RUNNING_PAUSE).await,
                    line => return Self::parse(line),
                }
            }
        };
        clock.timeout(INSPECTION_TIMEOUT, inspect).await.flatten()
    }

    /// Parses the call's number in decimal, followed by its arguments in hexadecimal.
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split(' ');
        let number: i64 = fields.next()?.parse().ok()?;
        let mut argument = |at| u64::from_str_radix(fields.nth(at)?.strip_prefix("0x")?, 16).ok();
        let open = |flags: u64| Self::Open(OFlags::from_bits_retain(flags as u32));
        let by_path_if = |has_path| if has_path { Self::ByPath } else { Self::Other };
        let by_flags = |flags: u64| by_path_if(flags & libc::AT_EMPTY_PATH as u64 == 0);
        Some(match number {
            libc::SYS_openat => open(argument(2)?),
            libc::SYS_execve => open(0),
            libc::SYS_truncate => Self::Open(OFlags::WRONLY),
            libc::SYS_statx => by_flags(argument(2)?),
            libc::SYS_newfstatat | libc::SYS_faccessat2 | FCHMODAT2 => by_flags(argument(3)?),
            libc::SYS_linkat | libc::SYS_fchownat => by_flags(argument(4)?),
            libc::SYS_unlinkat if argument(0)? as i32 != libc::AT_FDCWD => Self::RemoveEntry,
            libc::SYS_fcntl if matches!(argument(1)? as i32, libc::F_SETLK | libc::F_SETLKW) => {
                Self::ProcessLock
            }
            libc::SYS_utimensat => by_path_if(argument(1)? != 0),
            libc::SYS_openat2
            | libc::SYS_chdir
            | libc::SYS_faccessat
            | libc::SYS_fchmodat
            | libc::SYS_getxattr
            | libc::SYS_lgetxattr
            | libc::SYS_listxattr
            | libc::SYS_llistxattr
            | libc::SYS_setxattr
            | libc::SYS_lsetxattr
            | libc::SYS_removexattr
            | libc::SYS_lremovexattr => Self::ByPath,
            #[cfg(target_arch = "x86_64")]
            libc::SYS_open => open(argument(1)?),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_stat
            | libc::SYS_lstat
            | libc::SYS_access
            | libc::SYS_chmod
            | libc::SYS_chown
            | libc::SYS_lchown
            | libc::SYS_link => Self::ByPath,
            _ => Self::Other,
        })
    }
}
