// SPDX-License-Identifier: Apache-2.0
//! Gives up the changes that wait for an upload, if that upload is given up.
//!
//! A removal, an overwrite or a marker was acknowledged on the condition that the earlier uploads
//! reach the store first. Without them it could remove the last checkpoint, or announce one that is
//! incomplete. So a removal is dropped, and a file is set aside. The next barrier reports both.
//! A call that is still waiting for its turn fails.
//!
//! The followers end before the upload does, so that a crash in between releases none of them.

use larder_core::Result;

use super::upload_queue::FOLLOWS_LOST_UPLOAD;
use crate::draft::Draft;

impl Draft {
    /// Tries the upload of a queued draft, and returns whether the store rejects it for good.
    pub async fn is_rejected(&self) -> bool {
        self.wait_for_upload().await.is_err()
            && self.lock().entries.closes().first().is_some_and(|it| it.ticket.is_rejected())
    }

    /// Returns whether the draft's upload would replace a stored file.
    pub fn has_base(&self) -> bool {
        self.lock().target.base().is_some()
    }

    /// Gives up the queued changes that wait for this draft's data. The caller is about to discard
    /// the draft or to set it aside.
    ///
    /// Fails with `Unavailable` if one of them can't be set aside.
    pub async fn give_up_followers(&self) -> Result<()> {
        match self.acknowledged_entries().filter(|_| self.has_unsaved_data()) {
            Some((queue, ids)) => queue.wait_for(&queue.cancel_followers(ids[0])).await,
            None => Ok(()),
        }
    }

    /// Sets the draft aside, and fails, if it is such a follower.
    pub(crate) fn check_not_cancelled(&self) -> Result<()> {
        let is_cancelled = self.lock().entries.closes().iter().any(|it| it.ticket.is_cancelled());
        if is_cancelled { Err(self.give_way(FOLLOWS_LOST_UPLOAD)) } else { Ok(()) }
    }
}
