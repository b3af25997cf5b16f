// SPDX-License-Identifier: Apache-2.0
//! Writes a draft to the names that were linked to it while it was open (`changes/copied_links`).

use std::sync::Arc;

use futures::{StreamExt, stream};
use larder_client::{LinkContent, LinkRequest};
use larder_core::{Attributes, Error, Key, Owners, PosixMetadata, Result, unblock};
use larder_staging::{DataSource, Draft, StagedFile, StatFields};

use super::state::SavePipeline;
use crate::handles::OpenLink;

/// Chunk size for reading the staging disk.
const CHUNK: u64 = 1 << 20;

impl SavePipeline {
    /// Writes a draft to the names that were linked to it, if it has changed since.
    pub(super) async fn update_links(&self, draft: &Arc<Draft>) -> Result<()> {
        if self.handles.open_links.get(draft.id).is_empty() || draft.is_abandoned() {
            return Ok(());
        }
        let _names = self.handles.open_links.lock_for_write().await;
        let _lock = draft.operation_lock.lock().await;
        draft.check_complete()?;
        let mut result = Ok(());
        for link in self.handles.open_links.get(draft.id) {
            if link.stat != draft.stat() {
                // A link that fails does not keep the data from the others.
                result = result.and(Box::pin(self.update_link(draft, &link)).await);
            }
        }
        result
    }

    /// Writes a draft to one link. A link that is not found stays known, because a rename that a
    /// previous process began may be about to report its name.
    async fn update_link(&self, draft: &Draft, link: &OpenLink) -> Result<()> {
        let (request, stat) = draft_link(draft, &link.path.key, link.id);
        let _guard = self.handles.files.preserve_for_readers(link.path.clone()).await;
        let grant = self.context.callers.grant(link.user);
        if self.namespace.filesystem.update_link(&grant, &request).await? {
            self.handles.open_links.mark_written(draft.id, link.id, stat);
        } else {
            tracing::debug!(path = %link.path, "a link to an open file was removed or replaced");
        }
        Ok(())
    }

    /// Gives the links of a closed draft what was written after the last `close`, through a memory
    /// mapping, and makes them separate files. No call is left to fail, so a barrier does.
    pub(super) async fn finish_links(&self, draft: &Arc<Draft>) {
        if draft.has_no_writer()
            && let Err(error) = self.update_links(draft).await
        {
            let path = draft.path();
            tracing::error!(%path, %error, "failed to write a closed file to its linked names");
            for link in self.handles.open_links.get(draft.id) {
                if link.stat != draft.stat() {
                    draft.record_lost_link(&link.path);
                }
            }
        }
        self.forget_links_if_closed(draft);
    }

    pub(crate) fn forget_links_if_closed(&self, draft: &Draft) {
        if draft.has_no_writer() {
            self.handles.open_links.remove(draft.id);
        }
    }
}

/// Builds the request that links a draft, and returns it with the state that it covers.
pub(crate) fn draft_link(draft: &Draft, to: &Key, id: u64) -> (LinkRequest, StatFields) {
    let stat = draft.stat();
    let content = match draft.source() {
        DataSource::Stored(file) => LinkContent::Stored(file.handle.status().clone()),
        DataSource::Staged(staged) => staged_content(staged, stat.length),
    };
    let mut own = draft.copy_source().map(|(_, attributes)| attributes).unwrap_or_default();
    draft.ownership(Owners::Larder).apply_to(&mut own);
    draft.xattrs().apply_to(&mut own);
    let attributes = link_attributes(own, stat);
    (LinkRequest { from: draft.path(), to: to.clone(), content, attributes, id }, stat)
}

fn staged_content(staged: Arc<StagedFile>, length: u64) -> LinkContent {
    let read = move || {
        let staged = Arc::clone(&staged);
        let read_chunk = move |start: u64| {
            let staged = Arc::clone(&staged);
            unblock(move || {
                let size = usize::try_from(CHUNK.min(length - start)).expect("at most a chunk");
                let mut chunk = vec![0; size];
                if staged.read(&mut chunk, start)? < size {
                    return Err(Error::unavailable("the file was truncated while it was linked"));
                }
                Ok(chunk.into())
            })
        };
        let starts = (0..length.div_ceil(CHUNK)).map(|index| index * CHUNK);
        stream::iter(starts).then(read_chunk).map(Result::flatten).boxed()
    };
    LinkContent::Local(length, Arc::new(read))
}

/// Returns the attributes of a link. A temporary name implies no content type, so the link's name
/// then decides.
pub(crate) fn link_attributes(mut attributes: Attributes, stat: StatFields) -> Attributes {
    attributes.content_type.take_if(|kind| kind.ends_with("/octet-stream"));
    PosixMetadata { permissions: Some(stat.permissions), modified: Some(stat.modified) }
        .apply_to(&mut attributes);
    attributes
}
