// SPDX-License-Identifier: Apache-2.0
//! Serves read requests: resolves the file version and returns a cursor over it as the body.

use std::sync::Arc;

use larder_core::{
    ByteRange, Clock, FileContent, FileStatus, MissingAttributes, Path, RangeSpec, Result,
    SEGMENT_SIZE, page::SMALL_FILE_MAX, unblock,
};
use larder_pages::{PageStore, SegmentRead};
use larder_protocol::wire::message::{
    CacheOutcome, ReadHead, ReadOrigin, ReadReply, ReadRequest, RepeatedReads, WholeFile,
    WholeFileRequest,
};

use super::{
    cursor::{ContentReader, CursorPurpose},
    meter::{ReadMeter, classify},
};
use crate::{
    advisor::CacheSizeAdvisor,
    miss::Fetcher,
    mount::{Mount, WorkerMounts},
    open::{OpenIntent, Opener, ResolvedFile},
    resources::Resources,
};

/// The most read-ahead that extends one request. Beyond that, only parallel parts read ahead.
const FETCH_AHEAD_MAX: u64 = 16 << 20;

/// Is told of the reads of clients and peers.
pub(crate) trait ReadListener {
    /// Called before the range is read, and so while its prefetched bytes still count as unread.
    fn on_read(&self, read: ObservedRead<'_>);
}

/// A read that is about to be served.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ObservedRead<'a> {
    pub(crate) mount: &'a Arc<Mount>,
    pub(crate) path: &'a Path,
    pub(crate) content: FileContent,
    pub(crate) range: ByteRange,
    /// The bytes after the range that are fetched with it.
    pub(crate) ahead: u64,
    pub(crate) outcome: CacheOutcome,
}

/// Serves and counts the reads of clients.
#[derive(Debug)]
pub(crate) struct Reader {
    mounts: Arc<WorkerMounts>,
    pages: Arc<PageStore>,
    advisor: Arc<CacheSizeAdvisor>,
    clock: Clock,
    fetcher: Arc<Fetcher>,
    opener: Arc<Opener>,
    contents: Arc<ContentReader>,
}

impl Reader {
    pub(crate) fn new(
        resources: &Resources,
        fetcher: &Arc<Fetcher>,
        opener: &Arc<Opener>,
        contents: &Arc<ContentReader>,
    ) -> Arc<Self> {
        let Resources { mounts, pages, advisor, clock, .. } = resources.clone();
        let fetcher = Arc::clone(fetcher);
        let opener = Arc::clone(opener);
        let contents = Arc::clone(contents);
        Arc::new(Self { mounts, pages, advisor, clock, fetcher, opener, contents })
    }

    pub(crate) async fn handle_read(
        &self,
        request: ReadRequest,
        listener: &impl ReadListener,
    ) -> Result<ReadReply> {
        let mount = self.mounts.get(&request.path.mount)?;
        let opened = self.open(&mount, &request).await?;
        if !request.suspects.is_empty() {
            self.drop_corrupt_pages(&mount, &request, &opened.status).await?;
        }
        let age = self.clock.steady().since(opened.checked);
        let range = request.span.resolve(opened.status.length);
        let rest = range.unwrap_or(ByteRange::new(0, 0));
        let mut cursor =
            self.contents.cursor(&mount, &request.path, &opened.status, opened.checked, rest);
        if request.origin == ReadOrigin::ReferredPeer {
            cursor.purpose = CursorPurpose::Relay;
            let outcome = opened.outcome;
            let head = ReadHead { status: opened.status, age, range, outcome, live: None };
            return Ok(ReadReply { head, body: cursor.into_body() });
        }
        // Read ahead to the end of a small file, which is cheaper than a second request.
        let small = if cursor.content.length <= SMALL_FILE_MAX { cursor.content.length } else { 0 };
        cursor.for_peer = request.origin == ReadOrigin::Peer;
        cursor.ahead = request.ahead.clamp(small, FETCH_AHEAD_MAX);
        cursor.far_ahead = request.ahead;
        cursor.set_initial_fetch(opened.fetch);
        let outcome = cursor.outcome(opened.outcome);
        let path = &request.path;
        let content = cursor.content;
        let ahead = cursor.ahead;
        listener.on_read(ObservedRead {
            mount: &mount,
            path,
            content,
            range: rest,
            ahead,
            outcome,
        });
        let is_final = !matches!(outcome, CacheOutcome::Miss | CacheOutcome::Part)
            && !self.fetcher.unread.overlaps(cursor.content.id, rest);
        let live =
            (!is_final && outcome != CacheOutcome::StaleIfError).then(|| Arc::new(outcome.into()));
        // A peer counts its own clients' reads.
        if request.origin == ReadOrigin::Client {
            let status = request.suspects.is_empty().then_some(opened.outcome);
            let mut meter = ReadMeter::new(mount, status, request.observer);
            meter.live.clone_from(&live);
            match rest.is_empty() {
                true => meter.finish_empty(),
                false => cursor.meter = Some(meter),
            }
        }
        let head = ReadHead { status: opened.status, age, range, outcome, live };
        Ok(ReadReply { head, body: cursor.into_body() })
    }

    /// Resolves the version that a request reads.
    async fn open(&self, mount: &Arc<Mount>, request: &ReadRequest) -> Result<ResolvedFile> {
        if let Some(status) = &request.pinned {
            if mount.is_loading_trees() {
                Box::pin(self.opener.wait_for_open(mount, &request.path)).await;
            }
            return Ok(self.opener.open_pinned(&request.path, status));
        }
        self.fetcher.scheduler.stats.record_read(&request.path, request.span);
        let intent = OpenIntent {
            attributes: request.attributes.then_some(MissingAttributes::Checksums),
            span: Some(request.span),
            needs_current_absence: true,
            is_range_read: request.span != RangeSpec::All,
            ..OpenIntent::STAT
        };
        self.opener.open_file(mount, &request.path, intent).await
    }

    async fn drop_corrupt_pages(
        &self,
        mount: &Mount,
        request: &ReadRequest,
        status: &FileStatus,
    ) -> Result<()> {
        let content = mount.content(&request.path.key, status);
        let pages = Arc::clone(&self.pages);
        let suspects = request.suspects.clone();
        let dropped = unblock(move || pages.verify(content, &suspects)).await??;
        tracing::warn!(path = %request.path, dropped, "pages failed checksum verification");
        Ok(())
    }

    /// Counts reads that a client served without contacting the worker, by reusing extents it had
    /// received within the last second. They are not reported to the cache size advisor, since they
    /// would be hits at any cache size.
    pub(crate) fn count_repeated(&self, repeated: &RepeatedReads) {
        // The mount may have been removed in the meantime.
        let Ok(mount) = self.mounts.get(&repeated.mount) else { return };
        let mut hits = 0;
        let mut hit_bytes = 0;
        let observer = repeated.observer.as_deref();
        for range in &repeated.ranges {
            let bytes = range.length();
            let store_bytes = self.fetcher.unread.claim_bytes(repeated.content, *range);
            if store_bytes == 0 {
                (hits, hit_bytes) = (hits + 1, hit_bytes + bytes);
                continue;
            }
            let outcome = classify(CacheOutcome::Hit, bytes, store_bytes);
            mount.counters.record_read(outcome);
            mount.counters.record_bytes(bytes, store_bytes);
            if let Some(observer) = observer {
                observer.observe(outcome, bytes, store_bytes);
            }
        }
        mount.counters.record_hits(hits);
        mount.counters.record_bytes(hit_bytes, 0);
        if let Some(observer) = observer {
            observer.observe_hits(hits, hit_bytes);
        }
    }

    /// Exposes a fully cached version as a single local file to clients on this machine.
    pub(crate) fn handle_whole(&self, request: &WholeFileRequest) -> Result<Option<WholeFile>> {
        let mount = self.mounts.get(&request.path.mount)?;
        let content = mount.content(&request.path.key, &request.status);
        Ok(self.pages.whole_file(content).map(|extent| {
            let fill_age = self.pages.fill_age(content.id, &extent.file);
            WholeFile { extent, fill_age }
        }))
    }

    /// Records one read of each segment of a file that a client reads directly from the cache
    /// directory. The data would otherwise look unused: the cache size advisor would
    /// overestimate the hit ratio of a smaller cache, and its prefetch would look wasted.
    pub(crate) fn count_whole_read(
        &self,
        request: &WholeFileRequest,
        listener: &impl ReadListener,
    ) -> Result<()> {
        let mount = self.mounts.get(&request.path.mount)?;
        let content = mount.content(&request.path.key, &request.status);
        let length = content.length;
        let path = &request.path;
        let all = ByteRange::new(0, length);
        let outcome = CacheOutcome::Hit;
        listener.on_read(ObservedRead {
            mount: &mount,
            path,
            content,
            range: all,
            ahead: 0,
            outcome,
        });
        self.pages.look_up(content, all, self.fetcher.unread.access_to(content.id, all));
        self.fetcher.unread.claim(content.id, all);
        let starts = (0..length).step_by(usize::try_from(SEGMENT_SIZE).unwrap_or(usize::MAX));
        for start in starts {
            let range = ByteRange::new(start, (start + SEGMENT_SIZE).min(length));
            self.advisor.record_read(&mount, &SegmentRead::new(content, range, 0));
        }
        Ok(())
    }
}
