// SPDX-License-Identifier: Apache-2.0
//! Reserves a name such as `commit.json#1` in the store as soon as it is created with `O_EXCL`.
//!
//! Rust's `object_store` writes such a file before it links or renames it, and counts up while the
//! name exists. If two machines got the same name, the loser would remove the winner's file, or
//! commit it as its own. The placeholder is an empty object that carries the draft's id.
//!
//! A placeholder is an exception to the rule that only finished writes reach a store.

use larder_core::{ErrorKind, Path, Result};
use larder_staging::{Draft, NewName};

use super::tree::Names;
use crate::request::{current_grant, current_request};

impl Names {
    /// Returns whether an exclusive create of `file` must reserve its name.
    pub(crate) fn needs_placeholder(&self, file: &Path) -> bool {
        let name = file.key.as_str().rsplit('/').next().unwrap_or_default();
        is_staging_name(name) && self.namespace.is_object_store(file)
    }

    /// Writes the placeholder for a new draft. If that fails, the draft is discarded.
    pub(crate) async fn reserve_name(&self, draft: &Draft) -> Result<()> {
        let path = draft.path();
        let grant = current_grant();
        // A resent request recognizes the placeholder that the previous process wrote for it.
        if let Some(earlier) = self.context.requests.repeated(current_request()) {
            self.remove_placeholder(&path, earlier).await;
        }
        self.context.requests.begin(current_request(), draft.id);
        let created = self.namespace.filesystem.create_placeholder(&grant, &path, draft.id).await;
        // The draft replaces the placeholder as if it had been renamed over it.
        let reserved = created
            .map(|it| draft.rename(&grant, path.clone(), NewName::Replacing(Some(it.version))));
        if let Err(error) = &reserved {
            draft.detach();
            if !matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::Denied) {
                self.remove_placeholder(&path, draft.id).await;
            }
        }
        reserved
    }

    /// Removes the placeholder of a draft that has ended without an upload.
    pub(crate) async fn release_name(&self, draft: &Draft) {
        let path = draft.path();
        if draft.stored().is_none() && !draft.is_active() && self.needs_placeholder(&path) {
            self.remove_placeholder(&path, draft.id).await;
        }
    }

    pub(crate) async fn remove_placeholder(&self, path: &Path, id: u64) {
        if let Err(error) = self.namespace.filesystem.remove_placeholder(path, id).await {
            tracing::warn!(%path, %error, "failed to remove the placeholder of a file");
        }
    }
}

/// Returns whether `name` is that of a table's file, followed by `#` and a small number. Such a
/// file has an extension, or begins with an underscore like `_last_checkpoint`.
fn is_staging_name(name: &str) -> bool {
    let Some((file, number)) = name.rsplit_once('#') else { return false };
    let (_, extension) = file.rsplit_once('.').unwrap_or_default();
    let has_extension = extension.starts_with(|c: char| c.is_ascii_lowercase())
        && extension.bytes().all(|c| c.is_ascii_alphanumeric());
    (has_extension || (file.starts_with('_') && !file.contains(' ')))
        && (1..=3).contains(&number.len())
        && number.bytes().all(|c| c.is_ascii_digit())
}
