// SPDX-License-Identifier: Apache-2.0
//! The lines of a job's report on its files.

use serde::{Deserialize, Serialize};

/// The result of processing one file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileResult {
    /// The result as a one-character code.
    pub mark: ResultCode,
    /// The file's path; the destination path if it was copied.
    pub path: String,
    /// The file's size in bytes.
    pub length: u64,
    /// A description of the problem, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// The result for one file, using rclone's one-character codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResultCode {
    /// The file was already up to date.
    #[serde(rename = "=")]
    Same,
    /// The file was missing at the destination, or was processed for the first time.
    #[serde(rename = "+")]
    New,
    /// The file differed at the destination.
    #[serde(rename = "*")]
    Changed,
    /// The file exists only at the destination.
    #[serde(rename = "-")]
    Extra,
    /// The file failed; the job reports the reason.
    #[serde(rename = "!")]
    Failed,
    /// A check could not determine whether the file is valid.
    #[serde(rename = "?")]
    Unchecked,
}

impl std::fmt::Display for ResultCode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}
