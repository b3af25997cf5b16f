// SPDX-License-Identifier: Apache-2.0
//! Moves a stored version or a draft to another name.

use std::sync::Arc;

use larder_client::{
    message::StatRequest,
    write::{CopyRequest, Precondition, Receipt},
};
use larder_core::{
    Attributes, Error, ErrorKind, FileStatus, Result, StoreKind, Version, attribute::field,
    link::EntryOperation,
};
use larder_staging::{Draft, NewName, name_conflict};

use super::state::Renames;
use crate::{
    inodes::{Inode, abandoned},
    names::EntryLocation,
    process::ProcessTask,
    queue::RenamePlace,
    refusal::is_outdated,
    request::{current_grant, current_request},
};

impl Renames {
    /// Removes a native symlink at the destination, because the store would otherwise write to its
    /// target.
    pub(super) async fn remove_destination_symlink(
        &self,
        to: &EntryLocation<'_>,
        only_if: Option<&Precondition>,
    ) -> Result<()> {
        match self.namespace.native_symlink(&to.file).await {
            Some(_) if only_if.is_some() => Err(name_conflict(&to.file)),
            Some(_) => {
                self.namespace.entry_operation(&to.file, EntryOperation::RemoveLink).await.map(drop)
            }
            None => Ok(()),
        }
    }

    pub(super) async fn rename_version(
        &self,
        number: u64,
        status: &FileStatus,
        from: &EntryLocation<'_>,
        to: &EntryLocation<'_>,
        only_if: Option<Precondition>,
    ) -> Result<()> {
        self.queue.wait_in_line(&from.file).await?;
        // The copy and the removal name this version, so the store has the last word either way.
        let status = match self.names.is_just_saved(number, &from.file) {
            true => status.clone(),
            false => self.namespace.revalidate(&from.file, status).await?,
        };
        if self.rename_in_place(number, &status, from, to).await? {
            return Ok(());
        }
        let own = status.attributes.as_deref().cloned();
        let request = CopyRequest { only_if, ..self.copy_request(from, to, &status, own).await };
        let Receipt { source, copy, .. } = self.replacing(to, self.namespace.copy(request)).await?;
        let moved = Some(source.version.clone());
        let copied = copy.version.clone();
        self.context.requests.record_moved(current_request(), moved.clone());
        self.names.record_copy(number, &status.version, &copy.version);
        // If the copy's length differs, its content differs too. Keep the old version in this
        // inode, so that the kernel looks up a new inode for the copy.
        let copy = if copy.length == status.length { copy } else { status };
        self.names.inodes.rebind(number, Inode::File(to.file.clone(), copy));
        let copies = [(&source.version, &copied)];
        let _switch = self.announce(&from.file, &to.file, Some(&copies)).await;
        self.names.remove_moved(&from.file, moved, Some(&copied)).await
    }

    /// Renames a file natively if its store is backed by a directory, and returns whether it was
    /// renamed. This preserves the file's owner, ACL, extended attributes and hard links. A file
    /// that replaces another is copied instead, so that it inherits those properties from the
    /// replaced file.
    async fn rename_in_place(
        &self,
        number: u64,
        status: &FileStatus,
        from: &EntryLocation<'_>,
        to: &EntryLocation<'_>,
    ) -> Result<bool> {
        let filesystem = &self.namespace.filesystem;
        if filesystem.kind(&from.file.mount) != StoreKind::Directory
            || to.drafts.get(&to.file).is_some()
            // A rename that the store refuses would invalidate the directory's listing.
            || self.namespace.replaced_version(&to.file).await?.is_some()
        {
            return Ok(false);
        }
        if let Err(error) =
            self.namespace.rename_native(&from.file, &to.file, Some(&Precondition::Absent)).await
        {
            let may_copy =
                matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::Unsupported);
            return if may_copy { Ok(false) } else { Err(error) };
        }
        // Fetch the metadata again, because the rename changed the file's ctime and therefore its
        // version.
        let found = filesystem
            .stat(&current_grant(), StatRequest::with_user_metadata(to.file.clone()))
            .await;
        let is_same =
            |it: &FileStatus| (it.length, it.modified) == (status.length, status.modified);
        let moved =
            found.ok().map(|it| it.status).filter(is_same).unwrap_or_else(|| status.clone());
        self.names.inodes.rebind(number, Inode::File(to.file.clone(), moved));
        Ok(true)
    }

    /// Renames a draft. If it is neither published nor in the store, only its path changes.
    pub(super) async fn rename_draft(
        &self,
        draft: &Arc<Draft>,
        from: &EntryLocation<'_>,
        to: &EntryLocation<'_>,
        only_if: Option<Precondition>,
        renamer: ProcessTask,
    ) -> Result<()> {
        draft.detect_mapped_writes().await?;
        let (_lock, place) = self.queue.enter_rename(draft, to).await?;
        if draft.is_abandoned() {
            return Err(abandoned());
        }
        let RenamePlace::Queue(permit) = place else {
            return self.rename_in_store(draft, from, to, only_if, renamer).await;
        };
        Box::pin(self.rename_locally(draft, from, to, only_if)).await?;
        if !draft.keep_permit(&permit) {
            self.saves.reclaim_name(draft).await;
        }
        Ok(())
    }

    /// The caller holds the draft's operation lock.
    async fn rename_in_store(
        &self,
        draft: &Arc<Draft>,
        from: &EntryLocation<'_>,
        to: &EntryLocation<'_>,
        only_if: Option<Precondition>,
        renamer: ProcessTask,
    ) -> Result<()> {
        if let Some(saved) = draft.saved_version()
            && !self.names.is_just_saved(draft.number, &from.file)
            && self.namespace.is_superseded(&from.file, &saved, false).await?
        {
            from.drafts.displace(draft);
            return Err(Error::stale(format!("{} was replaced by another writer", from.file)));
        }
        draft.set_local_flag(field::RENAMED);
        let inherits = self.attributes_at(to).await.is_some_and(|it| draft.inherit_encryption(&it));
        if Box::pin(self.publish(draft, from, to, only_if.clone(), renamer)).await? {
            return Ok(());
        }
        let mut request = None;
        if let Some((status, attributes)) = draft.copy_source() {
            // Keep the stored attributes if the draft's next upload will replace the copy anyway.
            let is_final = !draft.has_unsaved_data() || inherits;
            let copy = self.copy_request(from, to, &status, is_final.then_some(attributes)).await;
            request = Some(CopyRequest { only_if: only_if.clone(), ..copy });
        }
        let attributes = request.as_ref().and_then(|it| it.attributes.clone());
        let moved = self.names.record_moved(draft).await?;
        let copy = async {
            if let Some(request) = request {
                match self.namespace.copy(request).await {
                    // Another writer has replaced or removed the draft's base.
                    Err(error) if is_outdated(&error) && draft.has_unsaved_data() => {}
                    copied => return copied.map(|receipt| NewName::Copied(receipt.copy)),
                }
            }
            if only_if.is_some() {
                return self.namespace.check_absent(&to.file).await.map(|()| NewName::Unused);
            }
            Ok(NewName::Replacing(self.namespace.replaced_version(&to.file).await?))
        };
        let name = self.replacing(to, copy).await?;
        let base = draft.stored_status();
        let versions = match &name {
            NewName::Copied(copy) => draft.stored().map(|of| (of, copy.version.clone())),
            NewName::Unused | NewName::Replacing(_) => None,
        };
        versions.iter().for_each(|(of, copy)| self.names.record_copy(draft.number, of, copy));

        from.drafts.remove(draft);
        draft.rename(&current_grant(), to.file.clone(), name);
        if let Some(attributes) = &attributes {
            draft.copied_with(attributes);
        }
        to.drafts.insert(draft);
        draft.reopen(&current_grant());
        self.saves.reclaim_name(draft).await;
        let _switch = match &versions {
            Some((of, copy)) => self.announce(&from.file, &to.file, Some(&[(of, copy)])).await,
            None => None,
        };
        self.remove_old_name(draft, from, moved, base).await
    }

    /// Ends the rename of a draft. If the store has copied another writer's file instead of the
    /// draft's `base`, that file counts as the draft's replacement.
    async fn remove_old_name(
        &self,
        draft: &Arc<Draft>,
        from: &EntryLocation<'_>,
        moved: Option<Version>,
        base: Option<FileStatus>,
    ) -> Result<()> {
        let copied = draft.saved_version().map(|it| it.version);
        let removed = self.names.remove_moved(&from.file, moved, copied.as_ref()).await;
        if removed.as_ref().is_err_and(|error| error.kind() == ErrorKind::Stale) {
            draft.move_to(&current_grant(), draft.path(), base);
            from.drafts.displace(draft);
        }
        removed
    }

    /// Builds the request that copies a file to its new name. A file without a content type, such
    /// as one written under a temporary name, gets the type of the file it replaces, or else the
    /// type implied by its name. Editors save that way, so the encryption is inherited too.
    async fn copy_request(
        &self,
        from: &EntryLocation<'_>,
        to: &EntryLocation<'_>,
        status: &FileStatus,
        attributes: Option<Attributes>,
    ) -> CopyRequest {
        let request = CopyRequest::new(from.file.clone(), to.file.clone());
        let request = CopyRequest { source: Some(status.clone()), ..request };
        let kind = self.namespace.filesystem.kind(&from.file.mount);
        if matches!(kind, StoreKind::Directory | StoreKind::Hdfs) {
            let mut stored = *status.attributes.clone().unwrap_or_default();
            stored.set_flag(field::RENAMED);
            return CopyRequest { attributes: Some(stored), ..request };
        }
        let Some(mut attributes) =
            attributes.filter(|_| self.namespace.is_object_store(&from.file))
        else {
            return request;
        };
        let replaced = self.attributes_at(to).await.unwrap_or_default();
        attributes.inherit_encryption(&replaced);
        match status.attributes.as_deref().and_then(content_type_of) {
            Some(kind) => {
                self.names.content_types.insert(&from.file, &kind);
                attributes.content_type = Some(kind);
            }
            None if status.is_link() => {}
            None => {
                attributes.content_type =
                    content_type_of(&replaced).or_else(|| self.names.content_types.take(&to.file))
            }
        }
        CopyRequest { attributes: Some(attributes), ..request }
    }

    /// Returns the attributes of the object at `location`. The kernel has just looked it up, so
    /// its metadata is cached.
    pub(super) async fn attributes_at(&self, location: &EntryLocation<'_>) -> Option<Attributes> {
        if !self.namespace.is_object_store(&location.file) {
            return None;
        }
        self.resolver.resolve_stored(location).await.ok()?;
        let request = StatRequest::with_user_metadata(location.file.clone());
        let found = self.namespace.filesystem.stat(&current_grant(), request).await.ok()?;
        found.status.attributes.map(|it| *it)
    }
}

/// Returns a file's content type, unless it is the default that stores report for untyped files.
pub(super) fn content_type_of(attributes: &Attributes) -> Option<String> {
    attributes.content_type.clone().filter(|it| !it.ends_with("/octet-stream"))
}
