// SPDX-License-Identifier: Apache-2.0
//! The opened store of a mount: its layers, and the operations that only some stores support.

use std::{path::Path, sync::Arc};

use futures::FutureExt;
use larder_core::{
    Attributes, Clock, Error, FileStatus, Key, Random, Result, UnixMillis,
    link::{EntryOperation, SymlinkEntry},
    request::{Wait, waiting},
    tree::{TreePage, TreeRequest},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{
    KeyLock, UnderStorage, WritePrecondition,
    adapter::{OpenAdapterUpload, PrefixedStore},
    key_locks::KeyLocks,
    layer::budget::Access,
    layer::{
        budget::{BudgetShare, Budgeted},
        meter::Meter,
        retry::Retried,
    },
    limits::{default_concurrent_requests, max_write_permits},
    local::{LocalStore, OwnDirectories},
    multipart::OpenStoreUpload,
    priority::{Priority, Urgency},
    s3::{
        OpenS3Upload, PassthroughRequest, PassthroughResponse, PreconditionKind, ReadyUpload,
        ResumableFile, S3Store,
    },
    skipped::SkippedNames,
};

/// The opened backing store of a mount. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("MountedStore({inner:?})")]
pub struct MountedStore {
    pub(super) inner: Arc<dyn UnderStorage>,
    pub(super) layers: Option<Layers>,
    pub(super) skipped: SkippedNames,
    pub(super) own_directories: OwnDirectories,
    /// Set if this is an S3 store.
    pub(super) s3: Option<Arc<S3Store>>,
    /// Set if this is a local directory; includes the meter for its requests.
    pub(super) local: Option<(LocalStore, Meter)>,
    /// The adapter and its request meter, if the store is neither S3 nor a local directory.
    pub(super) remote: Option<(Arc<PrefixedStore>, Meter)>,
    pub(super) view: Option<StoreView>,
    /// Limits concurrent writes to half of the mount's concurrency limit, so that writes cannot
    /// starve reads. A write holds its permit for as long as its body takes to send.
    pub(super) write_permits: Arc<Semaphore>,
    pub(super) locks: KeyLocks,
    pub(super) is_serial: bool,
}

/// A function that wraps a store to present a different view of its contents.
pub type StoreView = Arc<dyn Fn(Arc<dyn UnderStorage>) -> Arc<dyn UnderStorage> + Send + Sync>;

/// Each attempt is admitted by the store's request budget, and failed attempts are retried.
#[derive(Clone)]
pub(super) struct Layers {
    share: BudgetShare,
    clock: Clock,
    random: Arc<Random>,
}

impl MountedStore {
    /// Wraps an already metered `store` with retries and the budget that `share` belongs to.
    pub fn new(
        store: Arc<dyn UnderStorage>,
        share: BudgetShare,
        clock: Clock,
        random: Arc<Random>,
    ) -> Self {
        Self::from_layers(store, Some(Layers { share, clock, random }))
    }

    /// Wraps a store without any layers, for testing the code above it.
    pub fn bare(store: Arc<dyn UnderStorage>) -> Self {
        Self::from_layers(store, None)
    }

    fn from_layers(inner: Arc<dyn UnderStorage>, layers: Option<Layers>) -> Self {
        let skipped = SkippedNames::default();
        let own_directories = OwnDirectories::default();
        let write_permits =
            Arc::new(Semaphore::new(max_write_permits(default_concurrent_requests())));
        let s3 = None;
        let local = None;
        let remote = None;
        let locks = KeyLocks::default();
        Self {
            inner,
            layers,
            skipped,
            own_directories,
            s3,
            local,
            remote,
            view: None,
            write_permits,
            locks,
            is_serial: false,
        }
    }

    /// Returns a view of this store that shares its budget.
    #[must_use]
    pub fn with_view(&self, view: StoreView) -> Self {
        Self { view: Some(view), ..Self::from_layers(Arc::clone(&self.inner), self.layers.clone()) }
    }

    /// Creates or deletes a native snapshot, if the store supports them. Returns whether it
    /// succeeded.
    pub async fn set_native_snapshot(&self, name: &str, should_exist: bool) -> bool {
        let Some((remote, _)) = &self.remote else { return false };
        remote.adapter.snapshot(name, should_exist).await
    }

    /// Returns whether the store is a local directory.
    pub fn is_directory(&self) -> bool {
        self.local.is_some()
    }

    /// Returns the `Date` header of an S3 store's last successful response, or else zero.
    pub fn latest_date(&self) -> UnixMillis {
        self.s3.as_ref().map(|s3| s3.latest_date()).unwrap_or_default()
    }

    /// Returns whether S3 requests can be forwarded to the store.
    pub fn is_s3(&self) -> bool {
        self.s3.is_some()
    }

    /// Forwards an S3 request to the store and returns its response, whatever the status.
    ///
    /// Fails with `Unsupported` if this is not an S3 store. Also fails if the store does not
    /// respond or the request body is cut off.
    pub async fn forward(&self, mut request: PassthroughRequest) -> Result<PassthroughResponse> {
        let (s3, share) = self.s3()?;
        if let Some(name) = request.name.as_ref().filter(|_| !request.method.is_safe()) {
            s3.forget_written(name);
        }
        let check = s3.precondition_check(&mut request).await?;
        let _permit = self.acquire_write_permit().await;
        let key = s3.key_of(request.name.as_deref().unwrap_or_default()).to_owned();
        let key = Access::by(&request.method, &key);
        let _admitted = share.admit(&Priority::new(Urgency::Foreground), key).await?;
        let response = match s3.rewrite_for_client(&mut request).boxed().await {
            Ok(None) => s3.forward_checked(request, check).await,
            Ok(Some(response)) => Ok(response),
            Err(error) => Err(error),
        };
        let throttle = response.as_ref().ok().and_then(PassthroughResponse::throttle);
        share.record(key, response.as_ref().err().or(throttle.as_ref()));
        response
    }

    /// Returns whether the store enforces a precondition, or `None` if the probe was inconclusive.
    /// The first call probes an S3 store with a scratch object, so the mount must be writable.
    pub async fn enforces(&self, guard: PreconditionKind) -> Option<bool> {
        let Some(s3) = &self.s3 else { return Some(true) };
        s3.enforces(guard).await
    }

    /// Returns whether the store is known to enforce a precondition, and waits for a slow probe.
    pub async fn confirms(&self, guard: PreconditionKind) -> bool {
        let Some(s3) = &self.s3 else { return true };
        s3.confirms(guard).await
    }

    /// Returns whether the mount is limited to one request at a time.
    pub fn is_serial(&self) -> bool {
        self.is_serial
    }

    /// Probes all preconditions of a writable mount again, and records the results in
    /// [`StoreContext::capabilities`](super::StoreContext::capabilities).
    ///
    /// # Errors
    /// The error that made a probe inconclusive.
    pub async fn probe_preconditions(&self) -> Result<()> {
        let Some(s3) = &self.s3 else { return Ok(()) };
        s3.probe_all().await
    }

    /// Locks `key` against other check-then-write sequences on this node.
    pub async fn lock(&self, key: &Key) -> KeyLock {
        self.s3.as_ref().map_or(&self.locks, |s3| &s3.locks).lock(key.as_str()).await
    }

    /// Uploads the parts of a large file that the store does not have yet. The file is invisible
    /// until it is completed, and an interrupted upload can be resumed.
    ///
    /// Fails with `Unsupported` if the store has no multipart uploads; otherwise any error from the
    /// store or the source.
    pub async fn send_missing(&self, key: &Key, file: &ResumableFile<'_>) -> Result<ReadyUpload> {
        let (s3, share) = self.s3()?;
        let priority = Priority::new(Urgency::Bulk);
        share.with_permit(&priority, Access::Write(key.name()), s3.send_missing(key, file)).await
    }

    /// Completes a multipart upload after all of its parts have been sent.
    pub async fn complete(
        &self,
        key: &Key,
        upload: ReadyUpload,
        precondition: WritePrecondition<'_>,
    ) -> Result<FileStatus> {
        let (s3, share) = self.s3()?;
        let priority = Priority::new(Urgency::Bulk);
        let complete = Box::pin(s3.complete_resumable(key, upload, precondition));
        share.with_permit(&priority, Access::Write(key.name()), complete).await
    }

    /// Aborts a multipart upload and frees its parts.
    ///
    /// Fails with `Unsupported` if the store has no multipart uploads.
    pub async fn abort_upload(&self, key: &Key, upload: &str) -> Result<()> {
        self.s3()?.0.abort_resumable(key, upload).await
    }

    /// Begins a multipart upload whose parts the caller sends one by one. S3 can copy parts from
    /// `base`, the current version of `key`.
    ///
    /// Fails with `Unsupported` if the file must be written as one body; otherwise any error from
    /// the store.
    pub async fn begin_upload(
        &self,
        key: &Key,
        attributes: &Attributes,
        base: Option<FileStatus>,
    ) -> Result<Box<dyn OpenStoreUpload>> {
        if let (Some((remote, _)), Some(share)) = (&self.remote, self.share()) {
            let begin =
                OpenAdapterUpload::begin(remote, share, &self.write_permits, key, attributes);
            return Ok(Box::new(begin.await?));
        }
        let (store, share) = self.s3()?;
        let begin = OpenS3Upload::begin(store, share, &self.write_permits, key, attributes, base);
        Ok(Box::new(begin.await?))
    }

    /// Returns the creation time of the bucket, if the store reports it.
    pub async fn created(&self) -> Result<Option<String>> {
        let (s3, share) = self.s3()?;
        let priority = Priority::new(Urgency::Foreground);
        share.with_retries(&priority, Access::Read(""), || s3.bucket_creation_date()).await
    }

    /// Reads or creates symbolic links in a local directory, or renames an entry.
    ///
    /// Fails with `Unsupported` if the store does not support the operation; otherwise any file
    /// system error.
    pub async fn namespace_call(
        &self,
        key: Key,
        call: EntryOperation,
    ) -> Result<Vec<SymlinkEntry>> {
        if matches!(call, EntryOperation::CheckRename) {
            return match &self.remote {
                Some((remote, _)) if remote.adapter.renames_directories().await? => Ok(Vec::new()),
                _ => Err(Error::unsupported("the store has no hierarchical namespace")),
            };
        }
        if let (Some((remote, _)), EntryOperation::Rename { from, replaces }) =
            (&self.remote, &call)
        {
            return remote.rename(from, &key, *replaces).await.map(|()| Vec::new());
        }
        let (Some((local, _)), Some(share)) = (&self.local, self.share()) else {
            return Err(Error::unsupported(
                "the store of this mount does not support symbolic links",
            ));
        };
        let priority = Priority::new(Urgency::Foreground);
        share.with_permit(&priority, Access::Read(""), local.namespace_call(key, call)).await
    }

    /// Lists one page of a directory tree for a job.
    ///
    /// Fails with `Unsupported` if the store is not a local directory; otherwise any file system
    /// error.
    pub async fn list_tree(&self, request: TreeRequest) -> Result<TreePage> {
        let (Some((local, meter)), Some(share)) = (&self.local, self.share()) else {
            return Err(Error::unsupported("the store of this mount is not a directory"));
        };
        let listing = meter.count("list", local.list_tree(request));
        share.with_permit(&Priority::new(Urgency::Foreground), Access::Read(""), listing).await
    }

    pub(super) fn s3(&self) -> Result<(&Arc<S3Store>, &BudgetShare)> {
        let s3 = self.s3.as_ref().zip(self.share());
        s3.ok_or_else(|| Error::unsupported("the store of this mount does not support the S3 API"))
    }

    pub(super) fn share(&self) -> Option<&BudgetShare> {
        self.layers.as_ref().map(|layers| &layers.share)
    }

    /// Returns the error of the last attempt at a request, if that was transient.
    pub fn last_failure(&self) -> Option<String> {
        self.share()?.last_failure.lock().clone()
    }

    /// Starts journaling the adapter's own multipart uploads in `directory`. The returned future
    /// aborts the uploads left behind by an earlier process.
    pub fn enable_journal(&self, directory: &Path) -> impl Future<Output = ()> + use<> {
        let cleanup = match &self.remote {
            Some((remote, _)) => remote.adapter.enable_journal(directory),
            None => self.s3.as_ref().map(|s3| s3.enable_journal(directory).boxed()),
        };
        async move {
            if let Some(cleanup) = cleanup {
                cleanup.await;
            }
        }
    }

    /// Acquires a permit that must be held for the duration of a write.
    pub async fn acquire_write_permit(&self) -> OwnedSemaphorePermit {
        let permit =
            waiting(Wait::StoreBudget, Arc::clone(&self.write_permits).acquire_owned()).await;
        permit.expect("the semaphore is never closed")
    }

    /// Hides `directory`, which holds Larder's own data or mount point, from listings and lookups
    /// in this store and its clones.
    pub fn hide_directory(&self, directory: &Path) {
        self.own_directories.add(directory);
    }

    /// Returns the names in the store that could not be exposed.
    pub fn skipped(&self) -> &SkippedNames {
        &self.skipped
    }

    /// Returns a handle to the store whose requests run at `priority`.
    pub fn with_priority(&self, priority: &Priority) -> Arc<dyn UnderStorage> {
        let mut store = Arc::clone(&self.inner);
        if let Some(Layers { share, clock, random }) = self.layers.clone() {
            let budgeted = Budgeted::new(store, share, priority.clone());
            store = Arc::new(Retried::with_priority(budgeted, priority.clone(), clock, random));
        }
        self.view.iter().fold(store, |store, view| view(store))
    }

    /// Returns a handle to the store for foreground requests.
    pub fn foreground(&self) -> Arc<dyn UnderStorage> {
        self.with_priority(&Priority::new(Urgency::Foreground))
    }

    /// Returns the address that requests go to, if any. Stores with the same address share a
    /// budget.
    pub fn address(&self) -> Option<&str> {
        self.share().map(BudgetShare::address)
    }

    /// Returns whether there is spare capacity for `more` opportunistic requests for `key`: no
    /// request is queued, the next would be admitted immediately, its prefix is not throttled, and
    /// at most half of the mount's permits would then be in use.
    pub fn has_spare_capacity(&self, key: &Key, more: u32, urgency: Urgency) -> bool {
        self.share().is_none_or(|it| it.has_spare_capacity(Access::Read(key.name()), more, urgency))
    }

    /// Returns whether requests are waiting for one of this mount's permits. Holders that can pause
    /// should then release theirs.
    pub fn has_permit_waiters(&self) -> bool {
        self.share().is_some_and(BudgetShare::has_permit_waiters)
    }

    /// Returns the URI of `key`; see [`UnderStorage::uri`].
    pub fn uri(&self, key: &Key) -> String {
        self.inner.uri(key)
    }
}
