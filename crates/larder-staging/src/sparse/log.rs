// SPDX-License-Identifier: Apache-2.0
//! The file `NUMBER.ranges`, which tells the next process where a staged file has holes.
//!
//! Its first line is a JSON object with the base and the holes. Each further line is a range that
//! has been filled since. A hole is logged before it is made, and a range is logged as filled after
//! it has its bytes and before a program changes them. So the log is right wherever a process ends.

use std::{
    fs::{self, File},
    io::{self, Write},
    ops::Range,
    path::{Path as LocalPath, PathBuf},
};

use larder_atomic_file::{AtomicFile, Durability, remove_if_exists};
use larder_core::FileStatus;
use serde::{Deserialize, Serialize};

use super::range_set::{ALL, RangeSet};

/// The file extension of a log.
pub(crate) const RANGES: &str = "ranges";

#[derive(Serialize, Deserialize)]
struct Head {
    base: FileStatus,
    holes: Vec<Range<u64>>,
}

/// What a log says.
#[derive(Default)]
pub(super) struct LoggedHoles {
    pub(super) base: Option<FileStatus>,
    pub(super) holes: RangeSet,
}

/// Returns the path of the log of the data file `path`.
pub(crate) fn log_of(path: &LocalPath) -> PathBuf {
    path.with_extension(RANGES)
}

/// Atomically replaces the log of the data file `path`. A file without holes has none.
pub(super) fn write(path: &LocalPath, base: &FileStatus, holes: &RangeSet) -> io::Result<()> {
    if holes.is_empty() {
        return remove_if_exists(&log_of(path));
    }
    let head = Head { base: base.clone(), holes: holes.within(&ALL).collect() };
    AtomicFile::new(&log_of(path), Durability::Unsynced).write(serde_json::to_vec(&head)?)
}

/// Logs that the data file `path` has no hole in `range` any more.
pub(super) fn append_filled(path: &LocalPath, range: &Range<u64>) -> io::Result<()> {
    // The line begins with its break, which ends one that was cut short.
    let line = format!("\n{}", serde_json::to_string(range)?);
    match File::options().append(true).open(log_of(path)) {
        Ok(mut log) => log.write_all(line.as_bytes()),
        // The file has left the staging directory, and programs still have it open.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Reads the log of the data file `path`. If it is damaged, any byte may be missing.
pub(super) fn read(path: &LocalPath) -> io::Result<LoggedHoles> {
    let text = match fs::read(log_of(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(LoggedHoles::default()),
        text => text?,
    };
    let mut lines = text.split(|byte| *byte == b'\n');
    let Some(Head { base, holes }) = lines.next().and_then(|it| serde_json::from_slice(it).ok())
    else {
        return Ok(LoggedHoles { base: None, holes: RangeSet::from_iter([ALL]) });
    };
    let mut holes = RangeSet::from_iter(holes);
    lines.filter_map(|it| serde_json::from_slice(it).ok()).for_each(|it| holes.remove(&it));
    Ok(LoggedHoles { base: Some(base), holes })
}
