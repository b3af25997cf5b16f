// SPDX-License-Identifier: Apache-2.0
//! Keeps the rename of a directory from changing a path while a call uses it.

use larder_core::Path;
use larder_staging::Draft;

use super::tree::{EntryName, Names};
use crate::{
    inodes::child_path,
    rename_locks::{Intent, LockGuard},
};

impl Names {
    /// Keeps directory renames from changing the paths of `inodes` during a call.
    pub(crate) async fn lock_paths(&self, intent: Intent, inodes: &[u64]) -> Option<LockGuard> {
        self.drafts.as_ref()?;
        let path = |number: &u64| self.inodes.get(*number)?.path();
        Some(self.rename_locks.enter(intent, || inodes.iter().filter_map(path).collect()).await)
    }

    /// Like [`Self::lock_paths`], for an entry. The kernel does not lock the parent for the rename
    /// of another node, or of a program that was killed.
    pub(crate) async fn lock_entry(&self, intent: Intent, name: &EntryName) -> Option<LockGuard> {
        self.drafts.as_ref()?;
        Some(self.rename_locks.enter(intent, || Vec::from_iter(self.entry_lock_path(name))).await)
    }

    /// Returns the path at which an entry is locked: its own, as a directory.
    pub(crate) fn entry_lock_path(&self, name: &EntryName) -> Option<Path> {
        let parent = self.inodes.get(name.parent)?.path()?;
        Some(child_path(&parent, &format!("{}/", name.name.display())).unwrap_or(parent))
    }

    /// Runs `change` while no directory rename can change the path of `draft`.
    pub(crate) async fn at_fixed_path<T>(
        &self,
        draft: &Draft,
        change: impl Future<Output = T>,
    ) -> T {
        let _paths = self.rename_locks.enter(Intent::Change, || vec![draft.path()]).await;
        change.await
    }
}
