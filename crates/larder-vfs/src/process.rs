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
//! Only a task that has exited has no files. Where Larder may not look, a check fails with
//! `PermissionDenied`, and its caller decides which answer is safe:
//!
//! | the task | Larder sees |
//! |---|---|
//! | may be traced: it has Larder's user, or Larder has `CAP_SYS_PTRACE` | all |
//! | may not be traced | its parent, its signals and whether it was killed, but not its files |
//! | is *hidden* by `hidepid`, or outside Larder's PID namespace, where its id is zero | nothing |

use std::{
    fs,
    io::{self, BufRead, BufReader, ErrorKind, Read},
    sync::{
        Once,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use larder_core::Clock;
use rustix::{
    fs::{AtFlags, CWD, OFlags, StatxFlags, statx},
    io::Errno,
    process::{Pid, test_kill_process},
};

use crate::proc_rights::with_proc_rights;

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

/// Maximum number of descriptors inspected per process.
const DESCRIPTORS_MAX: usize = 65_536;
/// How many descriptors are tried before a process's are listed.
const NEXT_DESCRIPTORS: usize = 4;
/// Maximum number of children inspected per thread, newest first.
const CHILDREN_MAX: usize = 16;

const HIDDEN_WRITER: &str = "a program that Larder can't see in /proc has rewritten a file; if \
    such a program is killed, its partial file replaces the stored one; mount again from the \
    host's PID namespace, with CAP_SYS_PTRACE";
/// Completed once this process has logged [`HIDDEN_WRITER`].
static HIDDEN_WRITER_SEEN: Once = Once::new();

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

    /// Returns the name of the program, or an empty string if the task is not visible.
    pub(crate) fn program(self) -> String {
        self.read("comm").trim_end().to_owned()
    }

    /// Returns the CPU time that this thread has used, or zero if the kernel does not show it.
    pub(crate) fn cpu_time(self) -> Duration {
        let stats = self.read("schedstat");
        let nanoseconds = stats.split_ascii_whitespace().next().and_then(|it| it.parse().ok());
        Duration::from_nanos(nanoseconds.unwrap_or(0))
    }

    /// Returns whether this thread may be running, or waiting for a CPU.
    pub(crate) fn may_be_runnable(self) -> bool {
        let Ok(status) = self.try_read("status") else { return true };
        field(&status, "State:").is_some_and(|it| it.starts_with('R'))
    }

    /// Returns the process of this thread, or the thread itself if it is not visible.
    pub(crate) fn process(self) -> Self {
        field(&self.read("status"), "Tgid:").and_then(|id| id.parse().ok()).map_or(self, Self)
    }

    /// Returns the parent process, unless the parent is init or outside Larder's PID namespace.
    pub(crate) fn parent(self) -> io::Result<Option<Self>> {
        let id = field(&self.try_read("status")?, "PPid:").and_then(|id| id.parse().ok());
        Ok(id.filter(|id| *id > 1).map(Self))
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

    /// Returns whether this task is outside Larder's PID namespace.
    pub(crate) fn is_outside_namespace(self) -> bool {
        self.0 == 0
    }

    /// Returns whether /proc shows nothing of this task, although it may exist.
    pub(crate) fn is_hidden(self) -> bool {
        self.try_read("status").is_err_and(|error| is_denied(&error))
    }

    /// Returns whether this task is known to have exited. Unlike /proc, kill(2) hides no task.
    pub(crate) fn is_gone(self) -> bool {
        let id = i32::try_from(self.0).ok().and_then(Pid::from_raw);
        id.is_some_and(|id| test_kill_process(id) == Err(Errno::SRCH))
    }

    /// Returns whether all threads of this process have exited, even if it has not been reaped.
    pub(crate) fn has_exited(self) -> bool {
        let status = self.read("status");
        let is_zombie = field(&status, "State:").is_some_and(|it| it.starts_with('Z'));
        (is_zombie && field(&status, "Threads:") == Some("1")) || self.is_gone()
    }

    /// Returns whether this task has such a mapping of a file with this inode number.
    pub(crate) fn maps(self, inode: u64, kind: Mappings) -> io::Result<bool> {
        self.has_line("maps", |line| is_mapping(line, inode, kind))
    }

    /// Returns whether this task is exiting because of a signal. A hidden task never is: its close
    /// looks like its death, so it could otherwise replace no file. See [`report_hidden_writer`].
    ///
    /// Fails if /proc can't be read for another reason, such as a lack of descriptors.
    pub(crate) fn is_killed(self) -> io::Result<bool> {
        match self.try_read("status") {
            Ok(status) if is_exiting(&status) => {}
            Err(error) if !is_denied(&error) => return Err(error),
            _ => return Ok(false),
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
        Ok(link.is_err_and(|error| is_denied(&error))
            && flags.is_some_and(|flags| flags & PF_SIGNALED != 0))
    }

    /// Returns whether this task has the file with this name, inode and device open for writing.
    ///
    /// `last_found` is the previous search's result. A child closes its inherited descriptors in
    /// ascending order, so the numbers that follow it are tried before a full scan.
    pub(crate) fn has_descriptor(
        self,
        name: &str,
        inode: u64,
        device: &str,
        last_found: &AtomicU32,
    ) -> io::Result<bool> {
        let is_match = |number: &str| {
            let is_match = self.is_descriptor_of(number, name, inode, device)?;
            if is_match {
                last_found.store(number.parse().unwrap_or(0), Ordering::Relaxed);
            }
            io::Result::Ok(is_match)
        };
        let search = || {
            let mut next = (last_found.load(Ordering::Relaxed) + 1..).take(NEXT_DESCRIPTORS);
            if next.any(|number| is_match(&number.to_string()).unwrap_or(false)) {
                return Ok(true);
            }
            // From Linux 5.14 on, the right to trace is enough for `fdinfo`, but not for `fd`.
            let listing = with_proc_rights(|| fs::read_dir(format!("/proc/{}/fdinfo", self.0)))?;
            for (count, entry) in listing.enumerate() {
                if count == DESCRIPTORS_MAX {
                    return Err(io::Error::other("the process has too many descriptors"));
                }
                let number = entry?.file_name();
                match is_match(&number.to_string_lossy()) {
                    Ok(false) => {}
                    // The descriptor was closed after it had been listed.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    found => return found,
                }
            }
            Ok(false)
        };
        search().or_else(|error| self.false_if_exited(error))
    }

    /// Returns whether the descriptor `number` writes to the file with this name, inode and device.
    fn is_descriptor_of(
        self,
        number: &str,
        name: &str,
        inode: u64,
        device: &str,
    ) -> io::Result<bool> {
        // The link is cheaper to read than `fdinfo`, and rules out most descriptors.
        let link = format!("/proc/{}/fd/{number}", self.0);
        let target = with_proc_rights(|| fs::read_link(&link));
        if target.is_ok_and(|it| !ends_with_name(&it.to_string_lossy(), name)) {
            return Ok(false);
        }
        let info = self.read_file(&format!("fdinfo/{number}"))?;
        Ok(is_open_for_writing(&info)
            && inode_of_descriptor(&info, &link)? == inode
            && !self.is_on_other_device(&info, device))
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
    pub(crate) fn has_mapping(self, name: &str, inode: u64) -> io::Result<bool> {
        self.has_line("maps", |line| is_writable_mapping(line, name, inode))
    }

    /// Like [`Self::has_mapping`], for a mapping of which no page has been used yet.
    pub(crate) fn has_untouched_mapping(self, name: &str, inode: u64) -> io::Result<bool> {
        let mut is_mapped = false;
        let mut is_untouched = false;
        self.has_line("smaps", |line| {
            is_mapped |= is_writable_mapping(line, name, inode);
            let resident = field(line, "Rss:").filter(|_| is_mapped);
            is_untouched = resident == Some("0 kB");
            resident.is_some()
        })?;
        Ok(is_untouched)
    }

    /// Returns whether a line of this task's `maps` or `smaps` matches. `vm.max_map_count` limits
    /// their length.
    fn has_line(self, name: &str, mut matches: impl FnMut(&str) -> bool) -> io::Result<bool> {
        let mut search = || {
            let file = self.open(name)?;
            for line in BufReader::new(file).split(b'\n') {
                if matches(&String::from_utf8_lossy(&line?)) {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        search().or_else(|error| self.false_if_exited(error))
    }

    /// Ends a search of this task's files that has failed with `error`. A task that is exiting
    /// writes no more, and its entries in /proc belong to root.
    fn false_if_exited(self, error: io::Error) -> io::Result<bool> {
        let status = self.try_read("status")?;
        if status.is_empty() || is_exiting(&status) { Ok(false) } else { Err(error) }
    }

    /// Returns the newest child processes of this thread.
    pub(crate) fn children(self) -> io::Result<Vec<Self>> {
        let children: Vec<_> = match self.read_file(&format!("task/{}/children", self.0)) {
            Ok(ids) => ids.split_ascii_whitespace().flat_map(str::parse).map(Self).collect(),
            Err(_) if self.is_gone() => Vec::new(),
            // The kernel was built without `CONFIG_PROC_CHILDREN`.
            Err(error) if error.kind() == ErrorKind::NotFound && !self.is_hidden() => {
                let process = Some(self.process());
                let is_child = |it: &Self| it.parent().is_ok_and(|parent| parent == process);
                visible_processes()?.into_iter().filter(is_child).collect()
            }
            Err(error) => return Err(missing_as_denied(error)),
        };
        Ok(children.into_iter().rev().take(CHILDREN_MAX).collect())
    }

    /// Reads a /proc file of this task, or returns an empty string on failure.
    fn read(self, name: &str) -> String {
        self.try_read(name).unwrap_or_default()
    }

    /// Reads a /proc file that every task has. It is empty only if the task is gone.
    fn try_read(self, name: &str) -> io::Result<String> {
        match self.read_file(name) {
            Err(_) if self.is_gone() => Ok(String::new()),
            read => read.map_err(missing_as_denied),
        }
    }

    fn open(self, name: &str) -> io::Result<fs::File> {
        with_proc_rights(|| fs::File::open(format!("/proc/{}/{name}", self.0)))
    }

    /// Reads a /proc file of this task. Decoding is lossy, because a command need not be UTF-8.
    fn read_file(self, name: &str) -> io::Result<String> {
        // These files report no length, so `fs::read` would begin with reads of 32 bytes.
        let mut bytes = Vec::with_capacity(4096);
        let file = self.open(name)?;
        file.take(u64::MAX).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
}

/// Returns a warning if a program whose death Larder would not notice has rewritten a file on any
/// mount of this process.
pub fn hidden_writer_warning() -> Option<&'static str> {
    HIDDEN_WRITER_SEEN.is_completed().then_some(HIDDEN_WRITER)
}

/// Records that a hidden program has rewritten a file, and logs that the first time.
pub(crate) fn report_hidden_writer() {
    HIDDEN_WRITER_SEEN.call_once(|| tracing::warn!("{HIDDEN_WRITER}"));
}

/// Runs a check that reads /proc.
///
/// Fails also if it takes too long.
pub(crate) async fn inspect(
    clock: &Clock,
    check: impl FnOnce() -> io::Result<bool> + Send + 'static,
) -> io::Result<bool> {
    let ended = clock.timeout(INSPECTION_TIMEOUT, tokio::task::spawn_blocking(check)).await;
    ended.ok_or(ErrorKind::TimedOut)??
}

/// Returns whether a check has failed because Larder may not see what it asks about.
pub(crate) fn is_denied(error: &io::Error) -> bool {
    error.kind() == ErrorKind::PermissionDenied
}

/// Returns whether any check has found something. If none has, fails unless all have succeeded.
pub(crate) fn any(checks: impl IntoIterator<Item = io::Result<bool>>) -> io::Result<bool> {
    let mut result = Ok(false);
    for check in checks {
        match check {
            Ok(true) => return Ok(true),
            check => result = result.and(check),
        }
    }
    result
}

/// Returns whether any process has such a mapping of the file with this inode and device. Blocks.
///
/// Fails if Larder may not trace one of the file's `openers`, or a child of one. Other processes
/// that it may not trace are skipped, because they are not given a backing file.
pub(crate) fn is_mapped(
    inode: u64,
    device: &str,
    kind: Mappings,
    openers: &[ProcessTask],
) -> io::Result<bool> {
    let is_on_device = |line: &str| {
        let numbers = line.split_ascii_whitespace().nth(3).unwrap_or_default().split(':');
        numbers.map(|it| u32::from_str_radix(it, 16)).eq(device.split(':').map(str::parse))
    };
    let may_have_file = |process: ProcessTask| {
        openers.contains(&process)
            || matches!(process.parent(), Ok(Some(parent)) if openers.contains(&parent))
    };
    any(openers.iter().copied().chain(visible_processes()?).map(|process| {
        match process.has_line("maps", |line| is_mapping(line, inode, kind) && is_on_device(line)) {
            Err(error) if is_denied(&error) && !may_have_file(process) => Ok(false),
            found => found,
        }
    }))
}

fn visible_processes() -> io::Result<Vec<ProcessTask>> {
    let mut processes = Vec::new();
    for entry in fs::read_dir("/proc")? {
        processes.extend(entry?.file_name().to_string_lossy().parse().map(ProcessTask));
    }
    Ok(processes)
}

/// Converts the error for a task that exists: if /proc lacks that task, it hides it.
fn missing_as_denied(error: io::Error) -> io::Error {
    if error.kind() == ErrorKind::NotFound { ErrorKind::PermissionDenied.into() } else { error }
}

fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

/// Returns a numeric field of `stat`. Parsing starts after the second field, the command in
/// parentheses, which may contain any character.
fn stat_field(stat: &str, number: usize) -> Option<u32> {
    let (_, after_command) = stat.rsplit_once(')')?;
    after_command.split_ascii_whitespace().nth(number - 3)?.parse().ok()
}

fn has_kill(status: &str) -> bool {
    let pending = field(status, "SigPnd:").and_then(|set| u64::from_str_radix(set, 16).ok());
    pending.is_some_and(|set| set & KILL != 0)
}

fn is_exiting(status: &str) -> bool {
    !status.is_empty() && field(status, "VmSize:").is_none()
}

fn is_open_for_writing(info: &str) -> bool {
    let flags = field(info, "flags:").and_then(|flags| u32::from_str_radix(flags, 8).ok());
    let access = OFlags::from_bits_retain(flags.unwrap_or_default()) & OFlags::ACCMODE;
    access != OFlags::RDONLY
}

/// Returns the inode number of a descriptor from its `fdinfo`, or before Linux 5.14 from its link.
fn inode_of_descriptor(info: &str, link: &str) -> io::Result<u64> {
    match field(info, "ino:").and_then(|it| it.parse().ok()) {
        Some(inode) => Ok(inode),
        // Without this flag, the kernel would send a FUSE request to this process.
        None => {
            Ok(with_proc_rights(|| statx(CWD, link, AtFlags::STATX_DONT_SYNC, StatxFlags::INO))?
                .stx_ino)
        }
    }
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
    use std::os::{fd::AsRawFd, unix::fs::MetadataExt};

    use super::*;

    #[test]
    fn parses_proc_files() {
        assert!(has_kill("Name:\tx\nSigQ:\t0/9\nSigPnd:\t0000000000000100\nShdPnd:\t0\n"));
        assert!(!has_kill("SigPnd:\t0000000000002000\nSigBlk:\t0000000000000100\n"));
        assert!(is_exiting("Name:\tx\n") && !is_exiting("Name:\tx\nVmSize:\t1 kB\n"));
        assert_eq!(stat_field("7 (a ) b) D 1 7 7 0 -1 1028 0\n", FLAGS_FIELD), Some(1028));
        let writes = |flags| is_open_for_writing(&format!("pos:\t0\nflags:\t{flags}\n"));
        assert!(writes("0100001") && writes("02") && !writes("0100000"));
        let mapped = |mode| is_writable_mapping(&format!("0-1 {mode} 0 0:9 7  /a b"), "a b", 7);
        assert!(mapped("rw-s") && !mapped("rw-p") && !mapped("r--s"));
    }

    #[test]
    fn finds_the_inode_of_a_descriptor_on_any_kernel() {
        let file = fs::File::open("/dev/null").unwrap();
        let link = format!("/proc/self/fd/{}", file.as_raw_fd());
        let inode = |info| inode_of_descriptor(info, &link).unwrap();
        assert_eq!(inode("mnt_id:\t9\nino:\t777\n"), 777);
        assert_eq!(inode("mnt_id:\t9\n"), file.metadata().unwrap().ino());
    }

    #[test]
    fn only_a_process_that_is_gone_has_no_files() {
        let checks = |task: ProcessTask| {
            [task.has_descriptor("a", 7, "0:9", &AtomicU32::new(0)), task.has_mapping("a", 7)]
        };
        assert!(checks(ProcessTask(0)).iter().all(|it| it.as_ref().is_err_and(is_denied)));
        let above_pid_max = ProcessTask(1 << 30);
        assert!(checks(above_pid_max).iter().all(|it| matches!(it, Ok(false))));
    }

    #[test]
    fn a_running_or_invisible_process_is_alive() {
        for task in [0, std::process::id()].map(ProcessTask) {
            assert!(!task.is_killed().unwrap() && !task.has_fatal_signal_pending());
            assert_eq!(task.process(), task);
        }
    }
}
