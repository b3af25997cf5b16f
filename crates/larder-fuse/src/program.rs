// SPDX-License-Identifier: Apache-2.0
//! The program behind a request of the kernel: as whom it asks, and what /proc tells of it: whether
//! it is being killed, and whether it has a file open still.
//!
//! The kernel lets nobody go whose request has come here, not even by SIGKILL. It does send
//! `FUSE_INTERRUPT`, but for every signal, also for one that the program handles and after which it
//! expects its close(2) to succeed; and the FUSE library hides it. So /proc is asked, where only a
//! fatal signal shows: pending at first, and as the exit code from when the process ends by it and
//! closes its files.

use std::{ffi::OsStr, fs, time::Duration};

use fuser::Request;
use larder_client::{Caller, FaceKind, Principal};
use larder_core::Clock;
use larder_staging::Wanted;
use rustix::fs::OFlags;
use tokio::task_local;

/// `SIGKILL` in the kernel's sets of signals. Every signal that ends a process without a core dump
/// becomes one for each of its threads.
const KILL: u64 = 1 << (9 - 1);
/// The part of an exit code that is the signal which ended the process,
const SIGNAL: u32 = 0x7f;
/// but for those that stop it: SIGSTOP, SIGTSTP, SIGTTIN and SIGTTOU.
const STOPS: std::ops::RangeInclusive<u32> = 19..=22;

/// How soon it is asked whether who waits is being killed. A program that is killed with many files
/// open waits so long for each; who waits on is looked at less and less often.
const LOOK_FIRST: Duration = Duration::from_millis(50);
const LOOK_MAX: Duration = Duration::from_millis(400);

/// Descriptors of a process that are looked at.
const DESCRIPTORS_MAX: usize = 1024;

task_local! {
    /// As whom the work of a request is done: set where that comes in, for it goes many ways.
    static ASKER: Caller;
    /// Whether the change is wanted that this work is to make.
    static WANTED: Wanted;
}

/// The program that waits for an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Program {
    /// Its thread, as this process sees it; zero if it does not.
    pub(crate) thread: u32,
    pub(crate) user: u32,
}

impl Program {
    pub(crate) fn of(request: &Request) -> Self {
        Self { thread: request.pid(), user: request.uid() }
    }

    /// Does `work` as its user.
    pub(crate) fn asks<T>(self, work: impl Future<Output = T>) -> impl Future<Output = T> {
        ASKER.scope(self.caller(), work)
    }

    pub(crate) fn caller(self) -> Caller {
        Caller::new(FaceKind::Mount, Principal::User(self.user))
    }

    /// Ends when it is being killed.
    pub(crate) async fn killed(self, clock: &Clock) {
        let mut wait = LOOK_FIRST;
        loop {
            clock.sleep(wait).await;
            if self.is_dying() {
                return;
            }
            wait = (2 * wait).min(LOOK_MAX);
        }
    }

    /// One that can't be seen counts as alive.
    fn is_dying(self) -> bool {
        let read = |name| fs::read_to_string(format!("/proc/{}/{name}", self.thread));
        self.thread != 0
            && (read("status").is_ok_and(|status| has_kill(&status))
                || read("stat").is_ok_and(|stat| ends_by_signal(&stat)))
    }

    /// Whether its process has a descriptor to write the file of this name and inode. Before Linux
    /// 5.14 that can't be known, and none is found.
    pub(crate) fn writes(self, name: &str, inode: u64) -> bool {
        let entries = fs::read_dir(format!("/proc/{}/fd", self.thread)).into_iter().flatten();
        entries.take(DESCRIPTORS_MAX).flatten().any(|entry| {
            // The link alone, for to look at the file itself would be a request to this process.
            let link = fs::read_link(entry.path()).unwrap_or_default();
            let number = entry.file_name();
            let info = || format!("/proc/{}/fdinfo/{}", self.thread, number.display());
            link.file_name() == Some(OsStr::new(name))
                && fs::read_to_string(info()).is_ok_and(|info| is_to_write(&info, inode))
        })
    }
}

/// As whom this is done: as the user whose request it serves, else as Larder itself.
pub(crate) fn asker() -> Caller {
    ASKER.try_with(Caller::clone).unwrap_or_else(|_| Caller::larder())
}

/// Does `work`, which can ask whether it is wanted.
pub(crate) fn telling<T>(wanted: Wanted, work: impl Future<Output = T>) -> impl Future<Output = T> {
    WANTED.scope(wanted, work)
}

/// What the work is told that this belongs to; else it is always wanted.
pub(crate) fn wanted() -> Wanted {
    WANTED.try_with(Wanted::clone).unwrap_or_default()
}

fn is_to_write(info: &str, inode: u64) -> bool {
    let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let flags = field("flags:").and_then(|flags| u32::from_str_radix(flags, 8).ok());
    let access = OFlags::from_bits_retain(flags.unwrap_or_default()) & OFlags::ACCMODE;
    access != OFlags::RDONLY && field("ino:").and_then(|ino| ino.parse().ok()) == Some(inode)
}

fn has_kill(status: &str) -> bool {
    let pending = status.lines().find_map(|line| line.strip_prefix("SigPnd:"));
    let pending = pending.and_then(|set| u64::from_str_radix(set.trim(), 16).ok());
    pending.is_some_and(|set| set & KILL != 0)
}

/// The exit code is the last field, and zero for whom it is no business.
fn ends_by_signal(stat: &str) -> bool {
    let code = stat.split_ascii_whitespace().next_back().and_then(|code| code.parse().ok());
    code.is_some_and(|code: u32| code & SIGNAL != 0 && !STOPS.contains(&(code & SIGNAL)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fatal_signal_counts() {
        assert!(has_kill("Name:\tx\nSigQ:\t0/9\nSigPnd:\t0000000000000100\nShdPnd:\t0\n"));
        assert!(!has_kill("SigPnd:\t0000000000002000\nSigBlk:\t0000000000000100\n"));
        let stat = |code: u32| format!("7 (a ) b) D 1 7 7 0 {code}\n");
        assert!(ends_by_signal(&stat(9)) && ends_by_signal(&stat(0x8b)));
        assert!(![0, 3 << 8, 19].into_iter().any(|code| ends_by_signal(&stat(code))));
        assert!(!ends_by_signal("") && !has_kill(""));
        let info = |flags, ino| format!("pos:\t0\nflags:\t{flags}\nmnt_id:\t9\nino:\t{ino}\n");
        assert!(is_to_write(&info("0100001", 7), 7) && is_to_write(&info("02", 7), 7));
        assert!(!is_to_write(&info("0100000", 7), 7) && !is_to_write(&info("01", 8), 7));
        let programs = [0, std::process::id()].map(|thread| Program { thread, user: 0 });
        assert!(programs.iter().all(|program| !program.is_dying()));
    }
}
