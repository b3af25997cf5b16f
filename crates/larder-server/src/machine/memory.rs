// SPDX-License-Identifier: Apache-2.0
//! The memory limit of this process: the lowest of its cgroup limits (v1 and v2) and the machine's
//! total memory.

use std::{fs, path::Path};

use larder_core::ByteSize;

/// The default budget is the memory limit divided by this.
const BUDGET_DIVISOR: u64 = 4;
/// The minimum default budget.
const BUDGET_MIN: u64 = 64 << 20;

/// A memory limit and its source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemoryLimit {
    /// The limit in bytes.
    pub(crate) limit: ByteSize,
    /// The source of the limit: `the control group …` or `the machine`.
    pub(crate) set_by: String,
}

/// Returns the effective memory limit of this process.
pub(crate) fn memory_limit() -> MemoryLimit {
    limit_with_root(Path::new("/"))
}

/// Returns the memory budget to use if none is configured.
pub(crate) fn default_budget(limit: &MemoryLimit) -> ByteSize {
    ByteSize((limit.limit.0 / BUDGET_DIVISOR).max(BUDGET_MIN))
}

/// Disables transparent huge pages for this process if the system mode is `always`. This saves
/// memory: short-lived threads leave a few bytes allocated in many memory regions, and each such
/// region would keep a whole 2 MiB page resident.
///
/// In other modes nothing is changed, so that mapped files can still use the faster huge pages.
pub(crate) fn disable_huge_pages() {
    let mode = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    if mode.is_ok_and(|mode| mode.contains("[always]"))
        && let Err(error) = rustix::thread::disable_transparent_huge_pages(true)
    {
        tracing::warn!(
            %error,
            "failed to disable transparent huge pages; memory usage may be higher"
        );
    }
}

/// Implements [`memory_limit`] relative to `root`, so that tests can fake `/proc` and `/sys`.
fn limit_with_root(root: &Path) -> MemoryLimit {
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let machine = MemoryLimit {
        limit: ByteSize(total_memory(&read("proc/meminfo"))),
        set_by: "the machine".to_owned(),
    };
    let groups = read("proc/self/cgroup");
    let limits = groups.lines().flat_map(|line| limits_of(root, line));
    let lowest = limits.chain([machine]).min_by_key(|limit| limit.limit);
    lowest.expect("the machine's limit is always present")
}

/// Returns the limits of a cgroup and all its ancestors, since any of them may be the lowest.
fn limits_of(root: &Path, line: &str) -> Vec<MemoryLimit> {
    let mut fields = line.splitn(3, ':').skip(1);
    let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else {
        return Vec::new();
    };
    let (mount, file) = match controllers {
        "" => ("sys/fs/cgroup", "memory.max"),
        list if list.split(',').any(|name| name == "memory") => {
            ("sys/fs/cgroup/memory", "memory.limit_in_bytes")
        }
        _ => return Vec::new(),
    };
    let group = Path::new(group.trim_start_matches('/'));
    let limit_at = |ancestor: &Path| {
        let path = root.join(mount).join(ancestor).join(file);
        let limit = fs::read_to_string(path).ok()?.trim().parse::<u64>().ok()?;
        let set_by = format!("the control group /{}", ancestor.display());
        Some(MemoryLimit { limit: ByteSize(limit), set_by })
    };
    // Inside a container the cgroup's own path does not exist; its limit is at the root of the
    // mount.
    group.ancestors().filter_map(limit_at).collect()
}

fn total_memory(meminfo: &str) -> u64 {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = line.and_then(|rest| rest.trim().trim_end_matches("kB").trim().parse::<u64>().ok());
    // Without /proc, assume a conservative 1 GiB rather than no limit.
    kib.map_or(1 << 30, |kib| kib.saturating_mul(1024))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(files: &[(&str, &str)]) -> MemoryLimit {
        let root = tempfile::tempdir().expect("a directory");
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("not the root")).expect("made");
            fs::write(path, text).expect("written");
        }
        limit_with_root(root.path())
    }

    #[test]
    fn lowest_limit_applies() {
        let meminfo = ("proc/meminfo", "MemFree: 1 kB\nMemTotal:       8388608 kB\n");
        assert_eq!(machine(&[meminfo]).limit, ByteSize(8 << 30));
        let v2 = machine(&[
            meminfo,
            ("proc/self/cgroup", "0::/a/b\n"),
            ("sys/fs/cgroup/a/memory.max", "1073741824\n"),
            ("sys/fs/cgroup/a/b/memory.max", "max\n"),
        ]);
        assert_eq!(v2.limit, ByteSize(1 << 30));
        assert_eq!(v2.set_by, "the control group /a");
        let v1 = machine(&[
            meminfo,
            ("proc/self/cgroup", "5:cpu:/x\n4:memory:/x\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712"),
            ("sys/fs/cgroup/memory/x/memory.limit_in_bytes", "536870912"),
        ]);
        assert_eq!(v1.limit, ByteSize(512 << 20));
        assert_eq!(default_budget(&v1), ByteSize(128 << 20));
        assert_eq!(default_budget(&MemoryLimit { limit: ByteSize(1), ..v1 }), ByteSize(64 << 20));
    }
}
