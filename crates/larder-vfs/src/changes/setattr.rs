// SPDX-License-Identifier: Apache-2.0
//! `setattr`: changes length, owners, permissions and times.
//!
//! Changing an object's permissions or times requires a copy. Programs typically set them one by
//! one right after closing a file, and then rename it. So these changes are batched in a draft for
//! one second and applied with a single copy. A crash during that second loses the batched changes,
//! but no file data.

use std::{fmt::Debug, pin::pin, sync::Arc, time::SystemTime};

use larder_client::{Caller, move_lock::MoveGuard, write::CopyRequest};
use larder_core::{
    Error, FileStatus, Owners, Ownership, Path, PosixMetadata, Result, link::EntryOperation,
};
use larder_staging::{Draft, Lineage, StatFields};
use rustix::fs::{Access, OFlags};

use crate::{
    coordinator::Change,
    handles::DraftHold,
    inodes::{DRAFT_TTL, Inode, Stat, UsePosixMetadata, abandoned, parent_directory},
    names::{PERMISSIONS, without_set_id},
    refusal::{Refusal, is_a_directory, not_kept},
    rename_locks::Intent,
    request::{Request, current_grant, with_grant},
    saves::SaveReason,
    vfs::Vfs,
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
struct StoredChanges {
    length: Option<u64>,
    handle: Option<u64>,
    permissions: Option<u16>,
    modified: Option<SystemTime>,
    ownership: Ownership,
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
        let grant = self.names.authorize_inode(request, number, Access::WRITE_OK)?;
        self.recall_before_change(request, number).await?;
        let _turn = Box::pin(self.lock_metadata(number, changes)).await?;
        let wanted = changes;
        let changes = self.changes_to_store(request, number, changes).await?;
        let apply = pin!(with_grant(grant, Box::pin(self.apply(request, number, changes))));
        let applied = self.locks.serve_change(request, Some(number), apply).await;
        applied.map_err(|error| match changes.length {
            Some(_) => self.retry_if_stale(error, request, (number, OFlags::WRONLY)),
            None => error,
        })?;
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

    /// Keeps other nodes from rewriting the metadata of a saved file, which no precondition covers,
    /// and takes over what they have changed.
    async fn lock_metadata(
        &self,
        number: u64,
        changes: AttributeChanges,
    ) -> Result<Option<MoveGuard>> {
        let inode = self.names.inode(number)?;
        let is_copy = changes.length.is_none()
            && !self.names.is_removed(number)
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
    ) -> Result<StoredChanges> {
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
        Ok(StoredChanges { length, handle: changes.handle, permissions, modified, ownership })
    }

    async fn apply(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        changes: StoredChanges,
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
            Inode::Directory(path) => {
                self.names.drafts_of(path)?;
                if let Some(time) = changes.modified {
                    self.names.directories.set_time(path, time).await?;
                }
                self.names.directories.set_ownership(path, changes.ownership).await
            }
            Inode::File(path, status) if self.names.is_removed(number) => {
                let mut status = status.clone();
                let StoredChanges { permissions, modified, .. } = changes;
                PosixMetadata { permissions, modified }
                    .apply_to(status.attributes.get_or_insert_default());
                changes.ownership.apply_to(status.attributes.get_or_insert_default());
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

    async fn set_draft(&self, draft: &Arc<Draft>, changes: StoredChanges) -> Result<()> {
        if draft.is_abandoned() {
            return Err(abandoned());
        }
        draft.authorize_writer(&current_grant())?;
        if let Some(parent) = parent_directory(&draft.path())
            && !(changes.ownership.is_empty() || self.namespace.is_object_store(&parent))
        {
            Box::pin(self.names.directories.check_records_owners(&parent)).await?;
        }
        if let Some(length) = changes.length {
            self.set_length(draft, length).await?;
        }
        draft.set_metadata(changes.permissions, changes.modified);
        draft.set_ownership(changes.ownership);
        let waits = draft.is_queued()
            || (draft.has_only_metadata_changes()
                && self.saves.may_batch(draft.number, &draft.path()));
        // No close will follow, so save now. That may also be so while the release of a closed
        // file is on its way, which other nodes must not notice.
        let is_due = draft.has_no_writer()
            || (!self.coordinator.may_delay_saves()
                && changes.length.is_none()
                && draft.has_only_metadata_changes());
        if is_due && !waits {
            let reason = changes.length.map_or(SaveReason::Call, |_| SaveReason::Truncation);
            self.saves.save(draft, reason).await?;
        }
        Ok(())
    }

    /// Changes the permissions or modification time of a stored version by copying the file onto
    /// itself.
    async fn set_stored_metadata(
        &self,
        number: u64,
        path: &Path,
        status: &FileStatus,
        changes: StoredChanges,
    ) -> Result<()> {
        self.names.drafts_of(path)?;
        let now = self.names.defaults.stat(status, UsePosixMetadata::Yes);
        let requested = StatFields {
            length: now.length,
            permissions: changes.permissions.unwrap_or(now.permissions),
            modified: changes.modified.unwrap_or(now.modified),
        };
        if requested == now && changes.ownership.is_empty() {
            return Ok(());
        }
        if self.context.begin_change()
            && self.rebind_if_applied(number, path, (requested, changes.ownership)).await
        {
            return Ok(());
        }
        let status = self.namespace.revalidate(path, status).await?;
        let mut attributes = status.attributes.as_deref().cloned().unwrap_or_default();
        // Send only the changed values to a store backed by a directory. It keeps permissions and
        // times natively, with more precision than Larder's metadata has.
        let (permissions, modified) = match self.namespace.is_object_store(path) {
            true => (
                Some(requested.permissions).filter(|_| !status.is_link()),
                Some(requested.modified),
            ),
            false => (changes.permissions, changes.modified),
        };
        PosixMetadata { permissions, modified }.apply_to(&mut attributes);
        changes.ownership.apply_to(&mut attributes);
        let uri = self.names.uri_of(path);
        let lineage = Lineage::of(&uri, &status);
        lineage.apply_to(&uri, &mut attributes);
        if self.coordinator.follows_edits() && self.namespace.is_object_store(path) {
            lineage.apply_to_update(&uri, &mut attributes);
        }
        let attributes = Some(attributes);
        let source = Some(status);
        let request =
            CopyRequest { attributes, source, ..CopyRequest::new(path.clone(), path.clone()) };
        match self.namespace.copy(request).await {
            Ok(receipt) => {
                self.names.inodes.rebind(number, Inode::File(path.clone(), receipt.copy))
            }
            Err(error) => {
                if !error.is_transient()
                    || !self.rebind_if_applied(number, path, (requested, changes.ownership)).await
                {
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Returns whether a copy whose response was lost has given the file the `requested` metadata.
    /// In some stores it has then changed the version, which the inode follows.
    async fn rebind_if_applied(
        &self,
        number: u64,
        path: &Path,
        (requested, ownership): (StatFields, Ownership),
    ) -> bool {
        let has_ownership = |it: &FileStatus| {
            let mut attributes = it.attributes.clone().unwrap_or_default();
            let before = Ownership::of(&attributes, Owners::Larder);
            ownership.apply_to(&mut attributes);
            before == Ownership::of(&attributes, Owners::Larder)
        };
        let found = self.namespace.revalidated_status(path).await.ok().filter(has_ownership);
        let found =
            found.filter(|it| self.names.defaults.stat(it, UsePosixMetadata::Yes) == requested);
        found.map(|it| self.names.inodes.rebind(number, Inode::File(path.clone(), it))).is_some()
    }

    /// Changes the length of a file.
    async fn truncate(
        self: &Arc<Self>,
        request: Request,
        number: u64,
        changes: StoredChanges,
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
