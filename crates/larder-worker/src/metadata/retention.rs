// SPDX-License-Identifier: Apache-2.0
//! Decides which metadata entries the sweep retains.

use std::{sync::Arc, time::Duration};

use larder_core::{Clock, FileContent, Path, Result, TaskKind};
use larder_meta::{MetaStore, MetadataEntry, PathState};
use larder_pages::PageStore;

use super::sweep::MetadataSweep;
use crate::mount::Subject;
use crate::{mount::WorkerMounts, resources::Resources};

/// Metadata entries younger than this are retained, since the file's pages may still be being
/// fetched.
const RETENTION_MIN: Duration = Duration::from_secs(600);

/// Removes metadata entries that no longer help to avoid a store request or a download.
#[derive(Debug)]
pub(crate) struct MetadataSweeper {
    sweep: MetadataSweep,
    mounts: Arc<WorkerMounts>,
    meta: Arc<MetaStore>,
    pages: Arc<PageStore>,
    clock: Clock,
}

impl MetadataSweeper {
    pub(crate) fn new(resources: &Resources) -> Arc<Self> {
        let Resources { mounts, meta, pages, clock, .. } = resources.clone();
        Arc::new(Self { sweep: MetadataSweep::default(), mounts, meta, pages, clock })
    }

    /// Counts a metadata write and starts a background sweep if one is due.
    pub(crate) fn sweep_if_due(self: &Arc<Self>) {
        if !self.sweep.is_due() {
            return;
        }
        let this = Arc::clone(self);
        TaskKind::Maintenance.spawn_blocking(move || {
            if let Err(error) = this.sweep_metadata() {
                tracing::warn!(%error, "failed to sweep unused metadata");
            }
        });
    }

    fn sweep_metadata(&self) -> Result<()> {
        let Some(mut cursor) = self.sweep.try_lock() else { return Ok(()) };
        // Skip this sweep if the page index is not loaded, since it is then unknown which files
        // have cached pages. A later sweep catches up.
        if self.pages.wait_until_loaded().is_err() {
            return Ok(());
        }
        self.sweep.run(&mut cursor, &self.meta, |path, known, crowded| {
            self.should_retain(path, known, crowded)
        })
    }

    /// Returns whether a metadata entry should be kept because it may still avoid a store request
    /// or a download. If the metadata store is `crowded` (at least half full), entries without
    /// cached pages are dropped sooner, even on immutable mounts.
    fn should_retain(&self, path: &Path, known: &MetadataEntry, crowded: bool) -> bool {
        let now = self.clock.steady();
        let age = now.since(known.checked_at);
        let Ok(mount) = self.mounts.get(&path.mount) else {
            // The mount was removed. If it was a snapshot, keep the entry while its pages are
            // cached, because a purge needs the entry to find them.
            let (Some(origin), PathState::Present(status)) =
                (self.mounts.snapshot_source(&path.mount), &known.state)
            else {
                return age < RETENTION_MIN;
            };
            return age < RETENTION_MIN || self.may_be_cached(origin.content(&path.key, status));
        };
        let subject =
            if known.state == PathState::Absent { Subject::Absence } else { Subject::File };
        let usable =
            mount.verdict(subject, path.key.name(), known.trusted_at(), now).is_fresh() && !crowded;
        match &known.state {
            PathState::Absent => usable,
            PathState::Present(status) => {
                let may_serve_stale = mount.allows_stale(path.key.name(), age) && !crowded;
                usable
                    || may_serve_stale
                    || age < RETENTION_MIN
                    || self.may_be_cached(mount.content(&path.key, status))
            }
        }
    }

    /// Returns whether any page of `content` is cached, or whether that cannot be determined.
    fn may_be_cached(&self, content: FileContent) -> bool {
        // A closed page store reports zero pages for every file, so assume that the file is cached
        // in that case.
        self.pages.presence(content).pages > 0 || self.pages.wait_until_loaded().is_err()
    }
}
