// SPDX-License-Identifier: Apache-2.0
//! Remembers the file below each directory that the store has confirmed last, whether for a reader
//! on this node, for a peer or for a prefetch. While that file is fresh, the directory exists.

use larder_core::{FixedCache, Key, Path, Timestamp, path::directories};

/// Maximum number of directories that are remembered.
const DIRECTORIES_MAX: usize = 16_384;

/// The latest file of each directory, and when the store was asked for it.
#[derive(Debug, Default)]
pub(crate) struct LatestFiles(FixedCache<Path, (Key, Timestamp), DIRECTORIES_MAX>);

impl LatestFiles {
    /// Records that `file` existed for a request that was `sent` at that time.
    pub(super) fn record(&self, file: &Path, sent: Timestamp) {
        if file.key.version_id().is_some() {
            return;
        }
        for directory in directories(file.key.name()).filter_map(|it| Key::new(it).ok()) {
            let directory = Path::new(file.mount.clone(), directory);
            // A peer passes on answers that it has cached, so they do not arrive in order.
            if self.0.get(&directory).is_none_or(|(_, latest)| latest <= sent) {
                self.0.insert(directory, (file.key.clone(), sent));
            }
        }
    }

    pub(crate) fn below(&self, directory: &Path) -> Option<Key> {
        self.0.get(directory).map(|(key, _)| key)
    }
}
