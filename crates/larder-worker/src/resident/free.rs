// SPDX-License-Identifier: Apache-2.0
//! The `free` request: drops the cached data of a file or directory, without a store request.

use std::sync::Arc;

use larder_core::{Clock, Key, Path, Result, unblock};
use larder_meta::{MetaStore, MetadataEntry, PathState};
use larder_pages::PageStore;
use larder_protocol::wire::message::{FreeReply, FreeRequest};

use crate::{
    foundation::Foundation,
    metadata::is_trace_key,
    mount::{Mount, WorkerMounts},
    peers::PeerRouter,
    resources::Resources,
    reuse::Copies,
};

/// Files dropped per batch, so that no lock or transaction is held for long.
const BATCH_SIZE: usize = 1_000;

/// Drops cached files on request.
#[derive(Debug)]
pub(crate) struct Evictor {
    mounts: Arc<WorkerMounts>,
    meta: Arc<MetaStore>,
    pages: Arc<PageStore>,
    clock: Clock,
    router: Arc<PeerRouter>,
    copies: Arc<Copies>,
}

impl Evictor {
    pub(crate) fn new(resources: &Resources, foundation: &Foundation) -> Arc<Self> {
        let Resources { mounts, meta, pages, clock, .. } = resources.clone();
        let Foundation { router, copies, .. } = foundation.clone();
        Arc::new(Self { mounts, meta, pages, clock, router, copies })
    }

    /// Frees cached data on all nodes. If the future is dropped, this node stops after its current
    /// batch of files.
    pub(crate) async fn handle_free(self: &Arc<Self>, request: FreeRequest) -> Result<FreeReply> {
        let mount = self.mounts.get(&request.path.mount)?;
        let waiting = Arc::new(());
        let caller = Arc::downgrade(&waiting);
        let mut reply = self.free_while(request.clone(), move || caller.strong_count() > 0).await?;
        self.router.free_on_peers(&mount, &request, &mut reply).await;
        Ok(reply)
    }

    /// Frees cached data on this node only. Runs to completion even if the future is dropped.
    pub(crate) async fn free_while(
        self: &Arc<Self>,
        request: FreeRequest,
        is_wanted: impl Fn() -> bool + Send + 'static,
    ) -> Result<FreeReply> {
        let mount = self.mounts.get(&request.path.mount)?;
        let this = Arc::clone(self);
        unblock(move || this.free_blocking(&mount, &request, is_wanted)).await?
    }

    fn free_blocking(
        self: &Arc<Self>,
        mount: &Mount,
        request: &FreeRequest,
        is_wanted: impl Fn() -> bool,
    ) -> Result<FreeReply> {
        let mut reply = FreeReply::default();
        mount.mark_freed(self.clock.timestamp());
        if !request.recursive {
            if let Some(known) = self.meta.status(&request.path)? {
                self.free_one(mount, &request.path, &known, &mut reply)?;
            }
            return Ok(reply);
        }
        let mut after: Option<Key> = None;
        while is_wanted() {
            let prefix = request.path.key.as_str();
            let name = &request.path.mount;
            self.meta.wait_for_capacity()?;
            let found = self.meta.statuses(name, prefix, after.as_ref(), BATCH_SIZE)?;
            let Some((last, _)) = found.last() else { return Ok(reply) };
            after = Some(last.clone());
            for (key, known) in found {
                let file = Path::new(name.clone(), key);
                // The keys with the prefix `train` include those of the directory `train-v2`.
                if request.path.covers(&file) {
                    self.free_one(mount, &file, &known, &mut reply)?;
                }
            }
        }
        Ok(reply)
    }

    pub(super) fn free_one(
        &self,
        mount: &Mount,
        path: &Path,
        known: &MetadataEntry,
        reply: &mut FreeReply,
    ) -> Result<()> {
        if let PathState::Present(status) = &known.state {
            let content = mount.content_id(&path.key, &status.version);
            self.copies.unlink(content);
            reply.bytes += self.pages.remove(content)?;
            reply.files += u64::from(!is_trace_key(&path.key));
        }
        self.meta.remove_status(path)
    }
}
