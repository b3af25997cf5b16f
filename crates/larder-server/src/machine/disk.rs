// SPDX-License-Identifier: Apache-2.0
//! File system information for a directory, and the default cache size.

use std::{
    fs,
    path::{Path, PathBuf},
};

use larder_core::{ByteSize, Error, Result};

/// The default cache size is the disk size divided by this.
const CACHE_DIVISOR: u64 = 10;
/// The default cache size leaves at least the disk size divided by this free.
const RESERVE_DIVISOR: u64 = 20;
/// The minimum default cache size.
const CACHE_MIN: u64 = 64 << 20;
/// The types of network file systems.
const REMOTE: [&str; 14] = [
    "9p",
    "afs",
    "beegfs",
    "ceph",
    "cifs",
    "fuse.glusterfs",
    "fuse.sshfs",
    "gpfs",
    "lustre",
    "nfs",
    "nfs4",
    "panfs",
    "smb3",
    "wekafs",
];

/// The file system that contains a directory.
#[derive(Debug, Clone)]
pub struct DiskInfo {
    /// Total size.
    pub total: ByteSize,
    /// Space available to this user.
    pub(crate) free: ByteSize,
    /// The file system type, such as `ext4` or `xfs`.
    pub kind: String,
    /// Whether it is mounted with `discard`, which trims freed blocks immediately.
    pub(crate) discards: bool,
}

impl DiskInfo {
    /// Inspects the file system of `directory`, or of its nearest existing ancestor.
    ///
    /// Fails with `Invalid` if `statvfs` fails.
    pub fn inspect(directory: &Path) -> Result<Self> {
        let existing = directory.ancestors().find(|ancestor| ancestor.exists());
        let existing = existing.unwrap_or(Path::new("."));
        let usage = rustix::fs::statvfs(existing).map_err(|error| {
            Error::invalid(format!("failed to get the free space of {}", existing.display()))
                .with_source(error)
        })?;
        let bytes = |blocks: u64| ByteSize(blocks.saturating_mul(usage.f_frsize));
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
        let mount =
            fs::canonicalize(existing).ok().and_then(|existing| mount_of(&mounts, &existing));
        Ok(Self {
            total: bytes(usage.f_blocks),
            free: bytes(usage.f_bavail),
            kind: mount.map_or("unknown", |mount| mount.kind).to_owned(),
            discards: mount.is_some_and(|mount| mount.options.split(',').any(|it| it == "discard")),
        })
    }

    /// Returns whether this is a network file system.
    pub(crate) fn is_remote(&self) -> bool {
        REMOTE.contains(&self.kind.as_str())
    }
}

/// Returns the type of the file system mounted exactly at this absolute path, if any.
pub(crate) fn mounted_at(path: &Path) -> Option<String> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let here = parse_mountinfo(&mounts).filter(|mount| Path::new(mount.point) == path);
    here.last().map(|mount| mount.kind.to_owned())
}

/// Returns the mount point of the Larder FUSE file system that contains this absolute path, if any.
/// Reads only the mount table, so it cannot hang on a dead mount.
pub fn larder_mount_point(path: &Path) -> Option<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    // The mount table has octal escapes for these characters.
    let escape = |text: String, c: char| text.replace(c, &format!("\\{:03o}", u32::from(c)));
    let escaped = ['\\', ' ', '\t', '\n'].into_iter().fold(path.to_string_lossy().into(), escape);
    let mount = mount_of(&mounts, escaped.as_ref()).filter(|it| it.kind == "fuse.larder")?;
    Some(path.components().take(Path::new(mount.point).components().count()).collect())
}

/// Returns the size for a cache directory on this disk that has no configured size.
pub(crate) fn default_cache_size(disk: &DiskInfo) -> ByteSize {
    let available = disk.free.0.saturating_sub(disk.total.0 / RESERVE_DIVISOR);
    ByteSize((disk.total.0 / CACHE_DIVISOR).min(available).max(CACHE_MIN))
}

/// One line of proc_pid_mountinfo(5).
#[derive(Debug, Clone, Copy)]
struct MountInfo<'a> {
    point: &'a str,
    kind: &'a str,
    /// The comma-separated superblock options.
    options: &'a str,
}

/// Returns the innermost mount that contains `path`.
fn mount_of<'a>(mounts: &'a str, path: &Path) -> Option<MountInfo<'a>> {
    let above = parse_mountinfo(mounts).filter(|mount| path.starts_with(mount.point));
    above.max_by_key(|mount| mount.point.len())
}

/// Parses all mounts. Of those stacked on one mount point, the topmost comes last.
fn parse_mountinfo(mounts: &str) -> impl Iterator<Item = MountInfo<'_>> {
    mounts.lines().filter_map(|line| {
        let point = line.split(' ').nth(4)?;
        let mut fields = line.split(" - ").nth(1)?.split(' ');
        let kind = fields.next()?;
        let options = fields.nth(1).unwrap_or_default();
        Some(MountInfo { point, kind, options })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_cache_size_leaves_free_space() {
        let disk = |total_gib: u64, free_gib: u64| DiskInfo {
            total: ByteSize(total_gib << 30),
            free: ByteSize(free_gib << 30),
            kind: "ext4".to_owned(),
            discards: false,
        };
        assert_eq!(default_cache_size(&disk(1000, 500)), ByteSize(100 << 30));
        assert_eq!(default_cache_size(&disk(1000, 80)), ByteSize(30 << 30));
        assert_eq!(default_cache_size(&disk(1000, 20)), ByteSize(CACHE_MIN));
    }

    #[test]
    fn innermost_mount_is_chosen() {
        let mounts = "1 0 8:1 / / rw - ext4 /dev/a rw\n\
                      2 1 8:2 / /data rw x:1 - xfs /dev/b rw,discard\n";
        let kind = |path| mount_of(mounts, Path::new(path)).map(|mount| mount.kind);
        assert_eq!(kind("/data/cache"), Some("xfs"));
        assert_eq!(kind("/datax"), Some("ext4"));
        assert_eq!(kind("data"), None);
        let options = |path| mount_of(mounts, Path::new(path)).map(|mount| mount.options);
        assert_eq!((options("/data"), options("/")), (Some("rw,discard"), Some("rw")));
    }
}
