// SPDX-License-Identifier: Apache-2.0
//! Has a store copy a file. The copy shares the cached pages of its source if it provably has the
//! same bytes (`copy_proof`).

use std::sync::Arc;

use larder_core::{Error, ErrorKind, FileStatus, Result, StoreKind, attribute::Lookups};
use larder_protocol::wire::write::{CopyRequest, Precondition};
use larder_ufs::{
    WritePrecondition,
    mount::{CopyOrigin, PreconditionKind},
};

use super::{
    condition::store_precondition,
    copy_proof::CachedSource,
    writer::{Writer, urgency},
};
use crate::mount::Mount;

impl Writer {
    /// Returns the request that commits a server-side copy, or `None` if the file must be uploaded.
    pub(crate) async fn copy_guard(
        &self,
        request: &CopyRequest,
    ) -> Result<Option<PreconditionKind>> {
        let CopyRequest { from, to, only_if, source, .. } = request;
        let origin = self.mounts.get(&from.mount)?;
        let mount = self.mounts.writable_mount(&to.mount)?;
        let are_s3 = origin.storage.is_s3() && mount.storage.is_s3();
        if from.mount != to.mount && !(are_s3 && origin.record.endpoint == mount.record.endpoint) {
            return Ok(None);
        }
        // Ceph decodes a source before it splits off the version, and would copy another key.
        if are_s3 && from.key.name().contains("?versionId=") {
            return Ok(None);
        }
        let length = source.as_ref().map_or(0, |it| it.length);
        Ok(mount.storage.copy_guard(&to.key, length, store_precondition(only_if.as_ref())).await)
    }

    pub(crate) async fn handle_copy(self: &Arc<Self>, request: CopyRequest) -> Result<FileStatus> {
        let guard = self.copy_guard(&request).await?;
        let (Some(guard), Some(source)) = (guard, request.source.clone()) else {
            return Err(Error::unsupported("the store can't make this copy"));
        };
        let origin = self.mounts.get(&request.from.mount)?;
        let mount = self.mounts.get(&request.to.mount)?;
        let request = Box::pin(complete_request(&origin, request, &source)).await?;
        let this = Arc::clone(self);
        self.run_change(&Arc::clone(&mount), request.to.key.clone(), async move {
            this.copy(&origin, &mount, &request, &source, guard).await
        })
        .await
    }

    async fn copy(
        &self,
        origin: &Arc<Mount>,
        mount: &Mount,
        request: &CopyRequest,
        source: &FileStatus,
        guard: PreconditionKind,
    ) -> Result<FileStatus> {
        let CopyRequest { from, to, only_if, is_bulk, .. } = request;
        let checker = &self.preconditions;
        let urgency = urgency(*is_bulk);
        // A mounted directory does its own check for a job, which ignores the hard link count.
        let precondition = only_if.as_ref().filter(|_| !(*is_bulk && mount.storage.is_directory()));
        let check = checker.local_precondition(mount, to, precondition, guard, *is_bulk).await;
        let _permit = mount.storage.acquire_write_permit().await;
        let started = self.clock.timestamp();
        if !is_bulk && let Err(error) = checker.check_copy_source(origin, from, to, source).await {
            return self.finish_write(origin, from, Err(error), started).await;
        }
        let _lock = checker.lock_and_check(mount, to, check.as_ref(), urgency).await?;
        let mut cached = self.sources.find(origin, from);
        cached.iter_mut().for_each(|it| it.is_in_parts = guard.is_completion());
        let is_unchanged = from == to && request.attributes.is_none();
        let copied = match cached {
            _ if !is_unchanged && (mount.storage.is_s3() || (*is_bulk && from != to)) => {
                copy_version(origin, mount, request, source, cached).await
            }
            Some(cached) if from == to && !mount.storage.is_s3() => {
                update_attributes(mount, request, cached).await
            }
            cached => copy_current(mount, request, cached).await,
        };
        // S3 reports a changed source and a failed precondition with the same status.
        if let Err(error) = &copied
            && mount.storage.is_s3()
            && matches!(error.kind(), ErrorKind::Stale | ErrorKind::AlreadyExists)
        {
            let same = Precondition::Matches(source.version.clone());
            if let Err(error) = checker.check_precondition(origin, from, &same, urgency).await {
                return self.finish_write(origin, from, Err(error), started).await;
            }
        }
        self.finish_write(mount, to, mount.record_result(copied), started).await
    }
}

/// Adds what an S3 store leaves out of a copy and a stat does not show, above all the ACL. A copy
/// by a job or to another mount comes with all its attributes.
async fn complete_request(
    mount: &Mount,
    mut request: CopyRequest,
    source: &FileStatus,
) -> Result<CopyRequest> {
    if !mount.storage.is_s3() || request.is_bulk || request.from.mount != request.to.mount {
        return Ok(request);
    }
    let lookups = Lookups { acl: true, ..Lookups::default() };
    let found = mount.storage.look_up_attributes(&request.from.key, Some(source), lookups).await?;
    if found != Default::default() {
        let own = || source.attributes.as_deref().cloned().unwrap_or_default();
        request.attributes.get_or_insert_with(own).absorb(&found);
    }
    Ok(request)
}

/// Copies the version `status`.
async fn copy_version(
    origin: &Mount,
    mount: &Mount,
    CopyRequest { from, to, attributes, only_if, is_bulk, .. }: &CopyRequest,
    status: &FileStatus,
    mut cached: Option<CachedSource>,
) -> Result<FileStatus> {
    if let Some(cached) = &mut cached {
        cached.expect_copy(Some(&status.version));
    }
    let none = Default::default();
    let attributes = attributes.as_ref().or(status.attributes.as_deref()).unwrap_or(&none);
    let store = &origin.storage;
    let urgency = urgency(*is_bulk);
    let from = CopyOrigin { store, key: &from.key, status, attributes, urgency };
    let copied =
        mount.storage.copy_from(from, &to.key, store_precondition(only_if.as_ref())).await?;
    if let Some(cached) = cached.filter(|it| it.length() == copied.length) {
        cached.share_with(mount, to, &copied.version).await;
    }
    Ok(copied)
}

/// Copies whichever version the store has.
async fn copy_current(
    mount: &Mount,
    CopyRequest { from, to, attributes, only_if, .. }: &CopyRequest,
    mut cached: Option<CachedSource>,
) -> Result<FileStatus> {
    if let Some(cached) = &mut cached {
        cached.expect_copy(None);
    }
    let store = mount.storage.foreground();
    let over = store_precondition(only_if.as_ref());
    let copied = store.copy(&from.key, &to.key, attributes.as_ref(), over).await?;
    if let Some(cached) = cached.filter(|it| it.length() == copied.length) {
        cached.share_with(mount, to, &copied.version).await;
    }
    Ok(copied)
}

/// Copies a file onto itself in a store that is not S3. The cached version is gone afterwards, so
/// it must be current before the copy. A writer in between is ruled out by a precondition, or on a
/// file system by the identity of the file.
async fn update_attributes(
    mount: &Mount,
    request: &CopyRequest,
    cached: CachedSource,
) -> Result<FileStatus> {
    let CopyRequest { from: path, attributes, only_if, source, .. } = request;
    if mount.record.kind != StoreKind::Objects {
        let is_current = cached.is_current().await;
        let copied = copy_current(mount, request, None).await?;
        if is_current && cached.is_same_file(&copied) {
            cached.link(mount, path, &copied);
        }
        return Ok(copied);
    }
    // A store may ignore the precondition on a copy, but `source` has just been checked there.
    if only_if.is_some() || source.as_ref().is_none_or(|it| it.version != cached.status.version) {
        return copy_current(mount, request, None).await;
    }
    let over = WritePrecondition::IfVersion(&cached.status.version);
    let store = mount.storage.foreground();
    let copied = store.copy(&path.key, &path.key, attributes.as_ref(), over).await?;
    cached.link(mount, path, &copied);
    Ok(copied)
}
