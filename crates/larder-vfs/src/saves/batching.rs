// SPDX-License-Identifier: Apache-2.0
//! Lets the permissions and times of rsync's temporary files wait for their rename.
//!
//! rsync closes `.NAME.XXXXXX`, sets its time, owner and mode one by one, and renames it. Each of
//! these calls would copy the object. But no program relies on the file before the rename, which
//! stores all the changes with its own copy, or fails. Any other file has no such last call.
//!
//! Locking: one mutex guards the list, and is held only to search or update it.

use std::collections::VecDeque;

use larder_core::Path;
use parking_lot::Mutex;

use super::state::SavePipeline;
use crate::handles::DraftHandle;

/// How many temporary files are remembered. Each running rsync has one at a time.
const FILES_MAX: usize = 256;

/// The temporary files that rsync has closed last, newest first.
#[derive(Debug, Default)]
pub(super) struct RsyncFiles(Mutex<VecDeque<Path>>);

impl RsyncFiles {
    /// Remembers the file that is about to be saved through `handle`, if it is one of them.
    pub(super) fn record(&self, handle: &DraftHandle) {
        let path = handle.draft.path();
        if handle.draft.is_exclusive()
            && has_temporary_name(&path)
            && handle.opener.program() == "rsync"
        {
            let mut files = self.0.lock();
            files.truncate(FILES_MAX - 1);
            files.push_front(path);
        }
    }
}

impl SavePipeline {
    /// Returns whether new permissions and times of a file may wait for its rename.
    pub(crate) fn may_batch(&self, number: u64, path: &Path) -> bool {
        self.names.is_just_saved(number, path) && self.rsync_files.0.lock().contains(path)
    }
}

fn has_temporary_name(path: &Path) -> bool {
    let name = path.key.as_str().rsplit('/').next().unwrap_or_default();
    let parts = name.strip_prefix('.').and_then(|it| it.rsplit_once('.'));
    parts.is_some_and(|(_, suffix)| suffix.len() == 6)
}
