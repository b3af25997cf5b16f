// SPDX-License-Identifier: Apache-2.0
//! Inspects processes through /proc: whether a signal is terminating them, whether they have a file
//! open, and whether they wait for a page fault.
//!
//! An exiting thread sets its exit code, releases its memory, and then closes its files, waiting
//! for each `FUSE_FLUSH`. So if the thread's `status` file has no memory fields during a flush, the
//! flush comes from an exit and not from close(2). The exit code in its `stat` file then shows
//! whether a signal caused the exit.
//!
//! Reading `status` never blocks. On recent kernels, reading `stat`, `fd`, `maps` or `syscall`
//! waits for a lock that execve(2) holds, and execve(2) may itself be waiting for a flush. So
//! `stat` is read only for exiting threads, and callers read the others with a timeout.
//!
//! A process outside Larder's PID namespace has id zero. It is treated as alive, with no open
//! files.

use std::{
    fs,
    io::{self, BufRead, BufReader, ErrorKind, Read},
    time::Duration,
};

use larder_core::Clock;
use rustix::{fs::OFlags, io::Errno};

/// Timeout for inspecting /proc, which blocks while the process is in execve(2).
pub(crate) const INSPECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// The `SIGKILL` bit in a kernel signal set. The kernel converts every signal that terminates a
/// process without a core dump into a `SIGKILL` for each of its threads.
const KILL: u64 = 1 << (9 - 1);
/// Mask for the terminating signal in an exit code.
const SIGNAL: u32 = 0x7f;
/// `PF_SIGNALED` in the kernel's `linux/sched.h`.
const PF_SIGNALED: u32 = 0x400;
/// Fields of `stat`, numbered as in proc_pid_stat(5).
const FLAGS_FIELD: usize = 9;
const EXIT_CODE_FIELD: usize = 52;

/// Maximum number of descriptors and mappings inspected per process.
const DESCRIPTORS_MAX: usize = 65_536;
const MAPPINGS_MAX: usize = 65_536;
/// Maximum number of children inspected per thread, newest first.
const CHILDREN_MAX: usize = 16;

/// A process or one of its threads, by its id in Larder's PID namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProcessTask(pub(crate) u32);

/// A kind of memory mappings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mappings {
    Shared,
    SharedWritable,
}

/// What a thread is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ThreadState {
    Running,
    /// Blocked outside a system call.
    InPageFault,
    /// Blocked in a system call, or not visible to Larder.
    Other,
}

impl ProcessTask {
    /// Returns what this thread is doing. Requires permission to trace it.
    pub(crate) fn state(self) -> ThreadState {
        match self.system_call().split_ascii_whitespace().next() {
            Some("running") => ThreadState::Running,
            Some("-1") => ThreadState::InPageFault,
            _ => ThreadState::Other,
        }
    }

    /// Returns the system call of this thread, or an empty string without permission to trace it.
    pub(crate) fn system_call(self) -> String {
        self.read("syscall")
    }

    /// Returns the CPU time that this thread has used, or zero if the kernel does not show it.
    pub(crate) fn cpu_time(self) -> Duration {
        let stats = self.read("schedstat");
        let nanoseconds = stats.split_ascii_whitespace().next().and_then(|it| it.parse().ok());
        Duration::from_nanos(nanoseconds.unwrap_or(0))
    }

    /// Returns whether this thread is running, or waiting for a CPU.
    pub(crate) fn is_runnable(self) -> bool {
        field(&self.read("status"), "State:").is_some_and(|it| it.starts_with('R'))
    }

    /// Returns the process of this thread, or the thread itself if it is not visible.
    pub(crate) fn process(self) -> Self {
        field(&self.read("status"), "Tgid:").and_then(|id| id.parse().ok()).map_or(self, Self)
    }

    /// Returns the parent process, or id zero if it is not visible.
    pub(crate) fn parent(self) -> Self {
        Self(field(&self.read("status"), "PPid:").and_then(|id| id.parse().ok()).unwrap_or(0))
    }

    /// Returns whether a fatal signal is pending for this thread.
    pub(crate) fn has_fatal_signal_pending(self) -> bool {
        has_kill(&self.read("status"))
    }

    /// Returns whether a signal waits for this thread. One for its process goes to the main thread.
    pub(crate) fn has_signal_pending(self) -> bool {
        let status = self.read("status");
        let set = |name| {
            field(&status, name).and_then(|it| u64::from_str_radix(it, 16).ok()).unwrap_or(0)
        };
        let is_main = field(&status, "Tgid:") == field(&status, "Pid:");
        (set("SigPnd:") | if is_main { set("ShdPnd:") } else { 0 }) & !set("SigBlk:") != 0
    }

    /// Returns whether a thread that was visible has exited.
    pub(crate) fn is_gone(self) -> bool {
        self.0 != 0 && self.read("status").is_empty()
    }

    /// Returns whether this task has such a mapping of a file with this inode number.
    pub(crate) fn maps(self, inode: u64, kind: Mappings) -> bool {
        self.lines("maps").any(|line| is_mapping(&line, inode, kind))
    }

    /// Returns whether this task is exiting because of a signal; `false` if Larder may not see it.
    /// Fails if /proc can't be read for another reason, such as a lack of descriptors.
    pub(crate) fn is_killed(self) -> io::Result<bool> {
        if !is_exiting(&self.try_read("status")?) {
            return Ok(false);
        }
        if stat_field(&self.try_read("stat")?, EXIT_CODE_FIELD).is_some_and(|it| it & SIGNAL != 0) {
            return Ok(true);
        }
        // If this link is unreadable, the process belongs to another user and its exit code reads
        // as zero. In that case use the `PF_SIGNALED` flag, which anyone can read. Check it on the
        // main thread: a normal exit also sets the flag on every thread except the one that called
        // exit, which is usually the main thread.
        let link = fs::read_link(format!("/proc/{}/root", self.0));
        let flags = stat_field(&self.process().try_read("stat")?, FLAGS_FIELD);
        Ok(link.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
            && flags.is_some_and(|flags| flags & PF_SIGNALED != 0))
    }

    /// Returns whether this task has the file with this name, inode and device open for writing.
    /// Always `false` before Linux 5.14, which does not expose the inode.
    pub(crate) fn has_descriptor(self, name: &str, inode: u64, device: &str) -> bool {
        let entries = fs::read_dir(format!("/proc/{}/fd", self.0)).into_iter().flatten();
        entries.take(DESCRIPTORS_MAX).flatten().any(|entry| {
            // Read only the link: accessing the file would send a FUSE request to this process.
            let link = fs::read_link(entry.path()).unwrap_or_default();
            ends_with_name(&link.to_string_lossy(), name) && {
                let info = self.read(&format!("fdinfo/{}", entry.file_name().display()));
                is_open_for_writing(&info, inode) && !self.is_on_other_device(&info, device)
            }
        })
    }

    /// Returns whether the descriptor with this `fdinfo` belongs to another file system. The inode
    /// number does not tell, because all FUSE mounts of Larder give a version the same one.
    fn is_on_other_device(self, info: &str, device: &str) -> bool {
        // The first fields of a line are the ids of the mount and of its parent, and the device.
        self.read("mountinfo").lines().any(|line| {
            let mut fields = line.split(' ');
            fields.next() == field(info, "mnt_id:") && fields.nth(1) != Some(device)
        })
    }

    /// Returns whether this task has a shared, writable mapping of the file with this name and
    /// inode.
    pub(crate) fn has_mapping(self, name: &str, inode: u64) -> bool {
        self.lines("maps").any(|line| is_writable_mapping(&line, name, inode))
    }

    /// Like [`Self::has_mapping`], for a mapping of which no page has been used yet.
    pub(crate) fn has_untouched_mapping(self, name: &str, inode: u64) -> bool {
        let mut lines = self.lines("smaps").skip_while(|it| !is_writable_mapping(it, name, inode));
        lines.find_map(|line| Some(field(&line, "Rss:")? == "0 kB")).unwrap_or(false)
    }

    fn lines(self, name: &str) -> impl Iterator<Item = String> + use<> {
        let maps = fs::File::open(format!("/proc/{}/{name}", self.0)).into_iter();
        let lines = maps.flat_map(|it| BufReader::new(it).split(b'\n')).map_while(Result::ok);
        lines.take(MAPPINGS_MAX).map(|line| String::from_utf8_lossy(&line).into_owned())
    }

    /// Returns the child processes of this thread.
    pub(crate) fn children(self) -> Vec<Self> {
        let ids = self.read(&format!("task/{}/children", self.0));
        let ids = ids.split_ascii_whitespace().rev().take(CHILDREN_MAX);
        ids.filter_map(|id| id.parse().ok().map(Self)).collect()
    }

    /// Reads a /proc file of this task, or returns an empty string on failure.
    fn read(self, name: &str) -> String {
        self.try_read(name).unwrap_or_default()
    }

    /// Reads a /proc file of this task, which is empty if the task is gone or hidden. Decoding is
    /// lossy, because a command name need not be UTF-8.
    fn try_read(self, name: &str) -> io::Result<String> {
        let hidden = [Errno::NOENT, Errno::SRCH, Errno::ACCESS, Errno::PERM];
        // These files report no length, so `fs::read` would begin with reads of 32 bytes.
        let mut bytes = Vec::with_capacity(4096);
        let file = fs::File::open(format!("/proc/{}/{name}", self.0));
        match file.and_then(|it| it.take(u64::MAX).read_to_end(&mut bytes)) {
            Ok(_) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
            Err(error) if Errno::from_io_error(&error).is_some_and(|it| hidden.contains(&it)) => {
                Ok(String::new())
            }
            Err(error) => Err(error),
        }
    }
}

/// Runs a check that reads /proc, or returns `None` if it takes too long.
pub(crate) async fn inspect(
    clock: &Clock,
    check: impl Fn() -> bool + Send + 'static,
) -> Option<bool> {
    clock.timeout(INSPECTION_TIMEOUT, tokio::task::spawn_blocking(check)).await?.ok()
}

/// Returns whether any visible process has such a mapping of the file with this inode and device.
/// Blocks.
pub(crate) fn is_mapped(inode: u64, device: &str, kind: Mappings) -> bool {
    let is_on_device = |line: &str| {
        let numbers = line.split_ascii_whitespace().nth(3).unwrap_or_default().split(':');
        numbers.map(|it| u32::from_str_radix(it, 16)).eq(device.split(':').map(str::parse))
    };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let ids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    ids.flat_map(|id| ProcessTask(id).lines("maps"))
        .any(|line| is_mapping(&line, inode, kind) && is_on_device(&line))
}

fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

/// Returns a numeric field of `stat`. Parsing starts after the second field, the command in
/// parentheses, which may contain any character.
fn stat_field(stat: &str, number: usize) -> Option<u32> {
    stat.rsplit_once(')')?.1.split_ascii_whitespace().nth(number - 3)?.parse().ok()
}

fn has_kill(status: &str) -> bool {
    let pending = field(status, "SigPnd:").and_then(|set| u64::from_str_radix(set, 16).ok());
    pending.is_some_and(|set| set & KILL != 0)
}

fn is_exiting(status: &str) -> bool {
    !status.is_empty() && field(status, "VmSize:").is_none()
}

fn is_open_for_writing(info: &str, inode: u64) -> bool {
    let flags = field(info, "flags:").and_then(|flags| u32::from_str_radix(flags, 8).ok());
    let access = OFlags::from_bits_retain(flags.unwrap_or_default()) & OFlags::ACCMODE;
    access != OFlags::RDONLY && field(info, "ino:").and_then(|ino| ino.parse().ok()) == Some(inode)
}

fn is_writable_mapping(line: &str, name: &str, inode: u64) -> bool {
    is_mapping(line, inode, Mappings::SharedWritable) && ends_with_name(line, name)
}

/// Returns whether a line of `maps` is such a mapping of the file. The fields are addresses,
/// permissions, offset, device, inode and path.
fn is_mapping(line: &str, inode: u64, kind: Mappings) -> bool {
    let mut fields = line.split_ascii_whitespace();
    fields
        .nth(1)
        .is_some_and(|mode| mode.ends_with('s') && (kind == Mappings::Shared || mode.contains('w')))
        && fields.nth(2).and_then(|ino| ino.parse().ok()) == Some(inode)
}

/// Returns whether a path in /proc has this file name. The kernel marks the path as deleted once
/// the name resolves to another inode.
fn ends_with_name(path: &str, name: &str) -> bool {
    let names = |path: &str| path.rsplit('/').next() == Some(name);
    names(path) || path.strip_suffix(" (deleted)").is_some_and(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proc_files() {
        assert!(has_kill("Name:\tx\nSigQ:\t0/9\nSigPnd:\t0000000000000100\nShdPnd:\t0\n"));
        assert!(!has_kill("SigPnd:\t0000000000002000\nSigBlk:\t0000000000000100\n"));
        assert!(is_exiting("Name:\tx\n") && !is_exiting("Name:\tx\nVmSize:\t1 kB\n"));
        assert_eq!(stat_field("7 (a ) b) D 1 7 7 0 -1 1028 0\n", FLAGS_FIELD), Some(1028));
        let info = |flags, ino| format!("pos:\t0\nflags:\t{flags}\nmnt_id:\t9\nino:\t{ino}\n");
        assert!(
            is_open_for_writing(&info("0100001", 7), 7) && is_open_for_writing(&info("02", 7), 7)
        );
        assert!(
            !is_open_for_writing(&info("0100000", 7), 7) && !is_open_for_writing(&info("01", 8), 7)
        );
        let mapped = |mode| is_writable_mapping(&format!("0-1 {mode} 0 0:9 7  /a b"), "a b", 7);
        assert!(mapped("rw-s") && !mapped("rw-p") && !mapped("r--s"));
    }

    #[test]
    fn a_running_or_invisible_process_is_alive() {
        for task in [0, std::process::id()].map(ProcessTask) {
            assert!(!task.is_killed().unwrap() && !task.has_fatal_signal_pending());
            assert_eq!(task.process(), task);
        }
    }
}
