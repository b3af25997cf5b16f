// SPDX-License-Identifier: Apache-2.0
//! Reads and updates the cached metadata of files.

use std::sync::Arc;

use larder_core::{Clock, ErrorKind, Path, Result, UnixMillis};
use larder_meta::{MetaStore, MetadataEntry, PathState};
use larder_pages::PageStore;

use crate::{mount::WorkerMounts, resources::Resources};

/// Maximum number of cached versions of a file that are invalidated when it changes. Any others
/// expire according to the mount's freshness setting.
const VERSIONS_MAX: usize = 10_000;

/// The cached metadata of files, by path.
#[derive(Debug)]
pub(crate) struct MetadataCache {
    pub(super) mounts: Arc<WorkerMounts>,
    pub(super) meta: Arc<MetaStore>,
    pub(super) pages: Arc<PageStore>,
    pub(super) clock: Clock,
}

impl MetadataCache {
    pub(crate) fn new(resources: &Resources) -> Arc<Self> {
        let Resources { mounts, meta, pages, clock, .. } = resources.clone();
        Arc::new(Self { mounts, meta, pages, clock })
    }

    /// Returns the last metadata that the store reported for a file, regardless of its age.
    pub(crate) fn last_status(&self, path: &Path) -> Option<larder_core::FileStatus> {
        match self.cached_metadata(path)?.state {
            PathState::Present(status) => Some(status),
            PathState::Absent => None,
        }
    }

    /// Returns the last known metadata of a file, if it may be served while the store is
    /// unavailable.
    pub(crate) fn bridging_status(&self, path: &Path) -> Option<larder_core::FileStatus> {
        let mount = self.mounts.get(&path.mount).ok()?;
        let known = self.cached_metadata(path)?;
        match known.state {
            PathState::Present(status)
                if mount
                    .allows_stale(path.key.name(), self.clock.steady().since(known.checked_at)) =>
            {
                Some(status)
            }
            PathState::Present(_) | PathState::Absent => None,
        }
    }

    /// Returns the cached metadata entry of a file. A metadata store error is treated as a miss.
    pub(crate) fn cached_metadata(&self, path: &Path) -> Option<MetadataEntry> {
        self.meta.status(path).unwrap_or_else(|error| {
            tracing::warn!(%path, %error, "metadata lookup failed; querying the backing store");
            None
        })
    }

    /// Writes a metadata entry and returns whether that succeeded. On failure the old entry
    /// remains.
    pub(crate) fn put_metadata(&self, path: &Path, known: MetadataEntry) -> bool {
        Self::is_stored(path, &self.meta.put_status(path, known))
    }

    /// Writes the entry of a file that has none.
    pub(crate) fn insert_metadata(&self, path: &Path, known: MetadataEntry) {
        Self::is_stored(path, &self.meta.replace_status(path, None, known));
    }

    fn is_stored(path: &Path, result: &Result<()>) -> bool {
        // Don't log `Exhausted` (the disk cannot keep up): the metadata store already logs that
        // once.
        if let Err(error) = result
            && error.kind() != ErrorKind::Exhausted
        {
            tracing::warn!(%path, %error, "failed to cache file metadata");
        }
        result.is_ok()
    }

    /// Removes a file's metadata entry, so that the next access queries the store.
    pub(crate) fn invalidate_metadata(&self, path: &Path) {
        if let Some(status) = self.last_status(path) {
            self.write_trace(path, &status);
        }
        if let Err(error) = self.meta.remove_status(path) {
            tracing::warn!(%path, %error, "failed to remove outdated file metadata");
        }
    }

    /// Marks all cached versions of a changed file for revalidation, since any of them may have
    /// been removed or retagged. Versions that the store confirms keep their pages.
    pub(crate) fn expire_versions(&self, path: &Path) {
        let found = self.meta.statuses(&path.mount, &format!("{}\0", path.key), None, VERSIONS_MAX);
        for (key, mut known) in found.unwrap_or_default() {
            let version = Path::new(path.mount.clone(), key);
            (known.checked_at, known.needs_revalidation) = (UnixMillis(0), true);
            if let PathState::Present(status) = &mut known.state {
                status.attributes = None;
            }
            if !self.put_metadata(&version, known) {
                self.invalidate_metadata(&version);
            }
        }
    }

    /// Returns when the cached metadata of a file was validated, or the current time if there is
    /// none.
    pub(crate) fn validated_at(&self, path: &Path) -> UnixMillis {
        let now = self.clock.steady();
        self.cached_metadata(path).map_or(now, |known| known.checked_at)
    }
}
