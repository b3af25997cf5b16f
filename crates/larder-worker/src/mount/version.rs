// SPDX-License-Identifier: Apache-2.0
//! A version of a file in a mount.

use std::sync::Arc;

use larder_core::{ContentId, FileId, Path, UnixMillis, Version};

use super::state::Mount;

/// Identifies the file and version that a fetch downloads.
#[derive(Debug, Clone)]
pub(crate) struct FileVersion {
    pub(crate) mount: Arc<Mount>,
    pub(crate) path: Path,
    pub(crate) version: Version,
    /// When the request that resolved this version was sent, or a handle asked for it.
    pub(crate) checked: UnixMillis,
}

impl FileVersion {
    pub(crate) fn content_id(&self) -> ContentId {
        let file: FileId = self.mount.file_id(&self.path.key);
        ContentId::new(file, &self.version)
    }
}
