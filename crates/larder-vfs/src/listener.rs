// SPDX-License-Identifier: Apache-2.0
//! Receives the changes and renames of other front ends and nodes.

use std::sync::Arc;

use futures::future::BoxFuture;
use larder_client::{ChangeListener, move_lock::NameGuard, rename::Rename};
use larder_core::{FileStatus, Path};

use crate::{inodes::Inode, vfs::Vfs};

impl ChangeListener for Vfs {
    /// Also prunes a name that has no lease, as on a read-only mount. If a program has the file
    /// open, such a name stays cached until its TTL expires.
    fn on_replaced(&self, path: &Path, previous: &FileStatus) {
        self.versions.apply_change(path);
        let number = self.names.inodes.number(&Inode::File(path.clone(), previous.clone()));
        // The mount's own update must not cost the inode its number and its change time.
        if self.names.inodes.get(number).is_some() && !self.names.is_update_queued(path) {
            self.caches.kernel.prune(&[number]);
        }
    }

    fn on_changed(&self, path: &Path) {
        self.versions.apply_change(path);
    }

    /// A delayed marker would bring the old name back.
    fn on_renaming(&self, uri: &str) {
        self.names.directories.emptied.retain(|it| !self.names.uri_of(it).starts_with(uri));
    }

    fn apply(&self, step: &Rename) -> Option<BoxFuture<'static, NameGuard>> {
        if !self.names.follows_renames(&step.from) {
            return None;
        }
        Some(Box::pin(Arc::clone(&self.renames).follow_rename(step.clone())))
    }

    fn written_files(&self) -> Vec<Path> {
        self.handles.drafts.find(|_| true).iter().map(|it| it.draft.path()).collect()
    }

    fn settled(&self) -> Option<BoxFuture<'static, ()>> {
        self.caches.confirmation()
    }
}
