// SPDX-License-Identifier: Apache-2.0
//! Tracks which file versions are being read. A replaced version is removed only after it has been
//! idle for a while, so that an overwrite does not cut readers off from cached data. Small files
//! are read in one request and are not tracked.

use std::{collections::HashMap, time::Duration};

use larder_core::{ContentId, FileContent, page::SMALL_FILE_MAX};
use parking_lot::Mutex;

/// Idle time after which a reader is considered gone. A timeout is needed because each read on a
/// FUSE mount is a separate request.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum table size at which the entries of idle file versions are pruned.
const PRUNE_THRESHOLD_MIN: usize = 1_024;

/// The file versions that are being read or were read recently.
#[derive(Debug, Default)]
pub(crate) struct ActiveReaders(Mutex<ReaderTable>);

#[derive(Debug, Default)]
struct ReaderTable {
    contents: HashMap<ContentId, ReadActivity>,
    /// Table size at which the entries of idle file versions are next pruned.
    prune_at: usize,
}

#[derive(Debug, Default)]
struct ReadActivity {
    readers: u32,
    /// When a reader last started or finished.
    last: Duration,
}

impl ReadActivity {
    fn is_idle(&self, now: Duration) -> bool {
        self.readers == 0 && now.saturating_sub(self.last) >= IDLE_TIMEOUT
    }
}

impl ActiveReaders {
    pub(crate) fn enter(&self, content: FileContent, now: Duration) {
        if content.length <= SMALL_FILE_MAX {
            return;
        }
        let mut table = self.0.lock();
        if table.contents.len() >= table.prune_at.max(PRUNE_THRESHOLD_MIN) {
            table.contents.retain(|_, read| !read.is_idle(now));
            table.prune_at = 2 * table.contents.len();
        }
        let read = table.contents.entry(content.id).or_default();
        (read.readers, read.last) = (read.readers + 1, now);
    }

    pub(crate) fn leave(&self, content: ContentId, now: Duration) {
        if let Some(read) = self.0.lock().contents.get_mut(&content) {
            (read.readers, read.last) = (read.readers - 1, now);
        }
    }

    /// Returns whether `content` is being read or was read recently.
    pub(crate) fn is_active(&self, content: ContentId, now: Duration) -> bool {
        self.0.lock().contents.get(&content).is_some_and(|read| !read.is_idle(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_contents_expire_and_are_pruned() {
        let readers = ActiveReaders::default();
        let file = |id, length| FileContent { id: ContentId(id), length };
        let big = |id| file(id, SMALL_FILE_MAX + 1);
        let at = Duration::from_secs;
        readers.enter(big(1), at(0));
        readers.enter(file(2, SMALL_FILE_MAX), at(0));
        assert!(
            readers.is_active(ContentId(1), at(1_000)) && !readers.is_active(ContentId(2), at(0))
        );
        readers.leave(ContentId(1), at(1_000));
        readers.leave(ContentId(2), at(1_000));
        assert!(
            readers.is_active(ContentId(1), at(1_059))
                && !readers.is_active(ContentId(1), at(1_060))
        );
        for number in 0..100_000 {
            readers.enter(big(number), at(2_000 + number as u64));
            readers.leave(ContentId(number), at(2_000 + number as u64));
        }
        assert!(readers.0.lock().contents.len() <= PRUNE_THRESHOLD_MIN);
    }
}
