// SPDX-License-Identifier: Apache-2.0
//! The `purge` request: removes everything this node has cached of a file or directory, under any
//! name.
//!
//! Pages are found through metadata entries, including the trace entries of replaced versions
//! (`metadata::trace`). A removed snapshot shares pages with its source mount, so its entries are
//! kept for as long as those pages are cached. Pages without any entry are removed afterwards
//! (`orphans`).

use std::{sync::Arc, time::Duration};

use larder_core::{Clock, ContentId, Error, Path, Result, SnapshotName};
use larder_meta::{MetaStore, PathState};
use larder_pages::PageStore;
use larder_protocol::wire::message::FreeReply;

use super::free::Evictor;
use crate::{
    foundation::Foundation,
    miss::Fetcher,
    mount::{Mount, WorkerMounts},
    replaced::ReplacedVersions,
    resources::Resources,
    reuse::{Copies, PageSinks},
};

/// Number of files removed per batch.
const BATCH_SIZE: usize = 1_000;
/// How long a purge waits for in-flight fetches of its files. A fetch that runs longer is serving
/// an active reader, not just reading ahead.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The totals of a purge so far, and the purged file versions that still had a fetch in flight.
#[derive(Default)]
struct PurgeProgress {
    freed: FreeReply,
    fetching: Vec<ContentId>,
}

/// Removes everything that this node has cached of a path.
#[derive(Debug)]
pub(crate) struct Purger {
    mounts: Arc<WorkerMounts>,
    meta: Arc<MetaStore>,
    pages: Arc<PageStore>,
    clock: Clock,
    replaced: Arc<ReplacedVersions>,
    fetcher: Arc<Fetcher>,
    sinks: Arc<PageSinks>,
    copies: Arc<Copies>,
    evictor: Arc<Evictor>,
}

impl Purger {
    pub(crate) fn new(
        resources: &Resources,
        foundation: &Foundation,
        fetcher: &Arc<Fetcher>,
        evictor: &Arc<Evictor>,
    ) -> Arc<Self> {
        Arc::new(Self {
            mounts: Arc::clone(&resources.mounts),
            meta: Arc::clone(&resources.meta),
            pages: Arc::clone(&resources.pages),
            clock: resources.clock.clone(),
            replaced: Arc::clone(&foundation.replaced),
            fetcher: Arc::clone(fetcher),
            sinks: Arc::clone(&foundation.sinks),
            copies: Arc::clone(&foundation.copies),
            evictor: Arc::clone(evictor),
        })
    }

    /// Removes the pages and metadata of all files that `path` covers, and waits for pending disk
    /// writes.
    pub(crate) async fn purge(self: &Arc<Self>, path: Path) -> Result<FreeReply> {
        let deadline = self.clock.elapsed() + FETCH_WAIT_MAX;
        let mut progress = self.purge_once(path.clone(), PurgeProgress::default()).await?;
        // Wait for in-flight fetches, then purge again: read-ahead continues after its reader
        // leaves and may cache more pages.
        while progress.fetching.iter().any(|content| self.fetcher.fetches().contains(*content))
            && self.clock.elapsed() < deadline
        {
            self.clock.sleep(POLL_INTERVAL).await;
        }
        progress = self.purge_once(path, progress).await?;
        Ok(progress.freed)
    }

    async fn purge_once(
        self: &Arc<Self>,
        path: Path,
        mut progress: PurgeProgress,
    ) -> Result<PurgeProgress> {
        let this = Arc::clone(self);
        let task = move || this.purge_blocking(&path, &mut progress).map(|()| progress);
        let done = tokio::task::spawn_blocking(task).await;
        done.map_err(|error| Error::internal("the purge was aborted").with_source(error))?
    }

    fn purge_blocking(&self, path: &Path, progress: &mut PurgeProgress) -> Result<()> {
        let Ok(mount) = self.mounts.get(&path.mount) else { return Ok(()) };
        self.copies.unlink_below(path);
        self.sinks.fences().close(path)?;
        mount.mark_freed(self.clock.now());
        self.purge_entries(&mount, path, progress)?;
        for name in self.meta.mounts(&SnapshotName::prefix(path.mount.as_str()))? {
            let is_own =
                self.mounts.snapshot_source(&name).is_some_and(|it| it.record.name == path.mount);
            if is_own && self.mounts.get(&name).is_err() {
                self.purge_entries(&mount, &Path::new(name, path.key.clone()), progress)?;
            }
        }
        Ok(())
    }

    /// Removes the metadata entries that `path` covers, and their pages in `mount`.
    fn purge_entries(
        &self,
        mount: &Mount,
        path: &Path,
        progress: &mut PurgeProgress,
    ) -> Result<()> {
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
                self.evictor.free_one(mount, &file, &known, &mut progress.freed)?;
                if let PathState::Present(status) = &known.state {
                    // Remove the pages a second time: a fetch may have written more before the
                    // metadata entry was deleted.
                    let content = mount.content_id(&file.key, &status.version);
                    self.pages.remove(content)?;
                    progress
                        .fetching
                        .extend(self.fetcher.fetches().contains(content).then_some(content));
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
