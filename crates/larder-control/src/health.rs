// SPDX-License-Identifier: Apache-2.0
//! The problems that a node's health checks report.

use larder_core::UnixMillis;
use serde::{Deserialize, Serialize};

use crate::Verdict;

/// One finding of a health check.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct HealthProblem {
    /// The name of the check, such as `cache` or `fuse`.
    pub check: String,
    /// The severity. `Ok` marks a note, which needs no attention.
    pub verdict: Verdict,
    /// One sentence without a final period. It names the node, and no file or account.
    pub summary: String,
    /// Replaces `summary` for the owner, who may see the names of directories and snapshots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub private_summary: Option<String>,
    /// The cause and the remedy. Empty for viewers who may not see paths.
    pub detail: String,
    /// When the problem started, if known.
    pub since: Option<UnixMillis>,
    /// The command that helps, on the node that the summary names.
    pub command: String,
}
