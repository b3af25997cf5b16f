// SPDX-License-Identifier: Apache-2.0
//! The coordinator of a node in a cluster. It claims every change.
//!
//! The mounts of a cluster give a name to a file or to a directory, not to both. A claim on the
//! name ensures this, together with a check before each save (`is_hidden`). The claim and the check
//! do not cover the upload itself, or nodes that stay cut off.

use std::{fmt::Debug, sync::Arc};

use larder_async_trait::async_trait;
use larder_client::{Change, move_lock::NameGuard, rename::Rename};
use larder_coordination::{StoreName, UnsavedExchange};
use larder_core::{ErrorKind, Path, Result, StoreKind};

use super::interface::Coordinator;
use crate::{
    directories::first_two,
    inodes::{Inode, split_path},
    request::current_grant,
    store::Namespace,
};

/// Coordinates a mount with all nodes of its cluster.
#[derive(Debug)]
pub(crate) struct ClusteredCoordinator {
    pub(crate) namespace: Arc<Namespace>,
    pub(crate) unsaved_exchange: Option<Arc<UnsavedExchange>>,
}

#[async_trait]
impl Coordinator for ClusteredCoordinator {
    async fn claim(&self, change: Change<'_>) -> Result<Option<NameGuard>> {
        self.namespace.filesystem.claim(change).await.map(Some)
    }

    async fn announce(&self, step: Rename) -> Option<NameGuard> {
        self.namespace.filesystem.announce_rename(step).await.ok()
    }

    /// The store is asked only if the cached lookups say so.
    async fn is_hidden(&self, file: &Path) -> Result<bool> {
        let namespace = &self.namespace;
        if !namespace.is_object_store(file) {
            return Ok(false);
        }
        let mut path = file.clone();
        while let Some((parent, name)) = split_path(&path) {
            match Box::pin(namespace.resolve_nofollow(&parent, name)).await.map(|it| it.inode) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Ok(Inode::Directory(found)) if path == *file => {
                    let listed =
                        namespace.filesystem.list(&current_grant(), first_two(&found)).await?;
                    return Ok(listed.page.first().is_some());
                }
                Ok(Inode::File(found, _)) if path != *file => {
                    return Ok(namespace.revalidated_status(&found).await.is_ok());
                }
                _ => break,
            }
            // After a removal in it, a lookup of the parent would cost a request.
            match Box::pin(namespace.filesystem.leading_keys(&parent, false)).await {
                Some(page) if page.first().is_none() => path = parent,
                _ => break,
            }
        }
        Ok(false)
    }

    fn unsaved_exchange(&self) -> Option<&Arc<UnsavedExchange>> {
        self.unsaved_exchange.as_ref()
    }

    /// Only an object's id and lineage tell which version a draft has become. The readers of an
    /// immutable file expect it to be complete.
    fn shared_name(&self, path: &Path) -> Option<StoreName> {
        let mount = self.namespace.filesystem.mount(&path.mount).ok()?;
        let is_shown = mount.is_shared
            && mount.kind == StoreKind::Objects
            && self.namespace.is_writable(path)
            && !self.namespace.is_immutable(path);
        is_shown.then(|| StoreName { uri: mount.store_uri(&path.key), endpoint: mount.endpoint })
    }

    fn follows_edits(&self) -> bool {
        true
    }

    fn follows_renames(&self) -> bool {
        true
    }

    fn may_delay_saves(&self) -> bool {
        false
    }

    fn manages_file_locks(&self) -> bool {
        true
    }
}
