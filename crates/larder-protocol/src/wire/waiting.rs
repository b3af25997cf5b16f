// SPDX-License-Identifier: Apache-2.0
//! Reports on local data that has not been uploaded to its store yet.

use std::time::SystemTime;

use larder_core::UnixMillis;
use serde::{Deserialize, Serialize};

/// The maximum number of items listed individually per kind.
pub const LISTED_MAX: usize = 100;

/// The data on this machine that is waiting to be uploaded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingReport {
    /// Files written on the mount that have not been uploaded yet.
    pub files: Backlog<WaitingFile>,
    /// Files that were set aside instead of uploaded. They are not uploaded until an operator
    /// restores them.
    pub kept: Backlog<WaitingFile>,
    /// Multipart uploads that their clients have not completed.
    pub uploads: Backlog<WaitingUpload>,
}

/// A summary of pending items: totals for all of them, and details of the oldest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog<T> {
    /// The number of items.
    pub count: u64,
    /// The total size in bytes.
    pub bytes: u64,
    /// Up to [`LISTED_MAX`] items, oldest first.
    pub oldest: Vec<T>,
}

/// A file that is waiting to be uploaded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingFile {
    /// The destination path; unknown for files set aside by an early release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The bytes to upload. Zero if only permissions or timestamps changed.
    pub bytes: u64,
    /// The time of the oldest change that has not been uploaded. After a restart, the time of the
    /// latest such change is used instead.
    pub since: UnixMillis,
    /// What the file is waiting for.
    pub state: WaitingState,
    /// The bytes sent so far, while the file is being uploaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sent_bytes: Option<u64>,
    /// The store's last error message, or the reason the file was set aside.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// When the upload will be retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_try: Option<UnixMillis>,
    /// The local path of a file that was set aside.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<String>,
}

/// Why a file has not been uploaded yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WaitingState {
    /// A program still has the file open.
    Open,
    /// The upload is in progress.
    Sending,
    /// The upload failed and will be retried.
    Refused,
    /// The upload is queued and will start soon.
    Queued,
    /// The file was left behind by an earlier process, and is waiting for a mount to recover it.
    Left,
    /// The file was set aside and needs manual action.
    Kept,
}

/// An incomplete multipart upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingUpload {
    /// The upload id that the client uses.
    pub id: String,
    /// The destination path.
    pub path: String,
    /// The number of parts received.
    pub parts: u64,
    /// The total size of the parts received, in bytes.
    pub bytes: u64,
    /// When the upload was created.
    pub since: UnixMillis,
}

impl WaitingReport {
    /// Removes the individual items, keeping only the totals.
    pub fn hide_names(&mut self) {
        self.files.oldest.clear();
        self.kept.oldest.clear();
        self.uploads.oldest.clear();
    }
}

impl WaitingFile {
    /// Creates an entry with only a size, a time and a state.
    pub fn new(bytes: u64, since: Option<SystemTime>, state: WaitingState) -> Self {
        let since = since.map_or(UnixMillis(0), UnixMillis::from_system_time);
        let path = None;
        let why = None;
        let place = None;
        Self { path, bytes, since, state, sent_bytes: None, why, next_try: None, place }
    }
}

impl<T> Default for Backlog<T> {
    fn default() -> Self {
        Self { count: 0, bytes: 0, oldest: Vec::new() }
    }
}

impl Backlog<WaitingFile> {
    /// Counts a file, and lists it if it is among the oldest.
    pub fn add_file(&mut self, file: WaitingFile) {
        self.add(file.bytes, file, |file| file.since);
    }
}

impl<T> Backlog<T> {
    /// Counts an item, and lists it if it is among the oldest according to `since`.
    pub fn add(&mut self, bytes: u64, item: T, since: impl Fn(&T) -> UnixMillis) {
        self.count += 1;
        self.bytes = self.bytes.saturating_add(bytes);
        let index = self.oldest.partition_point(|other| since(other) <= since(&item));
        if index < LISTED_MAX {
            self.oldest.truncate(LISTED_MAX - 1);
            self.oldest.insert(index, item);
        }
    }
}
