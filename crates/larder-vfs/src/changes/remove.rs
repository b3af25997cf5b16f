// SPDX-License-Identifier: Apache-2.0
//! The calls that take a name away. Programs that have a removed file open can keep using it.

use std::{pin::pin, sync::Arc, time::Duration};

use larder_client::{
    Caller, UploadScope,
    message::StatRequest,
    move_lock::NameGuard,
    rename::Rename,
    rights::{AccessRequest, Scope, action::DELETE},
};
use larder_core::{Error, ErrorKind, Path, Result, link::EntryOperation};
use larder_staging::Draft;

use crate::{
    coordinator::Change,
    names::{EntryAction, EntryLocation, EntryName},
    queue::not_empty,
    rename_locks::Intent,
    request::{Request, current_grant},
    vfs::Vfs,
};

/// How long `rmdir` waits for its claim before it checks whether it needs one.
const CLAIM_PATIENCE: Duration = Duration::from_millis(200);

impl Vfs {
    /// Renames a file or directory. Unless `replaces` is set, the new name must not exist.
    pub async fn rename(
        &self,
        request: Request,
        old: &EntryName,
        new: &EntryName,
        replaces: bool,
    ) -> Result<()> {
        self.renames.rename(request, old, new, replaces).await
    }

    /// Removes a file.
    pub async fn unlink(self: &Arc<Self>, request: Request, name: &EntryName) -> Result<()> {
        let _paths = self.names.lock_paths(Intent::Change, &[name.parent]).await;
        self.resolver.bulk.record_removal(request);
        self.change_entry(request, EntryAction::Remove, name, pin!(self.remove_file(name))).await
    }

    /// Removes an empty directory.
    pub async fn remove_directory(
        self: &Arc<Self>,
        request: Request,
        name: &EntryName,
    ) -> Result<()> {
        let _paths = self.names.lock_paths(Intent::Change, &[name.parent]).await;
        let remove = pin!(self.remove_if_empty(name));
        self.change_entry(request, EntryAction::RemoveDirectory, name, remove).await
    }

    async fn remove_file(self: &Arc<Self>, name: &EntryName) -> Result<()> {
        let location = self.names.locate(name)?;
        self.queue.check_may_remove(&location.file).await?;
        self.names.wait_for_update(&location.file).await?;
        self.versions.recall_for_removal(&location.file).await?;
        if location.drafts.get(&location.file).is_none_or(|it| it.may_be_stored()) {
            Box::pin(self.names.directories.keep(&location.directory, &location.file)).await?;
        }
        let mut may_retry = true;
        while let Some(claim) = Box::pin(self.claim_removal(&location)).await? {
            let removed = claim.fence_removals(Box::pin(self.remove_claimed(&location))).await;
            if !(removed.is_err() && claim.has_lapsed() && may_retry) {
                return removed;
            }
            may_retry = false;
        }
        self.remove_claimed(&location).await
    }

    async fn remove_claimed(&self, location: &EntryLocation<'_>) -> Result<()> {
        let _guard = self.handles.files.preserve_for_readers(location.file.clone()).await;
        match location.drafts.get(&location.file) {
            Some(draft) => Box::pin(self.remove_draft(location, &draft)).await?,
            None => self.remove_stored(location).await?,
        }
        self.renames.detach_file(&location.file);
        self.names.directories.on_removed(&location.directory);
        Ok(())
    }

    async fn remove_draft(&self, location: &EntryLocation<'_>, draft: &Arc<Draft>) -> Result<()> {
        self.versions.preserve_draft(draft).await?;
        // Waiting for the queue would mean waiting for this very upload.
        let is_rejected = !draft.is_local() && draft.is_rejected().await;
        let lock = self.queue.lock_in_order(draft, || is_rejected || draft.is_local()).await?;
        if is_rejected {
            draft.give_up_followers().await?;
        }
        // The removal of a stored file must still follow the other uploads.
        let leaves_base = is_rejected && draft.has_base();
        if draft.may_be_stored() && !leaves_base {
            let removed = self.names.remove_once(&location.file).await;
            removed.inspect_err(|error| self.keep_aside_if_denied(draft, error))?;
        }
        self.context.begin_change();
        location.drafts.remove(draft);
        draft.detach();
        drop(lock);
        if leaves_base { self.remove_stored(location).await } else { Ok(()) }
    }

    async fn remove_stored(&self, location: &EntryLocation<'_>) -> Result<()> {
        if self.namespace.native_symlink(&location.file).await.is_none() {
            return Box::pin(self.queue.remove_file(location)).await;
        }
        self.context.begin_change();
        self.namespace.entry_operation(&location.file, EntryOperation::RemoveLink).await.map(drop)
    }

    /// Lets only one node remove or move a stored file, since a DELETE of a missing key succeeds.
    async fn claim_removal(&self, location: &EntryLocation<'_>) -> Result<Option<NameGuard>> {
        let filesystem = &self.namespace.filesystem;
        let file = &location.file;
        let is_unsaved = location.drafts.get(file).is_some_and(|it| it.saved_version().is_none());
        if !self.namespace.is_object_store(file) || is_unsaved {
            return Ok(None);
        }
        let Some(turn) = self.coordinator.claim(Change::Remove(file)).await? else {
            return Ok(None);
        };
        // A node that is out of reach may have removed it without a notification.
        let request = StatRequest { now: turn.is_in_doubt, ..StatRequest::new(file.clone()) };
        match filesystem.stat(&Caller::larder(), request).await {
            Err(error) if error.kind() == ErrorKind::NotFound && !self.context.is_repeat() => {
                Err(error)
            }
            _ => Ok(Some(turn)),
        }
    }

    /// Sets a draft that is waiting for upload aside, if the store refuses to remove the object
    /// that the draft would replace (a locked object, for example). Otherwise the draft could never
    /// be removed. The name then resolves to the stored object again.
    fn keep_aside_if_denied(&self, draft: &Arc<Draft>, error: &Error) {
        let path = draft.path();
        let scope = Scope::File(path.key.as_str());
        let request = AccessRequest { action: DELETE, mount: path.mount.as_str(), scope };
        if let Some(drafts) = &self.names.drafts
            && error.kind() == ErrorKind::Denied
            && self.namespace.filesystem.authorizer().evaluate(&current_grant(), &request).allowed
            && draft.keep_aside_if_refused()
        {
            drafts.remove(draft);
            self.caches.kernel.expire_attributes(draft.number);
            self.versions.retire(draft);
        }
    }

    async fn remove_if_empty(self: &Arc<Self>, name: &EntryName) -> Result<()> {
        self.names.check_holds_no_mount(name)?;
        let location = self.names.locate(name)?;
        let directory = location.as_directory()?;
        self.names.recall(UploadScope::Level(&directory.mount, directory.key.as_str())).await?;
        if self.versions.has_unsaved_entries(&directory).await? {
            return Err(not_empty(&directory));
        }
        // The queue of a silent node would bring the directory back.
        Box::pin(self.names.recall_below(&directory)).await?;
        Box::pin(self.names.directories.keep(&location.directory, &location.file)).await?;
        // A background task may be writing this directory's marker.
        let _lock = self.names.directories.lock_marker(&directory).await;
        // Keeps `mkdir` out until the other nodes know, or they would detach the new directory.
        let _name = self.coordinator.claim(Change::Create(&location.file)).await?;
        let _entries = Box::pin(self.claim_entries(&directory)).await?;
        Box::pin(self.queue.remove_directory(&location)).await?;
        self.names.detach_directory(&directory);
        self.names.directories.forget(&directory);
        self.names.directories.on_removed(&location.directory);
        self.coordinator.announce(Rename::removal(directory.clone())).await;
        Ok(())
    }

    /// Keeps other nodes from adding an entry to `directory`. Does not wait long for the changes in
    /// one that is not empty.
    async fn claim_entries(&self, directory: &Path) -> Result<Option<NameGuard>> {
        let mut claim = pin!(self.coordinator.claim(Change::RemoveDirectory(directory)));
        if let Some(claimed) = self.context.clock().timeout(CLAIM_PATIENCE, claim.as_mut()).await {
            return claimed;
        }
        self.queue.check_empty_in_store(directory).await?;
        claim.await
    }
}
