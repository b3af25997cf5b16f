// SPDX-License-Identifier: Apache-2.0
//! Moves one inode from its version to a later one: rebinds it, or rebases its draft.

use std::sync::Arc;

use larder_client::Caller;
use larder_core::{Error, FileStatus, Path, Result, TaskKind, identity};
use larder_staging::{Lineage, Succession, UpdateListener, has_same_content};

use super::state::Versions;
use crate::{
    handles::{DraftHold, has_small_base},
    inodes::{Inode, InodeKind},
    refusal::{Refusal, stranded},
};

impl UpdateListener for Versions {
    fn on_update_ended(&self, path: &Path, seen: &FileStatus, now: FileStatus) {
        let seen = Inode::File(path.clone(), seen.clone());
        let number = self.names.inodes.number(&seen);
        self.names.inodes.rebind_if(number, Inode::File(path.clone(), now), |it| it.is_same(&seen));
        // An update that was given up has told the kernel of no change.
        self.caches.kernel.expire_attributes(number);
    }
}

impl Versions {
    pub(super) async fn advance(
        &self,
        number: u64,
        path: &Path,
        base: Option<&FileStatus>,
        found: &FileStatus,
        least: Succession,
    ) -> Result<()> {
        let is_file = found.attributes.is_some() && InodeKind::of(found) == InodeKind::File;
        let Some((this, inode)) =
            self.this.upgrade().zip(self.names.inodes.get(number)).filter(|_| is_file)
        else {
            return Ok(());
        };
        let succession = match base {
            Some(base) if identity::is_unchanged(base, found) => {
                self.follow_metadata(number, &inode, base, found);
                return Ok(());
            }
            Some(base) if base.length > 0 => self.succession(path, base, found),
            // Two nodes may each have created the file that their programs then lock.
            Some(empty) => self.succession(path, empty, found).max(Succession::Overwritten),
            None => Succession::Overwritten,
        };
        // It is another file, with equal content.
        if let Some(base) = base.filter(|base| base.version == found.version) {
            match &*inode {
                _ if succession >= least => self.follow_metadata(number, &inode, base, found),
                Inode::Draft(draft) => draft.mark_base_replaced(),
                _ => {}
            }
            return Ok(());
        }
        if let (Inode::Draft(draft), Some(_)) = (&*inode, base) {
            draft.respect_later_change(found, succession);
        }
        if succession < least {
            let kind = self.namespace.filesystem.kind(&path.mount);
            let base = base.filter(|it| has_same_content(kind, it, found));
            if let (Inode::Draft(_), Some(base)) = (&*inode, base) {
                self.follow_metadata(number, &inode, base, found);
            }
            return Ok(());
        }
        let draft = match &*inode {
            Inode::Draft(draft) if draft.can_rebase() => match this.hold_or_release(draft) {
                None if draft.retired_version().is_some() => {
                    return Box::pin(self.advance(number, path, base, found, least)).await;
                }
                hold => hold,
            },
            Inode::Draft(draft) => {
                if let Some(base) = base {
                    self.follow_metadata(number, &inode, base, found);
                    draft.rebase_overwrite(base, found);
                }
                None
            }
            Inode::File(_, status) if base.is_some_and(|it| it.version == status.version) => {
                this.advance_stored(number, path, status, found).await?
            }
            _ => None,
        };
        let Some(draft) = draft else { return Ok(()) };
        this.advance_draft(number, draft, path, base, found).await
    }

    /// Rebases a draft on `found`, in a task that ends even if this call is canceled.
    async fn advance_draft(
        self: &Arc<Self>,
        number: u64,
        draft: DraftHold,
        path: &Path,
        base: Option<&FileStatus>,
        found: &FileStatus,
    ) -> Result<()> {
        let this = Arc::clone(self);
        let handle = self.namespace.filesystem.reopen(&Caller::larder(), path, found.clone())?;
        let base = base.cloned();
        let stat = self.names.defaults.stat(found);
        let rebase = TaskKind::Notification.spawn_on(&self.context.runtime, async move {
            let version = handle.status().version.clone();
            this.caches.count_move(number);
            draft.rebase(base, this.handles.files.stored_file(handle), stat).await?;
            if draft.stored() == Some(version) {
                if let Some(drafts) = &this.names.drafts {
                    drafts.reinstate(&draft);
                }
                this.on_followed(number);
                // After a failure, reads go to the store.
                if has_small_base(&draft) {
                    _ = draft.preserve().await;
                }
            }
            Ok(())
        });
        rebase.await.map_err(Error::from_join)?
    }

    /// Rebinds a stored version. If the kernel reads it directly, returns it as a draft instead.
    async fn advance_stored(
        self: &Arc<Self>,
        number: u64,
        path: &Path,
        base: &FileStatus,
        found: &FileStatus,
    ) -> Result<Option<DraftHold>> {
        let old = Inode::File(path.clone(), base.clone());
        let start = self.handles.files.changes.count();
        let next = Inode::File(path.clone(), found.clone());
        let rebind = || self.names.inodes.rebind_if(number, next, |it| it.is_same(&old));
        self.caches.count_move(number);
        if self.handles.files.io_modes.unless_passthrough(number, None, rebind).is_some() {
            self.names.inodes.set_exposed(number, false);
            self.on_followed(number);
            return Ok(None);
        }
        // A draft would take the name, which does not lead to an inode whose old name was cached.
        if self.names.inodes.number(&old) != number
            && self.names.inodes.get(number).is_some_and(|it| it.is_same(&old))
        {
            return Err(stranded(path));
        }
        let handle = self.namespace.filesystem.reopen(&Caller::larder(), path, base.clone())?;
        let started = self.start_draft(handle, base.clone(), start).await;
        match self.names.inodes.get(number).as_deref() {
            Some(Inode::Draft(draft)) => Ok(self.hold(draft)),
            _ => match started {
                Err(error) if Refusal::of(&error) == Some(Refusal::Busy) => Err(stranded(path)),
                started => started.map(|_| None),
            },
        }
    }

    /// Shows the owners, permissions and time that another writer has given to the same version.
    fn follow_metadata(&self, number: u64, inode: &Inode, base: &FileStatus, found: &FileStatus) {
        match inode {
            Inode::Draft(draft) => {
                draft.rebase_metadata(base, found, self.names.defaults.stat(found))
            }
            _ if base.attributes == found.attributes => {}
            Inode::File(path, _) if self.names.inodes.is_current(number, inode) => {
                let is_unchanged =
                    |it: &Inode| matches!(it, Inode::File(at, it) if at == path && it == base);
                let next = Inode::File(path.clone(), found.clone());
                self.names.inodes.rebind_if(number, next, is_unchanged);
            }
            _ => {}
        }
    }

    pub(super) fn on_followed(&self, number: u64) {
        self.handles.files.follow_edit(number);
        self.caches.count_move(number);
        // The edit may have kept the length and the time.
        self.names.inodes.update_state(number, |state| state.is_copied = true);
    }

    pub(super) fn succession(
        &self,
        path: &Path,
        earlier: &FileStatus,
        later: &FileStatus,
    ) -> Succession {
        Lineage::succession(&self.names.uri_of(path), earlier, later)
    }
}
