// SPDX-License-Identifier: Apache-2.0
//! The object store's substitute for a hard link: a copy that is created only if its name is
//! unused. Table formats commit this way, so the store itself must decide between two writers.
//!
//! After a lost response, a retry fails against its own first attempt. Equal content does not tell
//! that attempt's file apart from another writer's file, so each link carries a random id in its
//! metadata. A placeholder, the empty file that reserves a name, carries such an id too.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream};
use larder_core::{
    Attributes, Error, ErrorKind, FileStatus, Key, Path, RemovalCondition, Result, RetryPolicy,
    optional,
};
use larder_protocol::wire::{
    message::{ListRequest, StatRequest},
    write::{AtomicCreate, ByteStream, CopyRequest, Precondition, Removal, WriteRequest},
};

use super::Filesystem;
use crate::{Grant, access::with_copy_source, read::ReadOptions};

/// The user metadata that holds a link's id. Azure allows no hyphen, and proxies drop underscores.
const ID: &str = "larderlink";
/// Gives the store about six seconds to recover.
const RETRIES: RetryPolicy =
    RetryPolicy::exponential(Duration::from_millis(100), Duration::from_secs(4))
        .with_retries_max(6)
        .with_retry_after_max(Duration::from_secs(4));

/// A request to give a file's content a second name in the same mount.
#[derive(Debug, Clone)]
pub struct LinkRequest {
    /// The existing name, which the caller must be allowed to read.
    pub from: Path,
    /// The new name.
    pub to: Key,
    /// The content of the file.
    pub content: LinkContent,
    /// The attributes to store.
    pub attributes: Attributes,
    /// A random number. A request that repeats an earlier one must have the same.
    pub id: u64,
}

/// Where the content of a link comes from.
#[derive(Clone, derive_more::Debug)]
pub enum LinkContent {
    /// This version in the store.
    Stored(FileStatus),
    /// A file that is being written: its length, and a function that reads it from the start.
    Local(u64, #[debug(skip)] Arc<dyn Fn() -> ByteStream + Send + Sync>),
}

impl Filesystem {
    /// Returns which requests support an atomic create-if-absent for a file of `length` bytes.
    ///
    /// Fails if the mount does not exist or is read-only.
    pub async fn atomic_create(&self, path: &Path, length: u64) -> Result<AtomicCreate> {
        self.worker.writes.atomic_create(path, length).await
    }

    /// Creates `request.to` atomically, unless the name is in use.
    ///
    /// Fails with `AlreadyExists` if someone else has created a file or directory of that name;
    /// `Unsupported` if the store cannot check that atomically; otherwise as [`Filesystem::write`].
    pub fn link<'a>(
        self: &'a Arc<Self>,
        grant: &'a Grant,
        request: &'a LinkRequest,
    ) -> BoxFuture<'a, Result<FileStatus>> {
        async move {
            let to = request.target();
            self.authorizer.admit_source(grant, &request.from, &to)?;
            let method = self.atomic_create(&to, request.content.length()).await?;
            if method == AtomicCreate::Unsupported {
                return Err(Error::unsupported(format!(
                    "cannot link {to}: the store was not seen to enforce If-None-Match; `larder \
                     doctor` lists what it lacks"
                )));
            }
            RETRIES.retry(self.clock(), || self.check_no_directory(&to)).await?;
            RETRIES.retry(self.clock(), || self.try_link(grant, request, method)).await
        }
        .boxed()
    }

    /// Replaces the content of the link with the id `request.id`. Returns `false` if its name was
    /// removed or belongs to another file.
    pub fn update_link<'a>(
        self: &'a Arc<Self>,
        grant: &'a Grant,
        request: &'a LinkRequest,
    ) -> BoxFuture<'a, Result<bool>> {
        let attempt = move || async move {
            let to = request.target();
            let Some(own) = self.find_own(&to, request.id).await? else { return Ok(false) };
            self.authorizer.admit_source(grant, &request.from, &to)?;
            match self.upload_link(grant, request, Precondition::Matches(own.version)).await {
                // The next attempt finds out whose file has the name.
                Err(error) if matches!(error.kind(), ErrorKind::Stale | ErrorKind::NotFound) => {
                    Err(Error::unavailable(format!("{to} changed while it was written")))
                }
                sent => sent.map(|_| true),
            }
        };
        RETRIES.retry(self.clock(), attempt).boxed()
    }

    /// Takes an unused name with an empty placeholder, which the random number `id` identifies.
    ///
    /// Fails with `AlreadyExists` if the name is in use; otherwise as [`Filesystem::write`]. After
    /// a transient error, the placeholder may exist.
    pub fn create_placeholder<'a>(
        &'a self,
        grant: &'a Grant,
        path: &'a Path,
        id: u64,
    ) -> BoxFuture<'a, Result<FileStatus>> {
        let attempt = move || async move {
            let write = WriteRequest {
                path: path.clone(),
                length: 0,
                body: stream::empty().boxed(),
                attributes: with_id(Attributes::default(), id),
                only_if: Some(Precondition::Unique),
                is_bulk: false,
            };
            let sent = self.write(grant, write).await;
            self.or_own(path, id, sent).await
        };
        RETRIES.retry(self.clock(), attempt).boxed()
    }

    /// Removes the placeholder `id`, if `path` still has it.
    pub fn remove_placeholder<'a>(&'a self, path: &'a Path, id: u64) -> BoxFuture<'a, Result<()>> {
        let attempt = move || async move {
            match self.find_own(path, id).await? {
                Some(own) => {
                    let grant = Grant::internal();
                    let own = RemovalCondition::JustSeen(own.version);
                    let removal = Removal { only_if: own, is_bulk: false };
                    match self.writer.remove(&grant, path.clone(), removal).await {
                        Err(error) if error.kind() == ErrorKind::Stale => Ok(()),
                        removed => removed,
                    }
                }
                None => Ok(()),
            }
        };
        RETRIES.retry(self.clock(), attempt).boxed()
    }

    /// Fails if there are keys below the name, which would hide a file. A store's precondition does
    /// not cover them.
    async fn check_no_directory(&self, name: &Path) -> Result<()> {
        let request = ListRequest { now: true, ..ListRequest::probe_directory(name) };
        match self.metadata.fetch_page(request).await {
            Ok(reply) if !reply.page.entries.is_empty() => {
                Err(Error::already_exists(format!("{name} already exists as a directory")))
            }
            // A commit does not depend on permission to list.
            Err(error) if error.kind() == ErrorKind::Denied => Ok(()),
            listed => listed.map(drop),
        }
    }

    async fn try_link(
        self: &Arc<Self>,
        grant: &Grant,
        request: &LinkRequest,
        method: AtomicCreate,
    ) -> Result<FileStatus> {
        // The store enforces the precondition, so no request has to check it first.
        let only_if = Precondition::Unique;
        let sent = match (&request.content, method) {
            (LinkContent::Stored(source), AtomicCreate::UploadOrCopy) => {
                let copy = CopyRequest {
                    attributes: Some(request.attributes_with_id()),
                    only_if: Some(only_if),
                    source: Some(source.clone()),
                    ..CopyRequest::new(request.from.clone(), request.target())
                };
                self.copy(grant, copy).await.map(|receipt| receipt.copy)
            }
            _ => self.upload_link(grant, request, only_if).await,
        };
        self.or_own(&request.target(), request.id, sent).await
    }

    async fn upload_link(
        &self,
        grant: &Grant,
        request: &LinkRequest,
        only_if: Precondition,
    ) -> Result<FileStatus> {
        let body = match &request.content {
            LinkContent::Local(_, read) => read(),
            LinkContent::Stored(status) => {
                let options = ReadOptions { pinned: Some(status.clone()), ..Default::default() };
                self.read(grant, &request.from, options).await?.into_stream().boxed()
            }
        };
        let write = WriteRequest {
            path: request.target(),
            length: request.content.length(),
            body,
            attributes: request.attributes_with_id(),
            // Nothing reads these versions before the next one replaces them.
            is_bulk: matches!(only_if, Precondition::Matches(_)),
            only_if: Some(only_if),
        };
        with_copy_source(request.from.to_string(), self.write(grant, write)).await
    }

    /// Turns a failure into success if the store has the file `id` from an earlier attempt.
    async fn or_own(&self, path: &Path, id: u64, sent: Result<FileStatus>) -> Result<FileStatus> {
        let error = match sent {
            Err(error) if !error.is_transient() && error.kind() != ErrorKind::Denied => error,
            sent => return sent,
        };
        match self.find_own(path, id).await {
            Ok(Some(status)) => Ok(status),
            Err(unknown) if unknown.is_transient() => Err(unknown),
            Ok(None) | Err(_) => Err(error),
        }
    }

    /// Asks the store for the file at `path`, and returns it if it has this `id`.
    async fn find_own(&self, path: &Path, id: u64) -> Result<Option<FileStatus>> {
        let stat = StatRequest { now: true, ..StatRequest::with_user_metadata(path.clone()) };
        let found =
            optional(self.metadata.fetch_status(stat).await)?.map(|it| it.unless_stale(path));
        Ok(found.transpose()?.filter(|status| has_id(status, id)))
    }
}

impl LinkRequest {
    /// Removes a link's id from `attributes`. A file that is stored without it is no longer
    /// replaced by [`Filesystem::update_link`].
    pub fn remove_id(attributes: &mut Attributes) {
        attributes.user.retain(|(name, _)| !name.eq_ignore_ascii_case(ID));
    }

    fn target(&self) -> Path {
        Path::new(self.from.mount.clone(), self.to.clone())
    }

    fn attributes_with_id(&self) -> Attributes {
        with_id(self.attributes.clone(), self.id)
    }
}

fn with_id(mut attributes: Attributes, id: u64) -> Attributes {
    LinkRequest::remove_id(&mut attributes);
    attributes.user.push((ID.to_owned(), format!("{id:016x}")));
    attributes
}

fn has_id(status: &FileStatus, id: u64) -> bool {
    let mut user = status.attributes.iter().flat_map(|attributes| &attributes.user);
    user.any(|(name, value)| {
        name.eq_ignore_ascii_case(ID) && u64::from_str_radix(value, 16) == Ok(id)
    })
}

impl LinkContent {
    fn length(&self) -> u64 {
        match self {
            Self::Stored(status) => status.length,
            Self::Local(length, _) => *length,
        }
    }
}
