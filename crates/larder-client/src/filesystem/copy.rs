// SPDX-License-Identifier: Apache-2.0
//! Copying and moving files between any two mounts.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt};
use larder_core::{
    Attribute, Attributes, Error, ErrorKind, FileStatus, Key, MissingAttributes, MountName, Path,
    Result, RetryPolicy, StoreKind, TransferProgress,
    attribute::{Carried, Distance, Lookups, Route, StoreFamily},
};
use larder_protocol::wire::{
    message::{ListRequest, ListStart, StatRequest},
    write::{CopyRequest, WriteRequest},
};

use super::Filesystem;
use crate::{Caller, Grant, access::with_copy_source, read::ReadOptions};

/// The coarsest resolution of a store's modification times. Writes this far apart get different
/// times.
const MTIME_RESOLUTION: Duration = Duration::from_secs(1);

impl Filesystem {
    /// Moves a file by copying it and then removing the source, if it is unchanged. Returns the
    /// copy, and the attributes that it could not keep.
    ///
    /// # Errors
    /// `Invalid` if both paths name the same file; `Stale` if the source was modified during the
    /// copy, in which case it is kept. Otherwise as [`Filesystem::copy_to`].
    pub async fn move_to(
        self: &Arc<Self>,
        grant: &Grant,
        from: Path,
        to: Path,
    ) -> Result<(FileStatus, Vec<Attribute>)> {
        if self.mounts.file_id(&from)? == self.mounts.file_id(&to)? {
            return Err(Error::invalid(format!("{from} and {to} are the same file")));
        }
        let now = StatRequest { now: true, ..StatRequest::new(from.clone()) };
        let before = self.stat(grant, now.clone()).await?.status;
        // Two mounts may point to the same store through different addresses, so source and target
        // may be the same file, which must not be removed. A copy onto itself keeps the version, so
        // detect that case by also comparing the modification time.
        let fingerprint =
            |status: &FileStatus| (status.version.clone(), status.modified.0.div_euclid(1_000));
        let stat_target = StatRequest { now: true, ..StatRequest::new(to.clone()) };
        let may_be_same_file = from.mount != to.mount
            && self
                .stat(grant, stat_target)
                .await
                .is_ok_and(|it| fingerprint(&it.status) == fingerprint(&before));
        if may_be_same_file {
            self.clock().sleep(MTIME_RESOLUTION).await;
        }
        let copied = self.copy_reporting(grant, from.clone(), to.clone()).await?;
        let after = self.stat(grant, now).await?.status;
        let written = |it: &FileStatus| {
            let attributes = it.attributes.clone()?.writable();
            Some(Attributes { missing: MissingAttributes::Nothing, ..attributes })
        };
        if after.version != before.version
            || written(&after).zip(written(&before)).is_some_and(|(after, before)| after != before)
            || (may_be_same_file && fingerprint(&after) != fingerprint(&before))
        {
            return Err(Error::stale(format!(
                "{from} was modified while being copied to {to}; the source was not removed"
            )));
        }
        if self.is_listed(grant, &to).await? == Some(false) {
            return Err(Error::unsupported(format!(
                "the store accepted {to} but does not list it under that name, so {from} was not \
                 removed; choose another name"
            )));
        }
        self.remove(grant, from).await?;
        Ok(copied)
    }

    /// Returns whether the store currently lists a file under exactly this name, or `None` if it
    /// refuses to list. Some stores accept a key and then hide or rewrite it.
    ///
    /// # Errors
    /// Any other error from the store.
    pub async fn is_listed(&self, caller: &Caller, path: &Path) -> Result<Option<bool>> {
        // Skip the check for a local directory: it never alters names, and listing it would read
        // every entry.
        if self.kind(&path.mount) == StoreKind::Directory {
            return Ok(Some(true));
        }
        let key = path.key.as_str();
        let Some(page) = self.first_keys(caller, &path.mount, key).await? else { return Ok(None) };
        if !page.contains(&path.key) {
            return Ok(Some(false));
        }
        // If an object `a` exists, MinIO omits the keys under `a/` (except the directory marker)
        // from a listing of `a/`, although a longer prefix finds them. So check each parent of the
        // key that is also an object.
        for (slash, _) in key.match_indices('/').filter(|(slash, _)| *slash > 0) {
            let above = Path::new(path.mount.clone(), Key::new(&key[..slash])?);
            if self.bulk_stat(caller, above).await.is_ok() {
                let below = self.first_keys(caller, &path.mount, &key[..=slash]).await?;
                let is_evidence = |it: &Key| it.as_str().len() > slash + 1 || *it == path.key;
                if below.is_some_and(|keys| !keys.iter().any(is_evidence)) {
                    return Ok(Some(false));
                }
            }
        }
        Ok(Some(true))
    }

    /// Fetches the first keys with a prefix from the store; `None` if it refuses to list.
    async fn first_keys(
        &self,
        caller: &Caller,
        mount: &MountName,
        prefix: &str,
    ) -> Result<Option<Vec<Key>>> {
        // Request more than one key: MinIO serves a one-key listing by direct lookup, which also
        // finds keys that normal listings omit.
        let request = ListRequest {
            mount: mount.clone(),
            prefix: prefix.to_owned(),
            delimiter: None,
            start: ListStart::Beginning,
            max: 2,
            current: false,
            now: true,
        };
        match self.list(caller, request).await {
            Ok(reply) => Ok(Some(reply.page.entries.iter().map(|it| it.key.clone()).collect())),
            Err(error) if matches!(error.kind(), ErrorKind::Denied | ErrorKind::Unsupported) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Copies a file with its attributes. The copy is server-side within a mount. Between mounts,
    /// or if the store rejects the copy, the bytes are streamed through this process.
    ///
    /// # Errors
    /// As [`Filesystem::read`] and [`Filesystem::write`]; `Unsupported` if the copy would lose
    /// protection.
    pub async fn copy_to(
        self: &Arc<Self>,
        grant: &Grant,
        from: Path,
        to: Path,
    ) -> Result<FileStatus> {
        Ok(self.copy_reporting(grant, from, to).await?.0)
    }

    /// Like [`Filesystem::copy_to`], and also returns the attributes that the copy could not keep.
    ///
    /// # Errors
    /// As [`Filesystem::copy_to`].
    pub async fn copy_reporting(
        self: &Arc<Self>,
        grant: &Grant,
        from: Path,
        to: Path,
    ) -> Result<(FileStatus, Vec<Attribute>)> {
        let mut request = CopyRequest::new(from.clone(), to.key.clone());
        if from.mount != to.mount {
            return Box::pin(self.copy_through(grant, to.mount, request)).await;
        }
        if self.kind(&to.mount) != StoreKind::Directory
            || from == to
            || from.key.as_str().ends_with('/')
        {
            return Ok((self.copy_as(grant, to.mount, request).await?, Vec::new()));
        }
        // A file that the copy replaces would otherwise pass on its own owner.
        let own = self.look_up_attributes(grant, from.clone(), None, Lookups::default()).await?;
        let carried = self.carry(&self.route(&from, &to)?, &to, own).await?;
        request.attributes = Some(carried.attributes.clone());
        let copy = self.copy(grant, request).await?;
        Ok((copy, self.check_copy(grant, &to, carried).await?))
    }

    /// Copies a file to a key in `mount`, with the attributes and preconditions of `request`.
    ///
    /// # Errors
    /// As [`Filesystem::copy_to`], or a failed precondition.
    pub async fn copy_as(
        self: &Arc<Self>,
        grant: &Grant,
        mount: MountName,
        request: CopyRequest,
    ) -> Result<FileStatus> {
        if request.from.mount == mount {
            match self.copy(grant, request.clone()).await {
                Err(error) if error.kind() == ErrorKind::Invalid => {}
                copied => return copied,
            }
        }
        Ok(Box::pin(self.copy_through(grant, mount, request)).await?.0)
    }

    /// Streams a file through this process. Returns the copy and the attributes that it lacks.
    async fn copy_through(
        self: &Arc<Self>,
        grant: &Grant,
        mount: MountName,
        request: CopyRequest,
    ) -> Result<(FileStatus, Vec<Attribute>)> {
        let CopyRequest { from, to, attributes, only_if, source: pinned } = request;
        let (to, mut backoff) = (Path::new(mount, to), RetryPolicy::THROTTLED_WRITE.backoff());
        let route = self.route(&from, &to)?;
        let source = match &pinned {
            Some(status) => status.clone(),
            None => {
                self.stat(grant, StatRequest { now: true, ..StatRequest::new(from.clone()) })
                    .await?
                    .status
            }
        };
        let tags = source.attributes.as_ref().is_some_and(|it| it.has(Attribute::Tags));
        let lookups =
            Lookups { tags: tags && route.keeps(Attribute::Tags), acl: true, is_bulk: false };
        let found = self.look_up_attributes(grant, from.clone(), Some(&source), lookups).await?;
        let options = ReadOptions { attributes: true, pinned, ..ReadOptions::default() };
        loop {
            let source_stream = self.read(grant, &from, options.clone()).await?;
            // A stat shows more than a read, such as an Azure blob's tier.
            let read = &source_stream.head.status;
            let is_known = source.version == read.version && source.attributes.is_some();
            let FileStatus { length, attributes: own, .. } =
                if is_known { &source } else { read }.clone();
            let mut attributes = attributes.clone().unwrap_or_else(|| *own.unwrap_or_default());
            attributes.absorb(&found);
            let carried = self.carry(&route, &to, attributes).await?;
            let record = TransferProgress::current().chunk_recorder(0);
            let body = source_stream.into_stream().inspect_ok(record).boxed();
            let (path, only_if) = (to.clone(), only_if.clone());
            let attributes = carried.attributes.clone();
            let request = WriteRequest { path, length, body, attributes, only_if, is_bulk: false };
            match with_copy_source(from.to_string(), self.write(grant, request)).await {
                Err(error) if backoff.wait(&error, self.clock()).await => {}
                Err(error) => return Err(route.explain(&carried, error)),
                Ok(copy) => return Ok((copy, self.check_copy(grant, &to, carried).await?)),
            }
        }
    }

    fn route(&self, from: &Path, to: &Path) -> Result<Route> {
        let (from, to) = (self.store_profile(&from.mount)?, self.store_profile(&to.mount)?);
        let mut route = Route::between(&from, &to);
        // One file has no options, so it takes along whatever the two stores share.
        route.with_storage_class = true;
        route.with_tags = route.to == StoreFamily::S3;
        Ok(route)
    }

    async fn carry(&self, route: &Route, to: &Path, source: Attributes) -> Result<Carried> {
        let defaults = match route.distance {
            Distance::SameBucket => Default::default(),
            _ => self.store_defaults(&to.mount, &source).await?,
        };
        route.carry(source, &defaults, self.clock().now())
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
        let found = self.look_up_attributes(grant, to.clone(), None, Lookups::default()).await?;
        let mut attributes = *status.attributes.unwrap_or_default();
        attributes.absorb(&found);
        carried.check(&attributes)
    }
}
