// SPDX-License-Identifier: Apache-2.0
//! The crate's entry point. [`Filesystem`] wires up the components and delegates each call to one
//! of them. Some calls go directly to the worker once they are authorized. The methods are grouped
//! into `access`, `files`, `batch`, `copy`, `moves`, `link`, `bulk`, `queues`, `barriers` and
//! `node`.

mod access;
mod attributes;
mod barrier_scope;
mod barriers;
mod batch;
mod bulk;
mod copy;
mod files;
mod link;
mod moves;
mod node;
mod queues;

use std::sync::{Arc, OnceLock, Weak};

use larder_core::{Clock, MemoryBudget, Metrics, MountName, MountPoints, Path, Result};
use larder_protocol::{
    mounts::MountRecord,
    wire::service::{MetadataService, Services},
};
use larder_rights::AccessControl;

use crate::{
    auth::{Authorizer, DelegatedAuth, KeyPermissions, TransferLimiter, Visibility},
    batch::{Announcer, BatchMemory},
    claims::NameClaims,
    corrupt_parquet::CorruptParquetFiles,
    directory::DirectoryTree,
    discover::SnapshotDiscoverer,
    handle::{FileCompleter, FileOpener, HandleReader, LocalFiles},
    mount_table::{MountListener, MountTable},
    namespace::Namespace,
    prefetch::{OpenModels, Prefetcher},
    read::StreamReader,
    resources::Resources,
    worker_link::WorkerLink,
    writer::Writer,
};

pub use self::{
    barrier_scope::{
        Barrier, BarrierKind, PeerBarrier, PeerBarriers, StrandedChange, UnsavedChanges,
    },
    link::{LinkContent, LinkRequest},
};
pub use crate::worker_link::REPLY_WAIT_MAX;

/// The components of a [`Filesystem`].
#[derive(Debug)]
pub struct FilesystemParts {
    /// The mounts. If two have the same name, the last one wins.
    pub mounts: Vec<MountRecord>,
    /// The worker in this process.
    pub worker: Services,
    /// The access control state: the named access keys, and the identities used for anonymous
    /// callers and for users of the FUSE mount.
    pub rights: Arc<AccessControl>,
    /// The memory budget of the process.
    pub budget: MemoryBudget,
    /// The clock of the process.
    pub clock: Clock,
    /// The metrics registry.
    pub metrics: Arc<Metrics>,
}

/// Larder's namespace, shared by all front ends.
#[derive(Debug)]
pub struct Filesystem {
    worker: Services,
    metadata: Arc<WorkerLink<dyn MetadataService>>,
    mounts: Arc<MountTable>,
    corrupt_parquet: Arc<CorruptParquetFiles>,
    budget: MemoryBudget,
    clock: Clock,
    metrics: Arc<Metrics>,
    authorizer: Arc<Authorizer>,
    delegated: Arc<DelegatedAuth>,
    visibility: Arc<Visibility>,
    namespace: Arc<Namespace>,
    tree: Arc<DirectoryTree>,
    streams: Arc<StreamReader>,
    batches: Arc<BatchMemory>,
    announcer: Arc<Announcer>,
    opener: Arc<FileOpener>,
    handles: Arc<HandleReader>,
    models: Arc<OpenModels>,
    local: Arc<LocalFiles>,
    writer: Arc<Writer>,
    refusals: copy::Refusals,
    claims: OnceLock<Weak<dyn NameClaims>>,
}

impl Filesystem {
    /// Creates the file system. Does no I/O.
    pub fn new(parts: FilesystemParts) -> Arc<Self> {
        let FilesystemParts { mounts, worker, rights, budget, clock, metrics } = parts;
        let resources = Resources {
            worker,
            mounts: MountTable::new(mounts),
            rights,
            corrupt_parquet: Arc::default(),
            budget,
            clock,
            metrics,
        };
        let rights = Arc::clone(&resources.rights);
        let mounts = Arc::clone(&resources.mounts);
        resources.worker.loads.set_read_permissions(Arc::new(KeyPermissions { rights, mounts }));
        let authorizer = Authorizer::new(&resources);
        let delegated = DelegatedAuth::new(&resources, &authorizer);
        let transfers = TransferLimiter::new(&resources, &authorizer);
        let prefetcher = Prefetcher::new(&resources, &transfers);
        let tree = DirectoryTree::new(&resources, &authorizer, &prefetcher.siblings);
        let models = OpenModels::new(&resources, &prefetcher);
        Arc::new(Self {
            visibility: Visibility::new(&resources, &authorizer, &delegated),
            namespace: Namespace::new(&resources, &authorizer, &delegated),
            streams: StreamReader::new(
                &resources,
                &authorizer,
                &delegated,
                &transfers,
                &prefetcher,
            ),
            batches: BatchMemory::new(&resources.budget, &resources.clock),
            announcer: Announcer::new(&resources, &authorizer, &delegated, &transfers),
            opener: FileOpener::new(&resources, &authorizer, &delegated, &transfers, &tree),
            handles: HandleReader::new(&resources, &transfers, &prefetcher, &models),
            models,
            local: LocalFiles::new(&resources, FileCompleter::new(&prefetcher)),
            writer: Writer::new(&resources, &authorizer, &transfers),
            refusals: copy::Refusals::default(),
            claims: OnceLock::new(),
            authorizer,
            delegated,
            tree,
            metadata: WorkerLink::new(&resources.worker.metadata, &resources.clock),
            worker: resources.worker,
            mounts: resources.mounts,
            corrupt_parquet: resources.corrupt_parquet,
            budget: resources.budget,
            clock: resources.clock,
            metrics: resources.metrics,
        })
    }

    /// Whether files of this mount may be written.
    pub fn is_writable(&self, name: &MountName) -> bool {
        self.mounts.with_mount(name, |mount| mount.is_writable).unwrap_or(false)
    }

    /// Returns the kind of a mount's backing store.
    pub fn kind(&self, name: &MountName) -> larder_core::StoreKind {
        self.mounts.with_mount(name, |it| it.kind).unwrap_or_default()
    }

    /// The memory budget of this process.
    pub fn budget(&self) -> &MemoryBudget {
        &self.budget
    }

    /// Returns the process's metrics, in which front ends count their requests.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    /// The clock of this process.
    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Every mount, ordered by name.
    pub fn mounts(&self) -> Arc<[MountRecord]> {
        self.mounts.mounts()
    }

    /// Returns the places of the mounts.
    pub fn mount_points(&self) -> Arc<MountPoints> {
        self.mounts.points()
    }

    /// Returns whether the mount of `path` exists, or `path` is a directory above a mount.
    pub fn may_exist(&self, path: &Path) -> bool {
        self.mount(&path.mount).is_ok() || !self.mount_points().inside(path).is_empty()
    }

    /// Returns the mount points, or `None` if all mounts are top-level directories with plain
    /// names. That case takes no lock.
    pub fn nested_mount_points(&self) -> Option<Arc<MountPoints>> {
        self.mounts.nested_points()
    }

    /// Returns the mount and the key of a path that leads into no snapshot, or into a mounted one.
    pub fn resolve(&self, text: &str) -> Result<Path> {
        self.mounts.points().resolve(text)
    }

    /// Like [`Self::resolve`], but first mounts the snapshot that the path leads into.
    pub async fn path_of(&self, text: &str) -> Result<Path> {
        self.mounts.discover_path(text).await?;
        self.resolve(text)
    }

    /// Replaces the set of mounts. Only the owner of the process's mount table calls this, after
    /// it has registered the new mounts with the worker.
    pub fn set_mounts(&self, mounts: Vec<MountRecord>) {
        self.mounts.set_mounts(mounts)
    }

    /// Registers a listener that is called after a mount has been changed or removed.
    pub fn on_mount_change(&self, listener: &Arc<dyn MountListener>) {
        self.mounts.add_listener(listener);
    }

    /// Returns the caller for a program on a FUSE mount that has the rights of the key `name`.
    /// It is denied everything while no such key exists.
    pub fn key_caller(&self, name: &Arc<str>) -> crate::Caller {
        let principal =
            crate::Principal::Restricted(Arc::clone(name), self.rights().named_identity(name));
        crate::Caller::new(crate::FrontEndKind::Mount, principal)
    }

    /// Returns the mount with this name.
    ///
    /// Fails with `NotFound`, with the existing mounts listed in the message.
    pub fn mount(&self, name: &MountName) -> Result<MountRecord> {
        self.mounts.mount(name)
    }

    /// Sets the snapshot discoverer. Only the first call has an effect.
    pub fn set_discoverer(&self, discoverer: Weak<dyn SnapshotDiscoverer>) {
        self.mounts.set_discoverer(discoverer)
    }

    /// Mounts `name` if it is a snapshot that is not mounted yet. Call this before looking up a
    /// mount.
    pub fn discover(&self, name: &str) -> impl Future<Output = Result<()>> {
        self.mounts.discover(name)
    }
}
