// SPDX-License-Identifier: Apache-2.0
//! The messages about queued changes, and the times on which both sides rely.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How often a holder announces its directories again.
pub(super) const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(1);
/// How long an announcement counts. After that, the holder's queue counts as lost.
pub(super) const ANNOUNCEMENT_TTL: Duration = Duration::from_secs(6);
/// How long a holder writes through after a recall. By then its announcements have expired.
pub(super) const SUSPENSION: Duration = Duration::from_secs(10);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum QueueMessage {
    /// To all members. The reply is `null`.
    AnnounceDirectories(Announcement),
    /// From a node that has just started. The reply has the directories of an announcement.
    ListQueues,
    /// To a holder. The reply is a [`RecallReply`].
    RecallDirectories(Recall),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Announcement {
    pub(super) node: u64,
    /// Their URIs, which end with a slash.
    pub(super) directories: Vec<String>,
    /// Whether the node is about to queue its first change there.
    pub(super) is_first: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Recall {
    /// The announced directories in which the holder must stop queuing.
    pub(super) directories: Vec<String>,
    /// The URI of the one name that the reply waits for. Otherwise it waits for all their entries.
    pub(super) name: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum RecallReply {
    /// The store has the changes. Lists the directories in which nothing is queued any more.
    Stored(Vec<String>),
    /// They are on their way, or the holder has restarted and does not know of them yet.
    Pending,
    /// The store has refused one.
    Failed,
}
