// SPDX-License-Identifier: Apache-2.0
//! Detects programs that stat the files of a directory sequentially.
//!
//! Locking: one mutex guards the state of the scan, and is held only to compare and update it.

use std::collections::HashSet;

use larder_core::Path;
use parking_lot::Mutex;

/// This many names in ascending order count as a scan.
const SCAN_THRESHOLD: u32 = 4;
/// A sentinel that sorts after every name.
const MAX_NAME: &str = "\u{10ffff}";
/// Maximum prefetched files whose lookup is awaited.
const UNREAD_MAX: usize = 4096;

/// Tracks the current directory scan.
#[derive(Debug, Default)]
pub(crate) struct ScanDetector(Mutex<ScanState>);

#[derive(Debug, Default)]
struct ScanState {
    directory: Option<Path>,
    last: String,
    in_order: u32,
    /// The last name covered by a prefetch.
    prefetched_until: String,
    /// The files of any scan that were prefetched and have not been looked up.
    unread: HashSet<Path>,
}

impl ScanDetector {
    /// Records a metadata cache miss, and returns whether to prefetch the following files.
    pub(crate) fn record_miss(&self, directory: &Path, name: &str) -> bool {
        let mut state = self.0.lock();
        if state.directory.as_ref() != Some(directory) || *name <= *state.last {
            (state.directory, state.in_order) = (Some(directory.clone()), 0);
            state.prefetched_until.clear();
        }
        name.clone_into(&mut state.last);
        state.in_order += 1;
        let is_due = state.in_order >= SCAN_THRESHOLD && *name > *state.prefetched_until;
        if is_due {
            // Prevent a second prefetch while the listing is in flight.
            MAX_NAME.clone_into(&mut state.prefetched_until);
        }
        is_due
    }

    /// Forgets the names seen so far, because their files are being read.
    pub(crate) fn reset(&self) {
        self.0.lock().in_order = 0;
    }

    /// Records that the files up to `until` are being prefetched.
    pub(crate) fn record_prefetch(&self, directory: &Path, until: &str) {
        let mut state = self.0.lock();
        if state.directory.as_ref() == Some(directory) {
            until.clone_into(&mut state.prefetched_until);
        }
    }

    /// Records the prefetch of `file`, and returns whether it is new.
    pub(crate) fn record_unread(&self, file: &Path) -> bool {
        let unread = &mut self.0.lock().unread;
        if unread.len() >= UNREAD_MAX {
            unread.clear();
        }
        unread.insert(file.clone())
    }

    /// Records a lookup of `file`, and returns whether it is the first since its prefetch.
    pub(crate) fn record_read(&self, file: &Path) -> bool {
        self.0.lock().unread.remove(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sequential_scans_trigger_prefetch() {
        let detector = ScanDetector::default();
        let directory = "/lake/d/".parse().expect("valid path");
        let steps = |names: &str| -> Vec<bool> {
            names.chars().map(|name| detector.record_miss(&directory, &name.to_string())).collect()
        };
        assert_eq!(steps("bac"), [false; 3]);
        assert_eq!(steps("abcde"), [false, false, false, true, false]);
        detector.record_prefetch(&directory, "m");
        assert_eq!(steps("fmn"), [false, false, true]);
    }
}
