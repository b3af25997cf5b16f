// SPDX-License-Identifier: Apache-2.0
//! The `prefetch` request: caches a range that a client has announced it will read.
//!
//! The file is opened as a read would open it, so one request to the store returns both the data
//! and all the metadata that the read will need.

use std::sync::Arc;

use larder_core::{ByteRange, MissingAttributes, Result, page::SMALL_FILE_MAX};
use larder_pages::PageStore;
use larder_protocol::wire::prefetch::{PrefetchRequest, Prefetched};
use larder_ufs::priority::Urgency;

use crate::{
    foundation::Foundation,
    mount::WorkerMounts,
    open::{OpenIntent, Opener},
    read::ContentReader,
    resources::Resources,
    rules::RuleEngine,
};

/// Serves prefetch requests.
#[derive(Debug)]
pub(crate) struct Prefetcher {
    mounts: Arc<WorkerMounts>,
    pages: Arc<PageStore>,
    rules: Arc<RuleEngine>,
    opener: Arc<Opener>,
    contents: Arc<ContentReader>,
}

impl Prefetcher {
    pub(crate) fn new(
        resources: &Resources,
        foundation: &Foundation,
        opener: &Arc<Opener>,
        contents: &Arc<ContentReader>,
    ) -> Arc<Self> {
        Arc::new(Self {
            mounts: Arc::clone(&resources.mounts),
            pages: Arc::clone(&resources.pages),
            rules: Arc::clone(&foundation.rules),
            opener: Arc::clone(opener),
            contents: Arc::clone(contents),
        })
    }

    pub(crate) async fn handle_prefetch(
        &self,
        PrefetchRequest { path, span, grant }: PrefetchRequest,
    ) -> Result<Option<Prefetched>> {
        let mount = self.mounts.get(&path.mount)?;
        if self.rules.bypasses_cache(&path) {
            return Ok(None);
        }
        let intent = OpenIntent {
            attributes: Some(MissingAttributes::Checksums),
            span: Some(span),
            urgency: Urgency::Bulk,
            ..OpenIntent::STAT
        };
        let opened = self.opener.open_file(&mount, &path, intent).await?;
        let length = opened.status.length;
        let Some(wanted) = span.resolve(length) else { return Ok(None) };
        let granted = grant(wanted.length()).min(wanted.length());
        let content = mount.content(&path.key, &opened.status);
        // A cursor would open the cache file, and count as a use for the eviction policy.
        if opened.fetch.is_none() && self.pages.presence(content).bytes == length {
            return Ok(None);
        }
        let range = ByteRange::new(wanted.start, wanted.start + granted);
        let mut cursor =
            self.contents.cursor(&mount, &path, (&opened.status, opened.checked), range);
        cursor.mark_as_prefetch();
        cursor.ahead = if length <= SMALL_FILE_MAX { length } else { 0 };
        cursor.set_initial_fetch(opened.fetch);
        while cursor.next_chunk().await?.is_some() {}
        Ok((cursor.from_store > 0).then_some(Prefetched { content: content.id, range }))
    }
}
