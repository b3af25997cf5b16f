// SPDX-License-Identifier: Apache-2.0
//! Access to the files and snapshot manifests in one mount's backing store.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use larder_core::{Attributes, Error, Key, Result, UnixMillis, path::SNAPSHOTS};
use larder_ufs::{
    ListRequest, ListStart, NewFile, UnderStorage, list_visible,
    mount::MountedStore,
    priority::{Priority, Urgency},
};

use crate::{
    manifest::{Entries, ManifestEntry},
    relocated::VerificationCache,
    view::SnapshotView,
};

/// Maximum concurrent requests. They have lower priority than reads.
pub(crate) const CONCURRENCY: usize = 64;

pub(crate) struct SnapshotStore {
    pub(crate) mounted: MountedStore,
    pub(crate) store: Arc<dyn UnderStorage>,
}

impl SnapshotStore {
    pub(crate) fn new(mounted: MountedStore) -> Self {
        Self { store: mounted.with_priority(&Priority::new(Urgency::Bulk)), mounted }
    }

    pub(crate) fn view(&self, name: &str) -> SnapshotView {
        SnapshotView {
            store: Arc::clone(&self.store),
            name: name.to_owned(),
            is_s3: self.mounted.is_s3(),
            is_directory: self.mounted.is_directory(),
            pinned_id: None,
            manifest: Arc::default(),
            verified: VerificationCache::default(),
        }
    }

    /// Streams the files under `root` whose relative keys start with `path`.
    pub(crate) fn files(&self, root: &str, path: &str) -> Entries<'_> {
        let cut = root.len();
        let first =
            ListRequest { prefix: [root, path].concat(), max: 1_000, ..ListRequest::default() };
        let pages = stream::try_unfold(Some(first), move |request| async move {
            let Some(request) = request else { return Ok::<_, Error>(None) };
            let page = list_visible(&*self.store, request.clone()).await?;
            let mut entries = Vec::new();
            for it in page.entries {
                let key = &it.key.as_str()[cut..];
                if !key.is_empty() && !key.starts_with(SNAPSHOTS) {
                    entries.push(Key::new(key).map(|key| ManifestEntry {
                        key,
                        status: it.status,
                        kept: None,
                        checksum: None,
                    }));
                }
            }
            Ok(Some((
                stream::iter(entries),
                page.next.map(|it| ListRequest { start: ListStart::Token(it), ..request }),
            )))
        });
        pages.try_flatten().boxed()
    }

    /// Returns the name and modification time of each manifest. Skips the empty manifests of
    /// removed snapshots.
    pub(crate) async fn manifests(&self) -> Result<Vec<(String, UnixMillis)>> {
        let all: Vec<_> = self.files(&format!("{SNAPSHOTS}manifests/"), "").try_collect().await?;
        Ok(all
            .iter()
            .filter(|it| it.status.length > 0)
            .filter_map(|ManifestEntry { key, status, .. }| {
                Some((key.as_str().strip_suffix(".jsonl.gz")?.to_owned(), status.modified))
            })
            .collect())
    }

    pub(crate) async fn write_empty(&self, key: &Key) -> Result<()> {
        self.store
            .write(key, NewFile::new(0, stream::empty().boxed(), &Attributes::default()))
            .await
            .map(drop)
    }
}
