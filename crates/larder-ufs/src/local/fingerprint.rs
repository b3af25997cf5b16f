// SPDX-License-Identifier: Apache-2.0
//! The fingerprint of a local file, which serves as its version.
//!
//! A version has the form `mtime-length-inode`, or `mtime-length-inode-ctime` if the ctime differs
//! from the mtime. The ctime reveals rewrites that restore the old mtime (`cp -p`, `rsync -t
//! --inplace`, archives with fixed dates), because only the kernel can set it.
//!
//! However, the ctime also changes on `chmod` or a new hard link, when the content stays the same.
//! Pages cached for the previous version are therefore compared with the file instead of being
//! discarded ([`Fingerprint::may_equal`]). For the same reason, a read in progress ignores the
//! ctime ([`Fingerprint::matches_version`]).
//!
//! Listing a file and opening it give the same version, because each uses `stat`. On some file
//! systems, certain fields change on every mount, or even while mounted. Those fields are omitted:
//!
//! | file system | inode | ctime |
//! |---|---|---|
//! | FUSE (such as sshfs), SMB | omitted | used, if reported |
//! | FAT, exFAT | omitted | omitted (not stored) |
//! | all others | used | used |

use std::{
    collections::BTreeMap,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use larder_core::{FileStatus, Ownership, PosixMetadata, UnixMillis, Version};
use parking_lot::Mutex;
use rustix::{
    fs::{FileType, Stat, major, minor},
    process::{getegid, geteuid},
};

/// The latest time that an HTTP date can express, in milliseconds: the end of the year 9999.
const HTTP_DATE_MAX: i64 = 253_402_300_799_000;

/// The `stat` fields that identify one version of a local file's content.
#[derive(Debug, Clone, Copy, Default)]
pub struct Fingerprint {
    modified_ns: i128,
    pub(super) length: u64,
    /// The inode number, or 0 if it is not stable on this file system.
    inode: u64,
    /// The ctime, or `None` if it is unsupported or equal to the mtime.
    changed_ns: Option<i128>,
    /// The permission bits. They are not part of the version, although changing them updates the
    /// ctime.
    pub(super) permissions: u16,
    /// The owner and the group. Like the permissions, they are not part of the version.
    uid: u32,
    gid: u32,
    /// Whether this describes a symbolic link itself. Not part of the version.
    is_link: bool,
}

impl Fingerprint {
    pub(super) fn from_stat(stat: &Stat) -> Self {
        Self::with_fidelity(StatFidelity::of_device(stat.st_dev), stat)
    }

    fn with_fidelity(fidelity: StatFidelity, stat: &Stat) -> Self {
        let time = |seconds: i64, ns| i128::from(seconds) * 1_000_000_000 + i128::from(ns);
        let modified_ns = time(stat.st_mtime, stat.st_mtime_nsec as i64);
        let changed_ns = time(stat.st_ctime, stat.st_ctime_nsec as i64);
        // A directory is presented as a zero-length marker, so its size on disk is ignored.
        let file_type = FileType::from_raw_mode(stat.st_mode);
        let is_directory = file_type == FileType::Directory;
        Self {
            modified_ns,
            length: if is_directory { 0 } else { stat.st_size.try_into().unwrap_or(0) },
            inode: if fidelity == StatFidelity::Full { stat.st_ino } else { 0 },
            changed_ns: Some(changed_ns)
                .filter(|it| *it != modified_ns && fidelity != StatFidelity::MtimeOnly),
            permissions: (stat.st_mode & 0o777) as u16,
            uid: stat.st_uid,
            gid: stat.st_gid,
            is_link: file_type == FileType::Symlink,
        }
    }

    /// Parses the version of a local file; returns `None` for any other version.
    pub fn parse(version: &Version) -> Option<Self> {
        let mut parts = version.as_str().split('-');
        let mut next = || parts.next().map(|part| u128::from_str_radix(part, 16));
        let modified = next()?.ok()?;
        let length = next()?.ok()?;
        let inode = next()?.ok()?;
        let changed_ns = next().transpose().ok()?.map(|changed| changed as i128);
        let length = length.try_into().ok()?;
        let inode = inode.try_into().ok()?;
        let modified_ns = modified as i128;
        let fingerprint = Self { modified_ns, length, inode, changed_ns, ..Self::default() };
        (fingerprint.version() == *version).then_some(fingerprint)
    }

    fn version(&self) -> Version {
        let Self { modified_ns, length, inode, changed_ns, .. } = self;
        let base = format!("{modified_ns:x}-{length:x}-{inode:x}");
        Version::new(match changed_ns {
            Some(changed_ns) => format!("{base}-{changed_ns:x}"),
            None => base,
        })
    }

    /// Returns the mtime at full file system precision, or `None` if it is before 1970.
    pub fn modified(&self) -> Option<SystemTime> {
        Some(UNIX_EPOCH + Duration::from_nanos(self.modified_ns.try_into().ok()?))
    }

    /// Returns the time of the last change (the ctime, if known), which a backdated mtime does not
    /// affect.
    pub fn changed(&self) -> UnixMillis {
        let millis = self.changed_ns.unwrap_or(self.modified_ns) / 1_000_000;
        UnixMillis(millis.try_into().unwrap_or(i64::MAX))
    }

    /// Returns the inode number, or `None` if the file system has no stable ones.
    pub fn inode(&self) -> Option<u64> {
        Some(self.inode).filter(|inode| *inode != 0)
    }

    /// Returns the owner and the group, as far as they are not those of this process.
    pub(super) fn foreign_owners(&self) -> Ownership {
        let uid = Some(self.uid).filter(|it| *it != geteuid().as_raw());
        let gid = Some(self.gid).filter(|it| *it != getegid().as_raw());
        Ownership { uid, gid, ..Ownership::default() }
    }

    /// Encodes the mtime and length, which do not change on a rename or `chmod`.
    pub(super) fn content_stamp(&self) -> String {
        format!("{:x}-{:x}", self.modified_ns, self.length)
    }

    /// Returns the file's metadata with empty attributes, meaning that there are none to fetch.
    pub(super) fn status(&self) -> FileStatus {
        FileStatus { attributes: Some(Box::default()), ..self.listing_status() }
    }

    /// Returns the file's metadata as it appears in a listing.
    pub(super) fn listing_status(&self) -> FileStatus {
        let modified = i64::try_from(self.modified_ns.div_euclid(1_000_000)).unwrap_or(0);
        let modified = UnixMillis(modified.min(HTTP_DATE_MAX));
        FileStatus {
            length: self.length,
            version: self.version(),
            modified,
            attributes: (self.is_link)
                .then(|| Box::new(PosixMetadata::link(self.modified().unwrap_or(UNIX_EPOCH)))),
            execute_bits: (0..3)
                .map(|who| u8::from(self.permissions >> (3 * who) & 1 == 1) << who)
                .sum(),
        }
    }

    /// Returns whether a read that started at `before` may continue: everything matches except the
    /// ctime, which `chmod` also changes.
    pub fn is_continuation_of(&self, before: &Self) -> bool {
        let inodes = [self.inode, before.inode];
        self.may_equal(before) && (inodes[0] == inodes[1] || inodes.contains(&0))
    }

    /// Returns whether a read of `version` may continue on this file, ignoring the ctime.
    pub(super) fn matches_version(&self, version: &Version) -> bool {
        Self::parse(version).is_some_and(|before| self.is_continuation_of(&before))
    }

    /// Returns whether the content may be identical despite different versions, because mtime and
    /// length match.
    pub fn may_equal(&self, other: &Self) -> bool {
        (self.modified_ns, self.length) == (other.modified_ns, other.length)
    }

    /// Returns whether the two fingerprints have the same inode number; `false` if inode numbers
    /// are not stable.
    pub fn has_same_inode(&self, other: &Self) -> bool {
        self.inode != 0 && self.inode == other.inode
    }

    /// Returns a time after which the file has certainly not been written, or `None` if that cannot
    /// be determined. `before` must be an earlier fingerprint of the same file that has no ctime.
    pub fn unchanged_since(&self, before: &Self) -> Option<UnixMillis> {
        let is_same = self.inode != 0 && self.inode == before.inode && self.may_equal(before);
        let is_same = is_same && before.changed_ns.is_none();
        let changed = self.changed_ns.filter(|_| is_same)?;
        i64::try_from(changed / 1_000_000).ok().map(|changed| UnixMillis(changed + 1))
    }
}

/// Which `stat` fields are reliable on a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StatFidelity {
    /// All fields are reliable.
    Full,
    /// All fields except the inode number, which is generated anew by each mount.
    UnstableInodes,
    /// Only the mtime and length.
    MtimeOnly,
}

/// The cached `StatFidelity` of each device. It stays valid because a device's file system does not
/// change while it is mounted.
static FIDELITY_BY_DEVICE: Mutex<BTreeMap<u64, StatFidelity>> = Mutex::new(BTreeMap::new());

/// Returns whether all `stat` fields are reliable on `device`, as on ordinary disk file systems.
pub(super) fn has_full_stat(device: u64) -> bool {
    StatFidelity::of_device(device) == StatFidelity::Full
}

impl StatFidelity {
    fn of_device(device: u64) -> Self {
        let mut kinds = FIDELITY_BY_DEVICE.lock();
        *kinds.entry(device).or_insert_with(|| {
            // Read the kernel's mount table instead of querying the file system, whose server may
            // be slow or down.
            let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
            Self::from_mountinfo(&mounts, &format!("{}:{}", major(device), minor(device)))
        })
    }

    /// Classifies `device` using the kernel's mount table; see `proc_pid_mountinfo(5)`.
    fn from_mountinfo(mounts: &str, device: &str) -> Self {
        let mount = mounts.lines().find(|line| line.split(' ').nth(2) == Some(device));
        let name = mount.and_then(|line| line.split_once(" - ")?.1.split(' ').next());
        match name.unwrap_or_default().split('.').next().unwrap_or_default() {
            "fuse" | "fuseblk" | "cifs" | "smb3" => Self::UnstableInodes,
            "vfat" | "msdos" | "exfat" => Self::MtimeOnly,
            _ => Self::Full,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "\
28 1 254:0 / / rw,relatime - ext4 /dev/vda rw
40 28 0:60 / /far rw,nosuid shared:5 master:1 - fuse.sshfs files: rw,user_id=0
41 28 0:61 / /smb rw - cifs //server/share rw
42 28 8:17 / /stick rw - exfat /dev/sdb1 rw
43 28 8:1 / /boot rw - vfat /dev/sda1 rw
44 28 0:62 / /nfs rw - nfs4 server:/ rw";

    fn version(device: &str, changed: i64) -> String {
        let mut stat = rustix::fs::stat("/").expect("the root exists");
        (stat.st_mtime, stat.st_mtime_nsec, stat.st_size, stat.st_ino) = (1, 0, 255, 16);
        stat.st_mode = FileType::RegularFile.as_raw_mode();
        (stat.st_ctime, stat.st_ctime_nsec) = (changed, 0);
        Fingerprint::with_fidelity(StatFidelity::from_mountinfo(MOUNTS, device), &stat)
            .version()
            .as_str()
            .to_owned()
    }

    #[test]
    fn version_uses_only_reliable_fields() {
        for device in ["254:0", "0:62", "0:99"] {
            assert_eq!(version(device, 1), "3b9aca00-ff-10", "{device}");
            assert_eq!(version(device, 2), "3b9aca00-ff-10-77359400", "{device}");
        }
        for device in ["0:60", "0:61"] {
            assert_eq!(version(device, 1), "3b9aca00-ff-0", "{device}");
            assert_eq!(version(device, 2), "3b9aca00-ff-0-77359400", "{device}");
        }
        for device in ["8:17", "8:1"] {
            assert_eq!(version(device, 2), "3b9aca00-ff-0", "{device}");
        }
    }

    #[test]
    fn versions_round_trip_and_other_text_is_rejected() {
        let parse = |text: &str| Fingerprint::parse(&Version::new(text));
        let [before, after] = ["5-ff-10", "5-ff-10-77359400"].map(|text| parse(text).expect(text));
        assert!(after.is_continuation_of(&before) && before.is_continuation_of(&after));
        assert_eq!(after.unchanged_since(&before), Some(UnixMillis(2_001)));
        assert_eq!(before.unchanged_since(&after), None, "there is no ctime to go by");
        let long_ago = "ffffffffffffffffffffffffffffffff-ff-10";
        assert_eq!(parse(long_ago).expect("before 1970").version().as_str(), long_ago);
        for text in ["5-ff-11", "5-ff-11-77359400"] {
            let other = parse(text).expect(text);
            assert!(!other.is_continuation_of(&before) && other.may_equal(&before));
            assert_eq!(other.unchanged_since(&before), None);
        }
        for text in ["", "5-ff", "5-ff-10-6-7", "05-ff-10", "5-ff-10-", "d41d8cd98f-2", "x-y-z"] {
            assert!(parse(text).is_none(), "{text}");
        }
    }
}
