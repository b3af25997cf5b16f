// SPDX-License-Identifier: Apache-2.0
//! Pushes the data of a small file into the kernel's page cache when the file is opened.
//!
//! That saves the request for the data. On a writable mount it also saves the next request for the
//! attributes, which the kernel expires after each read that it sends here.
//!
//! A push locks pages, and overwrites whatever they hold. So it is made only for the sole open of
//! an inode, on which no read can be waiting. Further opens and writers wait for it (`io_modes`).
//!
//! The first open of an inode pushes. Later the kernel may have dropped the pages, which it does
//! not report. So later opens push only while most of those that don't are followed by a read.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};

use bytes::Bytes;
use larder_core::FileStatus;

use super::{
    open_file::OpenFile,
    open_files::{OpenFiles, PendingOpen},
};
use crate::inodes::Inode;

/// For a longer file, a push costs a program that reads only the header more than it saves others.
const PUSHED_MAX: u64 = 128 << 10;
/// Later opens push from this score on.
const SCORE_MIN: u32 = 16;
const SCORE_MAX: u32 = 2 * SCORE_MIN;
/// Even then, one of this many does not, to find out whether the kernel still drops pages.
const PROBE_INTERVAL: u32 = 16;

/// Estimates whether the kernel drops the pages of files between their opens.
#[derive(Debug, Default)]
pub(super) struct DropDetector {
    /// Falls by one for each open that relies on the kernel's pages, and rises by two if they were
    /// gone.
    score: AtomicU32,
    opens: AtomicU32,
}

impl DropDetector {
    /// Returns whether an open should push. If not, a read must be reported as a drop.
    fn expects_drop(&self) -> bool {
        let score = self.score.load(Ordering::Relaxed);
        if score >= SCORE_MIN
            && !self.opens.fetch_add(1, Ordering::Relaxed).is_multiple_of(PROBE_INTERVAL)
        {
            return true;
        }
        _ = self.score.try_update(Ordering::Relaxed, Ordering::Relaxed, |it| it.checked_sub(1));
        false
    }

    fn record_drop(&self) {
        self.score.update(Ordering::Relaxed, Ordering::Relaxed, |it| SCORE_MAX.min(it + 2));
    }
}

impl OpenFiles {
    /// Returns the data that an open should push, if any. `was_read` says whether the kernel has
    /// had the file's pages. Only a cached file is read for this.
    pub(crate) async fn data_to_push(
        &self,
        opening: &PendingOpen,
        was_read: bool,
    ) -> Option<Bytes> {
        let handle = &opening.stored.handle;
        if !(1..=PUSHED_MAX).contains(&handle.status().length) {
            return None;
        }
        if was_read && !self.drops.expects_drop() {
            opening.file.relies_on_pages.store(true, Ordering::Relaxed);
            return None;
        }
        if let Some(bytes) = opening.file.bytes_just_read() {
            return Some(bytes);
        }
        if !self.io_modes.is_sole_open(opening.file.inode)
            || !self.filesystem().handles().is_all_cached(handle)
        {
            return None;
        }
        // The program's own read will report the error.
        Box::pin(self.read_all(opening)).await.ok()
    }

    /// Pushes the data of `version`, unless the inode has other opens or other data by now.
    pub(crate) fn push(&self, inode: u64, version: &FileStatus, bytes: &[u8]) {
        let is_same = |it: Arc<Inode>| match &*it {
            Inode::File(_, it) => it.version == version.version && it.length == version.length,
            _ => false,
        };
        self.io_modes.as_sole_open(inode, |kernel| {
            if self.inodes.get(inode).is_some_and(is_same) && kernel.store(inode, 0, bytes) {
                self.inodes.set_has_pages(inode);
            }
        });
    }

    /// Records that the kernel reads `file` into its page cache.
    pub(crate) fn record_buffered_read(&self, file: &OpenFile) {
        if file.relies_on_pages.swap(false, Ordering::Relaxed) {
            self.drops.record_drop();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 1,600 opens push, if the pages are gone at every `nth` of the others.
    fn pushes(detector: &DropDetector, nth: u32) -> u32 {
        let mut probes = 0_u32;
        for _ in 0..1600 {
            if !detector.expects_drop() {
                probes += 1;
                if probes.is_multiple_of(nth) {
                    detector.record_drop();
                }
            }
        }
        1600 - probes
    }

    #[test]
    fn opens_push_only_while_most_pages_are_dropped() {
        let detector = DropDetector::default();
        assert_eq!(pushes(&detector, 3), 0);
        assert!((1450..1500).contains(&pushes(&detector, 1)));
        assert!(pushes(&detector, u32::MAX) <= 17 * 15);
        assert_eq!(pushes(&detector, u32::MAX), 0);
    }
}
