// SPDX-License-Identifier: Apache-2.0
//! The interface that a worker provides to its clients.

use std::{fmt::Debug, path::PathBuf, sync::Arc};

use async_trait::async_trait;
use larder_core::{
    Attributes, Error, Extent, FileContent, FileStatus, Key, MountName, Path, Result, UnixMillis,
    Version,
    attribute::{Lookups, StoreDefaults},
    link::{EntryOperation, SymlinkEntry},
    tree::{TreePage, TreeRequest},
};

use super::message::{
    CacheRequest, DiskReport, Explanation, FreeReply, FreeRequest, LeafRequest, LeaveReport,
    ListReply, ListRequest, LoadReply, LoadRequest, OmittedReport, PartReply, PartRequest,
    ReadReply, ReadRequest, RepeatedReads, StatReply, StatRequest, WholeFileRequest, WorkerReport,
};
use super::prefetch::{PrefetchRequest, Prefetched};
use super::table::PinnedTables;
use super::write::{
    AtomicCreate, BulkCopy, CopyRequest, FetchReply, FetchRequest, ForwardReply, ForwardRequest,
    OpenUpload, UploadRequest, WriteRequest,
};

/// A listener for files that are deleted or overwritten.
pub trait ChangeListener: Send + Sync {
    /// Called with the file's previous metadata. Implementations must not block.
    fn on_replaced(&self, path: &Path, previous: &FileStatus);
}

/// The operations of a worker. All calls are cancel-safe: dropping one does not affect others.
#[async_trait]
pub trait Service: Send + Sync + Debug {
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
    /// Returns a listing page in which to look up `key`. If the page shows that there is no such
    /// file or directory, it is no older than any file that was read from the mount before.
    async fn list_for_lookup(&self, request: ListRequest, _key: &str) -> Result<ListReply> {
        self.list(request).await
    }
    /// Returns a file's cached metadata, if `stale_if_error` allows its use during a store outage.
    /// Never queries the store.
    fn stale_status(&self, _path: &Path) -> Option<FileStatus> {
        None
    }

    /// Reads a range of one version of a file.
    async fn read(&self, request: ReadRequest) -> Result<ReadReply>;
    /// Attributes upcoming cache fills for this file to the named access key, so that they count
    /// against its quota.
    fn charge(&self, _path: Path, _key: &str) {}

    /// Records reads that the client served from its cached extents. Does not block.
    fn record_reads(&self, reads: RepeatedReads);
    /// Returns a local file that is an exact copy of one version, as a single extent at offset 0.
    /// Returns `None` if the worker has no such file to offer. Never queries the store. As with any
    /// extent, the caller must verify the checksums.
    async fn whole_file(&self, request: WholeFileRequest) -> Result<Option<Extent>>;
    /// Records that a file from [`Service::whole_file`] was opened for direct reads. The worker
    /// can't see those reads, so it counts one read of the entire file.
    async fn record_whole_file_read(&self, request: WholeFileRequest) -> Result<()>;
    /// Returns one page of a listing, subject to the mount's freshness rule.
    async fn list(&self, request: ListRequest) -> Result<ListReply>;
    /// Returns whether [`Service::list_for_lookup`] would be served from the cache.
    fn has_page(&self, _request: ListRequest, _key: &str) -> bool {
        false
    }
    /// Checks that the version in `status` is consistent with earlier listings, because query
    /// engines plan their reads from listings. Fails with `Stale` if a cached listing returned a
    /// different version of this file, and no later listing has returned the version in `status`.
    async fn check_listed(&self, _path: &Path, _status: &FileStatus) -> Result<()> {
        Ok(())
    }
    /// Registers a listener that is called when a previously seen file is found to be replaced or
    /// deleted, or is written through Larder. The listener runs before any caller sees the response
    /// that revealed the change. The default implementation never calls it.
    fn on_replaced(&self, _listener: &Arc<dyn ChangeListener>) {}
    /// Returns the byte range of one part of a multipart object; `None` if the store does not
    /// report it.
    async fn part(&self, request: PartRequest) -> Result<Option<PartReply>>;
    /// Loads one file into the cache.
    async fn load(&self, request: LoadRequest) -> Result<LoadReply>;
    /// Caches a range that is about to be read. Returns it, unless nothing had to be fetched.
    async fn prefetch(&self, _request: PrefetchRequest) -> Result<Option<Prefetched>> {
        Ok(None)
    }
    /// Returns whether part of a prefetched range has not been read yet. Does not block.
    fn is_unread(&self, _fetched: Prefetched) -> bool {
        false
    }
    /// Returns how many bytes of a file version this node has cached. Does not block.
    fn cached_bytes(&self, _content: FileContent) -> u64 {
        0
    }
    /// Returns the capacity of the cache in bytes.
    fn cache_capacity(&self) -> u64 {
        0
    }
    /// Returns the peer address of the owner of each piece of a file, or nothing if the file is not
    /// placed in a cluster. Does not block.
    fn locate(&self, _path: &Path, _length: u64) -> Vec<String> {
        Vec::new()
    }
    /// Has all nodes revalidate these files before their next use. Cached data is kept.
    async fn expire(&self, _mount: &MountName, _keys: Vec<Key>) {}
    /// Returns when a peer last passed on a call of [`Service::expire`].
    fn last_expired_by_peer(&self) -> Option<UnixMillis> {
        None
    }
    /// Replaces the pinned tables of this node. Blocks for a time that grows with their files.
    fn set_pinned_tables(&self, _pinned: PinnedTables) -> Result<()> {
        Err(Error::unsupported("this worker does not pin tables"))
    }
    /// Evicts a file or a prefix from the cache.
    async fn free(&self, request: FreeRequest) -> Result<FreeReply>;
    /// Returns everything known about one file, without querying the store.
    async fn explain(&self, request: StatRequest) -> Result<Explanation>;
    /// Changes one of the worker's cache directories, and returns the resulting state of all of
    /// them.
    async fn cache(&self, request: CacheRequest) -> Result<Vec<DiskReport>>;
    /// Reads from the store, bypassing the cache.
    async fn fetch(&self, _request: FetchRequest) -> Result<FetchReply> {
        Err(Error::unsupported("this worker does not support uncached reads"))
    }
    /// Writes an entire file, and returns its metadata once the store has it. Later reads through
    /// any node return this version or a newer one.
    async fn write(&self, _request: WriteRequest) -> Result<FileStatus> {
        Err(read_only_error())
    }
    /// Writes a large file as a multipart upload. If the call fails or is dropped, the uploaded
    /// parts stay in the store until the upload is resumed or aborted.
    async fn upload(&self, _request: UploadRequest) -> Result<FileStatus> {
        Err(read_only_error())
    }
    /// Aborts a multipart upload, freeing its parts in the store.
    async fn abort_upload(&self, _path: Path, _upload: String) -> Result<()> {
        Err(read_only_error())
    }
    /// Begins a multipart upload to an S3 store, whose parts the caller sends one by one.
    async fn begin_upload(
        &self,
        _path: Path,
        _attributes: Attributes,
    ) -> Result<Box<dyn OpenUpload>> {
        Err(read_only_error())
    }
    /// Removes a file. Succeeds if the file does not exist.
    async fn remove(&self, _path: Path) -> Result<()> {
        Err(read_only_error())
    }
    /// Copies a file within the store (server-side copy).
    async fn copy(&self, _request: CopyRequest) -> Result<FileStatus> {
        Err(read_only_error())
    }
    /// Returns how a file of `length` bytes can be created atomically. This may probe the store, so
    /// call it only for an authorized writer.
    async fn atomic_create(&self, _path: &Path, _length: u64) -> Result<AtomicCreate> {
        Ok(AtomicCreate::Unsupported)
    }
    /// Returns a file's metadata for a job: from the store, at lower priority than readers, and
    /// without caching it.
    async fn bulk_stat(&self, _path: Path) -> Result<FileStatus> {
        Err(read_only_error())
    }
    /// Returns one page of a recursive listing for a job, read from the file system and not cached.
    async fn list_tree(&self, _mount: &MountName, _request: TreeRequest) -> Result<TreePage> {
        Err(Error::unsupported("this worker does not support local directory listings"))
    }
    /// Fetches the attributes of a file that a stat omits. `known` is its metadata, if any.
    async fn look_up_attributes(
        &self,
        _path: Path,
        _known: Option<&FileStatus>,
        _lookups: Lookups,
    ) -> Result<Attributes> {
        Ok(Attributes::default())
    }
    /// Returns the defaults of a mount's store that matter for a copy of a file with `source`.
    async fn store_defaults(
        &self,
        _mount: &MountName,
        _source: &Attributes,
    ) -> Result<StoreDefaults> {
        Ok(StoreDefaults::default())
    }
    /// Performs a server-side copy for a job. Fails with `Unsupported` between different stores.
    async fn bulk_copy(&self, _request: BulkCopy) -> Result<FileStatus> {
        Err(read_only_error())
    }
    /// Removes a file for a job. Fails with `Stale` if the store has a different version.
    async fn bulk_remove(&self, _path: Path, _version: Option<Version>) -> Result<()> {
        Err(read_only_error())
    }
    /// Returns the creation date of a mount's bucket, if the store reports it.
    async fn bucket_creation_date(&self, _mount: &MountName) -> Result<Option<String>> {
        Ok(None)
    }
    /// Performs a link or rename operation in a local directory store.
    async fn entry_operation(
        &self,
        _path: Path,
        _operation: EntryOperation,
    ) -> Result<Vec<SymlinkEntry>> {
        Err(read_only_error())
    }
    /// Forwards an S3 request to an S3-compatible store.
    async fn forward(&self, _request: ForwardRequest) -> Result<ForwardReply> {
        Err(read_only_error())
    }
    /// Starts handing cached data over to other nodes before this node leaves, and returns the
    /// progress. Set `is_watched` if a client is following the progress and must see the handover
    /// complete before the node exits.
    async fn leave(&self, _is_watched: bool) -> Result<LeaveReport> {
        Err(Error::unsupported("there is no other node to hand cached data over to"))
    }
    /// Returns the names omitted so far from listings of a mount's store. Much cheaper than a full
    /// report.
    fn omitted_names(&self, _mount: &MountName) -> Vec<OmittedReport> {
        Vec::new()
    }
    /// Returns the cache directories. Much cheaper than a full report.
    fn cache_directories(&self) -> Vec<PathBuf> {
        Vec::new()
    }
    /// Returns the worker's status and statistics.
    async fn report(&self) -> Result<WorkerReport>;
}

fn read_only_error() -> Error {
    Error::unsupported("this worker is read-only")
}
