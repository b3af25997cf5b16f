// SPDX-License-Identifier: Apache-2.0
//! A new file inherits the owner, group, permissions, ACL and extended attributes of the file that
//! it replaces. A private file therefore stays private, unless a program asks for another mode.
//!
//! If Larder lacks permission to set the owner, the new file belongs to Larder's user, as with
//! editors that save by renaming. Writing in place would preserve the owner, but a crash could
//! leave a mix of old and new content. If something cannot be inherited, permissions are only ever
//! narrowed, never widened.

use std::{
    os::fd::{AsFd, AsRawFd, OwnedFd},
    path::PathBuf,
};

use larder_core::{Attributes, Owners, Ownership};
use rustix::{
    fs::{
        Access, AtFlags, CWD, FileType, Gid, Mode, OFlags, Stat, Uid, XattrFlags, accessat, fchmod,
        fchown, fremovexattr, fsetxattr, fstat, getxattr, listxattr, openat,
    },
    io::{Errno, Result},
    path::Arg,
};

use super::{
    acl::{ACL_XATTR, real_mode},
    fingerprint::Fingerprint,
};

/// The default permissions of a file, apart from the execute bits.
const DEFAULT_MODE: u32 = 0o644;
/// Extended attributes that describe, sign or grant privileges to the content. They are not
/// inherited.
const CONTENT_XATTRS: [&[u8]; 4] =
    [super::xattr::NAME, b"security.capability", b"security.ima", b"security.evm"];
/// The Linux size limit for an extended attribute value or name list.
pub(super) const ATTRIBUTE_MAX: usize = 64 << 10;

/// The file that is being replaced.
pub(super) struct ReplacedFile {
    /// The file being replaced, opened with `O_PATH` so that no read permission is needed.
    file: OwnedFd,
    pub(super) stat: Stat,
}

impl ReplacedFile {
    /// Opens the entry `name`, if it exists, without following symbolic links.
    pub(super) fn open_at(directory: impl AsFd, name: impl Arg) -> Result<Option<Self>> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        match openat(directory, name, flags, Mode::empty()) {
            Ok(file) => Ok(Some(Self { stat: fstat(&file)?, file })),
            Err(Errno::NOENT) => Ok(None),
            Err(errno) => Err(errno),
        }
    }

    pub(super) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.stat.st_mode)
    }

    /// Applies the inherited owner, permissions and extended attributes to `new`. `requested` is
    /// the mode sent with the write, if any, which applies in full if `is_exact`.
    ///
    /// Fails with `ACCESS` if the original owner could lose read access to the file.
    pub(super) fn apply_to(
        &self,
        new: impl AsFd,
        requested: Option<u16>,
        is_exact: bool,
    ) -> Result<()> {
        let requested = requested.map(|it| real_mode(&self.file, it)).transpose()?;
        let inherited = permissions(self.stat.st_mode & 0o777, requested);
        let mut permissions = requested.filter(|_| is_exact).map_or(inherited, u32::from);
        let owner = Uid::from_raw(self.stat.st_uid);
        let group = Gid::from_raw(self.stat.st_gid);
        let created = fstat(&new)?;
        if (created.st_uid, created.st_gid) != (self.stat.st_uid, self.stat.st_gid)
            && fchown(&new, Some(owner), Some(group)).is_err()
        {
            if created.st_uid != self.stat.st_uid {
                accessat(CWD, self.path(), Access::READ_OK, AtFlags::EACCESS)?;
            }
            if created.st_gid != self.stat.st_gid && fchown(&new, None, Some(group)).is_err() {
                // The original group could not be preserved, so give the new group no more
                // permissions than "others" have.
                permissions &= 0o707 | (permissions & 0o007) << 3;
            }
        }
        if !self.copy_xattrs(&new)? {
            permissions &= 0o700;
        }
        fchmod(new, Mode::from_raw_mode(permissions))
    }

    /// Returns whether `mode` would give the file's group a new right that not everybody gets.
    pub(super) fn would_admit_group(&self, mode: u16) -> bool {
        (u32::from(mode) & !self.stat.st_mode) >> 3 & u32::from(!mode) & 0o6 != 0
    }

    /// Adds the owners that the FUSE mount has recorded to `attributes`, unless those name some.
    pub(super) fn pass_on_owners(&self, attributes: &mut Attributes) {
        let has_own = attributes.user_value("uid").or(attributes.user_value("gid")).is_some();
        if !has_own
            && self.kind() == FileType::RegularFile
            && let Ok(file) = std::fs::File::open(self.path())
        {
            let recorded = super::xattr::read(file, &Fingerprint::from_stat(&self.stat));
            let Ownership { uid, gid, .. } = Ownership::of(&recorded, Owners::Larder);
            Ownership { uid, gid, ..Ownership::default() }.apply_to(attributes);
        }
    }

    /// Copies the extended attributes to `new`, and returns whether the ACL was preserved.
    fn copy_xattrs(&self, new: impl AsFd) -> Result<bool> {
        let path = self.path();
        let mut names = vec![0; ATTRIBUTE_MAX];
        let length = match listxattr(&path, &mut names[..]) {
            Ok(length) => length,
            // The file system has no extended attributes, or does not allow listing them.
            Err(Errno::OPNOTSUPP | Errno::ACCESS | Errno::PERM) => 0,
            Err(errno) => return Err(errno),
        };
        let names = names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty());
        let mut has_acl = false;
        let mut is_acl_preserved = true;
        let mut value = vec![0; ATTRIBUTE_MAX];
        for name in names.filter(|name| !CONTENT_XATTRS.contains(name)) {
            let is_acl = name.starts_with(b"system.");
            let copied = getxattr(&path, name, &mut value[..])
                .and_then(|length| fsetxattr(&new, name, &value[..length], XattrFlags::empty()));
            match copied {
                Ok(()) => has_acl |= name == ACL_XATTR,
                // The attribute was removed concurrently.
                Err(Errno::NODATA) => {}
                Err(_) if is_acl => is_acl_preserved = false,
                // Ignore failures outside the `user.` namespace, where the system assigns its own
                // labels to the new file.
                Err(_) if !name.starts_with(b"user.") => {}
                Err(errno) => return Err(errno),
            }
        }
        if !has_acl {
            // The old file's ACL was absent or not copied, so remove any ACL that the new file
            // inherited from its directory. This fails harmlessly if there is none.
            let _ = fremovexattr(new, ACL_XATTR);
        }
        Ok(is_acl_preserved)
    }

    /// Returns a `/proc` path to the file, for calls that do not accept an `O_PATH` descriptor.
    fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.file.as_raw_fd()).into()
    }
}

pub(super) fn displayed_mode(permissions: u32) -> u32 {
    DEFAULT_MODE | permissions & 0o111
}

/// Computes the permissions of a file that replaces one with the mode `previous`. Only the bits in
/// which `requested` differs from the mode that Larder displayed for the old file are changed. If
/// the group or others could not read the old file, they gain no permissions.
/// If they may not read the new one, they keep only those that are requested.
fn permissions(previous: u32, requested: Option<u16>) -> u32 {
    let Some(requested) = requested.map(u32::from).filter(|requested| *requested != previous)
    else {
        return previous;
    };
    let excluded: u32 = [0o070, 0o007].into_iter().filter(|who| requested & who & 0o444 == 0).sum();
    let removed = (displayed_mode(previous) | excluded) & !requested;
    let added = requested & !displayed_mode(previous);
    let readers = [0o070, 0o007].into_iter().filter(|who| previous & who & 0o444 != 0);
    previous & !removed | added & (0o700 | readers.sum::<u32>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_deliberate_mode_changes_apply_and_add_no_readers() {
        for (previous, requested, expected) in [
            (0o600, None, 0o600),
            (0o600, Some(0o644), 0o600),
            (0o664, Some(0o644), 0o664),
            (0o750, Some(0o754), 0o750),
            // Made private or executable while it was being written.
            (0o644, Some(0o600), 0o600),
            (0o666, Some(0o600), 0o600),
            (0o777, Some(0o750), 0o770),
            (0o644, Some(0o755), 0o755),
            (0o600, Some(0o755), 0o700),
            (0o640, Some(0o666), 0o660),
            (0o755, Some(0o644), 0o644),
        ] {
            assert_eq!(permissions(previous, requested), expected, "{previous:o} {requested:?}");
        }
    }
}
