// SPDX-License-Identifier: Apache-2.0
//! The last step of a purge: removes orphaned pages. Their path is unknown, so they may belong to a
//! purged file.
//!
//! The page store identifies files only by hash, and metadata entries map paths to those hashes.
//! Pages are orphaned if no entry refers to them. This happens to parts of uploads, to pages that
//! were cached just before a crash or whose metadata was lost, and to pages of a renamed or removed
//! mount. All of these can be fetched again.
//!
//! A trace entry does not count. Its version is no longer at that path, and may have been renamed
//! to a purged one, by any number of steps and through any node.

use std::{sync::Arc, time::Duration};

use larder_core::{Clock, Result, unblock};
use larder_meta::{MetaStore, PathState, SweepCursor};
use larder_pages::PageStore;

use crate::{metadata::is_trace_key, mount::WorkerMounts, resources::Resources};

/// Number of metadata entries scanned per batch.
const BATCH_SIZE: usize = 4_096;
/// How long to wait for a cache directory that is being drained, or checked after a crash.
const CHECK_WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Removes the pages that no metadata entry refers to.
#[derive(Debug)]
pub(crate) struct OrphanRemover {
    mounts: Arc<WorkerMounts>,
    meta: Arc<MetaStore>,
    pages: Arc<PageStore>,
    clock: Clock,
}

impl OrphanRemover {
    pub(crate) fn new(resources: &Resources) -> Arc<Self> {
        let Resources { mounts, meta, pages, clock, .. } = resources.clone();
        Arc::new(Self { mounts, meta, pages, clock })
    }

    /// Removes orphaned pages and all on-disk remnants of deleted metadata. Returns one message for
    /// each location that may still hold purged data.
    pub(crate) async fn finish_purge(self: &Arc<Self>) -> Vec<String> {
        let deadline = self.clock.elapsed() + CHECK_WAIT_MAX;
        let is_busy = || self.pages.unaccounted_directories().iter().any(|it| !it.is_failed);
        while is_busy() && self.clock.elapsed() < deadline {
            self.clock.sleep(POLL_INTERVAL).await;
        }
        let this = Arc::clone(self);
        let task = move || this.remove_orphans().and_then(|()| this.meta.rewrite());
        let done = unblock(task).await.flatten();
        let directories = self.pages.unaccounted_directories().into_iter().map(|it| {
            let why = match it.is_failed {
                true => "has failed; resume it with `larder cache resume`, or erase its disk",
                false => "is still being checked or drained",
            };
            format!("the cache directory {} {why}", it.path.display())
        });
        directories.chain(done.err().map(|error| error.to_string())).collect()
    }

    fn remove_orphans(&self) -> Result<()> {
        // List the cached files before scanning the metadata, so that data cached during the scan
        // is not mistaken for orphans.
        let contents = self.pages.contents()?;
        let mut has_status = vec![false; contents.len()];
        let mut walk = SweepCursor::default();
        loop {
            self.meta.sweep(&mut walk, BATCH_SIZE, |path, known| {
                let mount = self
                    .mounts
                    .get(&path.mount)
                    .ok()
                    .or_else(|| self.mounts.snapshot_source(&path.mount));
                let Some(mount) = mount.filter(|_| !is_trace_key(&path.key)) else { return false };
                if let PathState::Present(status) = &known.state
                    && let Ok(at) =
                        contents.binary_search(&mount.content_id(&path.key, &status.version))
                {
                    has_status[at] = true;
                }
                true
            })?;
            if walk.is_at_start() {
                break;
            }
        }
        let mut orphans = contents.into_iter().zip(has_status).filter(|(_, has)| !has);
        orphans.try_for_each(|(content, _)| self.pages.remove(content).map(drop))
    }
}
