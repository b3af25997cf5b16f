// SPDX-License-Identifier: Apache-2.0
//! Resolves the cache directories and their sizes.
//!
//! A default size is computed once and saved in the state directory. If it were recomputed from the
//! free space on every start, a cache would shrink as it filled up.

use std::path::PathBuf;

use larder_core::{ByteSize, Result};

use crate::{
    config,
    machine::{DiskInfo, default_cache_size},
    state::{CACHE, StateDirectory},
};

/// A cache directory with its resolved size.
#[derive(Debug, Clone)]
pub(super) struct ResolvedCache {
    /// The path of the directory.
    pub(super) path: PathBuf,
    /// The configured or default maximum size.
    pub(super) size: ByteSize,
}

impl ResolvedCache {
    /// Returns the size, capped at the size of the disk.
    pub(super) fn usable_size(&self) -> ByteSize {
        DiskInfo::inspect(&self.path).map_or(self.size, |disk| self.size.min(disk.total))
    }

    /// Warns if the directory will not hold or serve what its user expects.
    pub(super) fn warn_if_unsuitable(&self) {
        let Ok(disk) = DiskInfo::inspect(&self.path) else { return };
        let path = self.path.display();
        if disk.is_remote() {
            let kind = &disk.kind;
            tracing::warn!(%path, "a cache on {kind} is slow; choose a local disk with --cache");
        }
        if self.size > disk.total {
            let size = self.size;
            let total = disk.total;
            tracing::warn!(%path, "the cache's size of {size} exceeds its disk of {total}");
        }
    }
}

/// Returns the configured cache directories, or the default one in the state directory.
pub(super) fn resolve(
    configured: &[config::Cache],
    state: &StateDirectory,
) -> Result<Vec<ResolvedCache>> {
    let mut wanted: Vec<(PathBuf, Option<ByteSize>)> =
        configured.iter().map(|cache| (cache.path.clone(), cache.size())).collect();
    if wanted.is_empty() {
        wanted.push((state.path(CACHE), None));
    }
    let mut saved = state.load_cache_sizes();
    let before = saved.len();
    let mut caches = Vec::new();
    for (path, size) in wanted {
        let size = match (size, saved.get(&path)) {
            (Some(size), _) => size,
            (None, Some(bytes)) => ByteSize(*bytes),
            (None, None) => {
                let size = default_cache_size(&DiskInfo::inspect(&path)?);
                saved.insert(path.clone(), size.0);
                size
            }
        };
        caches.push(ResolvedCache { path, size });
    }
    if saved.len() > before
        && let Err(error) = state.save_cache_sizes(&saved)
    {
        tracing::warn!(
            %error,
            "failed to save the default cache size; it will be recomputed on the next start"
        );
    }
    Ok(caches)
}
