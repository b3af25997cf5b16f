// SPDX-License-Identifier: Apache-2.0
//! Hard link tracking. Removing or replacing one link changes the ctime, and so the version, of the
//! other links. A job remembers such files so that it does not mistake this for a concurrent write.

use std::{collections::HashSet, fs::Metadata, os::unix::fs::MetadataExt, time::SystemTime};

use larder_core::FileStatus;
use larder_ufs::Fingerprint;
use parking_lot::Mutex;

/// Maximum number of hard-linked files to track. Beyond this, the job reports the other links of an
/// untracked file as concurrently modified.
const FILES_MAX: usize = 1_000_000;

/// The hard-linked files that a job is modifying, by inode and modification time.
#[derive(Debug, Default)]
pub(crate) struct HardLinks(Mutex<HashSet<(u64, Option<SystemTime>)>>);

impl HardLinks {
    /// Records a file that has other hard links, before one link is removed or replaced.
    pub(crate) fn insert(&self, file: &Metadata) {
        let mut files = self.0.lock();
        if file.nlink() > 1 && files.len() < FILES_MAX {
            files.insert((file.ino(), file.modified().ok()));
        }
    }

    /// Returns whether the job itself may have changed this file's ctime.
    pub(crate) fn contains(&self, status: &FileStatus) -> bool {
        let file =
            Fingerprint::parse(&status.version).and_then(|it| Some((it.inode()?, it.modified())));
        file.is_some_and(|it| self.0.lock().contains(&it))
    }
}
