// SPDX-License-Identifier: Apache-2.0
//! Decides which files are *ordered*: they reach the store only after all that were closed earlier.
//!
//! Those are the files that discard stored data, and the *markers*, which tell a reader that other
//! files are complete. All others are uploaded in parallel.

use larder_client::has_marker_name;
use larder_core::table_layout::{CommitFile, DELTA_LOG};

use crate::draft::DraftState;

/// The directories in which Delta, Hudi and Lance commit.
const COMMIT_DIRECTORIES: [&str; 3] = [DELTA_LOG, ".hoodie", "_versions"];

impl DraftState {
    pub(crate) fn is_ordered(&self) -> bool {
        let is_append = self.target.stored().is_some() && self.edits.edited <= self.bytes.saved;
        let discards_data = self.target.base().is_some() && !is_append;
        discards_data || is_marker(self.path.key.as_str(), self.stat.length)
    }
}

/// Returns whether a file may be the commit of a table. Its writer must learn of a conflict, so it
/// is never queued.
pub fn is_table_commit(key: &str) -> bool {
    let mut directories = key.rsplit('/').skip(1);
    directories.any(|it| COMMIT_DIRECTORIES.contains(&it))
        || key.ends_with(".metadata.json")
        || CommitFile::of(key).is_some()
}

/// Returns whether a file with this key and length may say that other files are complete.
pub fn is_marker(key: &str, length: u64) -> bool {
    length == 0 || is_marker_by_name(key)
}

/// Returns whether a file with this key says so, whatever its length.
pub fn is_marker_by_name(key: &str) -> bool {
    has_marker_name(key) || is_table_commit(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markers_are_recognized_by_their_names() {
        let markers = [
            "out/_SUCCESS",
            "latest",
            "step-9/.metadata",
            "step-9/commit_success.txt",
            "t/_delta_log/00000000000000000001.json",
            "t/metadata/version-hint.text",
        ];
        let others = ["done/part-0.parquet", "t/metadata/snap-1.avro", "_versions", "model.pt"];
        assert_eq!(markers.map(|key| is_marker(key, 1)), [true; 6]);
        assert_eq!(others.map(|key| is_marker(key, 1)), [false; 4]);
    }
}
