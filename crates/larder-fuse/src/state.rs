// SPDX-License-Identifier: Apache-2.0
//! What the handlers of all FUSE requests share.

use std::sync::Arc;

use fuser::{InitFlags, Owner, Request};
use larder_vfs::Vfs;
use tokio::sync::Semaphore;

use crate::{
    arguments::request, buffer::ReplyBuffers, channel::KernelChannel, executor::Executor,
    prefault::Prefault, untyped_listing::UntypedListing,
};

/// The [`fuser::Filesystem`] implementation that serves kernel requests.
#[derive(Debug, Clone)]
pub(crate) struct FuseServer {
    pub(crate) vfs: Arc<Vfs>,
    pub(crate) executor: Arc<Executor>,
    pub(crate) channel: Arc<KernelChannel>,
    pub(crate) buffers: Arc<ReplyBuffers>,
    /// Permits for FUSE threads to block on the staging disk. There are fewer permits than threads,
    /// so that reads are still served if that disk hangs.
    pub(crate) disk_permits: Arc<Semaphore>,
    pub(crate) prefault: Arc<Prefault>,
    /// The capabilities that depend on the settings.
    pub(crate) required: InitFlags,
}

impl FuseServer {
    /// Returns what the work of a request needs to own.
    pub(crate) fn begin(&self, req: &Request) -> (Arc<Vfs>, larder_vfs::Request) {
        (Arc::clone(&self.vfs), request(req))
    }

    pub(crate) fn untyped_listing(&self, request: larder_vfs::Request) -> UntypedListing {
        UntypedListing { channel: Arc::clone(&self.channel), request: request.id }
    }

    /// As [`FuseServer::begin`], for a request that creates an inode of `owner`.
    pub(crate) fn begin_creation(
        &self,
        req: &Request,
        owner: Owner,
    ) -> (Arc<Vfs>, larder_vfs::Request) {
        let request = larder_vfs::Request { user: owner.uid, group: owner.gid, ..request(req) };
        (Arc::clone(&self.vfs), request)
    }
}
