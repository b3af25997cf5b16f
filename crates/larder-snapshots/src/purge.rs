// SPDX-License-Identifier: Apache-2.0
//! Finds snapshots that retain copies of files in the backing store, which a purge does not remove.

use futures::{StreamExt, TryStreamExt, future::ready};
use larder_core::{ErrorKind, Path, Result};

use crate::{manifest::Manifest, store::SnapshotStore};

/// Maximum entries per manifest to check for a kept copy. `--keep` copies all files or none.
const SCANNED_MAX: usize = 1_000;

impl SnapshotStore {
    /// Returns a message for each snapshot that has copies of files at or under `path`.
    pub(crate) async fn retained_copies(&self, path: &Path) -> Result<Vec<String>> {
        let manifests = match self.manifests().await {
            Err(error) if matches!(error.kind(), ErrorKind::Unsupported | ErrorKind::NotFound) => {
                return Ok(Vec::new());
            }
            listed => listed?,
        };
        let mut messages = Vec::new();
        for (name, _) in manifests {
            let shown = format!("{}@{name}", path.mount);
            match self.has_copies(&name, path).await {
                Ok(false) => {}
                Ok(true) => messages.push(format!(
                    "snapshot {shown} keeps copies of {path} in the store; remove them with \
                     `larder snapshot remove {shown}`"
                )),
                Err(error) => messages.push(format!("snapshot {shown} is unreadable: {error}")),
            }
        }
        Ok(messages)
    }

    async fn has_copies(&self, name: &str, path: &Path) -> Result<bool> {
        let manifest = Manifest::open(&*self.store, name).await?;
        let key = path.key.as_str();
        let has_own = !manifest.index.info.native_path.is_empty();
        // Look up `a` separately, because other keys sort between `a` and `a/`.
        let file = manifest.get(&*self.store, &path.key).await?;
        if file.is_some_and(|it| has_own || it.kept.is_some()) {
            return Ok(true);
        }
        let slash = if key.is_empty() || key.ends_with('/') { "" } else { "/" };
        let directory = format!("{key}{slash}");
        let entries = manifest.entries_from(&*self.store, &directory).take(SCANNED_MAX);
        let below = entries.try_take_while(|it| ready(Ok(it.key.as_str().starts_with(&directory))));
        below.try_any(|it| ready(has_own || it.kept.is_some())).await
    }
}
