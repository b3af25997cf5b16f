// SPDX-License-Identifier: Apache-2.0
//! Remembers when backing files were filled.
//!
//! A page's checksum is computed from the bytes that are written, so a fill counts as a
//! verification. That holds only while nothing else writes to the file, which its modification time
//! shows. The change time can't be used, because exposing a file alters it.

use std::{
    fs::File,
    os::unix::fs::MetadataExt,
    time::{Duration, SystemTime},
};

use larder_core::ContentId;
use quick_cache::sync::Cache;

/// The number of files that are remembered. Any other is verified by reading it.
const FILES_MAX: usize = 16_384;

/// The backing files that only the fills of this process have written.
#[derive(Debug)]
pub(crate) struct FillTimes(Cache<ContentId, FillRecord>);

#[derive(Debug, Clone, Copy)]
struct FillRecord {
    /// When the file's first page was written.
    begun: Duration,
    /// The file after its last page was written.
    stamp: FileStamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileStamp {
    inode: u64,
    modified: SystemTime,
}

impl Default for FillTimes {
    fn default() -> Self {
        Self(Cache::new(FILES_MAX))
    }
}

impl FillTimes {
    /// Returns when the oldest page of `file` was written, unless anything but a fill has changed
    /// the file since.
    pub(crate) fn begun(&self, content: ContentId, file: &File) -> Option<Duration> {
        let record = self.0.get(&content)?;
        (FileStamp::of(file)? == record.stamp).then_some(record.begun)
    }

    /// Records a fill of `file`. The caller must hold the content lock.
    pub(crate) fn record(&self, content: ContentId, file: &File, begun: Option<Duration>) {
        match begun.and_then(|begun| Some(FillRecord { begun, stamp: FileStamp::of(file)? })) {
            Some(record) => self.0.insert(content, record),
            None => drop(self.0.remove(&content)),
        }
    }
}

impl FileStamp {
    fn of(file: &File) -> Option<Self> {
        let metadata = file.metadata().ok()?;
        Some(Self { inode: metadata.ino(), modified: metadata.modified().ok()? })
    }
}
