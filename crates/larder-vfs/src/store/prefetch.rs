// SPDX-License-Identifier: Apache-2.0
//! Prefetches listings during a walk, and permissions and times during directory scans.
//!
//! Listings do not include those, so the first `stat` of each entry costs a request. `ls -l` visits
//! files sequentially: after a few in order, the following files are fetched concurrently.

use std::{pin::pin, sync::Arc};

use futures::{StreamExt, poll, stream};
use larder_client::{
    Caller, DirectoryPage, Filesystem, Node, directory,
    message::{CacheOutcome, ListRequest, ListStart, StatReply},
};
use larder_core::{Error, Freshness, Key, Path, Predictor, Result};
use parking_lot::Mutex;

use super::{namespace::ResolvedEntry, scan_detector::ScanDetector, walk_detector::WalkDetector};
use crate::{
    directories::Directories,
    inodes::{Inode, parent_directory},
    request::current_grant,
};

/// Number of files per prefetch.
const PREFETCH_FILES: u32 = 128;
/// Maximum concurrent requests for one scan.
const CONCURRENCY: usize = 32;
/// The bytes that a file's metadata counts as: about the size of the store's response.
const ENTRY_BYTES: u64 = 1 << 10;

/// Fetches what listings lack.
#[derive(Debug)]
pub(crate) struct MetadataPrefetcher {
    filesystem: Arc<Filesystem>,
    directories: Arc<Directories>,
    scan_detector: ScanDetector,
    walk_detector: Mutex<WalkDetector>,
}

impl MetadataPrefetcher {
    pub(crate) fn new(filesystem: Arc<Filesystem>, directories: Arc<Directories>) -> Arc<Self> {
        let (scan_detector, walk_detector) = Default::default();
        Arc::new(Self { filesystem, directories, scan_detector, walk_detector })
    }

    /// Fetches a file's permissions and modification time, which listings do not include.
    pub(crate) async fn fill_metadata(
        self: &Arc<Self>,
        directory: &Path,
        name: &str,
        resolved: ResolvedEntry,
    ) -> Result<ResolvedEntry> {
        let Inode::File(path, status) = &resolved.inode else { return Ok(resolved) };
        let filesystem = &self.filesystem;
        if self.scan_detector.record_read(path) {
            filesystem.metrics().prefetch.record_read(Predictor::Metadata, ENTRY_BYTES);
        }
        if status.attributes.is_some() {
            return Ok(resolved);
        }
        let StatReply { status, outcome, .. } =
            filesystem.stat_looked_up(&current_grant(), path).await?;
        match outcome {
            // The default mode could admit readers that the stored one keeps out.
            CacheOutcome::StaleIfError if status.attributes.is_none() => {
                return Err(Error::unavailable(format!(
                    "cannot tell the type and mode of {path} while its store is unreachable"
                )));
            }
            CacheOutcome::Hit | CacheOutcome::StaleIfError => {}
            // The next files get their metadata with their content.
            _ if filesystem.expects_open(path) => self.scan_detector.reset(),
            _ => self.prefetch_metadata(directory, name),
        }
        Ok(ResolvedEntry { inode: Inode::File(path.clone(), status), ..resolved })
    }

    /// Records that a program has got a page of a listing, and fetches the pages that it will need
    /// next. One that reads only the first page costs no request.
    pub(crate) fn prefetch_listings(&self, parent: &Path, is_first: bool, page: &DirectoryPage) {
        if self.filesystem.mount(&parent.mount).is_ok_and(|it| it.freshness == Freshness::Always) {
            return;
        }
        let subdirectories = page.entries.iter().filter(|it| it.node == Node::Directory);
        let paths =
            subdirectories.filter_map(|it| directory::child(parent, &it.name, &it.node).ok());
        let mut walk = self.walk_detector.lock();
        if is_first {
            walk.record_start(parent);
        }
        let token = page.next.clone().filter(|_| !is_first);
        let next = token.map(|it| (parent.clone(), ListStart::Token(it)));
        let ahead = walk.record_page(paths).into_iter().map(|it| (it, ListStart::Beginning));
        for (path, start) in next.into_iter().chain(ahead) {
            let filesystem = Arc::clone(&self.filesystem);
            if let Some(permit) = self.filesystem.metrics().prefetch.try_admit(Predictor::Metadata)
            {
                permit.spawn(&tokio::runtime::Handle::current(), async move {
                    _ = filesystem
                        .list(&Caller::larder(), ListRequest::for_directory(&path, start))
                        .await;
                });
            }
        }
    }

    /// Gets the time of a directory from the store, unless a valid one is known.
    pub(crate) async fn refresh_time(self: &Arc<Self>, directory: &Path) {
        let (_, valid_for) = self.directories.time(directory);
        if !valid_for.is_zero() {
            return;
        }
        let mut refresh = pin!(self.directories.refresh(directory));
        if poll!(&mut refresh).is_pending() {
            if let Some(parent) = parent_directory(directory) {
                self.prefetch_metadata(
                    &parent,
                    &directory.key.as_str()[parent.key.as_str().len()..],
                );
            }
            refresh.await;
        }
    }

    /// Records a metadata cache miss for `name` in `directory`, and prefetches the following files
    /// if a scan is detected.
    fn prefetch_metadata(self: &Arc<Self>, directory: &Path, name: &str) {
        let scheduler = &self.filesystem.metrics().prefetch;
        let Some(permit) = scheduler.try_admit(Predictor::Metadata) else { return };
        if !self.scan_detector.record_miss(directory, name) {
            return;
        }
        let start = ListStart::After(format!("{}{name}", directory.key));
        let request =
            ListRequest { max: PREFETCH_FILES, ..ListRequest::for_directory(directory, start) };
        let this = Arc::clone(self);
        let directory = directory.clone();
        permit.spawn(&tokio::runtime::Handle::current(), async move {
            let filesystem = &this.filesystem;
            let larder = Caller::larder();
            // If this fails, each file's metadata is simply fetched on demand.
            let listed = filesystem.list(&larder, request).await;
            let last = listed.as_ref().ok().and_then(|reply| reply.page.last());
            let last = last.map_or("", |last| &last[directory.key.as_str().len()..]);
            this.scan_detector.record_prefetch(&directory, last);
            let Ok(reply) = listed else { return };
            let stats = reply.page.entries.iter().map(|entry| {
                let path = Path::new(directory.mount.clone(), entry.key.clone());
                if this.scan_detector.record_unread(&path) {
                    filesystem.metrics().prefetch.record_fetch(Predictor::Metadata, ENTRY_BYTES);
                }
                filesystem
                    .stat(&larder, this.directories.namespace.metadata_request(path, &entry.status))
            });
            let stats: Vec<_> = stats.collect();
            stream::iter(stats).buffer_unordered(CONCURRENCY).for_each(|_| async {}).await;
            let this = &this;
            let mount = &directory.mount;
            let times = stream::iter(reply.page.prefixes.clone()).for_each_concurrent(
                CONCURRENCY,
                |prefix| async move {
                    if let Ok(key) = Key::new(&prefix) {
                        this.directories.refresh(&Path::new(mount.clone(), key)).await;
                    }
                },
            );
            times.await;
        });
    }
}
