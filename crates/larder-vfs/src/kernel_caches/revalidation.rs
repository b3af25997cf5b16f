// SPDX-License-Identifier: Apache-2.0
//! Drops revoked names from a kernel that cannot prune.
//!
//! Nearly every call that reaches a file asks for its attributes, and so finds out that the name
//! has changed. A walk through a file that has become a directory does not, nor does `readlink` or
//! an `O_PATH` open. So Larder has such a call made for each revoked name, as a program would. The
//! change does not wait for it, because its lookup may wait for the change.

use std::{path::PathBuf, time::Duration};

use larder_core::{Path, TaskKind};

use super::caches::KernelCaches;
use crate::inodes::Inode;

/// The time in which the kernel drops a name by itself, if a program on this mount has removed it.
const DELAY: Duration = Duration::from_millis(20);

/// A name that the kernel may have cached, and the inode that it leads to.
#[derive(Debug)]
pub(super) struct RevokedName {
    inode: u64,
    path: Path,
}

impl KernelCaches {
    /// Soon revalidates the names of the `inodes` that have lost their lease because of `changed`.
    pub(super) fn revalidate_names(&self, inodes: &[u64], changed: &Path) {
        let mut names = Vec::from_iter(inodes.iter().filter_map(|it| self.name_of(*it, changed)));
        let Some(this) = self.this.upgrade().filter(|_| !names.is_empty()) else { return };
        let mut waiting = self.revoked_names.lock();
        if waiting.is_empty() {
            TaskKind::Notification.spawn_on(&self.context.runtime, async move {
                this.context.clock().sleep(DELAY).await;
                let mut names = std::mem::take(&mut *this.revoked_names.lock());
                names.retain(|it| this.is_name_cached(it.inode));
                this.kernel.revalidate(names.iter().map(|it| this.below_root(&it.path)).collect());
            });
        }
        waiting.append(&mut names);
    }

    /// Returns `None` for a draft, which is written under the name that the kernel has.
    fn name_of(&self, inode: u64, changed: &Path) -> Option<RevokedName> {
        let known = self.names.inodes.get(inode)?;
        let Inode::File(own, _) = &*known else { return None };
        // Otherwise the inode has followed a rename, and the kernel has its former name.
        let has_name = changed.key.is_root()
            || changed.key.as_str().starts_with(&format!("{}/", own.key.as_str()));
        Some(RevokedName { inode, path: if has_name { own } else { changed }.clone() })
    }

    fn below_root(&self, path: &Path) -> PathBuf {
        let root = self.names.inodes.root().get().path().map_or(1, |it| it.to_string().len());
        path.mount.join(path.key.as_str()).get(root..).unwrap_or_default().into()
    }
}
