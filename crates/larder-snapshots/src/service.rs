// SPDX-License-Identifier: Apache-2.0
//! A node's snapshot service. Mounted snapshots are recorded in the state directory, so their
//! cached data stays readable after a restart even if the store is unreachable.

use std::{
    fmt::Debug,
    fs,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures::{
    FutureExt, Stream, StreamExt, TryStreamExt,
    future::{BoxFuture, ready},
    stream,
};
use larder_atomic_file::{AtomicFile, Durability};
use larder_client::{Filesystem, MountRecord, SnapshotDiscoverer};
use larder_core::{
    Error, FileStatus, Key, MountName, Path, Result, SnapshotName, StoreKind, TaskKind, optional,
};
use larder_ufs::mount::{MountedStore, StoreView};
use tokio::sync::mpsc;

use crate::{
    compare::{diff, verify},
    create::{
        CreationObserver, NewSnapshot, Protection, SnapshotBuilder, ensure_name_unused,
        find_native, name_taken, spool_error,
    },
    lease::SnapshotLease,
    manifest::key_of,
    pinned_id::PinnedManifestId,
    remove::{plan_removal, remove},
    request::{EventSender, SnapshotEvent, SnapshotInfo, SnapshotRequest},
    retention::{VersionRetention, would_lose_files},
    store::SnapshotStore,
    view::SnapshotView,
};

const MOUNTED_FILE: &str = "snapshots";
/// How long a purge waits to find out which snapshots of a mount keep copies.
const RETAINED_COPIES_TIMEOUT: Duration = Duration::from_secs(20);
/// How often to check whether a mounted snapshot was removed elsewhere.
const POLL_INTERVAL: Duration = Duration::from_secs(300);

/// Gives the snapshot service access to the node's mounts and their stores.
pub trait SnapshotHost: Debug + Send + Sync {
    /// Returns the node's unique id, which is stable across restarts.
    fn node(&self) -> u64;

    /// Returns the backing store of a mount.
    ///
    /// Fails with `NotFound` if the mount is unknown.
    fn storage(&self, mount: &MountName) -> Result<MountedStore>;

    /// Returns the metadata that the store last reported for a file.
    fn last_status(&self, path: &Path) -> Option<FileStatus>;

    /// Mounts a snapshot as a view of the store of `origin`, for as long as that mount refers to
    /// the same location. Unmounts it if `view` is `None`.
    fn set(&self, name: &SnapshotName, origin: &MountRecord, view: Option<StoreView>);
}

/// Mounts snapshots and handles snapshot requests.
#[derive(Debug)]
pub struct Snapshots {
    filesystem: Arc<Filesystem>,
    host: Box<dyn SnapshotHost>,
    state: PathBuf,
    mounting: Mutex<()>,
    lease: SnapshotLease,
}

/// What the name of a snapshot refers to. The snapshot need not exist.
struct ResolvedSnapshot {
    /// The origin mount.
    record: MountRecord,
    /// The store of the origin mount.
    snapshot_store: SnapshotStore,
    view: SnapshotView,
}

impl Snapshots {
    /// Opens the service and remounts the previously mounted snapshots, without contacting any
    /// store.
    pub fn open(
        filesystem: &Arc<Filesystem>,
        host: Box<dyn SnapshotHost>,
        state: PathBuf,
    ) -> Arc<Self> {
        let recorded = fs::read_to_string(state.join(MOUNTED_FILE)).unwrap_or_default();
        let snapshots = Arc::new(Self {
            filesystem: Arc::clone(filesystem),
            lease: SnapshotLease::new(format!("{:016x}", host.node()), filesystem.clock().clone()),
            host,
            state,
            mounting: Mutex::default(),
        });
        filesystem.set_discoverer(Arc::downgrade(&snapshots) as _);
        for name in recorded.lines().flat_map(|line| SnapshotName::parse(&MountName::new(line)?)) {
            if let Ok(ResolvedSnapshot { record, view, .. }) = snapshots.find(&name) {
                snapshots.set_mounted(&name, &record, Some(view));
            }
        }
        snapshots
    }

    /// Periodically unmounts snapshots that were removed elsewhere. Runs until dropped.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.filesystem.clock().sleep(POLL_INTERVAL).await;
            for name in self.mounted() {
                if let Ok(ResolvedSnapshot { record, snapshot_store, view }) = self.find(&name)
                    && let Ok(key) = key_of(&view.name)
                    && let Ok(manifest) = optional(snapshot_store.store.stat(&key).await)
                    && manifest.is_none_or(|it| it.length == 0)
                {
                    self.set_mounted(&name, &record, None);
                }
            }
        }
    }

    /// Returns a message for each snapshot that keeps copies of `path` in its store, under any
    /// mount of that location, and for each mount that could not be checked.
    pub async fn retained_copies(&self, path: &Path) -> Vec<String> {
        let Ok(own) = self.filesystem.mount(&path.mount) else { return Vec::new() };
        let mut messages = Vec::new();
        for mount in self.filesystem.mounts().iter().filter(|it| it.kind != StoreKind::Snapshot) {
            let key = own.alias(&path.key, mount);
            let (Some(key), Ok(store)) = (key, self.host.storage(&mount.name)) else { continue };
            let snapshot_store = SnapshotStore::new(store);
            let path = Path::new(mount.name.clone(), key);
            let copies = snapshot_store.retained_copies(&path).boxed();
            let found = tokio::time::timeout(RETAINED_COPIES_TIMEOUT, copies).await;
            match found.unwrap_or_else(|_| Err(Error::unavailable("timed out"))) {
                Ok(found) => messages.extend(found),
                Err(error) => {
                    messages
                        .push(format!("could not check the snapshots of {}: {error}", mount.name));
                }
            }
        }
        messages
    }

    /// Checks that a snapshot can be created.
    ///
    /// Fails with `Denied` if the mount is read-only, `AlreadyExists` if the name is or was in use,
    /// and `Invalid` if the snapshot relies on a history that the store does not keep.
    pub fn check_creation<'a>(&'a self, new: &'a NewSnapshot) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let (_, snapshot_store) = self.prepare_creation(&new.name).await?;
            ensure_name_unused(&snapshot_store, new.name.label()).await?;
            check_retention(&snapshot_store, new).await.map(drop)
        })
    }

    /// Creates a snapshot. The snapshot exists only once its manifest is written, so an interrupted
    /// creation can be repeated.
    ///
    /// # Errors
    /// As [`Snapshots::check_creation`]; also the errors of the store and of `observer`.
    pub fn create<'a>(
        &'a self,
        new: NewSnapshot,
        observer: &'a dyn CreationObserver,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.build(new, observer))
    }

    /// Removes the lease markers that a crash of this node left in the store of snapshot `name`.
    pub fn release_stale_lease<'a>(&'a self, name: &'a SnapshotName) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.lease.release_stale(&self.find(name)?.snapshot_store).await })
    }

    /// Returns a snapshot's description, and mounts the snapshot.
    ///
    /// Fails with `NotFound` if the snapshot does not exist; also the errors of the store.
    pub fn describe<'a>(&'a self, name: &'a SnapshotName) -> BoxFuture<'a, Result<SnapshotInfo>> {
        Box::pin(async move {
            let ResolvedSnapshot { record, view, .. } = self.find(name)?;
            let info = view.manifest().await?.index.info.clone();
            self.set_mounted(name, &record, Some(view));
            Ok(info)
        })
    }

    /// Runs a request and streams its events. The request runs to completion even if the stream is
    /// dropped.
    pub fn submit(self: Arc<Self>, request: SnapshotRequest) -> impl Stream<Item = SnapshotEvent> {
        let (sender, mut receiver) = mpsc::channel(256);
        TaskKind::Request.spawn(async move {
            let listener = EventSender(sender);
            SnapshotEvent::report(self.execute(request, &listener).boxed(), &listener.0).await;
        });
        stream::poll_fn(move |context| receiver.poll_recv(context))
    }

    async fn execute(&self, request: SnapshotRequest, listener: &EventSender) -> Result<()> {
        match request {
            SnapshotRequest::Create { .. } => Err(Error::internal("creation must run as a job")),
            SnapshotRequest::Show(name) => {
                let info = self.describe(&SnapshotName::parse(&name)?).await?;
                listener.send(SnapshotEvent::Snapshot(info)).await;
                Ok(())
            }
            SnapshotRequest::List(mount) => {
                let snapshot_store = SnapshotStore::new(self.host.storage(&mount)?);
                for (name, _) in snapshot_store.manifests().await? {
                    match snapshot_store.view(&name).manifest().await {
                        Ok(it) => {
                            listener.send(SnapshotEvent::Snapshot(it.index.info.clone())).await
                        }
                        Err(error) => {
                            listener.send_finding("unreadable", &name, error.to_string()).await
                        }
                    }
                }
                Ok(())
            }
            SnapshotRequest::Verify(name) => {
                let view = self.find(&SnapshotName::parse(&name)?)?.view;
                listener.send_if_uncertain(&view.manifest().await?.index.info).await;
                verify(&view, listener).await
            }
            SnapshotRequest::Diff(old, new) => {
                let old = self.find(&SnapshotName::parse(&old)?)?.view;
                listener.send_if_uncertain(&old.manifest().await?.index.info).await;
                if let Ok(ResolvedSnapshot { view: new, .. }) =
                    SnapshotName::parse(&new).and_then(|it| self.find(&it))
                {
                    listener.send_if_uncertain(&new.manifest().await?.index.info).await;
                    let entries = new.manifest().await?.entries_from(&*new.store, "");
                    return diff(&old, &(Arc::new(new.clone()) as _), entries, listener).await;
                }
                let now = SnapshotStore::new(self.host.storage(&new)?);
                let info = &old.manifest().await?.index.info;
                let own = info.native_root();
                let files = now.files("", &info.path).try_filter(move |it| {
                    ready(own.is_none_or(|own| !it.key.as_str().starts_with(own)))
                });
                diff(&old, &now.store, files.boxed(), listener).await
            }
            SnapshotRequest::Remove(name) => {
                let name = SnapshotName::parse(&name)?;
                let ResolvedSnapshot { record, snapshot_store, view } = self.find(&name)?;
                self.filesystem.authorizer().check_writable(&record.name)?;
                let removal = remove(&snapshot_store, &view.name).boxed();
                self.lease.run_exclusive(&snapshot_store, &view.name, removal).await?;
                self.set_mounted(&name, &record, None);
                Ok(())
            }
            SnapshotRequest::Removal(name) => {
                let name = SnapshotName::parse(&name)?;
                let ResolvedSnapshot { record, snapshot_store, view } = self.find(&name)?;
                self.filesystem.authorizer().check_writable(&record.name)?;
                listener
                    .send(SnapshotEvent::Removal(plan_removal(&snapshot_store, &view.name).await?))
                    .await;
                Ok(())
            }
        }
    }

    async fn build(&self, new: NewSnapshot, observer: &dyn CreationObserver) -> Result<()> {
        let (record, snapshot_store) = self.prepare_creation(&new.name).await?;
        let retention = check_retention(&snapshot_store, &new).await?;
        let NewSnapshot { name: snapshot, path, protection, created, at, trusts_history } = new;
        let keep = protection == Protection::Copies;
        if let Some(at) = at {
            if keep || at > created {
                let problem = if keep { "excludes --keep" } else { "needs a time in the past" };
                return Err(Error::invalid(format!("--at {problem}")));
            }
            self.check_versioning(snapshot.mount_name()).await?;
        }
        let name = snapshot.label().to_owned();
        let info =
            SnapshotInfo { name: name.clone(), path, created, at, ..SnapshotInfo::default() };
        let known =
            &|key: &Key| self.host.last_status(&Path::new(record.name.clone(), key.clone()));
        let file = tempfile::tempfile_in(&self.state).map_err(spool_error)?.into();
        let work = SnapshotBuilder {
            snapshot_store: &snapshot_store,
            kind: record.kind,
            protection,
            retention,
            trusts_history,
            cached_status: known,
            observer,
        }
        .run(info, file)
        .boxed();
        if keep { self.lease.run_exclusive(&snapshot_store, &name, work).await } else { work.await }
    }

    async fn check_versioning(&self, snapshot: &MountName) -> Result<()> {
        let found = self.find(&SnapshotName::parse(snapshot)?)?;
        match found.snapshot_store.mounted.is_versioned().await {
            Ok(false) => Err(Error::unsupported("the bucket has no history: versioning is off")),
            Ok(true) | Err(_) => Ok(()),
        }
    }

    /// Checks whether this node can create the snapshot `name`. Returns the mount to take the
    /// snapshot of, and its store.
    async fn prepare_creation(&self, name: &SnapshotName) -> Result<(MountRecord, SnapshotStore)> {
        let ResolvedSnapshot { record, snapshot_store, .. } = self.find(name)?;
        self.filesystem.authorizer().check_writable(&record.name)?;
        if PinnedManifestId::of(&self.state, &record, name.label()).id().await.is_some() {
            return Err(name_taken(name.label()));
        }
        Ok((record, snapshot_store))
    }

    /// Resolves a snapshot name to its origin mount, that mount's store, and the snapshot's view.
    fn find(&self, snapshot: &SnapshotName) -> Result<ResolvedSnapshot> {
        let is_ordinary = |record: &MountRecord| record.kind != StoreKind::Snapshot;
        let invalid = || SnapshotName::invalid(snapshot.mount_name());
        if self.filesystem.mount(snapshot.mount_name()).is_ok_and(|it| is_ordinary(&it)) {
            return Err(invalid());
        }
        let record = self.filesystem.mount(snapshot.origin())?;
        let record = Some(record).filter(is_ordinary).ok_or_else(invalid)?;
        let snapshot_store = SnapshotStore::new(self.host.storage(&record.name)?);
        let view = SnapshotView {
            pinned_id: Some(PinnedManifestId::of(&self.state, &record, snapshot.label())),
            ..snapshot_store.view(snapshot.label())
        };
        Ok(ResolvedSnapshot { record, snapshot_store, view })
    }

    fn mounted(&self) -> Vec<SnapshotName> {
        self.filesystem.mounts().iter().filter_map(MountRecord::snapshot_name).collect()
    }

    /// Mounts or unmounts a snapshot of `origin`. The snapshot's mount has the same location as
    /// `origin`, so the two share cached pages.
    fn set_mounted(
        &self,
        name: &SnapshotName,
        origin: &MountRecord,
        mounted: Option<SnapshotView>,
    ) {
        let _guard = self.mounting.lock();
        if self.mounted().contains(name) == mounted.is_some() {
            return;
        }
        self.filesystem.rights().register_snapshot(name);
        let over_store = |view: SnapshotView| -> StoreView {
            Arc::new(move |store| Arc::new(SnapshotView { store, ..view.clone() }))
        };
        self.host.set(name, origin, mounted.map(over_store));
        let names: String =
            self.mounted().iter().map(|it| format!("{}\n", it.mount_name())).collect();
        let file = self.state.join(MOUNTED_FILE);
        if let Err(error) = AtomicFile::new(&file, Durability::Unsynced).write(names) {
            // This is not fatal: after a restart, each snapshot is rediscovered on its next access.
            tracing::warn!(%error, "failed to record the mounted snapshots");
        }
    }
}

/// Returns which old versions the store keeps. Rejects a snapshot that relies on the store's
/// history if there is none at all; the creation then checks each file.
async fn check_retention(store: &SnapshotStore, new: &NewSnapshot) -> Result<VersionRetention> {
    if new.protection != Protection::StoreHistory {
        return VersionRetention::assumed(&store.mounted);
    }
    if store.mounted.is_directory() && find_native(store, new.name.label()).await.is_none() {
        return Err(would_lose_files("a directory keeps no old versions"));
    }
    match VersionRetention::fetch(&store.mounted, &new.path).await? {
        VersionRetention::Unreliable(cause) => Err(would_lose_files(cause)),
        retention => Ok(retention),
    }
}

impl SnapshotDiscoverer for Snapshots {
    fn discover(&self, name: SnapshotName) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Ok(ResolvedSnapshot { record, snapshot_store, view }) = self.find(&name) else {
                return Ok(());
            };
            let view = SnapshotView { store: snapshot_store.mounted.foreground(), ..view };
            if optional(view.manifest().await)?.is_some() {
                self.set_mounted(&name, &record, Some(view));
            }
            Ok(())
        })
    }
}
