// SPDX-License-Identifier: Apache-2.0
//! The entries that a draft has in its mount's queue.

use super::upload_queue::Ticket;

/// The entries of a draft.
#[derive(Debug, Default)]
pub(crate) struct DraftEntries(pub(super) Entered);

#[derive(Debug, Default)]
pub(super) enum Entered {
    /// It is saved, or a close or `fsync` will save it.
    #[default]
    No,
    /// One for each close whose data is not uploaded yet, so at least one. There are several if a
    /// program appends to the draft and closes it during its upload.
    Acknowledged(Vec<QueuedClose>),
    Overdue(Ticket),
}

/// The entry of a `close` that has returned without an upload.
#[derive(Debug)]
pub(super) struct QueuedClose {
    pub(super) ticket: Ticket,
    /// The draft's count of changes, and its length, at that close.
    pub(super) changes: u64,
    pub(super) length: u64,
}

impl DraftEntries {
    pub(super) fn closes(&self) -> &[QueuedClose] {
        match &self.0 {
            Entered::Acknowledged(closes) => closes,
            Entered::No | Entered::Overdue(_) => &[],
        }
    }

    pub(super) fn tickets(&self) -> impl Iterator<Item = &Ticket> {
        let overdue = match &self.0 {
            Entered::Overdue(ticket) => Some(ticket),
            Entered::No | Entered::Acknowledged(_) => None,
        };
        self.closes().iter().map(|it| &it.ticket).chain(overdue)
    }
}
