// SPDX-License-Identifier: Apache-2.0
//! Inode attributes as reported by `stat`, and how long the kernel may cache attributes and names.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, SystemTime},
};

use larder_core::{FileStatus, PosixMetadata};
use larder_staging::StatFields;

use super::{
    inode::{Inode, InodeKind},
    peer_draft::PeerDraftId,
};

/// Maximum time for which the kernel caches a name, except for immutable files.
pub(crate) const ENTRY_TTL_MAX: Duration = Duration::from_secs(60);
/// TTL for data that cannot change: the names of files on an immutable mount, and inode attributes,
/// since an inode is one version.
pub(crate) const IMMUTABLE_TTL: Duration = Duration::from_secs(3600);
/// Attribute TTL of a file that is being written. It is short because an upload can change the
/// attributes without the kernel noticing. The kernel does see every other kind of change.
pub(crate) const DRAFT_TTL: Duration = Duration::from_secs(1);
/// Entry TTL of a directory on a writable mount. With zero, each component of each path would cost
/// a FUSE lookup.
pub(crate) const WRITABLE_DIRECTORY_TTL: Duration = Duration::from_secs(1);
/// How long the kernel caches the name of a mount.
pub(crate) const MOUNT_TTL: Duration = Duration::from_secs(1);

/// The attributes of an inode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stat {
    /// The inode number.
    pub inode: u64,
    /// The inode's type.
    pub kind: InodeKind,
    /// The length in bytes.
    pub length: u64,
    /// The twelve mode bits.
    pub permissions: u16,
    /// The link count.
    pub links: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The number of a device file.
    pub device: u32,
    /// The modification time.
    pub modified: SystemTime,
    /// The change time.
    pub changed: SystemTime,
    /// The access time, if a program has set one. Reads don't change it.
    pub accessed: Option<SystemTime>,
    /// How long the kernel may cache these attributes.
    pub ttl: Duration,
}

/// A directory entry. The kernel owns one reference to its inode, until it forgets it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    /// The attributes of the inode.
    pub stat: Stat,
    /// How long the kernel may cache the name.
    pub ttl: Duration,
}

/// Attributes shared by all inodes of the file system.
#[derive(Debug)]
pub(crate) struct AttributeDefaults {
    /// The mount time, used as the timestamp of directories.
    pub(crate) mounted: SystemTime,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// Whether the kernel's mount is `rw`.
    pub(crate) is_writable: AtomicBool,
}

impl AttributeDefaults {
    pub(crate) fn is_writable(&self) -> bool {
        self.is_writable.load(Ordering::Relaxed)
    }

    /// Returns the attributes of `inode`, whose inode number is `number`.
    pub(crate) fn attributes(&self, number: u64, inode: &Inode) -> Stat {
        let (kind, links, stat) = match inode {
            Inode::Root | Inode::Directory(_) => {
                let fields = StatFields { length: 0, permissions: 0o755, modified: self.mounted };
                (InodeKind::Directory, 2, fields)
            }
            Inode::File(_, status) if status.is_link() => {
                (InodeKind::Symlink, 1, StatFields { permissions: 0o777, ..self.stat(status) })
            }
            Inode::File(_, status) => (InodeKind::of(status), 1, self.stat(status)),
            Inode::Draft(draft) => (InodeKind::File, 1, draft.stat()),
        };
        let StatFields { length, permissions, modified } = stat;
        let uid = self.uid;
        let gid = self.gid;
        let changed = modified;
        let ttl = attribute_ttl(inode);
        Stat {
            inode: number,
            kind,
            length,
            permissions,
            links,
            uid,
            gid,
            device: 0,
            modified,
            changed,
            accessed: None,
            ttl,
        }
    }

    /// Returns the length, permissions and modification time of a stored file version. If no
    /// permissions are stored with it, the file is world-readable and has the execute bits that the
    /// store reports.
    pub(crate) fn stat(&self, status: &FileStatus) -> StatFields {
        let stored = status.attributes.as_deref().map(PosixMetadata::from_attributes);
        let stored = stored.unwrap_or_default();
        StatFields {
            length: status.length,
            permissions: stored.permissions.unwrap_or(0o644 | status.execute_permissions()),
            modified: stored.modified.unwrap_or(status.modified.to_system_time()),
        }
    }
}

/// Returns how long the kernel may cache a name whose metadata may be used for another `lifetime`.
pub(crate) fn entry_ttl(lifetime: Duration) -> Duration {
    if lifetime == Duration::MAX { IMMUTABLE_TTL } else { lifetime.min(ENTRY_TTL_MAX) }
}

/// Returns how long the kernel may cache the attributes of `inode`.
fn attribute_ttl(inode: &Inode) -> Duration {
    match inode {
        Inode::Draft(draft) if draft.is_abandoned() => Duration::ZERO,
        Inode::Draft(_) => DRAFT_TTL,
        Inode::File(_, status) if PeerDraftId::of(status).is_some() => DRAFT_TTL,
        _ => IMMUTABLE_TTL,
    }
}
