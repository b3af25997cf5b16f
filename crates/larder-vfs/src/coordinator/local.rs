// SPDX-License-Identifier: Apache-2.0
//! The coordinator of a node on its own. The kernel orders the calls on a name, so only moves need
//! a claim, against those of the node's other front ends.

use std::{fmt::Debug, sync::Arc};

use larder_async_trait::async_trait;
use larder_client::{Change, Filesystem, move_lock::NameGuard, rename::Rename};
use larder_coordination::{StoreName, UnsavedExchange};
use larder_core::{Path, Result};

use super::interface::Coordinator;

/// Coordinates a mount with the other front ends of its node.
#[derive(Debug)]
pub(crate) struct LocalCoordinator {
    pub(crate) filesystem: Arc<Filesystem>,
}

#[async_trait]
impl Coordinator for LocalCoordinator {
    async fn claim(&self, change: Change<'_>) -> Result<Option<NameGuard>> {
        match change {
            Change::MoveFile { .. } | Change::MoveDirectory { .. } => {
                self.filesystem.claim(change).await.map(Some)
            }
            Change::Create(_)
            | Change::CreateExclusively(_)
            | Change::CreateDirectory(_)
            | Change::Overwrite(_)
            | Change::Update(_)
            | Change::Commit(_)
            | Change::Remove(_)
            | Change::RemoveDirectory(_) => Ok(None),
        }
    }

    async fn announce(&self, _step: Rename) -> Option<NameGuard> {
        None
    }

    async fn is_hidden(&self, _file: &Path) -> Result<bool> {
        Ok(false)
    }

    fn unsaved_exchange(&self) -> Option<&Arc<UnsavedExchange>> {
        None
    }

    fn shared_name(&self, _path: &Path) -> Option<StoreName> {
        None
    }

    fn follows_edits(&self) -> bool {
        false
    }

    fn follows_renames(&self) -> bool {
        false
    }

    fn may_delay_saves(&self) -> bool {
        true
    }

    fn manages_file_locks(&self) -> bool {
        false
    }
}
