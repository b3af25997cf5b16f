// SPDX-License-Identifier: Apache-2.0
//! The methods of [`Filesystem`] that inspect and manage this node's cache.

use larder_core::{Key, MountName, Path, Result, UnixMillis};
use larder_protocol::wire::message::{
    CacheRequest, DiskReport, Explanation, FreeReply, FreeRequest, LeaveReport, StatRequest,
    WorkerReport,
};
use larder_protocol::wire::service::AdminService;

use super::Filesystem;
use crate::{
    Caller, access::Action, corrupt_parquet::FooterParser, prefetch::HeaderParser,
    worker_link::with_timeout,
};

impl Filesystem {
    /// Drops the cached data of a file or, with `recursive`, of all files under the path's prefix.
    ///
    /// Fails with `NotFound` for an unknown mount.
    pub async fn free(&self, caller: &Caller, request: FreeRequest) -> Result<FreeReply> {
        self.authorizer.admit(caller, Action::Stat, &request.path)?;
        self.worker.admin.free(request).await
    }

    /// Describes the cached state of a file, without contacting the store.
    ///
    /// Fails with `NotFound` for an unknown mount.
    pub async fn explain(&self, caller: &Caller, path: &Path) -> Result<Explanation> {
        self.authorizer.admit(caller, Action::Stat, path)?;
        let request = StatRequest::new(path.clone());
        with_timeout(&self.clock, self.worker.admin.explain(request)).await
    }

    /// Returns the worker's administration, which checks no permissions.
    pub fn admin(&self) -> &dyn AdminService {
        &*self.worker.admin
    }

    /// Counts what is now cached of `path` against the share of the access key `key`.
    pub fn charge(&self, path: Path, key: &str) {
        self.worker.loads.charge(path, key);
    }

    /// Returns the peer address of the owner of each piece of a file of `length` bytes. Returns
    /// nothing if the file is not placed in a cluster, or the caller may not read it.
    pub fn locate(&self, caller: &Caller, path: &Path, length: u64) -> Vec<String> {
        let access = self.authorizer.admit(caller, Action::Stat, path);
        access.map(|_| self.worker.admin.locate(path, length)).unwrap_or_default()
    }

    /// Has all nodes revalidate these files before their next use. Cached data is kept.
    pub async fn expire(&self, mount: &MountName, keys: Vec<Key>) {
        self.worker.freshness.expire(mount, keys).await;
    }

    /// Returns when a peer last passed on a call of [`Filesystem::expire`].
    pub fn last_expired_by_peer(&self) -> Option<UnixMillis> {
        self.worker.freshness.last_expired_by_peer()
    }

    /// Hands resident data over to other nodes and reports progress. See
    /// [`larder_protocol::wire::service::AdminService::leave`].
    ///
    /// Fails with `Unsupported` if there is no other node.
    pub async fn leave(&self, is_watched: bool) -> Result<LeaveReport> {
        with_timeout(&self.clock, self.worker.admin.leave(is_watched)).await
    }

    /// Applies a management request to one of the local worker's cache directories, and returns the
    /// disk reports.
    ///
    /// Fails if the directory is unknown or its disk is unusable.
    pub async fn cache(&self, request: CacheRequest) -> Result<Vec<DiskReport>> {
        with_timeout(&self.clock, self.worker.admin.cache(request)).await
    }

    /// Returns the worker's status report.
    ///
    /// Fails with `Unavailable` if the worker does not respond.
    pub async fn report(&self) -> Result<WorkerReport> {
        with_timeout(&self.clock, self.worker.admin.report()).await
    }

    /// Sets the footer parser, which enables footer validation for Parquet files as they are read.
    /// Only the first call has an effect.
    pub fn set_parquet_footer_parser(&self, parser: FooterParser) {
        self.corrupt_parquet.set_parser(parser);
    }

    /// Sets the header parser, which enables the prefetch of model files. Only the first call has
    /// an effect.
    pub fn set_model_header_parser(&self, parser: HeaderParser) {
        self.models.set_parser(parser);
    }

    /// Returns the number of corrupt Parquet files read since startup, and up to `max_examples` of
    /// them with the reason.
    pub fn corrupt_parquet_files(&self, max_examples: usize) -> (usize, Vec<String>) {
        self.corrupt_parquet.report(max_examples)
    }
}
