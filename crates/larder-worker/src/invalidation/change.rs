// SPDX-License-Identifier: Apache-2.0
//! Applies a change that was made through Larder to this node's cached metadata and listings.

use larder_core::{FileStatus, Path, UnixMillis, Version};
use larder_meta::{MetadataEntry, PathState};

use super::invalidator::Invalidator;

/// The state of a file after a change.
#[derive(Debug, Clone)]
pub(crate) enum NewFileState {
    /// The file may have been replaced or removed, so the next access queries the store.
    Unknown,
    /// Attributes or tags may differ. The cached content is kept until the store shows another.
    AttributesChanged,
    /// The file was removed.
    Removed,
    /// The new version and length are known; other metadata must come from the store.
    Version(Version, u64),
    /// The complete metadata that the store returned for the change.
    Complete(FileStatus),
}

impl Invalidator {
    /// Updates the cached metadata and listings after `path` was changed at `time`.
    pub(crate) fn apply_change(&self, path: &Path, now: NewFileState, time: UnixMillis) {
        let before = self.metadata.cached_metadata(path);
        let now = match (now, before.as_ref().map(|known| &known.state)) {
            (NewFileState::AttributesChanged, Some(PathState::Present(old))) => {
                NewFileState::Version(old.version.clone(), old.length)
            }
            (now, _) => now,
        };
        let observed = match &now {
            NewFileState::Removed => Some(None),
            NewFileState::Complete(status) => {
                Some(Some(FileStatus { attributes: None, ..status.clone() }))
            }
            NewFileState::Unknown | NewFileState::AttributesChanged | NewFileState::Version(..) => {
                None
            }
        };
        self.directory_changes.record(path.key.as_str(), self.clock.now());
        self.listings.apply_change(path, observed.as_ref());
        self.stale_plans.remove(path);
        self.served.remove(&path.mount, [&path.key]);
        let (fact, checked) = match now {
            NewFileState::Unknown | NewFileState::AttributesChanged | NewFileState::Removed => {
                (None, time)
            }
            NewFileState::Complete(status) => (Some(status), time),
            // Cache the new version as already expired, so that the next access revalidates its
            // metadata without downloading its pages again.
            NewFileState::Version(version, length) => {
                let (modified, execute_bits) = (UnixMillis(0), 0);
                let status =
                    FileStatus { length, version, modified, attributes: None, execute_bits };
                (Some(status), UnixMillis(0))
            }
        };
        if let Some(PathState::Present(old)) = before.map(|known| known.state) {
            if fact.as_ref().is_some_and(|new| new.version == old.version) {
                self.replaced.notify(path, &old);
            } else {
                self.replaced.drop_replaced(path, old);
            }
        }
        let is_stored = fact.is_some_and(|status| {
            let state = PathState::Present(status);
            self.metadata.put_metadata(
                path,
                MetadataEntry {
                    state,
                    checked_at: checked,
                    is_leaf: false,
                    needs_revalidation: false,
                },
            )
        });
        if !is_stored {
            self.metadata.invalidate_metadata(path);
        }
    }
}
