// SPDX-License-Identifier: Apache-2.0
//! Copies a file within its store. The copy shares the cached pages of its source if it provably
//! has the same bytes (`copy_proof`).

use std::sync::Arc;

use larder_core::{Attributes, ErrorKind, FileStatus, Path, Result, StoreKind, attribute::Lookups};
use larder_protocol::wire::write::{CopyRequest, Precondition};
use larder_ufs::{
    WritePrecondition,
    mount::{CopyOrigin, PreconditionKind},
    priority::Urgency,
};

use super::{
    condition::store_precondition, copy_proof::CachedSource, task::run_to_completion,
    writer::Writer,
};
use crate::mount::Mount;

impl Writer {
    pub(crate) async fn handle_copy(self: &Arc<Self>, request: CopyRequest) -> Result<FileStatus> {
        let mount = self.mounts.writable_mount(&request.from.mount)?;
        let this = Arc::clone(self);
        let request = Box::pin(self.complete_request(&mount, request)).await?;
        run_to_completion(async move { this.copy(&mount, &request).await }).await
    }

    /// Adds what an S3 store leaves out of a copy and a stat does not show, above all the ACL.
    async fn complete_request(&self, mount: &Mount, request: CopyRequest) -> Result<CopyRequest> {
        if !mount.storage.is_s3() {
            return Ok(request);
        }
        let CopyRequest { from, source, attributes, .. } = &request;
        // Without `source` the store is asked for the attributes anyway.
        let cached = || {
            let status = self.preconditions.metadata.last_status(from)?;
            Some(FileStatus { attributes: None, ..status })
        };
        let (known, lookups) =
            (source.clone().or_else(cached), Lookups { acl: true, ..Lookups::default() });
        let found = mount.storage.look_up_attributes(&from.key, known.as_ref(), lookups).await?;
        if found == Attributes::default() {
            return Ok(request);
        }
        let source = match source {
            Some(source) => source.clone(),
            None => mount.storage.foreground().stat(&from.key).await?,
        };
        let own = source.attributes.as_deref();
        let mut attributes = attributes.as_ref().or(own).cloned().unwrap_or_default();
        attributes.absorb(&found);
        Ok(CopyRequest { attributes: Some(attributes), source: Some(source), ..request })
    }

    async fn copy(&self, mount: &Arc<Mount>, request: &CopyRequest) -> Result<FileStatus> {
        let CopyRequest { from, attributes, only_if, source, .. } = request;
        let (to, urgency) =
            (Path::new(from.mount.clone(), request.to.clone()), Urgency::Foreground);
        let guard = (PreconditionKind::CopyAbsent, false);
        let check =
            self.preconditions.local_precondition(mount, &to, only_if.as_ref(), guard).await;
        let _permit = mount.storage.acquire_write_permit().await;
        let started = self.clock.timestamp();
        let _lock = self.preconditions.lock_and_check(mount, &to, check.as_ref(), urgency).await?;
        if let Some(status) = source
            && let Err(error) = self.preconditions.check_copy_source(mount, from, status).await
        {
            return self.finish_write(mount, from, Err(error), started).await;
        }
        let mut cached = self.sources.find(mount, from);
        // Name the source's version if that is a cheap proof, even if the caller did not.
        let is_provable = cached.is_some() && mount.storage.enforces_copy_source() && *from != to;
        let exact = match source {
            None if is_provable => mount.storage.foreground().stat(&from.key).await.ok(),
            source => source.clone().filter(|_| mount.storage.is_s3()),
        };
        if let Some(status) = &exact
            && let Some(attributes) = attributes.as_ref().or(status.attributes.as_deref())
        {
            let store = &mount.storage;
            let origin = CopyOrigin { store, key: &from.key, status, attributes, urgency };
            let over = store_precondition(only_if.as_ref(), urgency);
            match self.copy_version(origin, cached.take(), (mount, &to), over).await {
                Ok(copied) => return self.finish_write(mount, &to, Ok(copied), started).await,
                Err(_) if source.is_none() => {}
                Err(error) if error.kind() == ErrorKind::Stale => {
                    return self.finish_write(mount, from, Err(error), started).await;
                }
                // Fall back to the plain copy below, which retries and refreshes credentials.
                Err(_) => {
                    let same = Precondition::Matches(status.version.clone());
                    self.preconditions.check_precondition(mount, from, &same, urgency).await?;
                }
            }
            cached = self.sources.find(mount, from);
        }
        let copied = match cached {
            Some(cached) if *from == to && !mount.storage.is_s3() => {
                update_attributes(mount, request, cached).await
            }
            cached => copy_current(mount, request, cached).await,
        };
        self.finish_write(mount, &to, mount.record_result(copied), started).await
    }

    /// Copies the version that `origin` names.
    pub(super) async fn copy_version(
        &self,
        origin: CopyOrigin<'_>,
        mut cached: Option<CachedSource>,
        (mount, to): (&Mount, &Path),
        over: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        if let Some(cached) = &mut cached {
            cached.expect_copy(Some(&origin.status.version));
        }
        let copied = mount.storage.copy_from(origin, &to.key, over).await?;
        if let Some(cached) = cached.filter(|it| it.length() == copied.length) {
            cached.share_with((mount, to), &copied.version).await;
        }
        Ok(copied)
    }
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
    let over = store_precondition(only_if.as_ref(), Urgency::Foreground);
    let copied = mount.storage.foreground().copy(&from.key, to, attributes.as_ref(), over).await?;
    if let Some(cached) = cached.filter(|it| it.length() == copied.length) {
        let to = Path::new(from.mount.clone(), to.clone());
        cached.share_with((mount, &to), &copied.version).await;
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
            cached.link((mount, path), &copied);
        }
        return Ok(copied);
    }
    // A store may ignore the precondition on a copy. `source` has just been checked at the store.
    let is_checked = source.as_ref().is_some_and(|it| it.version == cached.status.version);
    if store_precondition(only_if.as_ref(), Urgency::Foreground) != WritePrecondition::None
        || !(is_checked || cached.is_current().await)
    {
        return copy_current(mount, request, None).await;
    }
    let over = WritePrecondition::IfVersion(&cached.status.version);
    match mount.storage.foreground().copy(&path.key, &path.key, attributes.as_ref(), over).await {
        Err(error) if error.kind() == ErrorKind::Stale => copy_current(mount, request, None).await,
        copied => copied.inspect(|copied| cached.link((mount, path), copied)),
    }
}
