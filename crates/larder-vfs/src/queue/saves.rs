// SPDX-License-Identifier: Apache-2.0
//! Enters the saves and the renames of drafts.

use larder_client::QueuePermit;
use larder_core::Result;
use larder_staging::Draft;
use tokio::sync::MutexGuard;

use super::admission::ChangeQueue;
use crate::names::EntryLocation;

/// A save that has entered the queue.
#[derive(Debug)]
pub(crate) struct EnteredSave {
    /// If not, its turn has come.
    may_return_early: bool,
}

/// Where the rename of a draft takes effect.
#[derive(Debug)]
pub(crate) enum RenamePlace {
    /// The store knows nothing of the file yet. The permit is that of its new directory.
    Queue(QueuePermit),
    Store,
}

impl ChangeQueue {
    /// Enters a save, and waits for its turn, unless it `is_close` and may return early.
    pub(crate) async fn enter_save(&self, draft: &Draft, is_close: bool) -> Result<EnteredSave> {
        let may_return_early = is_close
            && self.writes_back(&draft.path()).await
            && self.handles.open_links.get(draft.id).is_empty()
            && !draft.is_revoked();
        if !may_return_early {
            draft.wait_for_turn().await?;
        }
        Ok(EnteredSave { may_return_early })
    }

    /// Acknowledges a save if it may return early, and returns whether it did. Otherwise the caller
    /// sends the draft now.
    ///
    /// The caller has claimed the change, which has applied the edits of other nodes to the draft.
    /// The permit of its directory then keeps those nodes out until the upload.
    pub(crate) async fn acknowledge(&self, draft: &Draft, save: EnteredSave) -> Result<bool> {
        if !save.may_return_early {
            return Ok(false);
        }
        // The program must learn of a conflict that is known already.
        let is_acknowledged = !draft.expects_conflict()
            && self.permit(&draft.path()).await.is_some_and(|permit| draft.acknowledge(permit));
        if !is_acknowledged {
            draft.wait_for_turn().await?;
        }
        Ok(is_acknowledged)
    }

    /// Enters the rename of a draft, and returns with the draft's operation lock.
    pub(crate) async fn enter_rename<'a>(
        &self,
        draft: &'a Draft,
        to: &EntryLocation<'_>,
    ) -> Result<(MutexGuard<'a, ()>, RenamePlace)> {
        let permit = self.permit(&to.file).await;
        let may_replace =
            || to.drafts.get(&to.file).is_none_or(|it| it.may_be_superseded_by(draft));
        let is_local = || permit.is_some() && draft.is_local() && may_replace();
        let lock = self.lock_in_order(draft, is_local).await?;
        let place = is_local().then_some(permit).flatten();
        Ok((lock, place.map_or(RenamePlace::Store, RenamePlace::Queue)))
    }
}
