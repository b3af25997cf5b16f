// SPDX-License-Identifier: Apache-2.0
//! The messages about queued changes, and the times on which both sides rely.

use std::time::Duration;

use larder_client::filesystem::PeerBarrier;
use serde::{Deserialize, Serialize};

/// How often a holder announces its directories again.
pub(super) const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(1);
/// How long an announcement holds up readers and writers. Barriers go on counting it.
pub(super) const ANNOUNCEMENT_TTL: Duration = Duration::from_secs(6);
/// How long a holder writes through after a recall. By then its announcements have expired.
pub(super) const SUSPENSION: Duration = Duration::from_secs(10);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum QueueMessage {
    /// To all members. The reply is `null`.
    AnnounceDirectories(Announcement),
    /// To all members: their barriers must ask about these directories. The reply is `null`.
    AnnounceStranded(NodeDirectories),
    /// To all members: the store has all that was queued in these directories. The reply is `null`.
    WithdrawDirectories(NodeDirectories),
    /// To the holder of expired announcements. The reply lists those that it withdraws.
    ReviewDirectories(Vec<String>),
    /// From a node that has just started. The reply is a [`KnownDirectories`].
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
    pub(super) awaited: Awaited,
}

/// What the reply to a recall waits for.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Awaited {
    /// The queued changes of all entries of the directories.
    Entries,
    /// Those of the name with this URI.
    Name(String),
    Barrier(PeerBarrier),
}

/// The directories that one node has announced.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeDirectories {
    /// The id of that node.
    pub node: u64,
    pub(super) directories: Vec<String>,
}

/// The announced directories that a node knows of.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct KnownDirectories {
    /// Those in which it queues.
    pub(super) own: Vec<String>,
    /// Those that count only for barriers: its own with stranded changes, and those of other nodes,
    /// which may be unable to answer for themselves.
    pub(super) others: Vec<NodeDirectories>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum RecallReply {
    /// The store has the changes. Lists the directories that the holder withdraws.
    Stored(Vec<String>),
    /// They are on their way, or the holder has restarted and does not know of them yet.
    Pending,
    /// One has not reached the store, for this reason.
    Failed(String),
    /// One will never reach the store, for this reason.
    Lost(String),
}
