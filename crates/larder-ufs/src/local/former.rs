// SPDX-License-Identifier: Apache-2.0
//! What a file takes over from the one that it replaces: owner, group, permissions, access list and
//! extended attributes. So a file that few may read stays one, whichever way its bytes come.
//!
//! Where Larder may not give a file to another user, the file is Larder's from then on, as with
//! editors that write a new file. Writing into the old one would keep the owner, but a crash would
//! leave a half of each. What then can't be kept takes rights away and never gives any.

use std::{
    os::fd::{AsFd, AsRawFd, OwnedFd},
    path::PathBuf,
};

use rustix::{
    fs::{
        Access, AtFlags, CWD, FileType, Gid, Mode, OFlags, Stat, Uid, XattrFlags, accessat, fchmod,
        fchown, fremovexattr, fsetxattr, fstat, getxattr, listxattr, openat,
    },
    io::{Errno, Result},
    path::Arg,
};

/// The usual permissions of a file, beside who may run it.
const SHOWN: u32 = 0o644;
/// The access list of most file systems.
const ACCESS_LIST: &[u8] = b"system.posix_acl_access";
/// These describe the bytes of a file, vouch for them or lend them rights. They end with the bytes.
const OF_BYTES: [&[u8]; 4] =
    [super::beside::NAME, b"security.capability", b"security.ima", b"security.evm"];
/// Names or a value of extended attributes are no longer in Linux.
const ATTRIBUTE_MAX: usize = 64 << 10;

/// The file that is replaced.
pub(super) struct Former {
    /// Opened without the right to read it.
    file: OwnedFd,
    pub(super) stat: Stat,
}

impl Former {
    /// What lies at `name`, if anything. A link is not followed.
    pub(super) fn at(directory: impl AsFd, name: impl Arg) -> Result<Option<Self>> {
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

    /// Gives `new` all that it takes over. `told`: permissions that came with its bytes.
    ///
    /// # Errors
    /// `ACCESS` where the owner could not read his file any more.
    pub(super) fn hand_over(&self, new: impl AsFd, told: Option<u16>) -> Result<()> {
        let mut permissions = permissions(self.stat.st_mode & 0o777, told);
        let (owner, group) = (Uid::from_raw(self.stat.st_uid), Gid::from_raw(self.stat.st_gid));
        let made = fstat(&new)?;
        if (made.st_uid, made.st_gid) != (self.stat.st_uid, self.stat.st_gid)
            && fchown(&new, Some(owner), Some(group)).is_err()
        {
            if made.st_uid != self.stat.st_uid {
                accessat(CWD, self.path(), Access::READ_OK, AtFlags::EACCESS)?;
            }
            if made.st_gid != self.stat.st_gid && fchown(&new, None, Some(group)).is_err() {
                // Another group gets what all others have anyway.
                permissions &= 0o707 | (permissions & 0o007) << 3;
            }
        }
        if !self.hand_over_attributes(&new)? {
            permissions &= 0o700;
        }
        fchmod(new, Mode::from_raw_mode(permissions))
    }

    /// Answers whether the file has the access list of the former one.
    fn hand_over_attributes(&self, new: impl AsFd) -> Result<bool> {
        let (path, mut names) = (self.path(), vec![0; ATTRIBUTE_MAX]);
        let length = match listxattr(&path, &mut names[..]) {
            Ok(length) => length,
            // The file system has none, or tells none.
            Err(Errno::OPNOTSUPP | Errno::ACCESS | Errno::PERM) => 0,
            Err(errno) => return Err(errno),
        };
        let names = names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty());
        let (mut has_list, mut has_all_rights) = (false, true);
        let mut value = vec![0; ATTRIBUTE_MAX];
        for name in names.filter(|name| !OF_BYTES.contains(name)) {
            let is_of_rights = name.starts_with(b"system.");
            let handed_over = getxattr(&path, name, &mut value[..])
                .and_then(|length| fsetxattr(&new, name, &value[..length], XattrFlags::empty()));
            match handed_over {
                Ok(()) => has_list |= name == ACCESS_LIST,
                // It was taken away meanwhile.
                Err(Errno::NODATA) => {}
                Err(_) if is_of_rights => has_all_rights = false,
                // The system gives labels and marks of its own.
                Err(_) if !name.starts_with(b"user.") => {}
                Err(errno) => return Err(errno),
            }
        }
        if !has_list {
            // The new file may have one from its directory. Where there are none this fails.
            let _ = fremovexattr(new, ACCESS_LIST);
        }
        Ok(has_all_rights)
    }

    /// By which calls find it that take no file opened so.
    fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.file.as_raw_fd()).into()
    }
}

pub(super) fn shown(permissions: u32) -> u32 {
    SHOWN | permissions & 0o111
}

/// The permissions of a file that replaces one with `former`. Only where `told` differs from the
/// usual ones has somebody wished something. Who could not read the former file gets no right
/// to the new one.
fn permissions(former: u32, told: Option<u16>) -> u32 {
    let Some(told) = told.map(u32::from).filter(|told| *told != former) else { return former };
    let (taken, given) = (shown(former) & !told, told & !shown(former));
    let readers = [0o070, 0o007].into_iter().filter(|who| former & who & 0o444 != 0);
    former & !taken | given & (0o700 | readers.sum::<u32>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_mount_shows_is_no_wish_and_a_wish_lets_nobody_in() {
        for (former, told, expected) in [
            (0o600, None, 0o600),
            (0o600, Some(0o644), 0o600),
            (0o664, Some(0o644), 0o664),
            (0o750, Some(0o754), 0o750),
            // Made secret, or a program, while it was written.
            (0o644, Some(0o600), 0o600),
            (0o644, Some(0o755), 0o755),
            (0o600, Some(0o755), 0o700),
            (0o640, Some(0o666), 0o660),
            (0o755, Some(0o644), 0o644),
        ] {
            assert_eq!(permissions(former, told), expected, "{former:o} {told:?}");
        }
    }
}
