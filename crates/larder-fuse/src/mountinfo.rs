// SPDX-License-Identifier: Apache-2.0
//! Reads the kernel's table of mounts, `/proc/self/mountinfo`. This never accesses a mount, so it
//! works even if the mount's server is absent.

use std::{
    ffi::OsString,
    fs,
    os::unix::ffi::OsStringExt,
    path::{Path, PathBuf},
};

use larder_core::{Error, Result};

use crate::mountpoint::SUBTYPE;

/// A line of `/proc/self/mountinfo`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountLine {
    pub(crate) id: u64,
    /// The id of the mount on which this one is mounted.
    parent: u64,
    /// The mount point.
    pub point: PathBuf,
    /// The directory of the file system that is mounted there.
    pub root: PathBuf,
    /// `major:minor`.
    pub(crate) device: String,
    /// The file system type, for example `fuse.larder`.
    pub kind: String,
    /// The name that `df` shows.
    pub(crate) source: String,
    /// Whether the kernel refuses to run programs from it.
    pub(crate) is_noexec: bool,
    /// Whether both the mount and its file system are `rw`.
    pub is_writable: bool,
    /// Whether the directory that is bound here has lost its name, so that the kernel refuses to
    /// bind it again.
    pub is_deleted: bool,
    /// Whether mounts below it propagate to its peers, such as those in other mount namespaces.
    pub(crate) is_shared: bool,
}

impl MountLine {
    /// Returns the mount's device number. Bind mounts have that of their source.
    pub fn device_number(&self) -> Option<u64> {
        let (major, minor) = self.device.split_once(':')?;
        Some(rustix::fs::makedev(major.parse().ok()?, minor.parse().ok()?))
    }

    /// Returns whether the file system is Larder's.
    pub fn is_larder(&self) -> bool {
        self.kind.strip_prefix("fuse.") == Some(SUBTYPE)
    }

    /// Returns whether both lines may describe one mount. They may also describe a mount and its
    /// successor, because the kernel reuses ids and device numbers at once.
    pub(crate) fn resembles(&self, other: &Self) -> bool {
        self.point == other.point
            && self.device == other.device
            && self.kind == other.kind
            && self.source == other.source
    }
}

/// Returns all mounts. Of those at the same path, the topmost comes last.
///
/// Fails if /proc is not mounted.
pub fn mount_table() -> Result<Vec<MountLine>> {
    let text = fs::read("/proc/self/mountinfo").map_err(|error| {
        Error::unavailable("cannot read /proc/self/mountinfo; is /proc mounted?").with_source(error)
    })?;
    Ok(parse_mount_table(&text))
}

/// Returns the topmost mount at exactly `point`, which must be absolute and free of symlinks.
pub(crate) fn mounted_at(point: &Path) -> Result<Option<MountLine>> {
    Ok(topmost(mount_table()?, point))
}

fn topmost(table: Vec<MountLine>, point: &Path) -> Option<MountLine> {
    table.into_iter().rfind(|line| line.point == point)
}

/// Returns the latest mount that hides one of `copies`, or `None` if programs reach any of them.
///
/// A mount has several lines at one path if it is bound onto itself, or if it has propagated to a
/// directory that is.
pub(crate) fn covering_all<'a>(
    table: &'a [MountLine],
    copies: &[&MountLine],
) -> Option<&'a MountLine> {
    let covers: Option<Vec<_>> = copies.iter().map(|copy| covering(table, copy)).collect();
    let covers = covers?;
    table.iter().rfind(|line| covers.contains(line))
}

/// Returns the mount that hides `line`: one on top of it, or on a directory above it.
fn covering<'a>(table: &'a [MountLine], line: &MountLine) -> Option<&'a MountLine> {
    let parent_of = |line: &&MountLine| table.iter().find(|it| it.id == line.parent);
    let chain = std::iter::successors(Some(line), parent_of).take(table.len());
    let chain: Vec<u64> = chain.map(|it| it.id).collect();
    // Paths start below a mount on the root directory, so that hides nothing.
    let others = table.iter().filter(|it| !chain.contains(&it.id) && it.point != Path::new("/"));
    others.filter(|it| chain.contains(&it.parent)).find(|other| {
        // A mount that is itself hidden by one in the chain hides nothing.
        let mut siblings =
            table.iter().filter(|it| it.parent == other.parent && it.id != it.parent);
        let next = siblings.find(|it| chain.contains(&it.id));
        next.unwrap_or(line).point.starts_with(&other.point)
    })
}

/// Parses the text of `/proc/self/mountinfo`. Malformed lines are skipped.
pub fn parse_mount_table(text: &[u8]) -> Vec<MountLine> {
    let parse_line = |line: &[u8]| {
        let mut fields = line.split(|&byte| byte == b' ');
        let mut number = || std::str::from_utf8(fields.next()?).ok()?.parse().ok();
        let id = number()?;
        let parent = number()?;
        let device = fields.next()?;
        let root = fields.next()?;
        let is_deleted = root.ends_with(b"//deleted");
        let root = unescape(root.strip_suffix(b"//deleted").unwrap_or(root)).into();
        let point = unescape(fields.next()?).into();
        let options = fields.next()?;
        let mut tags = fields.clone().take_while(|field| *field != b"-");
        let is_shared = tags.any(|tag| tag.starts_with(b"shared:"));
        let mut fields = fields.skip_while(|field| *field != b"-");
        let kind = fields.nth(1)?;
        let source = unescape(fields.next()?).to_string_lossy().into_owned();
        let is_writable = options.starts_with(b"rw") && fields.next()?.starts_with(b"rw");
        let is_noexec = options.split(|&byte| byte == b',').any(|it| it == b"noexec");
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let device = text(device);
        let kind = text(kind);
        Some(MountLine {
            id,
            parent,
            point,
            root,
            device,
            kind,
            source,
            is_noexec,
            is_writable,
            is_deleted,
            is_shared,
        })
    };
    text.split(|&byte| byte == b'\n').filter_map(parse_line).collect()
}

/// Decodes a mountinfo field, in which spaces and similar characters are escaped as a backslash and
/// three octal digits.
fn unescape(field: &[u8]) -> OsString {
    let mut plain = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((&byte, tail)) = rest.split_first() {
        let digits = tail.get(..3).filter(|_| byte == b'\\');
        let code = digits.and_then(|digits| {
            let digits = std::str::from_utf8(digits).ok()?;
            u8::from_str_radix(digits, 8).ok()
        });
        plain.push(code.unwrap_or(byte));
        rest = if code.is_some() { &tail[3..] } else { tail };
    }
    OsString::from_vec(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_is_covered_from_the_top_or_from_above() {
        let cover = |more: &str| {
            let text = format!(
                "1 1 8:1 / / rw - ext4 a rw\n2 1 0:2 / /srv/a rw - tmpfs a rw\n\
                 3 2 0:3 / /srv/a/b/mnt rw - fuse.larder a rw\n4 {more} rw - tmpfs a rw\n"
            );
            let table = parse_mount_table(text.as_bytes());
            covering(&table, &table[2]).is_some()
        };
        for hides in ["3 0:4 / /srv/a/b/mnt", "2 0:4 / /srv/a/b", "2 0:4 / /srv/a", "1 0:4 / /srv"]
        {
            assert!(cover(hides), "{hides}");
        }
        for not in ["3 0:4 / /srv/a/b/mnt/x", "2 0:4 / /srv/a/b/m", "1 0:4 / /srv/a/b", "1 0:4 / /"]
        {
            assert!(!cover(not), "{not}");
        }
    }

    #[test]
    fn finds_topmost_mount_with_escaped_name() {
        let text = b"22 27 0:21 / /proc rw,relatime - proc proc rw\n\
            40 27 0:50 / /mnt/a\\040b\\134 ro shared:1 master:2 - fuse.sshfs s rw\n\
            nonsense\n\n- - -\n\
            41 27 0:51 / /mnt/a\\040b\\134 ro,nosuid - fuse.larder larder ro\n\
            42 27 0:52 / /mnt/a\\040b rw - tmpfs x\\0 rw\n";
        let at = |point: &str| topmost(parse_mount_table(text), Path::new(point));
        let larder = MountLine {
            root: "/".into(),
            id: 41,
            parent: 27,
            point: "/mnt/a b\\".into(),
            device: "0:51".into(),
            kind: "fuse.larder".into(),
            source: "larder".into(),
            is_noexec: false,
            is_writable: false,
            is_deleted: false,
            is_shared: false,
        };
        assert_eq!(at("/mnt/a b\\"), Some(larder));
        assert_eq!(at("/mnt/a b").expect("mount is found").kind, "tmpfs");
        assert_eq!(at("/mnt"), None);
        assert_eq!(unescape(b"\\"), OsString::from("\\"));
        assert_eq!(unescape(b"\\9999"), OsString::from("\\9999"));
    }
}
