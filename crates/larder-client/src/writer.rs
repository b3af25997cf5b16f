// SPDX-License-Identifier: Apache-2.0
//! Implements all calls that change a store. Each call requires a [`Grant`], and is authorized and
//! logged here.

use std::sync::Arc;

use futures::FutureExt;
use larder_core::{
    Error, FileStatus, Key, MountName, Path, Result,
    link::{EntryOperation, SymlinkEntry},
};
use larder_protocol::wire::{
    service::WriteService,
    write::{
        CopyRequest, Effect, ForwardReply, ForwardRequest, Removal, UploadRequest, WriteRequest,
    },
};

use crate::{
    Grant, MountRecord, UploadScope,
    access::Action,
    auth::{Authorizer, TransferLimiter, unauthorized},
    buckets::{BucketCallback, BucketChanges},
    mount_table::MountTable,
    resources::Resources,
};

/// Authorizes writes, copies and removals, and passes them to the worker.
#[derive(Debug)]
pub struct Writer {
    buckets: BucketChanges,
    mounts: Arc<MountTable>,
    pub(crate) worker: Arc<dyn WriteService>,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) transfers: Arc<TransferLimiter>,
}

impl Writer {
    pub(crate) fn new(
        resources: &Resources,
        authorizer: &Arc<Authorizer>,
        transfers: &Arc<TransferLimiter>,
    ) -> Arc<Self> {
        Arc::new(Self {
            buckets: BucketChanges::default(),
            mounts: Arc::clone(&resources.mounts),
            worker: Arc::clone(&resources.worker.writes),
            authorizer: Arc::clone(authorizer),
            transfers: Arc::clone(transfers),
        })
    }

    /// Returns a check of a write's result, which fails if `mount` has moved since this call. The
    /// file is then in a store that the name does not refer to, so the writer must not see success.
    pub(crate) fn unless_moved<T>(
        &self,
        mount: &MountName,
    ) -> impl FnOnce(Result<T>) -> Result<T> + use<T> {
        let table = Arc::clone(&self.mounts);
        let mount = mount.clone();
        let before = table.mounts();
        move |result| {
            let written = result?;
            let after = table.mounts();
            let location = |all: &[MountRecord]| {
                all.iter().find(|it| it.name == mount).map(MountRecord::location_id)
            };
            if Arc::ptr_eq(&before, &after) || location(&before) == location(&after) {
                return Ok(written);
            }
            Err(Error::unavailable(format!(
                "mount {mount} was removed or given another location during the write; write again"
            )))
        }
    }

    /// Writes an entire file and returns its metadata once the store has it. From then on it is
    /// visible to all readers.
    pub(crate) async fn write(&self, grant: &Grant, request: WriteRequest) -> Result<FileStatus> {
        let mut access = self.authorizer.admit(grant, Action::Write, &request.path)?;
        self.mounts.recall_for_change(grant, &request.path).await?;
        let body = self.transfers.guard_body(grant, Action::Write, &request.path, request.body);
        let check = self.unless_moved(&request.path.mount);
        access.run(self.worker.write(WriteRequest { body, ..request }).map(check)).await
    }

    /// Removes a file. A missing file is not an error.
    ///
    /// Fails with `Stale` if the removal's condition does not hold; otherwise as
    /// [`crate::Filesystem::write`].
    pub async fn remove(&self, grant: &Grant, path: Path, removal: Removal) -> Result<()> {
        let mut access = self.authorizer.admit(grant, Action::Remove, &path)?;
        self.mounts.recall_for_unlink(grant, &path).await?;
        access.run(self.worker.remove(path, removal)).await
    }

    /// Has the store copy `request.source`. Call it from [`crate::Filesystem::copy_by`].
    ///
    /// Fails with `Unsupported` if the store can't make this copy; otherwise as
    /// [`crate::Filesystem::write`].
    pub async fn copy(&self, grant: &Grant, request: CopyRequest) -> Result<FileStatus> {
        self.authorizer.admit_source(grant, &request.from, &request.to)?;
        let mut access = self.authorizer.admit(grant, Action::Copy, &request.to)?;
        access.set_source(&request.from);
        self.mounts.recall(grant, UploadScope::Name(&request.from)).await?;
        self.mounts.recall_for_change(grant, &request.to).await?;
        let check = self.unless_moved(&request.to.mount);
        access.run(self.worker.copy(request).map(check)).await
    }

    /// Runs a link or rename operation on a directory mount.
    ///
    /// Fails with `Unsupported` if the store does not support it; otherwise as
    /// [`crate::Filesystem::write`].
    pub async fn by_name(
        &self,
        grant: &Grant,
        path: Path,
        call: EntryOperation,
    ) -> Result<Vec<SymlinkEntry>> {
        let admit = |action, key: &Key| {
            self.authorizer.admit(grant, action, &Path::new(path.mount.clone(), key.clone()))
        };
        let may_read = |key: &Key| {
            self.authorizer.admit_source(grant, &Path::new(path.mount.clone(), key.clone()), &path)
        };
        let (action, source) = match &call {
            EntryOperation::ReadLink
            | EntryOperation::ListLinks
            | EntryOperation::StatDirectory
            | EntryOperation::CheckRename => (Action::Stat, None),
            EntryOperation::CreateLink(_)
            | EntryOperation::SetTime(_)
            | EntryOperation::SetOwnership(_)
            | EntryOperation::SetXattrs(_)
            | EntryOperation::SetDirectory(_) => (Action::Write, None),
            EntryOperation::RemoveLink => (Action::Remove, None),
            EntryOperation::HardLink(from) => may_read(from).map(|()| (Action::Copy, None))?,
            EntryOperation::Rename { from, .. } => {
                may_read(from)?;
                (Action::Copy, Some(admit(Action::Remove, from)?))
            }
        };
        let mut access = admit(action, &path.key)?;
        if let EntryOperation::HardLink(from) | EntryOperation::Rename { from, .. } = &call {
            access.set_source(&Path::new(path.mount.clone(), from.clone()));
        }
        // A rename has two access log records, for source and target. Record the same outcome in
        // both.
        source.unwrap_or_default().run(access.run(self.worker.entry_operation(path, call))).await
    }

    /// Forwards an S3 request to an S3-compatible store.
    ///
    /// Fails with `Unsupported` if the store is not S3-compatible; `Denied` for a change to a
    /// read-only mount. Also fails if the store does not respond.
    pub async fn forward(
        &self,
        grant: &Grant,
        mut request: ForwardRequest,
    ) -> Result<ForwardReply> {
        let mut accesses = self.authorizer.admit_effect(grant, &request.mount, &request.effect)?;
        request.signer = self.authorizer.signer(grant, request.mount.as_str());
        let path = |key: &Key| Path::new(request.mount.clone(), key.clone());
        let read = if let Effect::Read(key) = &request.effect { Some(path(key)) } else { None };
        self.recall_for_effect(grant, &request.mount, &request.effect).await?;
        if let Effect::Write(key) | Effect::Part { key, .. } = &request.effect {
            request.body =
                self.transfers.guard_body(grant, Action::Write, &path(key), request.body);
        }
        let is_write = matches!(request.effect, Effect::Write(_) | Effect::Complete { .. });
        let check = is_write.then(|| self.unless_moved(&request.mount));
        let mut reply = self.worker.forward(request).await;
        if let Some(check) = check {
            reply = check(reply);
        }
        let reply = reply.map(|reply| match &read {
            Some(path) => ForwardReply {
                body: self.transfers.guard_body(grant, Action::Read, path, reply.body),
                ..reply
            },
            None => reply,
        });
        match accesses.first_mut() {
            Some(access) => access.record_result(reply),
            None => reply,
        }
    }

    async fn recall_for_effect(
        &self,
        grant: &Grant,
        mount: &MountName,
        effect: &Effect,
    ) -> Result<()> {
        let path = |key: &Key| Path::new(mount.clone(), key.clone());
        if let Effect::Copy { from, .. } | Effect::PartCopy { from, .. } = effect {
            self.mounts.recall(grant, UploadScope::Name(from)).await?;
        }
        match effect {
            Effect::Read(key) => self.mounts.recall(grant, UploadScope::Name(&path(key))).await?,
            Effect::None | Effect::Part { .. } | Effect::PartCopy { .. } | Effect::Abort { .. } => {
            }
            Effect::Attributes(key)
            | Effect::Write(key)
            | Effect::Copy { key, .. }
            | Effect::Complete { key, .. } => {
                self.mounts.recall_for_change(grant, &path(key)).await?;
            }
            Effect::Change(keys) => {
                for key in keys {
                    self.mounts.recall_for_unlink(grant, &path(key)).await?;
                }
            }
        }
        Ok(())
    }

    /// Writes a large file as a multipart upload, skipping parts that the store already has.
    ///
    /// # Errors
    /// As [`crate::Filesystem::write`], plus any error from `read`; `Unsupported` if the store has
    /// no multipart uploads.
    pub async fn upload(&self, grant: &Grant, request: UploadRequest) -> Result<FileStatus> {
        let mut access = self.authorizer.admit(grant, Action::Write, &request.path)?;
        self.mounts.recall_for_change(grant, &request.path).await?;
        let check = self.unless_moved(&request.path.mount);
        access.run(self.worker.upload(request).map(check)).await
    }

    /// Aborts a multipart upload, freeing its parts in the store.
    pub async fn abort_upload(&self, grant: &Grant, path: Path, upload: String) -> Result<()> {
        self.authorizer.admit(grant, Action::Stat, &path)?;
        self.worker.abort_upload(path, upload).await
    }

    /// Sets the callback that creates and deletes buckets. Only the first call has an effect.
    pub fn set_buckets(&self, buckets: BucketCallback) {
        // Keep the first callback: only one store can have all its buckets mounted.
        let _ = self.buckets.0.set(buckets);
    }

    /// Creates or deletes the bucket named by the request's mount.
    ///
    /// Fails with `Unsupported` unless all buckets of a store are mounted; otherwise as
    /// [`Self::forward`].
    pub async fn change_bucket(
        &self,
        grant: &Grant,
        request: ForwardRequest,
    ) -> Result<ForwardReply> {
        if self.authorizer.identity(grant).is_some()
            && !grant.permissions.allows_change(request.mount.as_str())
        {
            return Err(unauthorized(&request.mount));
        }
        let buckets = self.buckets.0.get().ok_or_else(|| {
            Error::unsupported(
                "creating or deleting buckets requires mounting all buckets of a store: --mount \
                 '*=s3://'",
            )
        })?;
        let signer = self.authorizer.signer(grant, request.mount.as_str());
        buckets(ForwardRequest { signer, ..request }).await
    }
}
