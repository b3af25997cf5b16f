// SPDX-License-Identifier: Apache-2.0
//! Starts, retires and abandons drafts.
//!
//! A file on the mount is one inode, which a writer turns into a draft. The programs that have the
//! inode open for reading switch to the draft too, and keep the draft until they close the file. If
//! the kernel reads the inode directly, the draft uses the backing file (`takeover`).

use std::sync::Arc;

use larder_client::FileHandle;
use larder_core::{Error, FileStatus, Result, page::SMALL_FILE_MAX};
use larder_staging::{Draft, OpenMode};

use super::state::Versions;
use crate::{
    handles::{ChangeCount, DraftHold, TakenFile, has_small_base},
    inodes::{Inode, Link},
    refusal::{is_outdated, read_only},
};

impl Versions {
    /// Turns the inode of a version that was current at `start` into a draft, which its readers
    /// switch to.
    ///
    /// Fails with `Stale` if this mount has changed the file since, or has another draft of it.
    pub(crate) async fn start_draft(
        self: &Arc<Self>,
        handle: FileHandle,
        status: FileStatus,
        start: ChangeCount,
    ) -> Result<DraftHold> {
        let path = handle.path().clone();
        let files = &self.handles.files;
        // A read-only mount has drafts too, in which its readers follow the edits of other nodes.
        let drafts = self.names.drafts.as_ref().ok_or_else(read_only)?;
        let changed = || Error::stale(format!("{path} has just changed"));
        let inode = self.names.inodes.reference(&Inode::File(path.clone(), status.clone()));
        let mut taken: Option<TakenFile> = None;
        let mut _lock = None;
        if self.caches.kernel.supports_passthrough()
            && status.length > SMALL_FILE_MAX
            && self.names.inodes.is_exposed(inode.number)
        {
            _lock = Some(self.takeover[inode.number as usize % self.takeover.len()].lock().await);
            if drafts.get(&path).is_some() {
                return Err(changed());
            }
            taken = Box::pin(self.take_over(inode.number, &handle)).await?;
        }
        let on_disk = taken.as_ref().map(|it| it.on_disk);
        let stat = self.names.defaults.stat(&status);
        let file = files.stored_file(handle);
        let insert = || {
            let mut draft = Draft::from_stored(&drafts.staging, inode.number, file, status, stat);
            if let Some(TakenFile { staged, .. }) = taken.take() {
                draft = draft.with_backing(staged);
            }
            let (draft, None) = drafts.get_or_insert(draft) else { return None };
            self.names.inodes.rebind(inode.number, Inode::Draft(Arc::clone(&draft)));
            Some(draft)
        };
        let insert = || files.changes.unless_changed(&path, start, insert).flatten();
        let inserted = files.io_modes.unless_passthrough(inode.number, on_disk, insert).flatten();
        files.io_modes.backing(inode.number).map(|it| it.replace_taken(taken));
        let draft = inserted.ok_or_else(changed)?;
        self.names.inodes.set_exposed(inode.number, on_disk.is_some());
        self.hold_while_mapped(&draft);
        // A draft can lose its name without a change at the store.
        self.caches.revoke_lease(&path);
        self.share(&draft);
        Ok(self.own(draft, OpenMode::Read))
    }

    /// Holds `draft`, or else makes sure that its inode refers to what has taken its place.
    pub(crate) fn hold_or_release(self: &Arc<Self>, draft: &Arc<Draft>) -> Option<DraftHold> {
        let hold = self.hold(draft);
        if hold.is_none() {
            self.release_inode(draft);
        }
        hold
    }

    /// Holds a draft for a reader, unless it is retired. A small one is staged, so that it cannot
    /// go stale.
    pub(crate) async fn hold_to_read(
        self: &Arc<Self>,
        draft: &Arc<Draft>,
    ) -> Result<Option<DraftHold>> {
        let hold = self.hold(draft);
        if hold.is_some() && has_small_base(draft) {
            // After any other error, such as a full disk, reads still go to the store.
            draft.preserve().await.or_else(|it| if is_outdated(&it) { Err(it) } else { Ok(()) })?;
        }
        Ok(hold)
    }

    /// Copies an open draft to the staging disk, before its version is removed from the store. Only
    /// a writer needs that to succeed.
    pub(crate) async fn preserve_draft(&self, draft: &Arc<Draft>) -> Result<()> {
        match draft.source().base_for(&(0..u64::MAX)) {
            Some(file) if draft.has_no_writer() => {
                if self.handles.files.may_copy(&file).await {
                    _ = draft.preserve().await;
                }
                Ok(())
            }
            _ => draft.preserve().await,
        }
    }

    /// Retires a draft that is closed and saved, and rebinds its inode to the stored version.
    pub(crate) fn retire(&self, draft: &Arc<Draft>) {
        let is_displaced = draft.is_displaced();
        if draft.retire().is_none() {
            return;
        }
        // Its version may be current again, as another file with the same content.
        if is_displaced {
            self.names.inodes.detach(draft.number, Link::Removed);
        }
        self.caches.record_retirement(draft.number);
        self.release_inode(draft);
        if let Some(drafts) = &self.names.drafts {
            drafts.remove(draft);
        }
    }

    /// Rebinds the inode of a retired draft to the stored version. Whoever needs that to be done
    /// calls this, because the thread that has retired the draft may not have come that far.
    pub(crate) fn release_inode(&self, draft: &Arc<Draft>) {
        if let Some((path, status)) = draft.retired_version() {
            let is_same = |it: &Inode| matches!(it, Inode::Draft(it) if Arc::ptr_eq(it, draft));
            self.names.inodes.rebind_if(draft.number, Inode::File(path, status), is_same);
        }
    }

    /// Abandons an interrupted rewrite or an incomplete file: moves its data to the `kept`
    /// directory, and makes the name resolve to the stored object again.
    pub(crate) fn abandon(&self, draft: &Arc<Draft>) {
        if draft.abandon() {
            self.forget_if_abandoned(draft);
        }
    }

    /// Keeps aside what a program has written under a lock and could not save.
    pub(crate) fn forfeit(&self, draft: &Arc<Draft>) {
        draft.forfeit("it was written under a lock, and could not be saved while that held");
        self.forget_if_abandoned(draft);
    }

    /// Removes an abandoned draft from the namespace, and returns whether it is one.
    pub(crate) fn forget_if_abandoned(&self, draft: &Arc<Draft>) -> bool {
        let Some(drafts) = self.names.drafts.as_ref().filter(|_| draft.is_abandoned()) else {
            return false;
        };
        drafts.remove(draft);
        self.caches.kernel.expire_attributes(draft.number);
        true
    }

    /// Removes a draft from the namespace and discards its staged data.
    pub(crate) fn discard_draft(&self, draft: &Arc<Draft>) {
        if let Some(drafts) = &self.names.drafts {
            drafts.remove(draft);
        }
        draft.detach();
    }
}
