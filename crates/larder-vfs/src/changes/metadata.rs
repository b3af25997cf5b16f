// SPDX-License-Identifier: Apache-2.0
//! Stores the new owners, permissions, times and extended attributes of a file. In an object store,
//! that copies the file onto itself.

use std::sync::Arc;

use larder_client::write::CopyRequest;
use larder_core::{
    Attributes, Error, FileStatus, Owners, Ownership, Path, PosixMetadata, Result, StoreKind,
    Xattrs,
};
use larder_staging::{Draft, Lineage, StatFields};

use super::setattr::StoredChanges;
use crate::{
    coordinator::Change, directories::DirectoryChange, inodes::Inode, refusal::is_outdated,
    saves::SaveReason, vfs::Vfs,
};

impl Vfs {
    /// Changes the metadata of a draft, and saves it unless that will happen anyway.
    pub(super) async fn set_draft_metadata(
        &self,
        draft: &Arc<Draft>,
        changes: StoredChanges<'_>,
    ) -> Result<()> {
        self.set_access_of_base(draft, changes).await?;
        let earlier = draft.metadata_to_restore();
        if let Some(xattr) = changes.xattr {
            draft.change_xattrs(|it| xattr.apply_to(it))?;
        }
        draft.set_metadata(changes.permissions, changes.modified);
        draft.set_ownership(changes.ownership);
        if draft.is_acknowledged() {
            return draft.record_metadata().inspect_err(|_| draft.restore_metadata(earlier));
        }
        // A writer does not prove that a close will follow, because the kernel releases a file
        // only after its last close has returned.
        let is_finished = draft.has_no_writer() || draft.is_pending();
        let is_due = match draft.has_only_metadata_changes() {
            true => !self.saves.may_batch(draft.number, &draft.path()),
            false => is_finished,
        };
        if !is_due {
            return Ok(());
        }
        self.saves.save(draft, SaveReason::Call).await.inspect_err(|error| {
            // After a transient error the store may have the change, so the save is repeated.
            if !error.is_transient() && draft.has_only_metadata_changes() {
                draft.restore_metadata(earlier);
            }
        })
    }

    /// Gives new owners and permissions to the stored version of a file that is being written. That
    /// version stays if the unsaved data is set aside, and must not get its old mode back.
    async fn set_access_of_base(
        &self,
        draft: &Arc<Draft>,
        changes: StoredChanges<'_>,
    ) -> Result<()> {
        let path = &draft.path();
        let changes_to = |base: &FileStatus| {
            let stored = self.names.defaults.stat(base).permissions;
            let mut permissions = changes.permissions.filter(|it| *it != stored);
            let mut ownership = Ownership { accessed: None, ..changes.ownership };
            // A mode that is meant for new content must not reveal the old content.
            if draft.began_empty() {
                permissions = permissions.filter(|it| it & !stored == 0);
                ownership = Ownership::default();
            }
            let access = StoredChanges { permissions, modified: None, ownership, ..changes };
            (permissions.is_some() || !ownership.is_empty()).then_some(access)
        };
        if !draft.is_linked()
            || draft.is_displaced()
            || draft.is_pending()
            || self.namespace.filesystem.kind(&path.mount) == StoreKind::Hdfs
            || draft.unsaved_base().as_ref().and_then(changes_to).is_none()
        {
            return Ok(());
        }
        let _turn = self.coordinator.claim(Change::Update(path)).await?;
        self.versions.try_follow(draft.number).await;
        let _lock = draft.operation_lock.lock().await;
        let base = draft.unsaved_base().filter(|_| draft.path() == *path);
        let Some((base, access)) = base.and_then(|it| changes_to(&it).map(|access| (it, access)))
        else {
            return Ok(());
        };
        let copy = async {
            let current = self.namespace.revalidate(path, &base).await?;
            self.copy_with_metadata(path, current, access).await
        };
        match copy.await {
            Ok(copy) => draft.replace_base(&base, copy),
            // The save deals with the other writer's file.
            Err(error) if is_outdated(&error) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Changes the metadata of a stored version.
    pub(super) async fn set_stored_metadata(
        &self,
        number: u64,
        path: &Path,
        status: &FileStatus,
        changes: StoredChanges<'_>,
    ) -> Result<()> {
        self.names.drafts_of(path)?;
        let requested = self.stat_after(status, changes);
        let changes_only_stat = changes.ownership.is_empty() && changes.xattr.is_none();
        if changes_only_stat && requested == self.names.defaults.stat(status) {
            return Ok(());
        }
        if Box::pin(self.queue_metadata(number, path, status, changes)).await? {
            return Ok(());
        }
        // An earlier update may just have given the inode other metadata, and another version.
        let inode = self.names.inode(number)?;
        let Inode::File(_, status) = &*inode else { return Err(Error::stale("the file changed")) };
        if self.context.begin_change()
            && self.rebind_if_applied(number, path, requested, changes).await
        {
            return Ok(());
        }
        // The copy names this version. Only another node's metadata would not change that.
        let is_known = self.names.is_just_saved(number, path)
            && status.attributes.is_some()
            && !self.coordinator.follows_edits();
        let current = match is_known {
            true => status.clone(),
            false => self.namespace.revalidate(path, status).await?,
        };
        match self.copy_with_metadata(path, current, changes).await {
            Ok(copy) => self.names.inodes.rebind(number, Inode::File(path.clone(), copy)),
            Err(error) => {
                if !error.is_transient()
                    || !self.rebind_if_applied(number, path, requested, changes).await
                {
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Leaves `changes` to the queue if it takes them, and returns whether it did. The condition
    /// and the limit of an extended attribute need the store's current metadata.
    async fn queue_metadata(
        &self,
        number: u64,
        path: &Path,
        status: &FileStatus,
        changes: StoredChanges<'_>,
    ) -> Result<bool> {
        if changes.xattr.is_some() {
            return self.names.wait_for_update(path).await.map(|()| false);
        }
        let Some(shown) = self.queue.update_file(path, status, |it| changes.set_in(it)).await?
        else {
            return Ok(false);
        };
        let is_seen = |it: &Inode| it.is_same(&Inode::File(path.clone(), status.clone()));
        self.names.inodes.rebind_if(number, Inode::File(path.clone(), shown), is_seen);
        // While this call uses the inode, a revocation can't make the kernel forget it.
        self.caches.revoke_lease(path);
        Ok(true)
    }

    /// Changes the metadata of a directory.
    pub(super) async fn set_directory_metadata(
        &self,
        path: &Path,
        changes: StoredChanges<'_>,
    ) -> Result<()> {
        self.names.drafts_of(path)?;
        let StoredChanges { modified, ownership, xattr, .. } = changes;
        // A directory's permissions are part of its `ownership`.
        let set = |it: &mut Attributes| StoredChanges { permissions: None, ..changes }.set_in(it);
        let is_update = xattr.is_none() && (modified.is_some() || !ownership.is_empty());
        if is_update && Box::pin(self.queue.update_directory(path, set)).await? {
            return Ok(());
        }
        let change = DirectoryChange { ownership, xattr };
        self.names.directories.set_attributes(path, modified, change).await
    }

    /// Copies the version `status` onto itself with `changes`, and returns the copy.
    async fn copy_with_metadata(
        &self,
        path: &Path,
        status: FileStatus,
        changes: StoredChanges<'_>,
    ) -> Result<FileStatus> {
        let requested = self.stat_after(&status, changes);
        let mut attributes = status.attributes.as_deref().cloned().unwrap_or_default();
        // Send only the changed values to a store backed by a directory. It keeps permissions and
        // times natively, with more precision than Larder's metadata has.
        let (permissions, modified) = match self.namespace.is_object_store(path) {
            true => {
                ((!status.is_link()).then_some(requested.permissions), Some(requested.modified))
            }
            false => (changes.permissions, changes.modified),
        };
        PosixMetadata { permissions, modified }.apply_to(&mut attributes);
        changes.apply_to(&mut attributes)?;
        let is_followed = self.coordinator.follows_edits() && self.namespace.is_object_store(path);
        Lineage::keep_in_update(&self.names.uri_of(path), &status, &mut attributes, is_followed);
        let attributes = Some(attributes);
        let source = Some(status);
        let request =
            CopyRequest { attributes, source, ..CopyRequest::new(path.clone(), path.clone()) };
        Ok(self.namespace.copy(request).await?.copy)
    }

    /// Returns what `stat` shows of the version `status` once it has `changes`.
    fn stat_after(&self, status: &FileStatus, changes: StoredChanges<'_>) -> StatFields {
        let now = self.names.defaults.stat(status);
        StatFields {
            length: now.length,
            permissions: changes.permissions.unwrap_or(now.permissions),
            modified: changes.modified.unwrap_or(now.modified),
        }
    }

    /// Returns whether a copy whose response was lost has given the file the `requested` metadata.
    /// In some stores it has then changed the version, which the inode follows.
    async fn rebind_if_applied(
        &self,
        number: u64,
        path: &Path,
        requested: StatFields,
        changes: StoredChanges<'_>,
    ) -> bool {
        let has_changes = |it: &FileStatus| {
            let mut attributes = it.attributes.clone().unwrap_or_default();
            let before = Ownership::of(&attributes, Owners::Larder);
            changes.ownership.apply_to(&mut attributes);
            before == Ownership::of(&attributes, Owners::Larder)
                && changes.xattr.is_none_or(|it| it.is_applied(&Xattrs::of(&attributes)))
        };
        let found = self.namespace.revalidated_status(path).await.ok().filter(has_changes);
        let found = found.filter(|it| self.names.defaults.stat(it) == requested);
        found.map(|it| self.names.inodes.rebind(number, Inode::File(path.clone(), it))).is_some()
    }
}
