// SPDX-License-Identifier: Apache-2.0
//! The lists of what the store lacks, and the questions to their holders.

use std::{collections::BTreeSet, time::Duration};

use larder_client::filesystem::PeerBarrier;
use larder_staging::DraftSummary;
use serde::{Deserialize, Serialize};

/// The size of the URIs in one list. The lists of a node must fit in one message.
pub(super) const LIST_BYTES_MAX: usize = 256 << 10;
/// In a list of stranded changes, this stands for every directory.
pub(super) const ANYWHERE: &str = "";
/// The first byte of the reply to [`UnsavedMessage::ReadDraft`] if the data follows.
pub(super) const DATA_TAG: u8 = 0;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum UnsavedMessage {
    /// Delivers lists, and asks for others. The reply is a [`ListsReply`].
    ExchangeLists { sender: u64, lists: Vec<List>, wanted: Wanted },
    /// To a holder. The reply is a [`RecallReply`].
    RecallDirectories(Recall),
    /// To a holder. The reply has a [`DraftReport`] for each draft that matches.
    DescribeDrafts(DraftQuery),
    /// To a holder. The reply is [`DATA_TAG`] and the data, or empty if it has no such draft.
    ReadDraft(DraftRead),
}

/// Where one node, the *holder*, has data of one kind that the store lacks.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct List {
    pub(super) holder: u64,
    pub(super) kind: ListKind,
    /// The holder takes it before it collects the URIs.
    pub(super) revision: Revision,
    /// That of a directory ends with a slash.
    pub(super) uris: BTreeSet<String>,
    /// Whether it replaces the earlier lists. Otherwise it only adds to them.
    pub(super) is_complete: bool,
    /// How long ago the sender had this from the holder.
    pub(super) age: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ListKind {
    /// The files that have been open and unsaved for a while.
    OpenFiles,
    /// The directories in which the holder queues changes.
    Queues,
    /// The directories with a failed upload outside a queue, an unreported loss, or a change
    /// without a mount. They count only for barriers.
    Stranded,
}

/// A count that one process keeps.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Revision {
    pub(super) process: u64,
    pub(super) number: u64,
}

/// The lists that the sender wants in the reply.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Wanted {
    Nothing,
    /// The open files of all nodes, as far as they have changed after this position in the table.
    FilesAfter(Option<Revision>),
    /// The directories of the recipient.
    OwnDirectories,
    /// Also those of the other nodes, which may be unable to answer for themselves.
    AllDirectories,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ListsReply {
    pub(super) lists: Vec<List>,
    /// Where the next [`Wanted::FilesAfter`] continues.
    pub(super) position: Option<Revision>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Recall {
    /// The same in each repeat of the message.
    pub(super) id: Revision,
    /// The listed directories in which the holder must stop queuing.
    pub(super) directories: BTreeSet<String>,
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

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum RecallReply {
    /// The store has the changes. If that has closed a directory, the holder's new lists follow.
    Stored(Vec<List>),
    /// They are on their way, or the holder has restarted and does not know of them yet.
    Pending,
    /// One has not reached the store, for this reason.
    Failed(String),
    /// One will never reach the store, for this reason.
    Lost(String),
}

/// A question about the drafts of another node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DraftQuery {
    /// Which drafts it concerns.
    pub target: DraftTarget,
    /// Whether they are saved first.
    pub saving: Saving,
}

/// Selects drafts.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DraftTarget {
    /// The draft of one file.
    File(StoreName),
    /// The drafts directly in a directory.
    Directory(StoreName),
    /// The draft with this id, wherever it has been renamed.
    Draft(u64),
}

/// A file or directory, whichever mount shows it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoreName {
    /// Its URI without the endpoint. That of a directory ends with a slash.
    pub uri: String,
    /// The endpoint of its store.
    pub endpoint: Option<String>,
}

/// What a query asks the holder to save. A replacement of stored data is never saved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Saving {
    /// Nothing.
    Never,
    /// Appends and edits, unless they were saved a moment ago. The reply does not wait.
    InBackground,
    /// Like `InBackground`, but the reply waits for a moment.
    ForReader,
    /// Also a new file, because the sender is about to change it. The reply waits for a moment.
    /// The draft's later saves must not undo an edit.
    ForWriter,
    /// Also a new file, because the sender is about to remove or replace the file. The draft's
    /// later saves must not overwrite what takes its place.
    ForRemoval,
}

/// What a holder tells of one draft.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DraftReport {
    /// Its state.
    pub summary: DraftSummary,
    /// Whether a save that a query has asked for is still running.
    pub is_saving: bool,
}

/// A read of a draft.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct DraftRead {
    /// The id of the draft.
    pub draft: u64,
    /// The position in the file.
    pub offset: u64,
    /// The number of bytes.
    pub length: usize,
}

impl List {
    /// Returns a list that only adds `uris`.
    pub(super) fn partial(
        holder: u64,
        kind: ListKind,
        revision: Revision,
        uris: BTreeSet<String>,
    ) -> Self {
        Self { holder, kind, revision, uris, is_complete: false, age: Duration::ZERO }
    }

    pub(super) fn complete_if(self, is_complete: bool) -> Self {
        Self { is_complete, ..self }
    }
}

impl Revision {
    /// The revisions of two processes have no order, so the one that arrives later wins.
    pub(super) fn is_after(self, other: Self) -> bool {
        self.process == other.process && self.number > other.number
    }
}
