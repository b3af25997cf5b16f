// SPDX-License-Identifier: Apache-2.0
//! Serves stat requests, and fetches data with them if a read is likely to follow.

use std::sync::Arc;

use larder_core::{
    ByteRange, Clock, ErrorKind, MissingAttributes, Path, Predictor, PrefetchScheduler, RangeSpec,
    Result,
};
use larder_protocol::wire::message::{StatReply, StatRequest};
use tokio::runtime::Handle;

use super::part_map::PartMap;
use crate::{
    foundation::Foundation,
    invalidation::Invalidator,
    metadata::MetadataCache,
    mount::{Mount, WorkerMounts},
    open::{OpenIntent, Opener, ResolvedFile},
    read::{ContentReader, CursorPurpose},
    resources::Resources,
    rules::RuleEngine,
};

/// Serves requests for the metadata of a file or of one of its parts.
#[derive(Debug)]
pub(crate) struct StatResolver {
    pub(super) parts: PartMap,
    pub(super) mounts: Arc<WorkerMounts>,
    pub(super) clock: Clock,
    pub(super) metadata: Arc<MetadataCache>,
    rules: Arc<RuleEngine>,
    pub(super) invalidator: Arc<Invalidator>,
    pub(super) opener: Arc<Opener>,
    contents: Arc<ContentReader>,
    scheduler: Arc<PrefetchScheduler>,
}

impl StatResolver {
    pub(crate) fn new(
        resources: &Resources,
        foundation: &Foundation,
        opener: &Arc<Opener>,
        contents: &Arc<ContentReader>,
    ) -> Arc<Self> {
        Arc::new(Self {
            parts: PartMap::default(),
            mounts: Arc::clone(&resources.mounts),
            clock: resources.clock.clone(),
            metadata: Arc::clone(&foundation.metadata),
            rules: Arc::clone(&foundation.rules),
            invalidator: Arc::clone(&foundation.invalidator),
            opener: Arc::clone(opener),
            contents: Arc::clone(contents),
            scheduler: Arc::clone(&resources.metrics.prefetch),
        })
    }

    pub(crate) async fn handle_stat(&self, request: StatRequest) -> Result<StatReply> {
        let mount = self.mounts.get(&request.path.mount)?;
        let attributes = request.attributes;
        let from_store = request.now;
        let needs_current_absence = request.needs_current_absence;
        let intent =
            OpenIntent { attributes, from_store, needs_current_absence, ..OpenIntent::STAT };
        if let Some(known) = self.opener.open_from_cache(&mount, &request.path, intent) {
            return Ok(self.stat_reply(&mount, &known?));
        }
        self.invalidator.served.remove_replaced(&request.path);
        // A predictor that has backed off fetches no data, so nothing else may move its time on.
        self.scheduler.advance(self.clock.elapsed());
        if request.expects_read {
            match Box::pin(self.stat_before_read(&mount, &request.path, intent)).await {
                // A file that cannot be read, such as an archived object, still has metadata.
                Err(error) if error.kind() != ErrorKind::NotFound && !error.is_transient() => {}
                reply => return reply,
            }
        } else if intent.attributes == Some(MissingAttributes::Checksums) {
            let length = self.metadata.last_status(&request.path).map(|status| status.length);
            if let span @ Some(_) = self.scheduler.stats.record_head(&request.path, length) {
                return self
                    .stat_and_load(&mount, &request.path, intent, Predictor::Head, span)
                    .await;
            }
        }
        let opened = self.opener.open_file(&mount, &request.path, intent).await?;
        Ok(self.stat_reply(&mount, &opened))
    }

    /// Returns a file's metadata from the store request that also fetches its content.
    async fn stat_before_read(
        &self,
        mount: &Arc<Mount>,
        path: &Path,
        intent: OpenIntent,
    ) -> Result<StatReply> {
        let known = self.metadata.last_status(path);
        if let Some(status) = &known
            && status.attributes.is_none()
            && self.contents.fetcher.fetches.covers(mount.content(&path.key, status).id, 0)
        {
            // Read-ahead has sent that request already, and caches the attributes of the response.
            let mut cursor = self.contents.cursor(
                mount,
                path,
                status,
                self.metadata.validated_at(path),
                ByteRange::new(0, 1),
            );
            cursor.purpose = CursorPurpose::Prefetch(Predictor::Lookup);
            // If the fetch fails, the request below reports the error.
            let _ = cursor.next_chunk().await;
        }
        let span = self.scheduler.stats.predicted_span(known.map(|status| status.length));
        self.stat_and_load(mount, path, intent, Predictor::Lookup, span).await
    }

    /// Counts a stat request and builds its reply.
    pub(super) fn stat_reply(&self, mount: &Mount, opened: &ResolvedFile) -> StatReply {
        mount.counters.record_stat(opened.outcome);
        let age = self.clock.steady().since(opened.checked);
        StatReply { status: opened.status.clone(), age, outcome: opened.outcome }
    }

    /// Returns a file's current metadata. If the requested bytes are not cached, the same store
    /// request fetches them, and they are cached in the background.
    async fn stat_and_load(
        &self,
        mount: &Arc<Mount>,
        path: &Path,
        intent: OpenIntent,
        predictor: Predictor,
        span: Option<RangeSpec>,
    ) -> Result<StatReply> {
        let bypasses_cache = self.rules.bypasses_cache(path);
        let permit = self.scheduler.try_admit(predictor);
        let span = span.filter(|_| permit.is_some() && !bypasses_cache);
        let intent = OpenIntent { span, predictor: Some(predictor), ..intent };
        let opened = self.opener.open_file(mount, path, intent).await?;
        let reply = self.stat_reply(mount, &opened);
        let range = span.and_then(|span| span.resolve(opened.status.length));
        if opened.fetch.is_some()
            && let Some((range, permit)) = range.zip(permit)
        {
            let mut cursor =
                self.contents.cursor(mount, path, &opened.status, opened.checked, range);
            cursor.purpose = CursorPurpose::Prefetch(predictor);
            cursor.set_initial_fetch(opened.fetch);
            // Errors are ignored here; a later reader of the file gets them.
            permit.spawn(&Handle::current(), async move {
                while let Ok(Some(_)) = cursor.next_chunk().await {}
            });
        }
        Ok(reply)
    }
}
