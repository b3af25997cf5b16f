// SPDX-License-Identifier: Apache-2.0
//! The messages about unsaved files.

use std::collections::BTreeSet;

use larder_staging::DraftSummary;
use serde::{Deserialize, Serialize};

/// The first byte of the reply to [`DraftMessage::ReadDraft`] if the data follows.
pub(super) const DATA_TAG: u8 = 0;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum DraftMessage {
    /// To the arbiter. The reply is an [`Update`].
    ListDrafts { own: NodeList, known: Option<Revision> },
    /// To a holder. The reply has a [`DraftReport`] for each draft that matches.
    DescribeDrafts(DraftQuery),
    /// To a holder. The reply is [`DATA_TAG`] and the data, or empty if it has no such draft.
    ReadDraft(DraftRead),
}

/// The URIs of the files that one node has had unsaved for a while.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeList {
    pub(super) node: u64,
    pub(super) uris: BTreeSet<String>,
}

/// A state of the arbiter's registry. Numbers can be compared only within one epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Revision {
    pub(super) epoch: u64,
    pub(super) number: u64,
}

/// The lists that have changed between the revision that a node knows and `revision`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Update {
    pub(super) revision: Revision,
    pub(super) changed: Vec<NodeList>,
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
