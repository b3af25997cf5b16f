// SPDX-License-Identifier: Apache-2.0
//! Starts and joins fetches, and chooses the range that each one requests.

use std::sync::Arc;

use larder_core::{
    ByteRange, Clock, FileContent, Key, MemoryBudget, PAGE_SIZE, Path, PrefetchScheduler,
    SEGMENT_SIZE, UnixMillis,
    page::{self, SMALL_FILE_MAX},
};
use larder_pages::{PageStore, RangePart};
use larder_ufs::{
    priority::{Priority, Urgency},
    under_storage::Content,
};

use super::{
    body::FetchBody,
    fetch::{Fetch, FetchReader, FetchSource},
    fetch_table::{FetchTable, Gap, JoinOutcome},
    plan::{GapCoalescer, ScanControl},
    unread::{Prediction, UnreadBytes},
};
use crate::{
    foundation::Foundation,
    invalidation::Invalidator,
    listing_cache::Walks,
    metadata::MetadataCache,
    mount::{FileVersion, Mount},
    peers::PeerRouter,
    replaced::ReplacedVersions,
    resources::Resources,
    reuse::{Copies, Fence, PageSinks},
    rules::RuleEngine,
};

/// A running fetch and the file version it downloads.
pub(super) struct FetchTask {
    pub(super) file: FileVersion,
    pub(super) fetch: Arc<Fetch>,
    /// Closed if the file was purged after the fetch, or the request that led to it, began.
    pub(super) fence: Arc<Fence>,
    pub(super) prediction: Prediction,
}

/// A further stream that a reader could use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NewStream<'a> {
    pub(crate) mount: &'a Mount,
    pub(crate) key: &'a Key,
    pub(crate) source: FetchSource,
    pub(crate) urgency: Urgency,
}

/// Fetches missing data once for all of its readers, and caches it.
#[derive(Debug)]
pub(crate) struct Fetcher {
    pub(crate) fetches: FetchTable,
    pub(crate) unread: UnreadBytes,
    pub(crate) scheduler: Arc<PrefetchScheduler>,
    pub(super) pages: Arc<PageStore>,
    pub(super) budget: MemoryBudget,
    pub(super) clock: Clock,
    pub(super) metadata: Arc<MetadataCache>,
    pub(super) router: Arc<PeerRouter>,
    pub(super) rules: Arc<RuleEngine>,
    pub(super) walks: Arc<Walks>,
    pub(crate) copies: Arc<Copies>,
    sinks: Arc<PageSinks>,
    replaced: Arc<ReplacedVersions>,
    pub(super) invalidator: Arc<Invalidator>,
}

impl Fetcher {
    pub(crate) fn new(resources: &Resources, foundation: &Foundation) -> Arc<Self> {
        Arc::new(Self {
            fetches: FetchTable::default(),
            unread: UnreadBytes::new(&resources.metrics.prefetch),
            scheduler: Arc::clone(&resources.metrics.prefetch),
            pages: Arc::clone(&resources.pages),
            budget: resources.budget.clone(),
            clock: resources.clock.clone(),
            metadata: Arc::clone(&foundation.metadata),
            router: Arc::clone(&foundation.router),
            rules: Arc::clone(&foundation.rules),
            walks: Arc::clone(&resources.walks),
            copies: Arc::clone(&foundation.copies),
            sinks: Arc::clone(&foundation.sinks),
            replaced: Arc::clone(&foundation.replaced),
            invalidator: Arc::clone(&foundation.invalidator),
        })
    }

    /// Attaches to the fetch that covers the reader's page, starting one if needed. Returns `None`
    /// if the page has since been cached. See [`FetchTable::join_or_start`] for `missing_to`.
    pub(crate) fn join_fetch(
        self: &Arc<Self>,
        file: &FileVersion,
        gap: Gap,
        missing_to: impl Fn(u64) -> u64,
    ) -> Option<FetchReader> {
        match self.fetches.join_or_start(gap, missing_to) {
            JoinOutcome::Resident => None,
            JoinOutcome::Attached(reader) => Some(reader),
            JoinOutcome::Started(fetch, reader) => {
                self.spawn_fetch(file.clone(), fetch, gap.prediction, None);
                Some(reader)
            }
        }
    }

    /// Turns the body returned by an open request into a fetch, so that its bytes are cached and
    /// other readers can join it. The fetch runs while the returned handle is held or it has
    /// readers. `priority` and `checked` are the priority and the time of the body's request.
    pub(crate) fn adopt_body(
        self: &Arc<Self>,
        mount: &Arc<Mount>,
        path: &Path,
        content: Content,
        checked: UnixMillis,
        priority: Priority,
        prediction: Prediction,
    ) -> Option<FetchReader> {
        let Content { status, range, body } = content;
        let start = range.start.div_ceil(PAGE_SIZE) * PAGE_SIZE;
        let end =
            if range.end == status.length { range.end } else { range.end / PAGE_SIZE * PAGE_SIZE };
        if start >= end {
            return None;
        }
        let version = status.version.clone();
        let file = FileVersion { mount: Arc::clone(mount), path: path.clone(), version, checked };
        let whole = mount.content(&path.key, &status);
        let pages = ByteRange::new(start, end);
        let is_small = status.length <= SMALL_FILE_MAX && !self.rules.bypasses_cache(path);
        let (needed_to, ahead_to) = if is_small { (end, end) } else { (start + 1, 0) };
        let is_cached = || {
            let cached = self.pages.peek(whole, ByteRange::new(start, needed_to));
            cached.iter().all(|piece| matches!(piece, RangePart::Resident { .. }))
        };
        let fetch = Fetch::new(whole, pages, ahead_to, priority);
        let (fetch, reader) = self.fetches.adopt(fetch, is_cached)?;
        if !is_small {
            // Register as a reader of this version, so that its pages are kept if it is replaced
            // before the caller starts reading.
            self.replaced.readers.enter(whole, self.clock.elapsed());
            // Stop at the end of the first gap, so that cached data is not fetched again.
            let missing = self.coalesce(mount, whole, ByteRange::new(start, start), end, end);
            fetch.truncate(page::align(missing, whole.length).end);
            self.replaced.readers.leave(whole.id, self.clock.elapsed());
        }
        let skip = start - range.start;
        self.spawn_fetch(file, fetch, prediction, Some(FetchBody::from_store(body, skip)));
        Some(reader)
    }

    /// Starts a fetch for a reader that will reach its first byte later. Returns `None` if that
    /// byte is cached or covered by another fetch.
    pub(crate) fn reserve_fetch(
        self: &Arc<Self>,
        file: &FileVersion,
        gap: Gap,
        missing_to: impl Fn(u64) -> u64,
    ) -> Option<FetchReader> {
        let (fetch, reader) = self.fetches.reserve(gap, missing_to)?;
        self.spawn_fetch(file.clone(), fetch, gap.prediction, None);
        Some(reader)
    }

    /// Registers a fetch for later purges. Its fence starts closed if a purge has already overtaken
    /// the request that resolved the version.
    pub(super) fn new_task(
        &self,
        file: FileVersion,
        fetch: Arc<Fetch>,
        prediction: Prediction,
    ) -> FetchTask {
        // A purge records its time before it closes fences, so one of the two reaches this fetch.
        let fence = self.sinks.fences.add(&file.path);
        if file.mount.history.purges.purged_since(&file.path.key, file.checked)
            && self.metadata.is_purged(&file)
        {
            fence.close();
        }
        FetchTask { file, fetch, fence, prediction }
    }

    /// Returns whether over a quarter of the memory budget is in use. Memory beyond that is
    /// reserved for active readers. Once half of the budget is in use, received chunks are also
    /// copied.
    pub(super) fn is_memory_low(&self) -> bool {
        self.budget.used() > self.budget.total() / 4
    }

    /// Returns whether a request should be shortened so that the rest of its range is fetched in
    /// parallel. That requires capacity for two streams; with only one, the short requests would
    /// run sequentially.
    pub(crate) fn may_split(&self, stream: NewStream<'_>) -> bool {
        self.can_add_streams(2, stream)
    }

    /// Returns whether `more` additional streams are worthwhile and there is capacity for them.
    pub(crate) fn can_add_streams(
        &self,
        more: u32,
        NewStream { mount, key, source, urgency }: NewStream<'_>,
    ) -> bool {
        let streams = source.streams(mount);
        // An owner applies the limits of the store by itself.
        let has_permits = || {
            source.is_owner()
                || mount.storage.has_spare_capacity(key, more + streams.unsent(), urgency)
        };
        streams.should_add(more as usize, self.clock.elapsed())
            && !self.is_memory_low()
            && !(urgency == Urgency::Bulk && self.pages.is_backlogged(None))
            && has_permits()
    }

    /// Computes the range of one request by merging the first gap with later gaps up to `end`.
    /// `wanted_end` is the end of the range that the reader needs.
    pub(crate) fn coalesce(
        &self,
        mount: &Mount,
        content: FileContent,
        first: ByteRange,
        end: u64,
        wanted_end: u64,
    ) -> ByteRange {
        let wanted = wanted_end.saturating_sub(first.start);
        let wanted_end = wanted_end.min(end);
        let first = ByteRange::new(first.start, first.end.min(wanted_end));
        let request_bytes = mount.cost.request_bytes(mount.record.prices.as_ref());
        let mut coalescer = GapCoalescer::new(first, wanted, request_bytes);
        let mut more = ScanControl::Continue;
        while more == ScanControl::Continue && coalescer.scanned_to() < wanted_end {
            let start = coalescer.scanned_to();
            let segment_end = (start / SEGMENT_SIZE + 1) * SEGMENT_SIZE;
            let next = ByteRange::new(start, wanted_end.min(segment_end));
            more = ScanControl::Done;
            for stretch in self.pages.peek(content, next) {
                more = match stretch {
                    RangePart::Gap(gap) => coalescer.add_gap(gap),
                    RangePart::Resident { part, .. } => coalescer.add_resident(part),
                };
                if more == ScanControl::Done {
                    break;
                }
            }
        }
        coalescer.range()
    }
}
