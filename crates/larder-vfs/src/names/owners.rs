// SPDX-License-Identifier: Apache-2.0
//! Owners, groups and the upper mode bits: what `stat` shows, and what a call stores.
//!
//! HDFS does not keep them. A file records an id only if it differs from that of Larder, so
//! nodes that run as different users can still share what they write. Where policies decide about
//! access, a file belongs to whoever looks at it until it is given an owner.

use larder_core::{Owners, Ownership, Path};

use super::tree::Names;
use crate::{
    inodes::{Inode, InodeKind, Stat},
    request::{Request, current_caller},
};

pub(crate) const PERMISSIONS: u16 = 0o777;
const SET_GROUP: u16 = 0o2000;
const SET_USER: u16 = 0o4000;
const GROUP_EXECUTE: u16 = 0o010;

impl Names {
    pub(crate) fn kernel_checks_modes(&self) -> bool {
        self.namespace.settings.is_id_mappable || !self.context.callers.ignores_modes()
    }

    /// Adds what is stored about the owners and the mode of `inode` to `stat`.
    pub(crate) fn show_ownership(&self, request: Request, inode: &Inode, stat: &mut Stat) {
        let stored = match inode {
            Inode::Root => None,
            Inode::Directory(path) => Some(self.directories.ownership(path)),
            Inode::File(path, status) => {
                let owners = self.namespace.owners(path);
                status.attributes.as_ref().map(|it| Ownership::of(it, owners).or_native(it, owners))
            }
            Inode::Draft(draft) => {
                let owners = self.namespace.owners(&draft.path());
                let base = draft.stored_status().and_then(|it| it.attributes).unwrap_or_default();
                Some(draft.ownership(owners).or_native(&base, owners))
            }
        };
        let Ownership { uid, gid, mode, device, accessed } = stored.unwrap_or_default();
        // Git rejects a repository that belongs to another user. And `cp -p` sets an ACL before it
        // sets the mode, which the kernel allows only for the owner.
        let caller = (!self.kernel_checks_modes()).then_some(request.user);
        (stat.uid, stat.gid) = (uid.or(caller).unwrap_or(stat.uid), gid.unwrap_or(stat.gid));
        (stat.device, stat.accessed) = (device.unwrap_or(0), accessed);
        match mode.map(|it| (it & 0o7777) as u16) {
            Some(mode) if stat.kind == InodeKind::Directory => stat.permissions = mode,
            mode => stat.permissions |= mode.unwrap_or(0) & !PERMISSIONS,
        }
    }

    /// Returns what the caller's new entry in `directory` records.
    pub(crate) fn new_ownership(
        &self,
        directory: &Path,
        kind: InodeKind,
        mut mode: u16,
    ) -> Ownership {
        if self.namespace.owners(directory) == Owners::Off {
            return Ownership::default();
        }
        let creator = self.kernel_checks_modes().then(current_caller);
        let parent = self.directories.ownership(directory);
        let mut gid = creator.map(|it| it.group);
        if parent.mode.is_some_and(|it| it & u32::from(SET_GROUP) != 0) {
            gid = parent.gid;
            mode |= if kind == InodeKind::Directory { SET_GROUP } else { 0 };
        }
        let is_usual =
            if kind == InodeKind::Directory { mode == 0o755 } else { mode <= PERMISSIONS };
        Ownership {
            uid: creator.map(|it| it.user).filter(|it| *it != self.defaults.uid),
            gid: gid.filter(|it| *it != self.defaults.gid),
            mode: (!is_usual).then(|| kind.with_mode(mode)),
            ..Ownership::default()
        }
    }

    /// Returns what must be recorded to turn the attributes `before` into `after`.
    pub(crate) fn ownership_change(&self, inode: &Inode, before: &Stat, after: &Stat) -> Ownership {
        let Some(path) = inode.path().filter(|it| self.namespace.owners(it) != Owners::Off) else {
            return Ownership::default();
        };
        let keeps_access_time = self.namespace.is_object_store(&path) && !path.key.is_root();
        let bits = if before.kind == InodeKind::Directory { !0 } else { !PERMISSIONS };
        let has_new_mode = (before.permissions ^ after.permissions) & bits != 0;
        Ownership {
            uid: Some(after.uid).filter(|it| *it != before.uid),
            gid: Some(after.gid).filter(|it| *it != before.gid),
            mode: has_new_mode.then(|| before.kind.with_mode(after.permissions)),
            device: None,
            accessed: after.accessed.filter(|_| keeps_access_time),
        }
    }
}

/// Returns the mode of a file whose owner or content has changed.
pub(crate) fn without_set_id(mode: u16) -> u16 {
    mode & !(SET_USER | if mode & GROUP_EXECUTE == 0 { 0 } else { SET_GROUP })
}
