// SPDX-License-Identifier: Apache-2.0
//! Reduces a POSIX ACL to permission bits that admit nobody whom the ACL keeps out.
//!
//! The FUSE mount enforces only a mode. The real mode of a file with an ACL is too wide for that:
//! its group bits are the ACL's mask, and it knows nothing of the users who are denied by name.

use std::os::fd::{AsFd, AsRawFd};

use rustix::{
    fs::{fgetxattr, fstat, getxattr},
    io::{Errno, Result},
};

/// The extended attribute that holds the ACL.
pub(super) const ACL_XATTR: &[u8] = b"system.posix_acl_access";
/// Room for about 500 entries. A longer ACL leaves only the owner's permissions.
const LENGTH_MAX: usize = 4 << 10;
/// The length of the version number that precedes the entries (`linux/posix_acl_xattr.h`).
const HEADER_LENGTH: usize = 4;
/// An entry is a tag and permissions of two bytes each, and an id of four, in little-endian order.
const ENTRY_LENGTH: usize = 8;
const NAMED_USER: u8 = 0x02;
const OWNING_GROUP: u8 = 0x04;
const NAMED_GROUP: u8 = 0x08;

/// Returns those of the real `permissions` of `file` that its ACL gives to all whom they concern.
pub(super) fn granted_permissions(file: impl AsFd, permissions: u16) -> u16 {
    narrowed_by(file, permissions, &[NAMED_USER, OWNING_GROUP, NAMED_GROUP])
}

/// Like [`granted_permissions`], for only the entries with one of `tags`.
fn narrowed_by(file: impl AsFd, permissions: u16, tags: &[u8]) -> u16 {
    // Without a mask, the kernel ignores the ACL.
    if permissions & 0o070 == 0 {
        return permissions;
    }
    let mut acl = [0; LENGTH_MAX];
    let read = match fgetxattr(&file, ACL_XATTR, &mut acl[..]) {
        // The file is open only as a path.
        Err(Errno::BADF) => {
            let path = format!("/proc/self/fd/{}", file.as_fd().as_raw_fd());
            getxattr(path, ACL_XATTR, &mut acl[..])
        }
        read => read,
    };
    match read {
        Ok(length) => narrow(permissions, acl.get(HEADER_LENGTH..length).unwrap_or_default(), tags),
        Err(Errno::RANGE) => permissions & 0o700,
        Err(_) => permissions,
    }
}

/// Returns the mode that gives `file` the `requested` one as the mount shows it.
///
/// The mode that it shows already changes nothing. Any other is applied as it is, but for the mask,
/// which also limits the users whom the ACL names: that stays if the group has what is requested.
pub(super) fn real_mode(file: impl AsFd, requested: u16) -> Result<u16> {
    let real = (fstat(&file)?.st_mode & 0o777) as u16;
    let kept = if requested & 0o777 == granted_permissions(&file, real) {
        0o077
    } else if requested & 0o070 == narrowed_by(&file, real, &[OWNING_GROUP]) & 0o070 {
        0o070
    } else {
        0
    };
    Ok(requested | real & kept)
}

fn narrow(permissions: u16, entries: &[u8], tags: &[u8]) -> u16 {
    let mask = permissions >> 3 & 0o7;
    let (entries, _) = entries.as_chunks::<ENTRY_LENGTH>();
    let entries = entries.iter().filter(|[tag, ..]| tags.contains(tag));
    entries.fold(permissions, |narrowed, &[tag, _, granted, ..]| {
        let denied = !(u16::from(granted) & mask) & 0o7;
        match tag {
            // That user may be in the file's group, or not.
            NAMED_USER => narrowed & !(denied << 3 | denied),
            OWNING_GROUP => narrowed & !(denied << 3),
            NAMED_GROUP => narrowed & !denied,
            _ => narrowed,
        }
    })
}
