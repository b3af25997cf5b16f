// SPDX-License-Identifier: Apache-2.0
//! Trace entries, which let a purge find the pages of versions that are no longer current.
//!
//! A purge finds pages through metadata entries, but a replaced version loses its entry while its
//! pages may be retained for remaining readers. Such a version gets a *trace entry*: a metadata
//! entry under a key that no client can request.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use larder_core::{ContentId, FileStatus, Key, Path, TaskKind, UnixMillis};
use larder_meta::{MetadataEntry, PathState};

use super::cache::MetadataCache;
use crate::mount::{FileVersion, Mount};

/// First character of the version id in the key of a trace entry.
const TRACE_PREFIX: char = '\u{1}';

/// How long read-ahead stays disabled for purged files.
const PREFETCH_COOLDOWN: Duration = Duration::from_secs(10);

impl MetadataCache {
    /// Writes a trace entry for a replaced version that still has cached pages. The metadata sweep
    /// removes it later.
    pub(crate) fn write_trace(&self, path: &Path, status: &FileStatus) {
        let Ok(mount) = self.mounts.get(&path.mount) else { return };
        let content = mount.content(&path.key, status);
        let trace = trace_of(path, content.id);
        let Some(trace) = trace.filter(|_| self.pages.presence(content).pages > 0) else { return };
        let fact = PathState::Present(FileStatus { attributes: None, ..status.clone() });
        let known = MetadataEntry {
            state: fact,
            checked_at: UnixMillis(0),
            is_leaf: false,
            needs_revalidation: true,
        };
        if let Err(error) = self.meta.put_status(&trace, known) {
            tracing::debug!(
                %path,
                %error,
                "failed to record a replaced version; a purge will not find it by path"
            );
        }
    }

    /// Ensures that a future purge can find the pages of a completed fetch. If the file was freed
    /// since the fetch started, at mount generation `generation`, removes the pages instead.
    pub(crate) fn trace_fetched(&self, file: &FileVersion, length: u64, generation: u64) {
        if self.is_freed(file, generation) {
            let pages = Arc::clone(&self.pages);
            let content = file.content_id();
            TaskKind::Maintenance.spawn_blocking(move || {
                if let Err(error) = pages.remove(content) {
                    tracing::warn!(
                        %content,
                        %error,
                        "failed to remove the pages of a freed file; they remain until evicted"
                    );
                }
            });
        } else if !self.is_traced(file) {
            let version = file.version.clone();
            let modified = UnixMillis(0);
            let status =
                FileStatus { length, version, modified, attributes: None, execute_bits: 0 };
            self.write_trace(&file.path, &status);
        }
    }

    /// Returns whether a file version was freed since its mount's generation counter had the value
    /// `generation`.
    pub(crate) fn is_freed(&self, file: &FileVersion, generation: u64) -> bool {
        file.mount.history.generation.load(Ordering::SeqCst) != generation && !self.is_traced(file)
    }

    /// Returns whether a file was purged, and the store has not reported this version since.
    pub(crate) fn is_purged(&self, file: &FileVersion) -> bool {
        file.mount.history.purges.last(&file.path.key).is_some() && !self.is_traced(file)
    }

    /// Returns whether a file may have been purged recently and has not been requested since.
    pub(crate) fn is_recently_purged(&self, mount: &Mount, path: &Path) -> bool {
        self.clock.steady().since(mount.freed_at().millis()) < PREFETCH_COOLDOWN
            && self.cached_metadata(path).is_none()
    }

    fn is_traced(&self, file: &FileVersion) -> bool {
        let has = |path: &Path| self.last_status(path).is_some_and(|it| it.version == file.version);
        has(&file.path) || trace_of(&file.path, file.content_id()).is_some_and(|it| has(&it))
    }
}

/// Returns whether `key` is the trace key of a replaced version.
pub(crate) fn is_trace_key(key: &Key) -> bool {
    key.version_id().is_some_and(|id| id.starts_with(TRACE_PREFIX))
}

fn trace_of(path: &Path, content: ContentId) -> Option<Path> {
    let key = path.key.with_version(&format!("{TRACE_PREFIX}{content}")).ok()?;
    Some(Path::new(path.mount.clone(), key))
}
