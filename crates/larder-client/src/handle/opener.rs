// SPDX-License-Identifier: Apache-2.0
//! Opens files: admits the caller and pins the current version.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use larder_core::{ContentId, FileContent, FileStatus, Path, Result, prefetch::StatPredictor};
use larder_protocol::wire::{message::StatRequest, service::ReadService};
use parking_lot::Mutex;
use tokio::runtime;

use super::file::FileHandle;
use crate::{
    Caller, UploadScope,
    access::{AccessRecord, Action},
    auth::{Authorizer, DelegatedAuth, TransferGuard, TransferLimiter},
    directory::DirectoryTree,
    mount_table::MountTable,
    resources::Resources,
};

/// Creates file handles.
#[derive(Debug)]
pub(crate) struct FileOpener {
    worker: Arc<dyn ReadService>,
    mounts: Arc<MountTable>,
    authorizer: Arc<Authorizer>,
    delegated: Arc<DelegatedAuth>,
    transfers: Arc<TransferLimiter>,
    tree: Arc<DirectoryTree>,
}

impl FileOpener {
    pub(crate) fn new(
        resources: &Resources,
        authorizer: &Arc<Authorizer>,
        delegated: &Arc<DelegatedAuth>,
        transfers: &Arc<TransferLimiter>,
        tree: &Arc<DirectoryTree>,
    ) -> Arc<Self> {
        Arc::new(Self {
            worker: Arc::clone(&resources.worker.reads),
            mounts: Arc::clone(&resources.mounts),
            authorizer: Arc::clone(authorizer),
            delegated: Arc::clone(delegated),
            transfers: Arc::clone(transfers),
            tree: Arc::clone(tree),
        })
    }

    /// Opens a file according to the mount's freshness rule. Must be called inside a Tokio runtime,
    /// which the handle's reads will use.
    pub(crate) async fn open(&self, caller: &Caller, path: &Path) -> Result<FileHandle> {
        let guard = self.transfers.transfer_guard(caller, Action::Read, path);
        let mut access = self.authorizer.admit(caller, Action::Read, path)?;
        self.mounts.recall(caller, UploadScope::Name(path)).await?;
        let needs_current_absence = caller.front_end.needs_current_absence();
        let request = StatRequest { needs_current_absence, ..StatRequest::new(path.clone()) };
        let reply = self.delegated.authorized_status(caller, &mut access, request).await?;
        access.record_version(&reply.status, reply.outcome);
        self.tree.record_open(path);
        let mut handle = self.handle(caller, path, reply.status, access, guard)?;
        handle.age = reply.age;
        Ok(handle)
    }

    /// Opens a known version, without asking the worker.
    pub(crate) fn reopen(
        &self,
        caller: &Caller,
        path: &Path,
        status: FileStatus,
    ) -> Result<FileHandle> {
        let guard = self.transfers.transfer_guard(caller, Action::Read, path);
        let access = self.authorizer.admit(caller, Action::Read, path)?;
        self.handle(caller, path, status, access, guard)
    }

    fn handle(
        &self,
        caller: &Caller,
        path: &Path,
        status: FileStatus,
        access: AccessRecord,
        guard: Option<TransferGuard>,
    ) -> Result<FileHandle> {
        let mounts_revision = self.mounts.revision().into();
        let file = self.mounts.file_id(path)?;
        let lookups =
            StatPredictor::learns_from(status.length).then(|| Arc::clone(&self.tree.opens));
        Ok(FileHandle {
            path: path.clone(),
            content: FileContent {
                id: ContentId::new(file, &status.version),
                length: status.length,
            },
            status,
            age: Duration::ZERO,
            mounts_revision,
            runtime: runtime::Handle::current(),
            worker: Arc::clone(&self.worker),
            reads: Mutex::default(),
            model: OnceLock::new(),
            access,
            account: self.authorizer.usage().account(caller, path.mount.as_str(), path.key.name()),
            guard,
            lookups,
        })
    }
}
