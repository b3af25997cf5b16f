// SPDX-License-Identifier: Apache-2.0
//! The methods of [`Filesystem`] that look up, read and change files.

use std::{fs::File, sync::Arc, time::Duration};

use larder_core::{FileStatus, MountName, Path, RangeSpec, Result};
use larder_protocol::wire::{
    message::{
        CacheOutcome, ListReply, ListRequest, PartReply, PartRequest, StatReply, StatRequest,
        WholeFileRequest,
    },
    service::ChangeListener,
    write::{Removal, WriteRequest},
};

use super::Filesystem;
use crate::{
    Caller, Grant, Writer,
    auth::unauthorized,
    directory::{DirectoryPage, LookupResult, Node},
    handle::FileHandle,
    read::{ReadOptions, ReadStream},
};

impl Filesystem {
    /// Checks that `status` has the same version as cached listings show for this file. A client
    /// may have planned its reads from such a listing.
    ///
    /// Fails with `Stale` if a cached listing showed a different version.
    pub async fn check_listed(
        &self,
        path: &Path,
        status: &FileStatus,
        span: RangeSpec,
    ) -> Result<()> {
        self.worker.freshness.check_listed(path, status, span).await
    }

    /// Returns for how much longer a front end may cache metadata that is `age` old.
    pub fn lifetime(&self, path: &Path, age: Duration) -> Duration {
        self.worker.freshness.lifetime(path, age)
    }

    /// Returns a file's cached metadata, if the mount's `stale_if_error` setting allows serving it.
    /// A caller that has just seen the store fail can pin its next read to this version, and so
    /// avoid waiting for a second timeout.
    pub fn stale_status(&self, path: &Path) -> Option<FileStatus> {
        self.worker.freshness.stale_status(path)
    }

    /// Registers a listener that is called when a file is found to have been overwritten in its
    /// store. See [`larder_protocol::wire::service::FreshnessService::on_replaced`].
    pub fn on_replaced(&self, listener: &Arc<dyn ChangeListener>) {
        self.worker.freshness.on_replaced(listener);
    }

    /// Returns the creation time of a mount's bucket, if the store reports it.
    pub async fn created(&self, caller: &Caller, mount: &MountName) -> Result<Option<String>> {
        if !self.visibility.shows_mount(caller, mount.as_str()) {
            return Err(unauthorized(mount));
        }
        self.worker.stores.bucket_creation_date(mount).await
    }

    /// Returns the metadata of a file.
    ///
    /// Fails with `NotFound` if the mount or the file does not exist; otherwise any error from the
    /// store.
    pub fn stat(
        &self,
        caller: &Caller,
        request: StatRequest,
    ) -> impl Future<Output = Result<StatReply>> {
        self.namespace.stat(caller, request)
    }

    /// Returns the metadata of a file that was just looked up, with its user metadata. If an open
    /// is likely to follow, one store request serves both.
    pub async fn stat_looked_up(&self, caller: &Caller, path: &Path) -> Result<StatReply> {
        let expects_read = self.expects_open(path);
        let request = StatRequest { expects_read, ..StatRequest::with_user_metadata(path.clone()) };
        let reply = self.stat(caller, request).await?;
        if reply.outcome != CacheOutcome::Hit {
            self.tree.opens.record_miss(path);
        }
        Ok(reply)
    }

    /// Returns whether recent lookups next to `path` were followed by opens.
    pub fn expects_open(&self, path: &Path) -> bool {
        self.tree.opens.expects_open(path)
    }

    /// Like [`Self::list`], but goes on into inner mounts, and shows their mount points. The
    /// request's `mount` is any directory, to which the prefix and the results are relative.
    pub fn list_across(
        &self,
        caller: &Caller,
        request: ListRequest,
    ) -> impl Future<Output = Result<ListReply>> {
        self.namespace.list_across(caller, request)
    }

    /// Returns one page of a listing of one mount, without what its inner mounts hide.
    ///
    /// Fails with `NotFound` for an unknown mount; otherwise any error from the store.
    pub fn list(
        &self,
        caller: &Caller,
        request: ListRequest,
    ) -> impl Future<Output = Result<ListReply>> {
        self.namespace.list(caller, request)
    }

    /// Returns the byte range of one part of a multipart object; `None` if the store does not
    /// report it.
    ///
    /// Fails with `Invalid` if the part does not exist; otherwise as [`Filesystem::stat`].
    pub fn part(
        &self,
        caller: &Caller,
        request: PartRequest,
    ) -> impl Future<Output = Result<Option<PartReply>>> {
        self.namespace.part(caller, request)
    }

    /// Looks up `name` in `directory`, whose key is empty or ends with a slash.
    ///
    /// The name is resolved from a fresh listing of the directory if possible. In a directory of
    /// more than a thousand entries, this requires that the page containing the name was listed
    /// recently. If there is no such page, or the listing is slow or fails, the lookup falls back
    /// to the cached entry from an earlier listing or to a request for that name alone.
    /// Fails with `NotFound` if the name does not exist; otherwise any error from the store.
    pub fn lookup(
        &self,
        caller: &Caller,
        directory: &Path,
        name: &str,
    ) -> impl Future<Output = Result<Node>> {
        self.tree.lookup(caller, directory, name)
    }

    /// Like [`Filesystem::lookup`], but also returns the metadata's age, for front ends whose
    /// callers cache it.
    pub fn find(
        &self,
        caller: &Caller,
        directory: &Path,
        name: &str,
    ) -> impl Future<Output = Result<LookupResult>> {
        self.tree.find(caller, directory, name)
    }

    /// Returns the first entries of a directory; with `needs_key`, at least one key. Returns
    /// `None` if listings are slow or fail. No policy applies, so show no names from it.
    pub fn leading_keys(
        &self,
        directory: &Path,
        needs_key: bool,
    ) -> impl Future<Output = Option<std::sync::Arc<crate::message::ListPage>>> {
        self.tree.leading_keys(directory, needs_key)
    }

    /// Returns the age of the evidence that a directory has no `marker`. Returns `None` if only a
    /// request for the marker can tell. No policy applies.
    pub fn lacks_marker(&self, marker: &Path) -> impl Future<Output = Option<Duration>> {
        self.tree.lacks_marker(marker)
    }

    /// Returns one page of a directory's entries. `token` is the previous page's continuation
    /// token.
    ///
    /// # Errors
    /// Any error from the store. A nonexistent directory is listed as empty.
    pub fn entries(
        &self,
        caller: &Caller,
        directory: &Path,
        token: Option<String>,
    ) -> impl Future<Output = Result<DirectoryPage>> {
        self.tree.entries(caller, directory, token)
    }

    /// Starts reading one version of a file. The first bytes are already in flight when this
    /// returns.
    ///
    /// Fails with `NotFound`, `Denied`, `Unavailable` and others from the store; `Stale` if a
    /// pinned version no longer exists. A later error in the body means that the rest cannot be
    /// read.
    pub fn read(
        &self,
        caller: &Caller,
        path: &Path,
        options: ReadOptions,
    ) -> impl Future<Output = Result<ReadStream>> {
        self.streams.read(caller, path, options)
    }

    /// Opens a file according to the mount's freshness rule. Must be called inside a Tokio runtime,
    /// which the handle's reads will use.
    pub fn open(&self, caller: &Caller, path: &Path) -> impl Future<Output = Result<FileHandle>> {
        self.opener.open(caller, path)
    }

    /// Makes the first fetch of a file that was opened by its cached metadata, but whose data is
    /// not cached. It is for a front end that can repeat an open, but not a read.
    ///
    /// Fails with `Stale` or `NotFound` if that shows that the version is gone.
    pub async fn confirm_version(&self, handle: &FileHandle) -> Result<()> {
        self.handles.confirm_version(handle, &self.tree.opens).await
    }

    /// Opens the version `status`, which `caller` had open in a previous process. Never contacts
    /// the store. Must be called inside a Tokio runtime.
    ///
    /// Fails if the mount does not exist, or the caller's policy denies the read.
    pub fn reopen(&self, caller: &Caller, path: &Path, status: FileStatus) -> Result<FileHandle> {
        self.opener.reopen(caller, path, status)
    }

    /// Reads at `offset` into `into` and returns the byte count, which is short only at the end of
    /// the file. Blocks, so call it from a front end's own threads, never from async tasks.
    ///
    /// Fails with `Stale` if the store no longer has the handle's version and the bytes are not
    /// resident; otherwise any error from the store. A failed read never reports partial success.
    pub fn read_at(&self, handle: &FileHandle, offset: u64, into: &mut [u8]) -> Result<usize> {
        self.handles.read_at(handle, offset, into)
    }

    /// Async version of [`Filesystem::read_at`]. Ready on the first poll if all pages are resident
    /// and in memory. Later polls may wait for the disk, so run them on threads that may block.
    pub fn read_into(
        &self,
        handle: &FileHandle,
        offset: u64,
        into: &mut [u8],
    ) -> impl Future<Output = Result<usize>> {
        self.handles.read_into(handle, offset, into, None)
    }

    /// Returns the file that `LocalFiles::local_file` would verify.
    pub async fn unverified_local_file(&self, handle: &FileHandle) -> Option<crate::LocalFile> {
        let path = handle.path().clone();
        let status = handle.status().clone();
        let whole =
            self.worker.reads.whole_file(WholeFileRequest { path, status }).await.ok()??;
        Some(crate::LocalFile::of(whole.extent))
    }

    /// Takes a local file out of the cache, so that the caller may change it. Returns `false` if
    /// it is held, or another reader may be using it. Blocks.
    pub fn give_up_local_file(&self, file: &File) -> Result<bool> {
        self.worker.admin.give_up_file(file)
    }

    /// Writes an entire file and returns its metadata once the store has it. From then on it is
    /// visible to all readers.
    ///
    /// Fails with `Denied` for a read-only mount; otherwise any error from the store. The previous
    /// content is unchanged, except after `Unavailable`, when the outcome is unknown.
    pub fn write(
        &self,
        grant: &Grant,
        request: WriteRequest,
    ) -> impl Future<Output = Result<FileStatus>> {
        self.writer.write(grant, request)
    }

    /// Removes a file. A missing file is not an error.
    pub fn remove(&self, grant: &Grant, path: Path) -> impl Future<Output = Result<()>> {
        self.writer.remove(grant, path, Removal::default())
    }

    /// Returns the writer, for multipart uploads, forwarded requests, links, buckets and jobs.
    pub fn writer(&self) -> &Arc<Writer> {
        &self.writer
    }

    /// Returns the component that finds cache files for direct reads.
    pub fn local(&self) -> &crate::LocalFiles {
        &self.local
    }

    /// Returns the component that reads through file handles.
    pub fn handles(&self) -> &crate::HandleReader {
        &self.handles
    }
}
