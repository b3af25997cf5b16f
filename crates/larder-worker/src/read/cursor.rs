// SPDX-License-Identifier: Apache-2.0
//! Streams a range of one file version from cached pages and fetches.
//!
//! The cursor looks up one segment at a time. Between polls it holds only its position and the
//! source of its next bytes (`NextSource`). Consecutive cached pages are returned as an extent. For
//! uncached pages, the cursor attaches to a fetch and returns the bytes as they arrive.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt, stream::try_unfold};
use larder_core::{
    ByteRange, Clock, Error, FileContent, FileStatus, MemoryLease, Path, Predictor, Result,
    SEGMENT_SIZE, UnixMillis, page,
};
use larder_pages::{AccessKind, Ownership, PageStore, RangePart, SegmentRead};
use larder_protocol::wire::{
    body::{Body, Chunk, StreamedBytes},
    message::CacheOutcome,
};
use larder_ufs::priority::Urgency;

use super::{
    meter::ReadMeter,
    parallel::{FetchedRanges, ParallelParts},
};
use crate::{
    advisor::CacheSizeAdvisor,
    foundation::Foundation,
    miss::{FetchReader, FetchSource, FetchStep, Fetcher, Gap, Prediction},
    mount::{FileVersion, Mount},
    replaced::ReplacedVersions,
    resources::Resources,
    rules::RuleEngine,
};

/// Creates cursors, and holds everything that they need while they read.
#[derive(Debug)]
pub(crate) struct ContentReader {
    pub(super) pages: Arc<PageStore>,
    advisor: Arc<CacheSizeAdvisor>,
    pub(super) clock: Clock,
    rules: Arc<RuleEngine>,
    replaced: Arc<ReplacedVersions>,
    pub(crate) fetcher: Arc<Fetcher>,
}

impl ContentReader {
    pub(crate) fn new(
        resources: &Resources,
        foundation: &Foundation,
        fetcher: &Arc<Fetcher>,
    ) -> Arc<Self> {
        let Resources { pages, advisor, clock, .. } = resources.clone();
        let Foundation { rules, replaced, .. } = foundation.clone();
        Arc::new(Self { pages, advisor, clock, rules, replaced, fetcher: Arc::clone(fetcher) })
    }

    /// Creates a cursor over `range` of one file version, which was resolved at `checked`.
    pub(crate) fn cursor(
        self: &Arc<Self>,
        mount: &Arc<Mount>,
        path: &Path,
        status: &FileStatus,
        checked: UnixMillis,
        range: ByteRange,
    ) -> ReadCursor {
        let version = status.version.clone();
        let file = FileVersion { mount: Arc::clone(mount), path: path.clone(), version, checked };
        let content = mount.content(&path.key, status);
        self.replaced.readers.enter(content, self.clock.elapsed());
        ReadCursor {
            source: Arc::clone(self),
            content,
            file,
            rest: range,
            ahead: 0,
            far_ahead: 0,
            next: NextSource::Pages { stretches: VecDeque::new(), fetch: None },
            sampled_to: 0,
            expected_miss: None,
            fetched: FetchedRanges::default(),
            from_store: 0,
            parallel: ParallelParts::default(),
            purpose: CursorPurpose::Read,
            for_peer: false,
            meter: None,
        }
    }
}

/// Why a cursor reads. Only bytes delivered to readers count towards the hit ratio.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CursorPurpose {
    /// A client reads the bytes.
    Read,
    /// A load brings the bytes into the cache. They count as neither hits nor misses.
    Load,
    /// The bytes are prefetched for an expected read, so they stay marked as unread.
    Prefetch(Predictor),
    /// The bytes are passed on to a peer. That starts no fetch, and does not count as their use.
    Relay,
}

impl CursorPurpose {
    /// Returns the priority of store requests made for this purpose.
    pub(super) fn urgency(self) -> Urgency {
        match self {
            Self::Read => Urgency::Foreground,
            Self::Load | Self::Prefetch(_) | Self::Relay => Urgency::Bulk,
        }
    }
}

/// The source of a cursor's next bytes.
pub(super) enum NextSource {
    /// The fetch that the reader is attached to.
    Fetch(Arc<FetchReader>),
    /// The page store.
    Pages {
        /// Lookup results not yet consumed, starting at the reader's position. When they run out,
        /// the page store is queried again.
        stretches: VecDeque<RangePart>,
        /// The last fetch used, or the fetch started when the file was opened. A fetch stops when
        /// it has no readers, so the cursor holds this handle until it attaches to another fetch.
        fetch: Option<Arc<FetchReader>>,
    },
}

impl NextSource {
    /// Returns the fetch that the cursor reads from or holds.
    pub(super) fn fetch(&self) -> Option<&Arc<FetchReader>> {
        match self {
            Self::Fetch(fetch) => Some(fetch),
            Self::Pages { fetch, .. } => fetch.as_ref(),
        }
    }

    /// Returns a source that reads `stretches` from the page store and keeps the current fetch
    /// alive.
    fn pages(&self, stretches: VecDeque<RangePart>) -> Self {
        Self::Pages { stretches, fetch: self.fetch().cloned() }
    }
}

/// Iterates over a byte range of one file version, reading from the cache and fetching gaps.
pub(crate) struct ReadCursor {
    pub(super) source: Arc<ContentReader>,
    pub(super) file: FileVersion,
    pub(crate) content: FileContent,
    pub(super) rest: ByteRange,
    /// How far beyond its range a fetch for this cursor continues.
    pub(crate) ahead: u64,
    /// How far beyond its range parts may be started, if this is further than `ahead`.
    pub(super) far_ahead: u64,
    /// Offset up to which the read has been reported to the cache size advisor.
    sampled_to: u64,
    pub(super) next: NextSource,
    /// An offset at which this node expects to need the store, after cached bytes.
    expected_miss: Option<u64>,
    /// Ranges requested from the store for this cursor.
    pub(super) fetched: FetchedRanges,
    /// Number of bytes returned so far that came from the store.
    pub(crate) from_store: u64,
    /// Parallel fetches started ahead of the cursor.
    pub(super) parallel: ParallelParts,
    pub(crate) purpose: CursorPurpose,
    /// The reader is a peer that considers this node the owner.
    pub(crate) for_peer: bool,
    /// Set if the reader is a client of this node.
    pub(super) meter: Option<ReadMeter>,
}

impl Drop for ReadCursor {
    fn drop(&mut self) {
        self.source.replaced.readers.leave(self.content.id, self.source.clock.elapsed());
    }
}

impl ReadCursor {
    /// Returns the offset of the next byte.
    pub(crate) fn position(&self) -> u64 {
        self.rest.start
    }

    /// Takes over the fetch started by the open, which covers at least the start of the range.
    pub(crate) fn set_initial_fetch(&mut self, initial: Option<Arc<FetchReader>>) {
        if let Some(initial) = &initial {
            self.fetched.add(initial.range(), self.rest.start);
        }
        self.next = NextSource::Pages { stretches: VecDeque::new(), fetch: initial };
    }

    /// Returns the cache outcome for the reply header. Only the first segment is looked up, so a
    /// read that extends beyond it is a hit only if the entire file is cached.
    pub(super) fn outcome(&mut self, opened: CacheOutcome) -> CacheOutcome {
        if matches!(opened, CacheOutcome::Miss | CacheOutcome::StaleIfError) || self.rest.is_empty()
        {
            return opened;
        }
        let stretches = self.lookup_segment();
        let starts_cached = matches!(stretches.front(), Some(RangePart::Resident { .. }));
        let all_cached =
            stretches.iter().all(|stretch| matches!(stretch, RangePart::Resident { .. }))
                && (self.rest.end <= self.segment_end() || {
                    let presence = self.source.pages.presence(self.content);
                    presence.bytes == self.content.length
                });
        self.next = self.next.pages(stretches);
        match (all_cached, starts_cached) {
            (true, _) => opened,
            (false, true) => {
                let last = self.rest.end - 1;
                let (source, _) =
                    self.source.fetcher.select_source(&self.file, last, self.content.length);
                self.expected_miss = (!source.is_owner()).then_some(last);
                CacheOutcome::Part
            }
            (false, false) => CacheOutcome::Miss,
        }
    }

    pub(super) fn into_body(self) -> Body {
        try_unfold(self, |mut cursor| async move {
            let chunk = cursor.next_chunk().await?;
            Ok(chunk.map(|chunk| (chunk, cursor)))
        })
        .boxed()
    }

    /// Returns the next chunk, or `None` at the end of the range.
    pub(crate) async fn next_chunk(&mut self) -> Result<Option<Chunk>> {
        while !self.rest.is_empty() {
            self.sample_access();
            self.start_parts();
            if let NextSource::Fetch(fetch) = &self.next {
                match fetch.step(self.rest.start).await {
                    FetchStep::Bytes(bytes, lease) => {
                        return Ok(Some(self.streamed_chunk(bytes, lease)));
                    }
                    FetchStep::Failed(error) => return Err(error),
                    FetchStep::Elsewhere => self.next = self.next.pages(VecDeque::new()),
                }
            }
            if let Some(part) = self.parallel.part_at(self.rest.start) {
                self.next = NextSource::Fetch(Arc::new(part));
                continue;
            }
            match self.next_stretch() {
                Some(RangePart::Resident { extent, part }) => {
                    self.advance(part, self.fetched.overlap_bytes(part));
                    return Ok(Some(Chunk::Resident { extent, part }));
                }
                Some(RangePart::Gap(_)) if self.purpose == CursorPurpose::Relay => {
                    self.next = self.follow_running_fetch()?;
                }
                Some(RangePart::Gap(gap)) => self.next = self.fill(gap),
                None => {
                    return Err(Error::internal(
                        "the page store lookup did not cover the requested range",
                    ));
                }
            }
        }
        Ok(None)
    }

    /// Returns the next cached run or gap, querying the page store if needed.
    fn next_stretch(&mut self) -> Option<RangePart> {
        if let NextSource::Pages { stretches, .. } = &mut self.next
            && let Some(stretch) = stretches.pop_front()
        {
            return Some(stretch);
        }
        let mut stretches = self.lookup_segment();
        let first = stretches.pop_front();
        self.next = self.next.pages(stretches);
        first
    }

    /// Attaches to a fetch for `gap`, or returns to the page store if the gap has since been
    /// filled.
    fn fill(&mut self, gap: ByteRange) -> NextSource {
        let gap = self.plan_fetch(gap);
        self.fetched.add(gap.range, self.rest.start);
        let missing_to = |end| self.missing_to(gap.position, end);
        match self.source.fetcher.join_fetch(&self.file, gap, missing_to) {
            Some(fetch) => NextSource::Fetch(Arc::new(fetch)),
            None => self.next.pages(VecDeque::new()),
        }
    }

    /// Like [`Self::fill`], but fails where that would start a fetch.
    fn follow_running_fetch(&self) -> Result<NextSource> {
        let position = self.rest.start;
        let fetches = &self.source.fetcher.fetches;
        if let Some(fetch) = fetches.join(self.content, position, self.purpose.urgency()) {
            return Ok(NextSource::Fetch(Arc::new(fetch)));
        }
        let first = self.source.pages.peek(self.content, ByteRange::new(position, position + 1));
        match first.first() {
            Some(RangePart::Resident { .. }) => Ok(self.next.pages(VecDeque::new())),
            _ => Err(Error::unavailable("this relay does not have the rest of the range")),
        }
    }

    /// Reports each segment that a reader enters to the cache size advisor.
    fn sample_access(&mut self) {
        if self.rest.start < self.sampled_to || self.purpose != CursorPurpose::Read {
            return;
        }
        self.sampled_to = self.rest.end.min(self.segment_end());
        // Don't sample a file that a rule excludes from the cache: it would miss at any cache size.
        if self.source.rules.bypasses_cache(&self.file.path) {
            return;
        }
        let range = ByteRange::new(self.rest.start, self.sampled_to);
        let access = SegmentRead::new(self.content, range, self.ahead);
        self.source.advisor.record_read(&self.file.mount, &access);
    }

    /// Advances past `part`, of which `fetched` bytes were not cached here, and counts it.
    fn advance(&mut self, part: ByteRange, mut fetched: u64) {
        self.rest.start = part.end;
        let claim = || self.source.fetcher.unread.claim_bytes(self.content.id, part);
        if self.purpose == CursorPurpose::Load {
            let claimed = claim();
            self.file.mount.counters.loaded.inc_by(claimed);
            // The rest came from the cache of a peer.
            fetched = fetched.min(claimed);
        } else if let Some(meter) = &mut self.meter {
            let missing =
                [self.expected_miss, self.next.fetch().and_then(|it| it.missing_at_owner())];
            meter.deliver(
                part.length(),
                claim(),
                missing.into_iter().flatten().any(|it| (part.end..self.rest.end).contains(&it)),
            );
        }
        self.from_store += fetched;
        if self.rest.is_empty() {
            // Drop the meter now, so that the read is counted before the reader gets its last byte.
            self.meter = None;
        }
    }

    /// Truncates fetched bytes to the requested range and advances past them.
    fn streamed_chunk(&mut self, mut bytes: Bytes, lease: Arc<MemoryLease>) -> Chunk {
        let rest = usize::try_from(self.rest.length()).unwrap_or(usize::MAX);
        bytes.truncate(rest);
        let length = bytes.len() as u64;
        self.advance(ByteRange::new(self.rest.start, self.rest.start + length), length);
        Chunk::Bytes(StreamedBytes { bytes, lease: Some(lease) })
    }

    /// Looks up the rest of the current segment in the page store.
    fn lookup_segment(&self) -> VecDeque<RangePart> {
        let end = self.rest.end.min(self.segment_end());
        let range = ByteRange::new(self.rest.start, end);
        match self.purpose {
            CursorPurpose::Read | CursorPurpose::Prefetch(_) => {
                self.source.fetcher.update_ownership(&self.file, self.content, range);
            }
            CursorPurpose::Load => {
                self.source.pages.set_ownership(self.content, range, Ownership::Owned);
            }
            CursorPurpose::Relay => {}
        }
        let access = match self.purpose {
            CursorPurpose::Read => self.source.fetcher.unread.access_to(self.content.id, range),
            CursorPurpose::Load => AccessKind::FirstRead,
            CursorPurpose::Prefetch(_) | CursorPurpose::Relay => AccessKind::Peek,
        };
        self.source.pages.look_up(self.content, range, access).into()
    }

    fn segment_end(&self) -> u64 {
        (self.rest.start / SEGMENT_SIZE + 1) * SEGMENT_SIZE
    }

    /// Returns how far a fetch may read ahead of the requested range. Files that are excluded from
    /// the cache get no read-ahead, since the data would be discarded.
    fn read_ahead_limit(&self) -> u64 {
        if self.ahead > 0 && self.source.rules.bypasses_cache(&self.file.path) {
            0
        } else {
            self.ahead
        }
    }

    /// Returns the end of the requested range plus read-ahead.
    pub(super) fn wanted_end(&self) -> u64 {
        self.rest.end.saturating_add(self.read_ahead_limit()).min(self.content.length)
    }

    /// Returns the end of all that parallel parts may fetch.
    pub(super) fn far_end(&self) -> u64 {
        let ahead = if self.read_ahead_limit() > 0 { self.far_ahead } else { 0 };
        self.rest.end.saturating_add(ahead).min(self.content.length).max(self.wanted_end())
    }

    /// Plans the fetch for a cache gap. It extends to the end of the requested range plus
    /// read-ahead, or only to the end of the first part if the range is fetched in parallel.
    fn plan_fetch(&self, first: ByteRange) -> Gap {
        if let Some(tail) =
            self.source.fetcher.tail_to_fetch(&self.file.path, self.content, self.rest)
            && tail.contains(first)
        {
            let range = page::align(tail, self.content.length);
            return self.gap_for(range, first.start);
        }
        let wanted_end = self.wanted_end();
        let part_end = self.first_part_end(first.start, wanted_end);
        self.plan_fetch_up_to(first, part_end.unwrap_or(wanted_end))
    }

    /// Plans a page-aligned fetch from the start of a gap up to at most `end`. The fetch may cross
    /// segment boundaries, and includes cached pages if fetching them again is cheaper than another
    /// request.
    pub(super) fn plan_fetch_up_to(&self, first: ByteRange, end: u64) -> Gap {
        self.gap_for(page::align(self.coalesce(first, end), self.content.length), first.start)
    }

    /// Returns where a fetch of `start..end` should stop, given the pages that are cached now.
    pub(crate) fn missing_to(&self, start: u64, end: u64) -> u64 {
        page::align(self.coalesce(ByteRange::new(start, start), end), self.content.length).end
    }

    /// Describes a fetch of the page-aligned `range` for this cursor, which is or will be at
    /// `position`.
    fn gap_for(&self, range: ByteRange, position: u64) -> Gap {
        let ahead_to = if self.read_ahead_limit() > 0 { range.end } else { 0 };
        let content = self.content;
        let urgency = self.purpose.urgency();
        let join_distance_max = self.file.mount.cost.bandwidth_delay_product();
        let (source, piece_end) = self.source_at(position);
        let range = ByteRange::new(range.start, range.end.min(piece_end));
        let asked = page::align(self.rest, content.length);
        let (predictor, predicted) = match self.purpose {
            CursorPurpose::Prefetch(predictor) => (predictor, range),
            _ if range.start < asked.start => (Predictor::Footer, ByteRange::new(0, asked.start)),
            _ => (Predictor::Sequential, ByteRange::new(asked.end, range.end)),
        };
        // Replicas displace only each other, so a load of them would evict its own files.
        let ownership =
            if self.purpose == CursorPurpose::Load { Ownership::Owned } else { source.host() };
        Gap {
            content,
            range,
            position,
            ahead_to,
            urgency,
            join_distance_max,
            source,
            ownership,
            prediction: Prediction { predictor, range: predicted },
        }
    }

    /// Returns where the byte at `position` would be fetched from, and up to where that holds.
    pub(super) fn source_at(&self, position: u64) -> (FetchSource, u64) {
        match self.source.fetcher.select_source(&self.file, position, self.content.length) {
            // Never forward a peer's read to another owner, which could deadlock.
            (FetchSource::Peer(_), end) if self.for_peer => (FetchSource::Holders, end),
            selected => selected,
        }
    }

    /// Merges the first gap with later gaps up to `end` into the range of one request.
    fn coalesce(&self, first: ByteRange, end: u64) -> ByteRange {
        self.source.fetcher.coalesce(
            &self.file.mount,
            self.content,
            first,
            end,
            self.wanted_end().max(end.min(self.far_end())),
        )
    }
}
