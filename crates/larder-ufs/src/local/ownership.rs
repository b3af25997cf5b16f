// SPDX-License-Identifier: Apache-2.0
//! The owners, modes and extended attributes that programs on the FUSE mount give to directories.
//!
//! These owners and modes are only recorded, like the owners of a file. Recording needs no
//! privilege, and changes nobody's access outside the mount. Without extended attributes, the
//! directory gets the mode itself. Where nothing is recorded, the mount shows the real ones.

use std::os::fd::OwnedFd;

use larder_core::{Attributes, FileStatus, Owners, Ownership, Xattrs, link::RECORDS_OWNERS};
use rustix::{
    fs::{Mode, OFlags, Stat, fchmod, fgetxattr, fremovexattr, fstat, openat},
    io::{Errno, Result},
    process::geteuid,
};

use super::{
    acl::granted_permissions,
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
    if matches!(fgetxattr(open, xattr::NAME, &mut [0; 0][..]), Ok(_) | Err(Errno::NODATA)) {
        attributes.set_user_value(RECORDS_OWNERS, String::new());
    }
    let granted = granted_permissions(open, fingerprint.permissions);
    let mode = stat.st_mode & !u32::from(fingerprint.permissions & !granted);
    Ownership { mode: Some(mode), ..fingerprint.foreign_owners() }
        .report_as_native(&mut attributes);
    Ok(FileStatus { attributes: Some(attributes.into()), ..fingerprint.listing_status() })
}

/// Records the owners and the mode in the `marker` of a directory that was just made.
pub(super) fn initialize(directory: &OwnedFd, marker: &Attributes) -> Result<()> {
    let mut owners = Ownership::of(marker, Owners::Larder);
    // The usual mode needs a record only if the umask of this process has given another.
    let real = fstat(directory)?.st_mode;
    let requested = Ownership::of(marker, Owners::All).mode;
    owners.mode = owners.mode.or(requested.filter(|it| (it ^ real) & 0o777 != 0));
    let mut recorded = Attributes::default();
    owners.apply_to(&mut recorded);
    xattr::write(directory, &recorded)
}

/// Applies `change` as far as the file system allows. The caller finds that by looking again.
pub(super) fn set(directory: &OwnedFd, change: Ownership) -> Result<()> {
    let mut attributes = status(directory)?.attributes.unwrap_or_default();
    if attributes.user_value(RECORDS_OWNERS).is_none() {
        return change.mode.map_or(Ok(()), |it| fchmod(directory, Mode::from_raw_mode(it | 0o500)));
    }
    change.apply_to(&mut attributes);
    record(directory, *attributes)
}

/// Replaces the recorded extended attributes.
pub(super) fn set_xattrs(directory: &OwnedFd, xattrs: &Xattrs) -> Result<()> {
    let mut attributes = status(directory)?.attributes.unwrap_or_default();
    xattrs.apply_to(&mut attributes);
    record(directory, *attributes)
}

fn record(directory: &OwnedFd, mut attributes: Attributes) -> Result<()> {
    // Most directories are explicit already.
    let _ = fremovexattr(directory, IMPLICIT_XATTR);
    attributes.user.retain(|(name, _)| name != RECORDS_OWNERS);
    xattr::update(directory, &attributes)
}

/// Returns the owners of a link in `directory`. A link has no extended attributes, so these are its
/// real owners. An unprivileged Larder can't give links away, so the links that Larder owns show
/// the directory's owners.
pub(super) fn of_link(directory: &OwnedFd, link: &Stat) -> Ownership {
    let parent = (!geteuid().is_root()).then(|| status(directory).ok()?.attributes).flatten();
    let parent = Ownership::of(&parent.unwrap_or_default(), Owners::Larder);
    let own = Fingerprint::from_stat(link).foreign_owners();
    Ownership { uid: own.uid.or(parent.uid), gid: own.gid.or(parent.gid), ..own }
}
