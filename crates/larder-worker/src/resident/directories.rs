// SPDX-License-Identifier: Apache-2.0
//! Adds, drains and resumes cache directories at runtime.

use std::{path::PathBuf, sync::Arc};

use larder_core::{ByteSize, Clock, Result, unblock};
use larder_pages::{DirectoryOptions, PageStore};
use larder_protocol::wire::message::{CacheChange, CacheRequest, DiskReport};

use super::disks;
use crate::{advisor::CacheSizeAdvisor, mount::WorkerMounts, resources::Resources};

/// Changes the set of cache directories.
#[derive(Debug)]
pub(crate) struct CacheDirectories {
    mounts: Arc<WorkerMounts>,
    pages: Arc<PageStore>,
    advisor: Arc<CacheSizeAdvisor>,
    clock: Clock,
}

impl CacheDirectories {
    pub(crate) fn new(resources: &Resources) -> Arc<Self> {
        let Resources { mounts, pages, advisor, clock, .. } = resources.clone();
        Arc::new(Self { mounts, pages, advisor, clock })
    }

    pub(crate) async fn handle_cache(
        self: &Arc<Self>,
        request: CacheRequest,
    ) -> Result<Vec<DiskReport>> {
        let this = Arc::clone(self);
        // Opening a directory blocks on disk I/O.
        unblock(move || {
            let directory = PathBuf::from(&request.directory);
            change(&this.pages, request)?;
            // Hide the cache directory from all mounts, since it may be inside a mounted local
            // directory.
            this.mounts.all().for_each(|mount| mount.storage.hide_directory(&directory));
            Ok(())
        })
        .await??;
        self.update_advisor_capacity();
        let now = self.clock.now();
        Ok(self.pages.usage().iter().map(|disk| disks::report(disk, now)).collect())
    }

    /// Updates the advisor with the current cache capacity.
    pub(crate) fn update_advisor_capacity(&self) {
        self.advisor.set_capacity(disks::capacity(&self.pages));
    }
}

fn change(pages: &PageStore, request: CacheRequest) -> Result<()> {
    let path = PathBuf::from(request.directory);
    match request.change {
        CacheChange::Add { size_bytes } => {
            pages.add_directory(&DirectoryOptions { path, capacity: ByteSize(size_bytes) })
        }
        CacheChange::Drain => pages.drain_directory(&path),
        CacheChange::Resume => pages.resume_directory(&path),
    }
}
