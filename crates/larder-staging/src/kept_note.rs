// SPDX-License-Identifier: Apache-2.0
//! The note `NUMBER.kept`, which says where a file that was kept aside belongs, and whether a
//! barrier has reported it.

use std::{fs, io, ops::Range, path::Path as LocalPath};

use larder_atomic_file::{AtomicFile, Durability};
use larder_core::Path;
use serde::{Deserialize, Serialize};

/// The subdirectory of the staging directory that holds kept files.
pub(crate) const KEPT: &str = "kept";
/// The file extension of a kept file's note.
pub(crate) const NOTE: &str = "kept";

/// The original path of a kept file, and the reason it was kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptOrigin {
    /// The path that it was written to.
    pub path: Path,
    /// Why it was not uploaded, as a clause for use in messages.
    pub why: String,
}

/// The content of a note.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KeptNote {
    #[serde(flatten)]
    pub(crate) origin: KeptOrigin,
    /// Whether the next barrier that covers the file must fail.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unreported: bool,
    /// Whether the file was in an upload queue, so that its program takes it to be written.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_queued: bool,
    /// Whether the kept file lacks some of its bytes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_partial: bool,
    /// The ranges in which the kept file lacks the bytes of the version that it has changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) missing: Vec<Range<u64>>,
}

impl KeptNote {
    pub(crate) fn read(file: &LocalPath) -> Option<Self> {
        serde_json::from_slice(&fs::read(file).ok()?).ok()
    }

    pub(crate) fn write(&self, file: &LocalPath) -> io::Result<()> {
        AtomicFile::new(file, Durability::Unsynced).write(serde_json::to_vec(self)?)
    }
}

/// Returns whether the user has removed the kept file to which `note` belongs.
pub(crate) fn is_kept_file_removed(note: &LocalPath) -> bool {
    let number = note.with_file_name(KEPT).join(note.file_stem().unwrap_or_default());
    match fs::read_dir(number) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}
