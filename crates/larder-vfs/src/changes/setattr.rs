// SPDX-License-Identifier: Apache-2.0
//! `setattr`: changes length, owners, permissions and times.
//!
//! A change of owners, permissions, times or extended attributes is in the store when its call
//! returns, or the call fails, unless the queue takes it. These changes are stored later, together
//! with something that can still report an error:
//!
//! | the file | its metadata is stored |
//! |---|---|
//! | is open, and has unsaved data | by its `close`; but see `metadata` for its stored version |
//! | waits in the upload queue | by its upload, and is recorded on disk until then |
//! | is a temporary file of rsync | by its rename |

use std::{fmt::Debug, pin::pin, sync::Arc, time::SystemTime};

use larder_client::{Caller, message::StatRequest, move_lock::NameGuard};
use larder_core::{
    Attributes, Error, ErrorKind, FileStatus, Owners, Ownership, Path, PosixMetadata, Result,
    link::EntryOperation,
};
use larder_staging::Draft;
use rustix::fs::{Access, OFlags};

use crate::{
    coordinator::Change,
    handles::DraftHold,
    inodes::{DRAFT_TTL, Inode, Stat, abandoned, parent_directory},
    kernel_caches::SystemCall,
    names::{PERMISSIONS, without_set_id},
    refusal::{Refusal, is_a_directory, not_kept},
    rename_locks::Intent,
    request::{Request, current_grant, with_grant},
    saves::SaveReason,
    vfs::Vfs,
    xattr_change::XattrChange,
};

/// The attributes that a `setattr` request changes.
#[derive(Debug, Clone, Copy, Default)]
pub struct AttributeChanges {
    /// The length in bytes.
    pub length: Option<u64>,
    /// The handle of an ftruncate(2). The truncation that follows an open with `O_TRUNC` has none.
    pub handle: Option<u64>,
    /// The twelve mode bits.
    pub permissions: Option<u16>,
    /// The owner.
    pub uid: Option<u32>,
    /// The group.
    pub gid: Option<u32>,
    /// The modification time.
    pub modified: Option<SystemTime>,
    /// The access time.
    pub accessed: Option<SystemTime>,
}

/// [`AttributeChanges`] as they are stored.
#[derive(Debug, Clone, Copy)]
pub(super) struct StoredChanges<'a> {
    pub(super) length: Option<u64>,
    pub(super) handle: Option<u64>,
    pub(super) permissions: Option<u16>,
    pub(super) modified: Option<SystemTime>,
    pub(super) ownership: Ownership,
    pub(super) xattr: Option<&'a XattrChange>,
}

impl StoredChanges<'_> {
    /// Writes the new permissions, times and owners to `attributes`.
    pub(super) fn set_in(&self, attributes: &mut Attributes) {
        let Self { permissions, modified, .. } = *self;
        PosixMetadata { permissions, modified }.apply_to(attributes);
        self.ownership.apply_to(attributes);
    }

    /// Writes the new owners and extended attributes to `attributes`.
    pub(super) fn apply_to(&self, attributes: &mut Attributes) -> Result<()> {
        self.ownership.apply_to(attributes);
        self.xattr.map_or(Ok(()), |it| it.apply_to(attributes))
    }
}

impl Vfs {
    /// Applies `changes` to an inode and returns its new attributes.
    pub async fn set_attributes(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        changes: AttributeChanges,
    ) -> Result<Stat> {
        // A truncation revalidates the file itself.
        if changes.length.is_none() {
            self.check_name(request, number).await?;
        }
        let _paths = self.names.lock_paths(Intent::Change, &[number]).await;
        let wanted = changes;
        match changes.length {
            None => self.change_metadata(request, number, changes, None).await?,
            Some(_) => {
                self.names.authorize_inode(request, number, Access::WRITE_OK)?;
                self.recall_before_change(request, number).await?;
                let truncated = self.change_inode(request, number, changes, None).await;
                truncated.map_err(|it| self.retry_if_stale(it, request, number, OFlags::WRONLY))?
            }
        }
        self.names.touch_ctime(number);
        let inode = self.names.inode(number)?;
        let stat = self.caches.stat_of(request, number, &inode);
        let shown = [
            (wanted.uid, stat.uid),
            (wanted.gid, stat.gid),
            (wanted.permissions.map(u32::from), stat.permissions.into()),
        ];
        if shown.iter().any(|(wanted, shown)| wanted.is_some_and(|it| it != *shown))
            && self.namespace.settings.owners != Owners::Off
            && inode.path().is_some_and(|it| !self.namespace.is_object_store(&it))
        {
            return Err(not_kept());
        }
        Ok(self.caches.uncached_if_revoked(Stat { ttl: DRAFT_TTL.min(stat.ttl), ..stat }))
    }

    /// Changes the metadata of an inode, or of the file that has its name if it was just replaced.
    pub(super) async fn change_metadata(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        changes: AttributeChanges,
        xattr: Option<&XattrChange>,
    ) -> Result<()> {
        self.names.authorize_inode(request, number, Access::WRITE_OK)?;
        let changed = match self.versions.recall(number).await {
            Err(error) if self.versions.stays_with_peer(number).await => {
                return Err(self.retry_if_stale(error, request, number, OFlags::WRONLY));
            }
            Err(error) => Err(error),
            Ok(()) => {
                let _turn = Box::pin(self.lock_metadata(number)).await?;
                self.change_inode(request, number, changes, xattr).await
            }
        };
        let is_replaced = match (&changed, self.names.inodes.get(number).as_deref()) {
            (Err(error), _) => error.kind() == ErrorKind::Stale,
            (Ok(()), Some(Inode::Draft(draft))) => draft.is_displaced(),
            (Ok(()), _) => false,
        };
        if is_replaced && Box::pin(self.change_successor(request, number, changes, xattr)).await? {
            return Ok(());
        }
        changed
    }

    async fn change_inode(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        changes: AttributeChanges,
        xattr: Option<&XattrChange>,
    ) -> Result<()> {
        let grant = self.names.authorize_inode(request, number, Access::WRITE_OK)?;
        let changes =
            StoredChanges { xattr, ..self.changes_to_store(request, number, changes).await? };
        let apply = pin!(with_grant(grant, Box::pin(self.apply(request, number, changes))));
        self.locks.serve_change(request, Some(number), apply).await
    }

    /// Applies `changes` to the file that has replaced the inode `number` since its lookup, and
    /// returns whether it did.
    ///
    /// The kernel repeats a call after `ESTALE` only once, which is not enough for a file that is
    /// replaced all the time. So this does the same for a call by path, under a claim on the name.
    async fn change_successor(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        changes: AttributeChanges,
        xattr: Option<&XattrChange>,
    ) -> Result<bool> {
        let inode = self.names.inode(number)?;
        let Some(path) = &inode.file_path().filter(|it| self.namespace.is_object_store(it)) else {
            return Ok(false);
        };
        // The path may be that of a descriptor in /proc.
        let is_open = self.handles.files.inodes().contains(&number)
            || !self.handles.drafts.find(|it| it.draft.number == number).is_empty();
        // The kernel has checked the caller's rights only for the old file. An owner has them all.
        let checked = self.caches.stat_of(request, number, &inode);
        let may_change = |stat: &Stat| {
            stat.kind == checked.kind && (request.user == 0 || request.user == stat.uid)
        };
        if is_open
            || !may_change(&checked)
            || self.caches.system_call(request.task()).await != Some(SystemCall::ByPath)
        {
            return Ok(false);
        }
        let _turn =
            self.coordinator.claim_visible(Change::Update(path), path, is_a_directory).await?;
        let attempt = || async {
            if self.names.drafts_of(path)?.get(path).is_some() {
                return Ok(false);
            }
            let stat = StatRequest::with_user_metadata(path.clone());
            let found = self.namespace.filesystem.stat(&Caller::larder(), stat).await?;
            let found = Inode::File(path.clone(), found.status);
            let successor = self.names.inodes.reference(&found);
            if !may_change(&self.caches.stat_of(request, successor.number, &found)) {
                return Ok(false);
            }
            self.change_inode(request, successor.number, changes, xattr).await.map(|()| true)
        };
        self.context.retry_while_stale(attempt).await
    }

    /// Keeps other nodes from rewriting the metadata of a saved file, which no precondition covers,
    /// and takes over what they have changed.
    async fn lock_metadata(&self, number: u64) -> Result<Option<NameGuard>> {
        let inode = self.names.inode(number)?;
        let is_copy = !self.names.is_removed(number)
            && !matches!(&*inode, Inode::Draft(draft) if draft.has_unsaved_data());
        let path = inode.file_path().filter(|it| is_copy && !self.saves.may_batch(number, it));
        let Some(path) = path else { return Ok(None) };
        let guard =
            self.coordinator.claim_visible(Change::Update(&path), &path, is_a_directory).await?;
        self.versions.try_follow(number).await;
        Ok(guard)
    }

    async fn changes_to_store(
        &self,
        request: Request,
        number: u64,
        changes: AttributeChanges,
    ) -> Result<StoredChanges<'static>> {
        let AttributeChanges { length, permissions, uid, gid, modified, accessed, .. } = changes;
        let inode = self.names.inode(number)?;
        if let Inode::Directory(path) = &*inode {
            self.resolver.prefetcher.refresh_time(path).await;
            self.resolver.check_directory(number).await?;
        }
        let before = self.caches.stat_of(request, number, &inode);
        let loses_set_id = !matches!(*inode, Inode::Directory(_))
            && (uid.or(gid).is_some() || (length.is_some() && request.user != 0));
        let mode =
            if loses_set_id { without_set_id(before.permissions) } else { before.permissions };
        let uid = uid.unwrap_or(before.uid);
        let gid = gid.unwrap_or(before.gid);
        // Without a stored access time, the modification time is shown.
        let accessed = accessed.filter(|it| before.accessed.or(modified) != Some(*it));
        let after = Stat { uid, gid, accessed, permissions: permissions.unwrap_or(mode), ..before };
        let ownership = self.names.ownership_change(&inode, &before, &after);
        // Where policies decide, the kernel does not check this.
        if ownership.uid.is_some() && request.user != 0 && !self.names.kernel_checks_modes() {
            return Err(Refusal::NotPermitted.error("only root can give a file to another user"));
        }
        let permissions = permissions.map(|it| it & PERMISSIONS);
        Ok(StoredChanges {
            length,
            handle: changes.handle,
            permissions,
            modified,
            ownership,
            xattr: None,
        })
    }

    async fn apply(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        changes: StoredChanges<'_>,
    ) -> Result<()> {
        if changes.length.is_some() {
            return self.truncate(request, number, changes).await;
        }
        if let Inode::Draft(draft) = &*self.names.inode(number)?
            && let Some(draft) = self.versions.hold_or_release(draft)
        {
            return self.set_draft(&draft, changes).await;
        }
        let inode = self.names.inode(number)?;
        match &*inode {
            Inode::Root => Err(crate::refusal::read_only()),
            Inode::Directory(path) => self.set_directory_metadata(path, changes).await,
            Inode::File(path, status) if self.names.is_removed(number) => {
                let mut status = status.clone();
                let StoredChanges { permissions, modified, .. } = changes;
                PosixMetadata { permissions, modified }
                    .apply_to(status.attributes.get_or_insert_default());
                changes.apply_to(status.attributes.get_or_insert_default())?;
                self.names.inodes.rebind(number, Inode::File(path.clone(), status));
                Ok(())
            }
            Inode::File(path, status)
                if status.is_link() && !self.namespace.is_object_store(path) =>
            {
                let owners = Some(changes.ownership).filter(|it| !it.is_empty());
                let time = changes.modified.map(EntryOperation::SetTime);
                for call in owners.map(EntryOperation::SetOwnership).into_iter().chain(time) {
                    if let Some(link) = self.namespace.entry_operation(path, call).await? {
                        self.names.inodes.rebind(number, Inode::File(path.clone(), link.status));
                    }
                }
                Ok(())
            }
            Inode::File(path, status) => {
                if let Some(draft) = self.revert_to_draft(number, path, status).await {
                    return self.set_draft(&draft, changes).await;
                }
                // From here on the inode can't become a draft.
                let guard = self.handles.files.changes.begin(path.clone());
                if self.names.inodes.get(number).is_some_and(|it| it.is_same(&inode)) {
                    return self.set_stored_metadata(number, path, status, changes).await;
                }
                drop(guard);
                Box::pin(self.apply(request, number, changes)).await
            }
            Inode::Draft(draft) if draft.is_retired() => Err(Error::stale("the file was removed")),
            Inode::Draft(_) => Box::pin(self.apply(request, number, changes)).await,
        }
    }

    /// Turns a just-uploaded version back into a draft.
    async fn revert_to_draft(
        self: &Arc<Self>,
        number: u64,
        path: &Path,
        status: &FileStatus,
    ) -> Option<DraftHold> {
        let is_due =
            self.saves.may_batch(number, path) && status.attributes.is_some() && !status.is_link();
        if !is_due || self.handles.files.io_modes.backing(number).is_some() {
            return None;
        }
        let start = self.handles.files.changes.count();
        let handle = self.namespace.filesystem.open(&Caller::larder(), path).await.ok();
        let handle = handle.filter(|handle| handle.status().version == status.version)?;
        self.versions
            .start_draft(handle, status.clone(), start)
            .await
            .ok()
            .filter(|it| it.number == number)
    }

    async fn set_draft(&self, draft: &Arc<Draft>, changes: StoredChanges<'_>) -> Result<()> {
        if draft.is_abandoned() {
            return Err(abandoned());
        }
        draft.authorize_writer(&current_grant())?;
        if let Some(parent) = parent_directory(&draft.path())
            && !(changes.ownership.is_empty() || self.namespace.is_object_store(&parent))
        {
            Box::pin(self.names.directories.check_records_owners(&parent)).await?;
        }
        let Some(length) = changes.length else {
            return Box::pin(self.set_draft_metadata(draft, changes)).await;
        };
        self.set_length(draft, length).await?;
        draft.set_metadata(changes.permissions, changes.modified);
        draft.set_ownership(changes.ownership);
        // No close will follow, so save now.
        if draft.has_no_writer() && !draft.is_acknowledged() {
            self.saves.save(draft, SaveReason::Truncation).await?;
        }
        Ok(())
    }

    /// Changes the length of a file.
    async fn truncate(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        changes: StoredChanges<'_>,
    ) -> Result<()> {
        if changes.handle.is_none() && self.coordinator.follows_renames() {
            self.check_opener(request, number, true)?;
        }
        // An emptied file is uploaded without a condition.
        if changes.handle.is_some() && changes.length == Some(0) && self.coordinator.follows_edits()
        {
            Box::pin(self.versions.check_same_id(number)).await?;
        }
        let draft = self.versions.draft_of(number, self.finish_retry(request, number)).await?;
        if let Some(length) = changes.length.filter(|it| *it < draft.stat().length) {
            self.caches.begin_truncation(request, number, length);
        }
        self.set_draft(&draft, changes).await?;
        let own = self.handles.drafts.find(|it| match changes.handle {
            Some(handle) => it.number == handle,
            None => it.opening_thread == request.task() && it.last_writer().is_none(),
        });
        match own.iter().filter(|it| it.draft.id == draft.id).max_by_key(|it| it.number) {
            Some(last) => {
                *last.has_emptied.lock() |= changes.length == Some(0);
                *last.is_dirty.lock() = true;
            }
            // Left to a writer's close, it would undo what other nodes write until then.
            None if !self.coordinator.may_delay_saves() => {
                self.saves.save(&draft, SaveReason::Truncation).await?
            }
            None => {}
        }
        Ok(())
    }
}
