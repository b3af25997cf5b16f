// SPDX-License-Identifier: Apache-2.0
//! The interface that a worker provides to its clients: one trait for each group of callers.
//!
//! All calls are cancel-safe: dropping one does not affect others. No method has a default, so an
//! implementation cannot omit one unnoticed.

use std::{fmt::Debug, fs::File, path::PathBuf, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use larder_async_trait::async_trait;
use larder_core::{
    Attributes, FileContent, FileStatus, Key, MountName, Path, RangeSpec, Result, UnixMillis,
    attribute::{Lookups, StoreDefaults},
    link::{EntryOperation, SymlinkEntry},
    tree::{TreePage, TreeRequest},
};

use super::{
    dataset::{RoomRequest, RuleReport},
    message::{
        CacheRequest, DiskReport, Explanation, FreeReply, FreeRequest, LeafRequest, LeaveReport,
        ListReply, ListRequest, LoadReply, LoadRequest, OmittedReport, PartReply, PartRequest,
        ReadReply, ReadRequest, RepeatedReads, StatReply, StatRequest, WholeFile, WholeFileRequest,
        WorkerReport,
    },
    move_lock::NameGuard,
    prefetch::{PrefetchRequest, Prefetched},
    rename::Rename,
    table::CachePolicy,
    write::{
        AtomicCreate, CopyRequest, FetchReply, FetchRequest, ForwardReply, ForwardRequest,
        OpenUpload, Removal, UploadRequest, WriteRequest,
    },
    zone::Zone,
};

/// A listener for files that are deleted or overwritten.
pub trait ChangeListener: Send + Sync {
    /// Called with the file's previous metadata. Implementations must not block.
    fn on_replaced(&self, path: &Path, previous: &FileStatus);

    /// Called after a change through any node has been applied to this node's caches. The root of a
    /// mount stands for all of its files. Implementations must not block.
    fn on_changed(&self, path: &Path);

    /// Called while another node renames the directory `uri`. Implementations must not block.
    fn on_renaming(&self, uri: &str);

    /// Applies a step of another mount's rename. Calls wait until the guard is dropped.
    fn apply(&self, step: &Rename) -> Option<BoxFuture<'static, NameGuard>>;

    /// Returns the files that are being written, whose renames the listener must be told of.
    fn written_files(&self) -> Vec<Path>;

    /// Returns what is left to do before the changes reported so far may be acknowledged.
    fn settled(&self) -> Option<BoxFuture<'static, ()>>;
}

/// A worker's services, of which each component of a client holds those that it calls.
#[derive(Debug, Clone)]
pub struct Services {
    /// Reads file data through the cache.
    pub reads: Arc<dyn ReadService>,
    /// Resolves names to metadata and listings.
    pub metadata: Arc<dyn MetadataService>,
    /// Tracks and ends the validity of cached metadata.
    pub freshness: Arc<dyn FreshnessService>,
    /// Fills the cache ahead of readers.
    pub loads: Arc<dyn LoadService>,
    /// Changes files in their stores.
    pub writes: Arc<dyn WriteService>,
    /// Queries a store directly, bypassing the cache.
    pub stores: Arc<dyn StoreService>,
    /// Inspects and manages this node's cache.
    pub admin: Arc<dyn AdminService>,
}

impl Services {
    /// Returns the services of a worker that implements all of them.
    pub fn of<W>(worker: &Arc<W>) -> Self
    where
        W: ReadService + MetadataService + FreshnessService + LoadService,
        W: WriteService + StoreService + AdminService + 'static,
    {
        Self {
            reads: Arc::clone(worker) as _,
            metadata: Arc::clone(worker) as _,
            freshness: Arc::clone(worker) as _,
            loads: Arc::clone(worker) as _,
            writes: Arc::clone(worker) as _,
            stores: Arc::clone(worker) as _,
            admin: Arc::clone(worker) as _,
        }
    }
}

/// Reads file data through the cache.
#[async_trait]
pub trait ReadService: Send + Sync + Debug {
    /// Reads a range of one version of a file.
    async fn read(&self, request: ReadRequest) -> Result<ReadReply>;
    /// Records reads that the client served from its cached extents. Does not block.
    fn record_reads(&self, reads: RepeatedReads);
    /// Returns a local file that is an exact copy of one version, as a single extent at offset 0.
    /// Returns `None` if the worker has no such file to offer. Never queries the store. The caller
    /// must verify the checksums, unless the fill is recent enough.
    async fn whole_file(&self, request: WholeFileRequest) -> Result<Option<WholeFile>>;
    /// Records that a file from [`Self::whole_file`] was opened for direct reads. The worker
    /// can't see those reads, so it counts one read of the entire file.
    async fn record_whole_file_read(&self, request: WholeFileRequest) -> Result<()>;
}

/// Resolves names to metadata and listings.
#[async_trait]
pub trait MetadataService: Send + Sync + Debug {
    /// Returns a file's metadata, subject to the mount's freshness rule.
    async fn stat(&self, request: StatRequest) -> Result<StatReply>;
    /// Returns the metadata of a file, if an earlier listing showed that no directory has the same
    /// name.
    ///
    /// The caller must fall back to a listing if this returns `None`, which happens when:
    ///
    /// - it is unknown whether such a directory exists,
    /// - the metadata has expired and the request forbids revalidation, or
    /// - a cached listing already has the answer.
    async fn stat_leaf(&self, request: LeafRequest) -> Result<Option<StatReply>>;
    /// Returns the byte range of one part of a multipart object; `None` if the store does not
    /// report it.
    async fn part(&self, request: PartRequest) -> Result<Option<PartReply>>;
    /// Returns one page of a listing, subject to the mount's freshness rule. If the page shows that
    /// `lookup_key` does not exist, it is no older than any file that was read from the mount.
    async fn list(&self, request: ListRequest, lookup_key: Option<&str>) -> Result<ListReply>;
    /// Returns whether a lookup of `key` with [`Self::list`] would be served from the cache.
    fn has_page(&self, request: ListRequest, key: &str) -> bool;
    /// Returns whether `name` is a directory because a file below it exists, with the age of that
    /// evidence. `name` has no trailing slash.
    async fn known_directory(&self, _name: &Path) -> Option<Duration> {
        None
    }
    /// Returns what the cache tells of the object that holds a directory's owners and mode. Never
    /// queries the store.
    async fn known_marker(&self, _marker: &Path) -> KnownMarker {
        KnownMarker::Unknown
    }
    /// Records that a program has asked for this listing, and so knows the names in it.
    fn record_listing(&self, _request: &ListRequest) {}
}

/// What the cache tells of a directory's marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KnownMarker {
    /// There is none, as the store has reported this long ago.
    Absent(Duration),
    /// Nothing below the directory is cached, so a lookup in it will list it. That listing also
    /// shows whether there is a marker.
    Unvisited,
    /// A request for the marker is the cheapest way to learn more.
    Unknown,
}

/// Tracks and ends the validity of cached metadata.
#[async_trait]
pub trait FreshnessService: Send + Sync + Debug {
    /// Returns a file's cached metadata, if `stale_if_error` allows its use during a store outage.
    /// Never queries the store.
    fn stale_status(&self, path: &Path) -> Option<FileStatus>;
    /// Checks that the version in `status` is consistent with earlier listings, because query
    /// engines plan their reads from listings.
    ///
    /// Fails with `Stale` if a cached listing returned a different version of this file, and no
    /// later listing has returned the version in `status`. A read of a range also fails, once, if
    /// it has found a version that was cached replaced.
    async fn check_listed(&self, path: &Path, status: &FileStatus, span: RangeSpec) -> Result<()>;
    /// Returns for how much longer metadata that is `age` old may be cached. The key of a directory
    /// is empty or ends with a slash.
    fn lifetime(&self, path: &Path, age: Duration) -> Duration;
    /// Registers a listener that is called when a previously seen file is found to be replaced or
    /// deleted, or is written through Larder. The listener runs before any caller sees the response
    /// that revealed the change.
    fn on_replaced(&self, listener: &Arc<dyn ChangeListener>);
    /// Has all nodes revalidate these files before their next use. Cached data is kept.
    async fn expire(&self, mount: &MountName, keys: Vec<Key>);
    /// Returns when a peer last passed on a call of [`Self::expire`].
    fn last_expired_by_peer(&self) -> Option<UnixMillis>;
}

/// Fills the cache ahead of readers.
#[async_trait]
pub trait LoadService: Send + Sync + Debug {
    /// Loads one file into the cache.
    async fn load(&self, request: LoadRequest) -> Result<LoadReply>;
    /// Caches a range that is about to be read. Returns it, unless nothing had to be fetched.
    async fn prefetch(&self, request: PrefetchRequest) -> Result<Option<Prefetched>>;
    /// Returns whether part of a prefetched range has not been read yet. Does not block.
    fn is_unread(&self, fetched: Prefetched) -> bool;
    /// Returns how many bytes of a file version this node has cached. Does not block.
    fn cached_bytes(&self, content: FileContent) -> u64;
    /// Returns the capacity of the cache in bytes.
    fn cache_capacity(&self) -> u64;
    /// Returns how many bytes one reader may fetch ahead, so that the cache keeps them until they
    /// are read. Does not block.
    fn room_for_unread(&self) -> u64;
    /// Returns how many bytes may be loaded ahead of a scan that is reading this file, or `None` if
    /// its tree must not be listed for that. Does not block.
    fn room_for_scan(&self, path: &Path, status: &FileStatus) -> Option<u64>;
    /// Attributes upcoming reads and cache fills of this file to the named access key, so that they
    /// count against the key's quota, and as the key's evidence for prefetching.
    fn charge(&self, path: Path, key: &str);
    /// Sets the source of the keys' permissions, which limit what is prefetched for them.
    fn set_read_permissions(&self, permissions: Arc<dyn ReadPermissions>);
}

/// Says what an access key may read. It never authorizes a request.
pub trait ReadPermissions: Send + Sync + Debug {
    /// Returns whether the policy of the key with this name allows it to read `path`.
    fn may_read(&self, key: &str, path: &Path) -> bool;
}

/// Changes files in their stores.
#[async_trait]
pub trait WriteService: Send + Sync + Debug {
    /// Writes an entire file, and returns its metadata once the store has it. Later reads through
    /// any node return this version or a newer one.
    async fn write(&self, request: WriteRequest) -> Result<FileStatus>;
    /// Writes a large file as a multipart upload. If the call fails or is dropped, the uploaded
    /// parts stay in the store until the upload is resumed or aborted.
    async fn upload(&self, request: UploadRequest) -> Result<FileStatus>;
    /// Aborts a multipart upload, freeing its parts in the store.
    async fn abort_upload(&self, path: Path, upload: String) -> Result<()>;
    /// Begins a multipart upload to an object store, whose parts the caller sends one by one.
    /// `base` is the file's current version, if parts are to be copied from that version.
    async fn begin_upload(
        &self,
        path: Path,
        attributes: Attributes,
        base: Option<FileStatus>,
    ) -> Result<Box<dyn OpenUpload>>;
    /// Removes a file. Succeeds if it does not exist, unless its directory has just been renamed.
    async fn remove(&self, path: Path, removal: Removal) -> Result<()>;
    /// Returns whether the store can make this copy, with its precondition as safe as on an upload.
    /// This may probe the store, so call it only for an authorized writer.
    async fn can_copy(&self, request: &CopyRequest) -> Result<bool>;
    /// Has the store copy `request.source`, which must be given.
    async fn copy(&self, request: CopyRequest) -> Result<FileStatus>;
    /// Makes the changes below two directories wait on every node, until the guard is dropped.
    async fn lock_directories(&self, from: &Path, to: &Path) -> Result<NameGuard>;
    /// Has the other mounts apply a step of a rename, which lasts until the guard is dropped.
    async fn announce_rename(&self, step: Rename) -> Result<NameGuard>;
    /// Returns how a file of `length` bytes can be created atomically. This may probe the store, so
    /// call it only for an authorized writer.
    async fn atomic_create(&self, path: &Path, length: u64) -> Result<AtomicCreate>;
    /// Performs a link or rename operation in a local directory store.
    async fn entry_operation(
        &self,
        path: Path,
        operation: EntryOperation,
    ) -> Result<Vec<SymlinkEntry>>;
    /// Forwards an S3 request to an S3-compatible store.
    async fn forward(&self, request: ForwardRequest) -> Result<ForwardReply>;
}

/// Queries a store directly, bypassing the cache.
#[async_trait]
pub trait StoreService: Send + Sync + Debug {
    /// Reads from the store, bypassing the cache.
    async fn fetch(&self, request: FetchRequest) -> Result<FetchReply>;
    /// Returns a file's metadata for a job: from the store, at lower priority than readers, and
    /// without caching it.
    async fn bulk_stat(&self, path: Path) -> Result<FileStatus>;
    /// Returns one page of a recursive listing for a job, read from the file system and not cached.
    async fn list_tree(&self, mount: &MountName, request: TreeRequest) -> Result<TreePage>;
    /// Fetches the attributes of a file that a stat omits. `known` is its metadata, if any.
    async fn look_up_attributes(
        &self,
        path: Path,
        known: Option<&FileStatus>,
        lookups: Lookups,
    ) -> Result<Attributes>;
    /// Returns the defaults of a mount's store that matter for a copy of a file with `source`.
    async fn store_defaults(&self, mount: &MountName, source: &Attributes)
    -> Result<StoreDefaults>;
    /// Returns the creation date of a mount's bucket, if the store reports it.
    async fn bucket_creation_date(&self, mount: &MountName) -> Result<Option<String>>;
    /// Returns the names omitted so far from listings of a mount's store. Much cheaper than a full
    /// report.
    fn omitted_names(&self, mount: &MountName) -> Vec<OmittedReport>;
}

/// Inspects and manages this node's cache.
#[async_trait]
pub trait AdminService: Send + Sync + Debug {
    /// Evicts a file or a prefix from the cache.
    async fn free(&self, request: FreeRequest) -> Result<FreeReply>;
    /// Evicts a file from [`ReadService::whole_file`], so that the caller may change it. Returns
    /// `false` if another reader may be using it. Blocks on the disk.
    fn give_up_file(&self, file: &File) -> Result<bool>;

    /// Returns everything known about one file, without querying the store.
    async fn explain(&self, request: StatRequest) -> Result<Explanation>;
    /// Returns how many bytes of a version are cached on this node or on their owners. With
    /// `zone`, only the owners in that other zone count.
    async fn cached_bytes(
        &self,
        _path: &Path,
        _status: &FileStatus,
        _zone: Option<&str>,
    ) -> Result<u64> {
        Ok(0)
    }

    /// Like [`Self::cached_bytes`], for the node of the zone that has the least on its own disks.
    async fn cached_bytes_everywhere(
        &self,
        _path: &Path,
        _status: &FileStatus,
        _zone: Option<&str>,
    ) -> Result<u64> {
        Ok(0)
    }

    /// Returns the zones that cache a mount. Empty if no node has a zone, or the mount is private.
    fn zones(&self, _mount: &MountName) -> Vec<Zone> {
        Vec::new()
    }

    /// Returns the most bytes that a load can leave in the cache, and what limits them.
    fn room(&self, _request: RoomRequest<'_>) -> Option<(u64, String)> {
        None
    }

    /// Returns the rules in effect, without their usage. Does not block.
    fn rules(&self) -> Vec<RuleReport> {
        Vec::new()
    }

    /// Checks a rule that a command is about to set.
    fn check_rule(&self, _rule: &RuleReport) -> Result<()> {
        Ok(())
    }
    /// Returns the peer address of the owner of each piece of a file, or nothing if the file is not
    /// placed in a cluster. Does not block.
    fn locate(&self, path: &Path, length: u64) -> Vec<String>;
    /// Applies pins and rules. Blocks for a time that grows with the files of pinned tables.
    fn set_cache_policy(&self, pinned: CachePolicy) -> Result<()>;
    /// Changes one of the worker's cache directories, and returns the resulting state of all of
    /// them.
    async fn cache(&self, request: CacheRequest) -> Result<Vec<DiskReport>>;
    /// Returns the error of the last attempt at the store of a mount, if that is worth a retry.
    fn store_error(&self, _mount: &MountName) -> Option<String> {
        None
    }

    /// Returns the cache directories. Much cheaper than a full report.
    fn cache_directories(&self) -> Vec<PathBuf>;
    /// Starts handing cached data over to other nodes before this node leaves, and returns the
    /// progress. Set `is_watched` if a client is following the progress and must see the handover
    /// complete before the node exits.
    async fn leave(&self, is_watched: bool) -> Result<LeaveReport>;
    /// Returns the worker's status and statistics.
    async fn report(&self) -> Result<WorkerReport>;
}
