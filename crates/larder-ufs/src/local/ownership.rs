// SPDX-License-Identifier: Apache-2.0
//! The owners and modes that programs on the FUSE mount give to directories.
//!
//! These owners and modes are only recorded, like the owners of a file. Recording needs no
//! privilege, and changes nobody's access outside the mount. Without extended attributes, the
//! directory gets the mode itself.

use std::os::fd::OwnedFd;

use larder_core::{FileStatus, Owners, Ownership, link::RECORDS_OWNERS};
use rustix::{
    fs::{Mode, OFlags, Stat, fchmod, fgetxattr, fremovexattr, fstat, openat},
    io::{Errno, Result},
    process::{getegid, geteuid},
};

use super::{
    directories::{DIRECTORY, IMPLICIT_XATTR},
    fingerprint::Fingerprint,
    xattr,
};

/// Returns the metadata of a directory, which may be open only as a path.
pub(super) fn status(directory: &OwnedFd) -> Result<FileStatus> {
    let stat = fstat(directory)?;
    let open = openat(directory, ".", DIRECTORY | OFlags::CLOEXEC, Mode::empty());
    let open = open.as_ref().unwrap_or(directory);
    let fingerprint = Fingerprint::from_stat(&stat);
    let mut attributes = xattr::read(open, &fingerprint);
    match fgetxattr(open, xattr::NAME, &mut [0; 0][..]) {
        Ok(_) | Err(Errno::NODATA) => attributes.set_user_value(RECORDS_OWNERS, String::new()),
        Err(_) => attributes.set_user_value("mode", format!("{:07o}", stat.st_mode)),
    }
    Ok(FileStatus { attributes: Some(attributes.into()), ..fingerprint.listing_status() })
}

/// Applies `change` as far as the file system allows. The caller finds that by looking again.
pub(super) fn set(directory: &OwnedFd, change: Ownership) -> Result<()> {
    let mut attributes = status(directory)?.attributes.unwrap_or_default();
    if attributes.user_value(RECORDS_OWNERS).is_none() {
        return change.mode.map_or(Ok(()), |it| fchmod(directory, Mode::from_raw_mode(it | 0o500)));
    }
    // Most directories are explicit already.
    let _ = fremovexattr(directory, IMPLICIT_XATTR);
    attributes.user.retain(|(name, _)| name != RECORDS_OWNERS);
    change.apply_to(&mut attributes);
    xattr::write(directory, &attributes)
}

/// Returns the owners of a link in `directory`. A link has no extended attributes, so these are its
/// real owners. An unprivileged Larder can't give links away, so the links that Larder owns show
/// the directory's owners.
pub(super) fn of_link(directory: &OwnedFd, link: &Stat) -> Ownership {
    let parent = (!geteuid().is_root()).then(|| status(directory).ok()?.attributes).flatten();
    let parent = Ownership::of(&parent.unwrap_or_default(), Owners::Larder);
    let uid = Some(link.st_uid).filter(|it| *it != geteuid().as_raw()).or(parent.uid);
    let gid = Some(link.st_gid).filter(|it| *it != getegid().as_raw()).or(parent.gid);
    Ownership { uid, gid, ..Ownership::default() }
}
