// SPDX-License-Identifier: Apache-2.0
//! Detects a snapshot name that was reused, by pinning the first manifest that this node sees under
//! each name.
//!
//! The store rejects a reused name only while the first manifest exists. Another tool may remove
//! that manifest while this node still has the snapshot's data cached.

use std::{
    io,
    path::{Path, PathBuf},
};

use larder_atomic_file::{AtomicFile, Durability};
use larder_client::MountRecord;
use larder_core::{Error, Result};
use tokio::{fs, task::spawn_blocking};

use crate::manifest::sha256;

/// A file in the node's state directory that holds the pinned manifest id.
#[derive(Debug, Clone)]
pub(crate) struct PinnedManifestId(PathBuf);

impl PinnedManifestId {
    pub(crate) fn of(state: &Path, mount: &MountRecord, name: &str) -> Self {
        let file = sha256(format!("{}\0{name}", mount.location_id()).as_bytes());
        Self(state.join("snapshot-ids").join(file))
    }

    pub(crate) async fn id(&self) -> Option<String> {
        fs::read_to_string(&self.0).await.ok().filter(|it| it.ends_with('\n'))
    }

    /// Pins `id` if none is pinned yet, and rejects any other id.
    pub(crate) async fn pin_or_verify(&self, name: &str, id: &str) -> Result<()> {
        match self.id().await {
            Some(first) if first.trim_end() == id => Ok(()),
            Some(_) => Err(Error::corrupt(format!(
                "the manifest of snapshot {name} differs from the one this node read earlier; \
                 restore the original, or create the new snapshot under a new name"
            ))),
            None => {
                // A full disk must not prevent reads.
                if let Err(error) = self.pin(id).await {
                    tracing::warn!(snapshot = name, %error, "failed to record the manifest id");
                }
                Ok(())
            }
        }
    }

    async fn pin(&self, id: &str) -> io::Result<()> {
        fs::create_dir_all(self.0.with_file_name("")).await?;
        let file = self.0.clone();
        let line = format!("{id}\n");
        spawn_blocking(move || AtomicFile::new(&file, Durability::Unsynced).write(line)).await?
    }
}
