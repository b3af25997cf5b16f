// SPDX-License-Identifier: Apache-2.0
//! The one copy of a file, within a mount or between any two.
//!
//! The store makes the copy if its credentials reach both files, it can copy at all, and it
//! enforces the precondition as well as on an upload. Otherwise the bytes are streamed through this
//! node. [`Filesystem::copy_by`] makes that choice for every route. Jobs and the S3 front end give
//! it their own requests, because a job resumes large uploads and an S3 client's headers are
//! forwarded.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture};
use larder_core::{
    Attribute, Attributes, Error, ErrorKind, FileStatus, FixedCache, MountName, Path, Result,
    RetryPolicy, StoreKind, TransferProgress,
    attribute::{Carried, Distance, Lookups, Route, StoreFamily},
};
use larder_protocol::wire::{
    message::StatRequest,
    write::{CopyRequest, Precondition, Receipt, WriteRequest},
};

use super::Filesystem;
use crate::{Grant, access::with_copy_source, read::ReadOptions};

/// How often the copy of a file's current version begins, if the file keeps changing.
const ATTEMPTS_MAX: u32 = 3;
/// How long copies between two mounts are streamed after their store has refused one.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(60);
/// Maximum number of such pairs of mounts that are remembered.
const REFUSALS_MAX: usize = 256;

/// When the credentials of a destination mount were last unable to read a source mount.
#[derive(Debug, Default)]
pub(super) struct Refusals(FixedCache<(MountName, MountName), Duration, REFUSALS_MAX>);

impl Filesystem {
    /// Copies one version of a file, and returns the receipt that a move needs.
    ///
    /// # Errors
    /// As [`Filesystem::read`] and [`Filesystem::write`]; `Stale` if the source has changed;
    /// `Unsupported` if the copy would lose protection.
    pub fn copy<'a>(
        self: &'a Arc<Self>,
        grant: &'a Grant,
        request: CopyRequest,
    ) -> BoxFuture<'a, Result<Receipt>> {
        let may_repeat =
            request.source.is_none() && !matches!(request.only_if, Some(Precondition::Matches(_)));
        async move {
            self.mount(&request.to.mount)?;
            for _ in (1..ATTEMPTS_MAX).filter(|_| may_repeat) {
                match self.copy_once(grant, request.clone()).await {
                    Err(error) if error.kind() == ErrorKind::Stale => {}
                    copied => return copied,
                }
            }
            self.copy_once(grant, request).await
        }
        .boxed()
    }

    /// Copies a file, or the given version of it, as `cp -p` would.
    pub async fn copy_file(
        self: &Arc<Self>,
        grant: &Grant,
        mut request: CopyRequest,
    ) -> Result<Receipt> {
        let from = request.from.clone();
        let to = request.to.clone();
        let has_owners = matches!(self.kind(&to.mount), StoreKind::Directory | StoreKind::Hdfs);
        if !has_owners || from.mount != to.mount || from == to || from.key.as_str().ends_with('/') {
            return self.copy(grant, request).await;
        }
        // A file that the copy replaces would otherwise pass on its own owner.
        let lookups = Lookups { acl: true, ..Lookups::default() };
        let own = self.look_up_attributes(grant, from.clone(), None, lookups).await?;
        let carried = self.carry(&self.route(&request)?, &to, own).await?;
        request.attributes = Some(carried.attributes.clone());
        let receipt = self.copy(grant, request).await?;
        Ok(Receipt { dropped: self.check_copy(grant, &to, carried).await?, ..receipt })
    }

    /// Runs `at_server` if the store can make this copy, and `streamed` if it can't or refuses.
    ///
    /// Fails with the error of the last of the two futures that ran.
    pub async fn copy_by<T>(
        &self,
        grant: &Grant,
        request: &CopyRequest,
        at_server: BoxFuture<'_, Result<T>>,
        streamed: BoxFuture<'_, Result<T>>,
    ) -> Result<T> {
        let CopyRequest { from, to, .. } = request;
        if !self.may_copy_at_server(request).await? {
            return streamed.await;
        }
        let error = match at_server.await {
            Err(error) => error,
            copied => return copied,
        };
        match error.kind() {
            // New attributes justify an upload only if the store has no other way.
            ErrorKind::Unsupported if from != to || !to.key.as_str().ends_with('/') => {
                return streamed.await;
            }
            _ if from == to => return Err(error),
            ErrorKind::Invalid => return streamed.await,
            ErrorKind::Denied => {}
            // A store may hide another account's bucket. But the cache may still have a source that
            // is really gone.
            ErrorKind::NotFound => drop(self.bulk_stat(grant, from.clone()).await?),
            _ => return Err(error),
        }
        let copied = streamed.await?;
        if from.mount != to.mount {
            self.refusals.0.insert((from.mount.clone(), to.mount.clone()), self.clock.elapsed());
        }
        Ok(copied)
    }

    async fn may_copy_at_server(&self, request: &CopyRequest) -> Result<bool> {
        let refused = self.refusals.0.get(&(request.from.mount.clone(), request.to.mount.clone()));
        let is_refused = refused.is_some_and(|at| self.clock.elapsed() < at + REFUSAL_LIFETIME);
        Ok(!is_refused && self.worker.writes.can_copy(request).await?)
    }

    /// Fetches a file's metadata from its store, and its first bytes too if a read will follow.
    pub(super) async fn current_status(
        &self,
        grant: &Grant,
        path: &Path,
        expects_read: bool,
    ) -> Result<FileStatus> {
        let request = StatRequest::with_attributes(path.clone());
        let reply = self.stat(grant, StatRequest { now: true, expects_read, ..request }).await?;
        reply.unless_stale(path)
    }

    async fn copy_once(
        self: &Arc<Self>,
        grant: &Grant,
        mut request: CopyRequest,
    ) -> Result<Receipt> {
        let source = match &request.source {
            Some(source) if source.attributes.is_some() => source.clone(),
            None => self.current_status(grant, &request.from, false).await?,
            Some(listed) => {
                let is_read = self.kind(&request.from.mount) == StoreKind::Objects
                    && !self.may_copy_at_server(&request).await?;
                let now = self.current_status(grant, &request.from, is_read).await?;
                if listed.version.is_known() && now.version != listed.version {
                    return Err(Error::stale(format!("{} has changed", request.from)));
                }
                now
            }
        };
        request.source = Some(source.clone());
        let at_server = self.copy_at_server(grant, &request, &source).boxed();
        let streamed = self.stream_copy(grant, &request, &source).boxed();
        let (copy, dropped) = self.copy_by(grant, &request, at_server, streamed).await?;
        Ok(Receipt { source, copy, dropped })
    }

    /// Returns the copy and the attributes that it lacks.
    async fn copy_at_server(
        &self,
        grant: &Grant,
        request: &CopyRequest,
        source: &FileStatus,
    ) -> Result<(FileStatus, Vec<Attribute>)> {
        if request.from.mount == request.to.mount {
            return Ok((self.writer.copy(grant, request.clone()).await?, Vec::new()));
        }
        let carried = self.plan(grant, request, source).await?;
        let attributes = Some(carried.attributes.clone());
        let copy = self.writer.copy(grant, CopyRequest { attributes, ..request.clone() }).await?;
        Ok((copy, self.check_copy(grant, &request.to, carried).await?))
    }

    /// Returns the copy and the attributes that it lacks.
    async fn stream_copy(
        &self,
        grant: &Grant,
        request: &CopyRequest,
        source: &FileStatus,
    ) -> Result<(FileStatus, Vec<Attribute>)> {
        let CopyRequest { from, to, only_if, .. } = request;
        let carried = self.plan(grant, request, source).await?;
        // A copy onto itself must not bring back content that another writer has replaced.
        let same = (from == to).then(|| Precondition::Matches(source.version.clone()));
        let options = ReadOptions { pinned: Some(source.clone()), ..ReadOptions::default() };
        let mut backoff = RetryPolicy::THROTTLED_WRITE.backoff();
        loop {
            let bytes = self.read(grant, from, options.clone()).await?.into_stream();
            let write = WriteRequest {
                path: to.clone(),
                length: source.length,
                body: bytes.inspect_ok(TransferProgress::current().chunk_recorder(0)).boxed(),
                attributes: carried.attributes.clone(),
                only_if: only_if.clone().or(same.clone()),
                is_bulk: false,
            };
            match with_copy_source(from.to_string(), self.write(grant, write)).await {
                Err(error) if backoff.wait(&error, self.clock()).await => {}
                Err(error) => return Err(self.route(request)?.explain(&carried, error)),
                Ok(copy) => return Ok((copy, self.check_copy(grant, to, carried).await?)),
            }
        }
    }

    /// Returns the attributes of a copy, with those that a store keeps by itself within a mount.
    async fn plan(
        &self,
        grant: &Grant,
        request: &CopyRequest,
        source: &FileStatus,
    ) -> Result<Carried> {
        let CopyRequest { from, to, attributes, .. } = request;
        if let Some(attributes) = attributes.as_ref().filter(|_| from.mount != to.mount) {
            return Ok(Carried::whole(attributes.clone()));
        }
        let route = self.route(request)?;
        let own = source.attributes.as_deref();
        let mut attributes = attributes.as_ref().or(own).cloned().unwrap_or_default();
        let lookups = Lookups { acl: true, ..Lookups::default() };
        attributes
            .absorb(&self.look_up_attributes(grant, from.clone(), Some(source), lookups).await?);
        let has_tags = own.into_iter().chain([&attributes]).any(|it| it.has(Attribute::Tags));
        if has_tags && route.keeps(Attribute::Tags) {
            let lookups = Lookups { tags: true, ..Lookups::default() };
            attributes.absorb(&self.look_up_attributes(grant, from.clone(), None, lookups).await?);
        }
        self.carry(&route, to, attributes).await
    }

    fn route(&self, request: &CopyRequest) -> Result<Route> {
        let from = self.store_profile(&request.from.mount)?;
        let to = self.store_profile(&request.to.mount)?;
        let mut route = Route::between(&from, &to);
        route.removes_source = request.is_move;
        // The copy of a single file has no options, so it takes along whatever the two stores
        // share.
        route.with_storage_class = true;
        route.with_tags = route.to == StoreFamily::S3;
        Ok(route)
    }

    async fn carry(&self, route: &Route, to: &Path, source: Attributes) -> Result<Carried> {
        let defaults = match route.distance {
            Distance::SameBucket => Default::default(),
            _ => self.store_defaults(&to.mount, &source).await?,
        };
        let carried = route.carry(source, &defaults, self.clock().now())?;
        route.check_losses(&carried.dropped).map(|()| carried)
    }

    /// Looks at a new copy if its store may have ignored an attribute. Returns all that it lacks.
    async fn check_copy(
        &self,
        grant: &Grant,
        to: &Path,
        carried: Carried,
    ) -> Result<Vec<Attribute>> {
        if !carried.needs_check() {
            return Ok(carried.dropped);
        }
        let status = self.bulk_stat(grant, to.clone()).await?;
        let lookups = Lookups { acl: carried.attributes.needs_acl_lookup(), ..Lookups::default() };
        let found = self.look_up_attributes(grant, to.clone(), None, lookups).await?;
        let mut attributes = *status.attributes.unwrap_or_default();
        attributes.absorb(&found);
        carried.check(&attributes)
    }
}
