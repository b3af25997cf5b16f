// SPDX-License-Identifier: Apache-2.0
//! The totals of the files that were written on a node and are not in their store yet. They hold no
//! names, so every viewer may see them.

use larder_client::waiting::{WaitingFile, WaitingReport, WaitingState};
use larder_core::UnixMillis;
use serde::{Deserialize, Serialize};

/// What one node has yet to upload.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PendingWrites {
    /// The files that are open, queued, being sent or failing, and the queued changes of names.
    files: u64,
    bytes: u64,
    /// The time of the oldest change.
    since: Option<UnixMillis>,
    /// The failing ones among the oldest files, which are all that a node lists.
    failing_files: u64,
    /// The files that were set aside. They are not part of `files`.
    kept_files: u64,
    kept_bytes: u64,
}

impl PendingWrites {
    pub(crate) fn of(WaitingReport { files, kept, .. }: &WaitingReport) -> Self {
        Self {
            files: files.count,
            bytes: files.bytes,
            since: files.oldest.first().map(|it| it.since),
            failing_files: files.oldest.iter().filter(|it| is_failing(it)).count() as u64,
            kept_files: kept.count,
            kept_bytes: kept.bytes,
        }
    }
}

/// Returns whether a file is not reaching its store. A file that is being sent again keeps the
/// error of its last attempt.
pub(crate) fn is_failing(file: &WaitingFile) -> bool {
    file.why.is_some() || matches!(file.state, WaitingState::Refused | WaitingState::Left)
}
