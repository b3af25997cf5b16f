// SPDX-License-Identifier: Apache-2.0
//! A cgroup v1 memory limit for one process.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};

const CONTROLLER: &str = "/sys/fs/cgroup/memory";

/// A memory cgroup that is removed on drop. Its processes must have exited by then.
#[derive(Debug)]
pub struct MemoryGroup {
    path: PathBuf,
}

/// The current memory usage of a cgroup, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryUsage {
    /// Anonymous memory, not backed by files.
    pub anonymous: u64,
    /// Page cache charged to the cgroup.
    pub cache: u64,
}

impl MemoryGroup {
    /// Creates a cgroup limited to `limit` bytes.
    pub fn new(limit: u64) -> Result<Self> {
        let path = Path::new(CONTROLLER).join(format!("larder-bench-{}", std::process::id()));
        fs::create_dir(&path).with_context(|| {
            format!("a memory limit requires root and cgroup v1 at {CONTROLLER}")
        })?;
        let group = Self { path };
        fs::write(group.path.join("memory.limit_in_bytes"), limit.to_string())?;
        Ok(group)
    }

    /// Returns the cgroup's directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the current memory usage.
    pub fn usage(&self) -> Result<MemoryUsage> {
        let text = self.read("memory.stat")?;
        let anonymous = value(&text, "rss");
        let cache = value(&text, "cache");
        anonymous
            .zip(cache)
            .map(|(anonymous, cache)| MemoryUsage { anonymous, cache })
            .context("cannot parse memory.stat")
    }

    /// Returns the peak usage as counted by the kernel: anonymous memory plus page cache.
    pub fn peak(&self) -> Result<u64> {
        Ok(self.read("memory.max_usage_in_bytes")?.trim().parse()?)
    }

    /// Returns the number of processes that were OOM-killed.
    pub fn kills(&self) -> Result<u64> {
        let text = self.read("memory.oom_control")?;
        value(&text, "oom_kill").context("memory.oom_control has no oom_kill counter")
    }

    fn read(&self, file: &str) -> Result<String> {
        let path = self.path.join(file);
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.path) {
            eprintln!("failed to remove the cgroup {}: {error}", self.path.display());
        }
    }
}

/// Returns the number on the line whose key is `name`.
fn value(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().filter_map(|line| line.split_once(' '));
    lines.find(|(key, _)| *key == name)?.1.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::value;

    #[test]
    fn values_are_found_by_their_whole_name() {
        let text = "cache 5\nrss 7\nrss_huge 9\ntotal_rss 11\n";
        assert_eq!((value(text, "rss"), value(text, "cache")), (Some(7), Some(5)));
        assert_eq!(value(text, "huge"), None);
    }
}
