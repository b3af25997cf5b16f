// SPDX-License-Identifier: Apache-2.0
//! The `prefetch` request: caches a range that a client has announced it will read.
//!
//! The file is opened as a read would open it, so one request to the store returns both the data
//! and all the metadata that the read will need.

use larder_core::{ByteRange, MissingAttributes, Predictor, Result, page::SMALL_FILE_MAX};
use larder_protocol::wire::prefetch::{PrefetchRequest, Prefetched};
use larder_ufs::priority::Urgency;

use super::Loader;
use crate::{open::OpenIntent, read::CursorPurpose};

impl Loader {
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
            predictor: Some(Predictor::Announced),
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
        let mut cursor = self.contents.cursor(&mount, &path, &opened.status, opened.checked, range);
        cursor.purpose = CursorPurpose::Prefetch(Predictor::Announced);
        cursor.ahead = if length <= SMALL_FILE_MAX { length } else { 0 };
        cursor.set_initial_fetch(opened.fetch);
        while cursor.next_chunk().await?.is_some() {}
        Ok((cursor.from_store > 0).then_some(Prefetched { content: content.id, range }))
    }
}
