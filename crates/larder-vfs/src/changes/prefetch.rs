// SPDX-License-Identifier: Apache-2.0
//! Prefetches permissions and times during directory scans.
//!
//! Listings do not include them, so the first `stat` of each entry costs a request. `ls -l` visits
//! files sequentially: after a few in order, the following files are fetched concurrently.

use std::sync::Arc;

use futures::{StreamExt, stream};
use larder_client::{
    Caller,
    message::{ListRequest, ListStart, StatRequest},
};
use larder_core::{Key, Path, Predictor};

use crate::vfs::Vfs;

/// Number of files per prefetch.
const PREFETCH_FILES: u32 = 128;
/// Maximum concurrent requests for one scan.
const CONCURRENCY: usize = 32;
/// The bytes that a file's metadata counts as: about the size of the store's response.
pub(super) const ENTRY_BYTES: u64 = 1 << 10;

impl Vfs {
    /// Records a metadata cache miss for `name` in `directory`, and prefetches the following files
    /// if a scan is detected.
    pub(crate) fn prefetch_metadata(self: &Arc<Self>, directory: &Path, name: &str) {
        let scheduler = &self.namespace.filesystem().metrics().prefetch;
        let Some(permit) = scheduler.try_admit(Predictor::Metadata) else { return };
        if !self.scan_detector.record_miss(directory, name) {
            return;
        }
        let request = ListRequest {
            max: PREFETCH_FILES,
            ..ListRequest::for_directory(
                directory,
                ListStart::After(format!("{}{name}", directory.key)),
            )
        };
        let (vfs, directory) = (Arc::clone(self), directory.clone());
        permit.spawn(&tokio::runtime::Handle::current(), async move {
            let (filesystem, larder) = (vfs.namespace.filesystem(), Caller::larder());
            // If this fails, each file's metadata is simply fetched on demand.
            let listed = filesystem.list(&larder, request).await;
            let last = listed.as_ref().ok().and_then(|reply| reply.page.last());
            let last = last.map_or("", |last| &last[directory.key.as_str().len()..]);
            vfs.scan_detector.record_prefetch(&directory, last);
            let Ok(reply) = listed else { return };
            let paths = reply.page.entries.iter().map(|entry| entry.key.clone());
            let stats = paths.map(|key| {
                let path = Path::new(directory.mount.clone(), key);
                if vfs.scan_detector.record_unread(&path) {
                    filesystem.metrics().prefetch.record_fetch(Predictor::Metadata, ENTRY_BYTES);
                }
                filesystem.stat(&larder, StatRequest::with_user_metadata(path))
            });
            let stats: Vec<_> = stats.collect();
            stream::iter(stats).buffer_unordered(CONCURRENCY).for_each(|_| async {}).await;
            let (vfs, mount) = (&vfs, &directory.mount);
            let times = stream::iter(reply.page.prefixes.clone()).for_each_concurrent(
                CONCURRENCY,
                |prefix| async move {
                    if let Ok(key) = Key::new(&prefix) {
                        vfs.fetch_time(&Path::new(mount.clone(), key)).await;
                    }
                },
            );
            times.await;
        });
    }
}
