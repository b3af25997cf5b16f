// SPDX-License-Identifier: Apache-2.0
//! Operations for background jobs. They have lower priority than client reads, and only the
//! `load*` methods populate the cache.

use larder_core::{
    Error, FileStatus, MountName, Path, Result,
    tree::{TreePage, TreeRequest},
};
use larder_protocol::wire::{
    message::{LoadReply, LoadRequest, OmittedReport},
    write::{FetchReply, FetchRequest},
};

use super::Filesystem;
use crate::{Caller, access::Action, worker_link::with_timeout};

impl Filesystem {
    /// Fetches the current bytes of a file from its store, bypassing the cache.
    ///
    /// Fails with `Stale` if the version has changed; otherwise any error from the store.
    pub async fn fetch(&self, caller: &Caller, request: FetchRequest) -> Result<FetchReply> {
        let mut access = self.authorizer.admit(caller, Action::Read, &request.path)?;
        access.record_result(with_timeout(&self.clock, self.worker.stores.fetch(request)).await)
    }

    /// Loads a file into the cache, each part on the node that owns it.
    pub async fn load_file(&self, caller: &Caller, path: Path) -> Result<LoadReply> {
        self.load(caller, LoadRequest::whole(path)).await
    }

    /// Like [`Filesystem::load_file`], for a file that the caller has not looked up: loads the
    /// version that the store has now, whatever metadata is cached.
    pub async fn load_current(&self, caller: &Caller, path: Path) -> Result<LoadReply> {
        self.load(caller, LoadRequest { revalidates: true, ..LoadRequest::whole(path) }).await
    }

    /// Loads a file or a part of it on the nodes that own it, in this zone or in another.
    ///
    /// Fails with `Stale` if the version of a part has changed; otherwise any error from the store.
    pub async fn load(&self, caller: &Caller, request: LoadRequest) -> Result<LoadReply> {
        let mut access = self.authorizer.admit(caller, Action::Read, &request.path)?;
        access
            .record_result(self.worker.loads.load(LoadRequest { at_owners: true, ..request }).await)
    }

    /// Fetches the current metadata of a file from its store, including attributes.
    pub async fn bulk_stat(&self, caller: &Caller, path: Path) -> Result<FileStatus> {
        self.authorizer.admit(caller, Action::Stat, &path)?;
        self.worker.stores.bulk_stat(path).await
    }

    /// Lists one page of a recursive listing of a directory mount.
    ///
    /// Fails with `Unsupported` for other mounts; `Denied` for named keys, whose policies may hide
    /// names.
    pub async fn list_tree(
        &self,
        caller: &Caller,
        mount: &MountName,
        request: TreeRequest,
    ) -> Result<TreePage> {
        let mut access = self.authorizer.admit_listing(caller, mount, &request.prefix)?;
        if self.identity(caller).is_some() {
            return access.record_result(Err(Error::denied(
                "a named key cannot list a directory tree for a job",
            )));
        }
        access.record_result(self.worker.stores.list_tree(mount, request).await)
    }

    /// Returns the names that have been skipped in listings of a mount so far.
    pub fn skipped_names(&self, mount: &MountName) -> Vec<OmittedReport> {
        self.worker.stores.omitted_names(mount)
    }

    /// Returns the cache directories, which jobs must not touch.
    pub fn cache_directories(&self) -> Vec<std::path::PathBuf> {
        self.worker.admin.cache_directories()
    }
}
