// SPDX-License-Identifier: Apache-2.0
//! Renames a directory in one step, in a bucket with a hierarchical namespace.
//!
//! The store may refuse for reasons that don't keep it from copying: the new name is an empty
//! directory, the credentials lack a permission, or the endpoint for renames is out of reach. The
//! caller then copies, which also finds the right error for any other reason.

use std::sync::Arc;

use larder_client::{
    Caller, Grant,
    message::{ListRequest, ListStart},
    move_lock::NameGuard,
    rename::{Rename, RenameStage},
    write::Precondition,
};
use larder_core::{ErrorKind, Path, Result, link::EntryOperation};
use larder_staging::DirectoryRename;

use super::state::Renames;
use crate::{
    directories::first_two,
    request::{current_cancellation, current_grant},
};

/// Keys per list request.
const PAGE: u32 = 1_000;

impl Renames {
    /// Has the store rename a directory, under `claim`. Returns `false` if it must be copied.
    pub(super) async fn move_atomically(
        self: &Arc<Self>,
        claim: &NameGuard,
        rename: &DirectoryRename,
    ) -> Result<bool> {
        let DirectoryRename { from, to, .. } = rename;
        if !self.is_hierarchical(from).await {
            return Ok(false);
        }
        self.check_nothing_locked(from).await?;
        let begin = Rename { from: from.clone(), to: to.clone(), stage: RenameStage::BeginAtomic };
        let _begin = claim.scope(self.coordinator.announce(begin)).await;
        current_cancellation().run(|| Ok(()))?;
        let renaming = async {
            match self.namespace.rename_native(from, to, Some(&Precondition::Absent)).await {
                Err(error) if error.is_transient() && self.has_moved(rename).await? => Ok(()),
                renamed => renamed.map(drop),
            }
        };
        match claim.scope(self.move_native(rename, renaming)).await {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::Internal => return Err(error),
            Err(error) => {
                tracing::warn!(%from, %error, "cannot rename a directory atomically; copying it");
                return Ok(false);
            }
        }
        claim.scope(self.announce(from, to, Some(&[]))).await;
        Ok(true)
    }

    /// Returns whether a previous process has made `rename` in one step.
    pub(super) async fn has_moved_atomically(&self, rename: &DirectoryRename) -> Result<bool> {
        Ok(self.is_hierarchical(&rename.from).await && self.has_moved(rename).await?)
    }

    async fn is_hierarchical(&self, directory: &Path) -> bool {
        let grant = Grant::internal();
        let writer = self.namespace.filesystem.writer();
        writer.by_name(&grant, directory.clone(), EntryOperation::CheckRename).await.is_ok()
    }

    /// Returns whether the store has the directory under its new name only, as after a lost reply.
    async fn has_moved(&self, rename: &DirectoryRename) -> Result<bool> {
        let filesystem = &self.namespace.filesystem;
        let exists = async |directory: &Path| -> Result<bool> {
            let listed = filesystem.list(&Caller::larder(), first_two(directory)).await?;
            Ok(listed.page.first().is_some())
        };
        Ok(!exists(&rename.from).await? && exists(&rename.to).await?)
    }

    /// Fails if another node has locked a file below `directory`.
    async fn check_nothing_locked(&self, directory: &Path) -> Result<()> {
        if !self.coordinator.manages_file_locks() {
            return Ok(());
        }
        let mut start = ListStart::Beginning;
        loop {
            let request = ListRequest { start, max: PAGE, ..first_two(directory) };
            let page = self.namespace.filesystem.list(&current_grant(), request).await?.page;
            let path = |key| Path::new(directory.mount.clone(), key);
            let files: Vec<_> = page.entries.iter().map(|it| path(it.key.clone())).collect();
            self.locks.check_not_locked(directory, &files).await?;
            let Some(token) = page.next.clone() else { return Ok(()) };
            start = ListStart::Token(token);
        }
    }
}
