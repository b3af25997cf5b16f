// SPDX-License-Identifier: Apache-2.0
//! The `purge` request: removes everything this node has cached of a file or directory, under any
//! name.
//!
//! Pages are found through metadata entries, including the trace entries of replaced versions
//! (`metadata::trace`). A removed snapshot shares pages with its source mount, so its entries are
//! kept for as long as those pages are cached. Pages without any entry are removed afterwards
//! (`orphans`).
//!
//! A purge does not wait for requests in flight. It closes the fences of running transfers, and
//! records its time, so that responses to earlier requests are served but not cached.

use std::sync::Arc;

use larder_core::{Clock, Path, Result, SnapshotName, unblock};
use larder_meta::{MetaStore, PathState};
use larder_protocol::wire::message::FreeReply;

use super::free::Evictor;
use crate::{
    foundation::Foundation,
    mount::{Mount, WorkerMounts},
    replaced::ReplacedVersions,
    resources::Resources,
    reuse::{Copies, PageSinks},
};

/// Number of files removed per batch.
const BATCH_SIZE: usize = 1_000;

/// Removes everything that this node has cached of a path.
#[derive(Debug)]
pub(crate) struct Purger {
    mounts: Arc<WorkerMounts>,
    meta: Arc<MetaStore>,
    clock: Clock,
    replaced: Arc<ReplacedVersions>,
    sinks: Arc<PageSinks>,
    copies: Arc<Copies>,
    evictor: Arc<Evictor>,
}

impl Purger {
    pub(crate) fn new(
        resources: &Resources,
        foundation: &Foundation,
        evictor: &Arc<Evictor>,
    ) -> Arc<Self> {
        let Resources { mounts, meta, clock, .. } = resources.clone();
        let Foundation { replaced, sinks, copies, .. } = foundation.clone();
        let evictor = Arc::clone(evictor);
        Arc::new(Self { mounts, meta, clock, replaced, sinks, copies, evictor })
    }

    /// Removes the pages and metadata of all files that `path` covers, and waits for pending disk
    /// writes.
    pub(crate) async fn purge(self: &Arc<Self>, path: Path) -> Result<FreeReply> {
        let this = Arc::clone(self);
        let task = move || {
            let mut freed = FreeReply::default();
            // The second pass stops the fetches of readers that found an entry during the first.
            this.purge_blocking(&path, &mut freed)?;
            this.purge_blocking(&path, &mut freed).map(|()| freed)
        };
        unblock(task).await?
    }

    fn purge_blocking(&self, path: &Path, freed: &mut FreeReply) -> Result<()> {
        let Ok(mount) = self.mounts.get(&path.mount) else { return Ok(()) };
        let now = self.clock.timestamp();
        mount.history.purges.record(&path.key, now.millis());
        mount.mark_freed(now);
        self.copies.unlink_below(path);
        self.sinks.fences.close(path)?;
        self.purge_entries(&mount, path, freed)?;
        for name in self.meta.mounts(&SnapshotName::prefix(path.mount.as_str()))? {
            let is_own =
                self.mounts.snapshot_source(&name).is_some_and(|it| it.record.name == path.mount);
            if is_own && self.mounts.get(&name).is_err() {
                self.purge_entries(&mount, &Path::new(name, path.key.clone()), freed)?;
            }
        }
        Ok(())
    }

    /// Removes the metadata entries that `path` covers, and their pages in `mount`.
    fn purge_entries(&self, mount: &Mount, path: &Path, freed: &mut FreeReply) -> Result<()> {
        let mut after = None;
        loop {
            self.meta.wait_for_capacity()?;
            let found =
                self.meta.statuses(&path.mount, path.key.as_str(), after.as_ref(), BATCH_SIZE)?;
            let Some((last, _)) = found.last() else { break };
            after = Some(last.clone());
            let found =
                found.into_iter().map(|(key, known)| (Path::new(path.mount.clone(), key), known));
            for (file, known) in found.filter(|(file, _)| path.covers(file)) {
                self.evictor.free_one(mount, &file, &known, freed)?;
                if let PathState::Present(status) = &known.state {
                    self.replaced.notify(&file, status);
                }
            }
        }
        if after.is_some() {
            self.meta.flush()?;
        }
        Ok(())
    }
}
