// SPDX-License-Identifier: Apache-2.0
//! Removes a name from the store. A request that the kernel has resent accepts that it is gone.

use larder_client::write::Removal;
use larder_core::{ErrorKind, Path, RemovalCondition, Result, Validator, Version};
use larder_staging::Draft;

use super::tree::Names;
use crate::{
    inodes::parent_directory,
    request::{current_grant, current_request},
};

impl Names {
    /// Removes a file from the store, for a caller whose turn has come.
    pub(crate) async fn remove_once(&self, path: &Path) -> Result<()> {
        self.remove_if(path, RemovalCondition::None).await
    }

    /// Ends the rename of a file: removes the version `moved` from its old name. Any other version
    /// was written after the rename, and stays.
    ///
    /// Fails with `Stale` if that version is the one that the store has copied, as `copy`, in spite
    /// of the request's condition. The kernel then repeats the rename.
    pub(crate) async fn remove_moved(
        &self,
        path: &Path,
        moved: Option<Version>,
        copy: Option<&Version>,
    ) -> Result<()> {
        let Some(moved) = moved else { return Ok(()) };
        let may_be_other = copy.is_some_and(|copy| *copy != moved);
        match self.remove_if(path, RemovalCondition::Unchanged(Validator::new(moved, None))).await {
            Err(error) if error.kind() == ErrorKind::Stale => {
                let is_copied = may_be_other
                    && self
                        .namespace
                        .revalidated_status(path)
                        .await
                        .is_ok_and(|now| Some(&now.version) == copy);
                if is_copied { Err(error) } else { Ok(()) }
            }
            removed => removed,
        }
    }

    /// Returns the version that the rename of `draft` may remove, and journals it for a repeat.
    pub(crate) async fn record_moved(&self, draft: &Draft) -> Result<Option<Version>> {
        let moved = draft.own_version().await?;
        self.context.requests.record_moved(current_request(), moved.clone());
        Ok(moved)
    }

    async fn remove_if(&self, path: &Path, only_if: RemovalCondition) -> Result<()> {
        let grant = current_grant();
        let removal = Removal { only_if, is_bulk: false };
        let writer = self.namespace.filesystem.writer();
        self.remove_by(path, writer.remove(&grant, path.clone(), removal)).await
    }

    /// Runs the `removal` of `path`. A repeat accepts that the name is gone.
    pub(crate) async fn remove_by(
        &self,
        path: &Path,
        removal: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let is_repeat = self.context.begin_change();
        match removal.await {
            Err(error) if is_repeat && error.kind() == ErrorKind::NotFound => Ok(()),
            // It may have been the last entry, and be gone.
            Err(error) if error.is_transient() => {
                if let Some(parent) = parent_directory(path) {
                    self.directories.on_removed(&parent);
                }
                Err(error)
            }
            removed => removed,
        }
    }
}
