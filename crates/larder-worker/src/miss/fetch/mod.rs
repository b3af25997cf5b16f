// SPDX-License-Identifier: Apache-2.0
//! A single fetch: a range of one file version being downloaded, and the readers attached to it.
//!
//! Data arrives as [`ReceivedChunk`]s and is available to readers immediately, even if its page is
//! incomplete. A chunk stays in memory until the page store has stored its page, so a reader finds
//! its data either in memory or in the page store. If the page store rejects a page, its chunks are
//! kept while readers need them, up to [`WINDOW`] bytes. The buffer thus spans from the first
//! unreleased page (`base`) to the last byte received. It has holes if one page is slow to write
//! and later pages are released first.
//!
//! The leading reader sets the pace: the fetch runs at most [`WINDOW`] ahead of it. When the last
//! reader leaves, the fetch finishes the current page and stops, unless it was asked to read ahead.
//!
//! A reader that will need the data later can *reserve* a fetch. A reserved fetch keeps running
//! while memory is plentiful, and buffers its data until that reader has consumed it. A fetch
//! that a load has reserved only fills the cache, so [`WINDOW`] does not limit it.
//!
//! A fetch can be truncated, leaving the rest of its range to other fetches. If its readers are
//! slow, a fetch can also close its request to release its store permit; it then requests one
//! window at a time.
//!
//! Wakeups are targeted: a reader is woken when the byte it waits for arrives, and the driver task
//! when enough of the window is free to continue.

mod source;
mod state;

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use larder_core::{
    ByteRange, Error, FileContent, MemoryLease, PAGE_SIZE, PageIndex, Result, page,
    request::SharedWork,
};
use larder_pages::{Ownership, PutOutcome};
use larder_ufs::priority::{Priority, Urgency};
use parking_lot::Mutex;
use tokio::sync::Notify;

pub(crate) use self::source::{FetchSource, SourceSelector};
use self::state::{FetchState, FetchedPageState};

/// Maximum number of bytes that a fetch may run ahead of its leading reader. Also limits the memory
/// held for pages that the page store rejected.
const WINDOW: u64 = 8 << 20;
/// Maximum bytes buffered ahead of the readers while memory is low.
const LOW_MEMORY_WINDOW: u64 = 256 << 10;
/// A paused fetch resumes once this many bytes of its read-ahead window are free.
const RESUME_HEADROOM: u64 = 512 << 10;
/// A fetch that has closed its request sends a new one once this many bytes of its read-ahead
/// window are free.
const REQUEST_HEADROOM: u64 = WINDOW / 2;
/// While a slow page write blocks the front of the buffer, later pages are checked for release each
/// time this many bytes have arrived.
const RELEASE_INTERVAL: u64 = 2 << 20;
/// Minimum distance between the data received and the offset at which a fetch is truncated, since
/// the fetch would read that far ahead anyway.
const TRUNCATE_DISTANCE_MIN: u64 = WINDOW;
/// A fetch of up to this length is not truncated for a reader further ahead. It covers a read-ahead
/// window, most of which may be in the socket buffers already.
const SHORT_FETCH_MAX: u64 = 20 << 20;
/// A fetch is split for parallel download only if at least this many bytes remain, because
/// truncating it wastes the few MiB that are already in the socket buffers.
const SPLIT_REMAINDER_MIN: u64 = 256 << 20;

#[derive(derive_more::Debug)]
#[debug("Fetch({} {})", self.content.id, ByteRange::new(self.start, self.stop()))]
pub(crate) struct Fetch {
    pub(crate) content: FileContent,
    /// Start offset; page-aligned.
    pub(crate) start: u64,
    /// Priority of the fetch's requests: the highest of any reader that has attached.
    pub(crate) priority: Priority,
    /// Offset up to which the fetch continues without readers.
    ahead_to: u64,
    /// Whether the pages are owned by this node or are replicas.
    pub(crate) host: Ownership,
    pub(crate) selector: SourceSelector,
    /// What the fetch waits for, and with it the readers that wait for its data.
    pub(crate) waits: SharedWork,
    state: Mutex<FetchState>,
    /// Notifies tasks that wait for pages to be written, or for readers to come or go.
    settled: Notify,
}

/// A contiguous run of received bytes.
#[derive(Debug, Clone)]
pub(crate) struct ReceivedChunk {
    /// File offset of the first byte.
    pub(crate) start: u64,
    pub(crate) bytes: Bytes,
    /// The memory lease that covers these bytes.
    pub(crate) lease: Arc<MemoryLease>,
}

impl ReceivedChunk {
    pub(crate) fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }
}

/// Result of reading from a fetch at a position.
pub(crate) enum FetchStep {
    /// Bytes starting at that position.
    Bytes(Bytes, Arc<MemoryLease>),
    /// This fetch does not have the data: check the page store or start another fetch.
    Elsewhere,
    /// The fetch failed before reaching the requested position.
    Failed(Error),
}

/// Whether a fetch should download more data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FetchDemand {
    /// Continue up to this offset.
    UpTo(u64),
    Stop,
}

impl Fetch {
    /// Creates a fetch of `range` that continues up to `ahead_to` even without readers.
    pub(crate) fn new(
        content: FileContent,
        range: ByteRange,
        ahead_to: u64,
        priority: Priority,
    ) -> Self {
        let state = Mutex::new(FetchState {
            stop: range.end,
            received_to: range.start,
            base: PageIndex::at(range.start).0,
            last_release_at: range.start,
            ..FetchState::default()
        });
        let start = range.start;
        let settled = Notify::new();
        let selector = SourceSelector::new(FetchSource::Store);
        let host = Ownership::Owned;
        let waits = SharedWork::for_current_request();
        Self { content, start, priority, ahead_to, host, selector, waits, state, settled }
    }

    /// Sets the source to fetch from; the default is the store.
    pub(crate) fn with_source(self, source: FetchSource, host: Ownership) -> Self {
        Self { selector: SourceSelector::new(source), host, ..self }
    }

    /// Returns whether this fetch can serve a reader at `page`.
    pub(crate) fn covers(&self, page: PageIndex) -> bool {
        let state = self.state.lock();
        if !(self.start..state.stop).contains(&page.start()) {
            return false;
        }
        match page.0.checked_sub(state.base) {
            None => false,
            Some(at) => match state.slots.get(at as usize) {
                Some(slot) => *slot != FetchedPageState::Released,
                None => state.end.is_none(),
            },
        }
    }

    /// Returns the offset of the first page at or after `page` that this fetch can serve.
    pub(crate) fn next_covered(&self, page: PageIndex) -> Option<u64> {
        let state = self.state.lock();
        let first = page.0.max(state.base);
        let received_end =
            state.base + u32::try_from(state.slots.len()).expect("pages have 32 bits");
        let buffered = (first..received_end).find(|page| {
            let slot = state.slots.get((page - state.base) as usize);
            slot.is_some_and(|slot| *slot != FetchedPageState::Released)
        });
        let next = buffered.or_else(|| state.end.is_none().then(|| first.max(received_end)))?;
        let start = PageIndex(next).start();
        (start < state.stop).then_some(start)
    }

    /// Returns the end offset.
    pub(crate) fn stop(&self) -> u64 {
        self.state.lock().stop
    }

    /// Returns whether `position` is more than `far` bytes ahead of the data received, and beyond
    /// what the current readers would fetch anyway. No position in a short fetch is.
    pub(crate) fn is_far_from(&self, position: u64, far: u64) -> bool {
        let state = self.state.lock();
        state.stop - self.start > SHORT_FETCH_MAX
            && position.saturating_sub(state.received_to) > far.max(TRUNCATE_DISTANCE_MIN)
    }

    /// Shortens the fetch to end at the page-aligned offset `stop`, unless it has already reached
    /// it. Returns whether it was shortened. Readers beyond `stop` are woken to look elsewhere.
    pub(crate) fn truncate(&self, stop: u64) -> bool {
        let mut state = self.state.lock();
        if stop <= state.received_to || stop >= state.stop || state.end.is_some() {
            return false;
        }
        debug_assert!(stop.is_multiple_of(PAGE_SIZE), "a fetch must stop on a page boundary");
        state.stop = stop;
        let cut_off = state.waiting.split_off(&(stop, 0));
        drop(state);
        cut_off.into_values().for_each(Waker::wake);
        true
    }

    /// Attaches a reader at `position`.
    pub(crate) fn attach(self: &Arc<Self>, position: u64, urgency: Urgency) -> FetchReader {
        self.enter(position, urgency, ReaderPresence::Active)
    }

    /// Reserves the fetch for a reader that will reach its first byte later.
    pub(crate) fn reserve(self: &Arc<Self>, urgency: Urgency) -> FetchReader {
        self.enter(self.start, urgency, ReaderPresence::Reserved)
    }

    fn enter(
        self: &Arc<Self>,
        position: u64,
        urgency: Urgency,
        presence: ReaderPresence,
    ) -> FetchReader {
        self.priority.join(urgency);
        let mut state = self.state.lock();
        let reader = state.next_reader_id;
        state.next_reader_id += 1;
        state.readers.insert(reader, position);
        if presence == ReaderPresence::Reserved {
            state.reservations += 1;
            // A load needs only to know that the pages are cached.
            state.retains |= urgency == Urgency::Foreground;
        }
        let driver = state.driver.take();
        drop(state);
        driver.into_iter().for_each(Waker::wake);
        self.settled.notify_waiters();
        FetchReader { fetch: Arc::clone(self), reader, presence }
    }

    /// Appends the next chunk and wakes the readers waiting for it. Returns the part of the chunk
    /// that is within the fetch, which may have been truncated in the meantime.
    pub(crate) fn publish(&self, mut chunk: ReceivedChunk) -> ReceivedChunk {
        let mut state = self.state.lock();
        debug_assert_eq!(chunk.start, state.received_to, "arrivals come in order");
        let belongs = state.stop.saturating_sub(chunk.start);
        chunk.bytes.truncate(usize::try_from(belongs).unwrap_or(usize::MAX));
        if chunk.bytes.is_empty() {
            return chunk;
        }
        state.received_to = chunk.end();
        state.chunks.push_back(chunk.clone());
        let complete_pages = match state.received_to {
            reached if reached == self.content.length => reached.div_ceil(PAGE_SIZE),
            reached => reached / PAGE_SIZE,
        };
        while u64::from(state.base) + (state.slots.len() as u64) < complete_pages {
            state.slots.push_back(FetchedPageState::Pending);
            state.unsettled += 1;
        }
        state.prune();
        let woken = state.take_ready_wakers();
        drop(state);
        woken.into_values().for_each(Waker::wake);
        chunk
    }

    /// Records whether the page store stored or rejected a page.
    pub(crate) fn settle(&self, page: PageIndex, outcome: PutOutcome) {
        let mut state = self.state.lock();
        state.unsettled -= 1;
        state.refused |= matches!(outcome, PutOutcome::Rejected(_));
        let at = page.0.checked_sub(state.base).map(|at| at as usize);
        if let Some(slot) = at.and_then(|at| state.slots.get_mut(at)) {
            *slot = match outcome {
                PutOutcome::Cached => FetchedPageState::Stored,
                PutOutcome::Rejected(_) => FetchedPageState::Rejected,
            };
        }
        state.prune();
        drop(state);
        self.settled.notify_waiters();
    }

    /// Marks the fetch as completed or failed, and wakes all readers.
    pub(crate) fn finish(&self, result: Result<()>) {
        let mut state = self.state.lock();
        state.end = Some(result);
        let woken = std::mem::take(&mut state.waiting);
        drop(state);
        woken.into_values().for_each(Waker::wake);
        self.settled.notify_waiters();
    }

    /// Fails the fetch if its task died without finishing it.
    pub(crate) fn finish_if_open(&self) {
        let open = self.state.lock().end.is_none();
        if open {
            self.finish(Err(Error::internal("the fetch was aborted")));
        }
    }

    /// Waits until the page store has stored or rejected the received pages in `part`. The rest of
    /// the fetch may still be running.
    pub(crate) async fn wait_settled(&self, part: ByteRange) {
        let pages = page::pages_of(part);
        self.wait_until(|state| !state.is_pending(&pages)).await;
    }

    /// Waits until the fetch has ended and holds no pages in memory, so that it can be
    /// unregistered.
    pub(crate) async fn wait_drained(&self) {
        let drained = |state: &FetchState| state.unsettled == 0 && state.slots.is_empty();
        self.wait_until(|state| state.end.is_some() && drained(state)).await;
    }

    /// Returns whether pages are queued for the disk, and only the cache takes the next ones: the
    /// fetch belongs to a background job, or reads ahead. A reader never waits for the disk.
    pub(crate) fn can_wait_for_disk(&self) -> bool {
        self.only_fills_cache(&self.state.lock())
    }

    fn only_fills_cache(&self, state: &FetchState) -> bool {
        state.unsettled > 0
            && (state.readers.is_empty() || self.priority.urgency() == Urgency::Bulk)
    }

    /// Waits until all received pages are written, the `enough` callback returns true, or a reader
    /// attaches.
    pub(crate) async fn wait_for_disk(&self, enough: impl Fn() -> bool) {
        let is_job = self.priority.urgency() == Urgency::Bulk;
        tokio::select! {
            () = self.wait_until(|state| !self.only_fills_cache(state) || enough()) => {}
            () = self.priority.raised(), if is_job => {}
        }
    }

    /// Waits until `condition` holds.
    async fn wait_until(&self, condition: impl Fn(&FetchState) -> bool) {
        loop {
            let settled = self.settled.notified();
            tokio::pin!(settled);
            settled.as_mut().enable();
            {
                let state = self.state.lock();
                if condition(&state) {
                    return;
                }
            }
            settled.await;
        }
    }

    /// Returns whether the fetch should continue or stop, or `None` if it should pause. If
    /// `low_memory` is set, it continues only for active readers, not for reservations.
    pub(crate) fn demand(&self, low_memory: bool) -> Option<FetchDemand> {
        self.state.lock().demand(self.ahead_to, low_memory)
    }

    /// Makes the fetch request one window of data at a time. Called after slow readers have forced
    /// it to close its request, so that they cannot stall later requests too.
    pub(crate) fn switch_to_windows(&self) {
        let mut state = self.state.lock();
        state.requested_to = Some(state.received_to);
    }

    /// Waits until the next byte is needed or the fetch should stop.
    pub(crate) async fn wait_for_demand(&self, low_memory: bool) -> FetchDemand {
        poll_fn(|context| {
            let mut state = self.state.lock();
            let demand = state.demand(self.ahead_to, low_memory);
            if demand.is_none() {
                state.driver = Some(context.waker().clone());
            }
            demand.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Polls for the data at `position`; pending until that byte arrives.
    fn poll_step(&self, reader: u64, position: u64, context: &Context<'_>) -> Poll<FetchStep> {
        let mut state = self.state.lock();
        if !(self.start..state.stop).contains(&position) {
            return Poll::Ready(FetchStep::Elsewhere);
        }
        let driver = state.update_position(reader, position);
        let step = state.step(position);
        if step.is_none() {
            state.waiting.insert((position, reader), context.waker().clone());
        }
        drop(state);
        driver.into_iter().for_each(Waker::wake);
        step.map_or(Poll::Pending, Poll::Ready)
    }
}

/// A reader's handle to a fetch. Dropping it detaches the reader.
#[derive(derive_more::Debug)]
#[debug("FetchReader({:?})", self.fetch)]
pub(crate) struct FetchReader {
    fetch: Arc<Fetch>,
    reader: u64,
    presence: ReaderPresence,
}

/// Whether a reader is consuming the fetch or has only reserved it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReaderPresence {
    Active,
    Reserved,
}

impl FetchReader {
    /// Returns the byte range of the fetch.
    pub(crate) fn range(&self) -> ByteRange {
        ByteRange::new(self.fetch.start, self.fetch.stop())
    }

    /// Returns the first offset that the owner has to fetch from the store.
    pub(crate) fn missing_at_owner(&self) -> Option<u64> {
        self.fetch.selector.missing_at_owner.get().copied()
    }

    /// Returns whether the fetch is waiting for its readers or for memory.
    pub(crate) fn is_paused(&self) -> bool {
        self.fetch.state.lock().driver.is_some()
    }

    /// Returns whether a reader at `position` would have to wait for the store.
    pub(crate) fn would_wait(&self, position: u64) -> bool {
        let state = self.fetch.state.lock();
        state.received_to <= position && position < state.stop && state.end.is_none()
    }

    /// Turns a reservation into an active reader. Returns `false` if the fetch has failed.
    pub(crate) fn activate(&mut self) -> bool {
        let mut state = self.fetch.state.lock();
        if self.presence == ReaderPresence::Reserved {
            self.presence = ReaderPresence::Active;
            state.reservations -= 1;
        }
        let failed = matches!(state.end, Some(Err(_)));
        let driver = state.driver.take();
        drop(state);
        driver.into_iter().for_each(Waker::wake);
        !failed
    }

    /// If much of the fetch's range remains, truncates the fetch so that the remainder can be
    /// fetched in parallel. The new end offset is a multiple of `part` and lies past the data
    /// received. Returns the end offset, whether or not it changed.
    pub(crate) fn split_off_remainder(&self, part: u64) -> u64 {
        let (reached, stop) = {
            let state = self.fetch.state.lock();
            (state.received_to, state.stop)
        };
        let cut = reached.saturating_add(TRUNCATE_DISTANCE_MIN).next_multiple_of(part);
        if cut.saturating_add(SPLIT_REMAINDER_MIN) <= stop && self.fetch.truncate(cut) {
            cut
        } else {
            stop
        }
    }

    /// Waits for the data at `position`, and marks everything before it as consumed by this reader.
    pub(crate) async fn step(&self, position: u64) -> FetchStep {
        let _following = self.fetch.waits.follow();
        poll_fn(|context| self.fetch.poll_step(self.reader, position, context)).await
    }
}

impl Drop for FetchReader {
    fn drop(&mut self) {
        let mut state = self.fetch.state.lock();
        if let Some(position) = state.readers.remove(&self.reader) {
            state.waiting.remove(&(position, self.reader));
        }
        state.reservations -= usize::from(self.presence == ReaderPresence::Reserved);
        state.prune();
        let driver = state.driver.take();
        drop(state);
        driver.into_iter().for_each(Waker::wake);
        self.fetch.settled.notify_waiters();
    }
}

#[cfg(test)]
mod tests;
