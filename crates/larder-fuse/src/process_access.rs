// SPDX-License-Identifier: Apache-2.0
//! Checks whether this process can see enough of the programs on a writable mount.
//!
//! Only /proc tells whether a program was killed, and whether its close was the last one
//! (`larder-vfs/src/saves/closing.rs`).

use std::{fs, os::unix::fs::MetadataExt, path::Path};

use rustix::thread::{CapabilitySet, capabilities};

use crate::{
    kernel_version::{self, KernelVersion},
    mountinfo::mount_table,
};

/// `PROC_PID_INIT_INO` in the kernel's `linux/proc_ns.h`: the inode of the host's PID namespace.
const HOST_PID_NAMESPACE: u64 = 0xEFFF_FFFC;
/// The first kernel version on which the right to trace a process is enough to read its `fdinfo`.
const FDINFO_KERNEL_MIN: KernelVersion = (5, 14);
/// Either of these opens the files of another user's process.
const READS_ANY_FILE: CapabilitySet =
    CapabilitySet::DAC_READ_SEARCH.union(CapabilitySet::DAC_OVERRIDE);

const PARTIAL_FILE: &str =
    "if one is killed while it rewrites a file, its partial file replaces the stored one";

/// Returns a warning if a writable mount of this process at `mountpoint` can't keep its guarantees
/// for all programs that reach it. The path must be absolute and free of symbolic links.
pub fn process_access_warning(mountpoint: &Path, allow_other: bool) -> Option<String> {
    let own_id = std::process::id().to_string();
    if !fs::read_link("/proc/self").is_ok_and(|it| it == Path::new(&own_id)) {
        return Some(format!(
            "Larder can't see programs, because /proc is not that of its PID namespace; \
             {PARTIAL_FILE}; mount /proc in that namespace"
        ));
    }
    let is_contained =
        fs::metadata("/proc/self/ns/pid").is_ok_and(|it| it.ino() != HOST_PID_NAMESPACE);
    if is_contained && propagates(mountpoint) {
        return Some(format!(
            "Larder can't see programs outside its PID namespace; {PARTIAL_FILE}; if any use the \
             mount, give Larder the host's namespace (hostPID, --pid=host)"
        ));
    }
    let Some(missing) = missing_capabilities().filter(|_| allow_other) else {
        return larder_vfs::hidden_writer_warning().map(str::to_owned);
    };
    Some(match fs::read("/proc/1/status") {
        Ok(_) => format!(
            "Larder can't see the open files of other users' programs, so `program > file` is \
             uploaded only after its last close has returned; grant Larder {missing}"
        ),
        Err(_) => format!(
            "Larder can't see other users' programs (hidepid, ProtectProc); {PARTIAL_FILE}; \
             grant Larder {missing}"
        ),
    })
}

/// Returns whether this process may see the system calls of other users' programs.
pub fn may_trace_other_users() -> bool {
    let own = own_capabilities();
    own.contains(CapabilitySet::SYS_PTRACE) && own.intersects(READS_ANY_FILE)
}

/// Returns whether a mount at `point` may appear in other mount namespaces.
fn propagates(point: &Path) -> bool {
    let Ok(table) = mount_table() else { return true };
    let above = table.iter().filter(|it| point.starts_with(&it.point));
    above.max_by_key(|it| it.point.as_os_str().len()).is_some_and(|it| it.is_shared)
}

/// Returns the capabilities that this process lacks to read the descriptors of other users.
fn missing_capabilities() -> Option<&'static str> {
    let own = own_capabilities();
    let may_list = kernel_version::is_at_least(FDINFO_KERNEL_MIN) || own.intersects(READS_ANY_FILE);
    match (own.contains(CapabilitySet::SYS_PTRACE), may_list) {
        (true, true) => None,
        (false, true) => Some("CAP_SYS_PTRACE"),
        (true, false) => Some("CAP_DAC_READ_SEARCH, or use Linux 5.14 or later"),
        (false, false) => Some("CAP_SYS_PTRACE and CAP_DAC_READ_SEARCH"),
    }
}

/// Returns the capabilities of this process, including one that is reserved for /proc.
fn own_capabilities() -> CapabilitySet {
    capabilities(None).map_or(CapabilitySet::empty(), |sets| sets.permitted)
}
