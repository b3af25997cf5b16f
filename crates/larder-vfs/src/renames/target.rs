// SPDX-License-Identifier: Apache-2.0
//! Detaches a file that loses its name. Programs that have it open can keep using it.

use larder_core::{Path, Result};

use super::state::Renames;
use crate::{
    inodes::{Inode, Link},
    names::EntryLocation,
};

impl Renames {
    /// Runs `change`, which replaces the file at `location`, then detaches any draft there.
    /// Programs that have the replaced file open can keep using it. If `change` fails, the draft at
    /// `location` keeps its unsaved data.
    pub(super) async fn replacing<T>(
        &self,
        location: &EntryLocation<'_>,
        change: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let change = async {
            let result = change.await;
            if result.is_ok() {
                self.detach_file(&location.file);
                self.handles.open_links.remove_name(&location.file);
            }
            result
        };
        let Some(replaced) = location.drafts.get(&location.file) else { return change.await };
        self.versions.preserve_draft(&replaced).await?;
        let _lock = replaced.operation_lock.lock().await;
        let changed = change.await?;
        location.drafts.remove(&replaced);
        replaced.detach();
        Ok(changed)
    }

    /// Detaches the open versions of a removed or replaced file from its path.
    pub(crate) fn detach_file(&self, file: &Path) {
        self.locks.unlink_locks(file);
        for number in self.handles.files.inodes() {
            if self
                .names
                .inodes
                .get(number)
                .is_some_and(|it| matches!(&*it, Inode::File(path, _) if path == file))
            {
                self.names.inodes.detach(number, Link::Removed);
            }
        }
    }
}
