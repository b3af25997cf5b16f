// SPDX-License-Identifier: Apache-2.0
//! The lock-protected state of a fetch: buffered chunks, reader positions and memory release.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    ops::Range,
    task::Waker,
};

use larder_core::{PAGE_SIZE, PageIndex, Result};

use super::{
    FetchDemand, FetchStep, LOW_MEMORY_WINDOW, RELEASE_INTERVAL, REQUEST_HEADROOM, RESUME_HEADROOM,
    ReceivedChunk, WINDOW,
};

#[derive(Default)]
pub(super) struct FetchState {
    /// End offset: a page boundary or the end of the content.
    pub(super) stop: u64,
    /// End of the requested range, if the fetch requests one window at a time.
    pub(super) requested_to: Option<u64>,
    /// Buffered chunks, in offset order.
    pub(super) chunks: VecDeque<ReceivedChunk>,
    /// Offset up to which data has been received.
    pub(super) received_to: u64,
    /// State of each complete page from `base` on; earlier pages have been released.
    pub(super) slots: VecDeque<FetchedPageState>,
    pub(super) base: u32,
    /// Value of `received_to` when the pages behind a slow page write were last checked for
    /// release.
    pub(super) last_release_at: u64,
    /// The page store rejected a page, so read-ahead without readers is disabled.
    pub(super) refused: bool,
    /// Reader positions, by reader id.
    pub(super) readers: HashMap<u64, u64>,
    pub(super) next_reader_id: u64,
    /// Number of readers that have only reserved the fetch.
    pub(super) reservations: usize,
    /// Keep pages in memory until all readers have passed them, even once the page store has them.
    pub(super) retains: bool,
    /// Wakers of blocked readers, by position and reader id.
    pub(super) waiting: BTreeMap<(u64, u64), Waker>,
    /// Waker of the driver task while the fetch is paused.
    pub(super) driver: Option<Waker>,
    /// Number of pages that the page store has not yet stored or rejected.
    pub(super) unsettled: u32,
    /// The result, once the fetch has ended.
    pub(super) end: Option<Result<()>>,
}

/// State of a completely received page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FetchedPageState {
    /// Queued for the page store.
    Pending,
    /// Stored in the page store.
    Stored,
    /// Rejected by the page store; this fetch has the only copy.
    Rejected,
    /// Released from memory.
    Released,
}

impl FetchState {
    pub(super) fn base_start(&self) -> u64 {
        PageIndex(self.base).start()
    }

    /// Returns the free window space ahead of the leading reader, or `None` without readers.
    fn headroom(&self) -> Option<u64> {
        let front = self.readers.values().max()?;
        Some(front.saturating_add(WINDOW).saturating_sub(self.received_to))
    }

    /// Returns the number of buffered bytes ahead of the leading reader.
    fn buffered_ahead(&self) -> u64 {
        let front = self.readers.values().max().copied().unwrap_or(self.received_to);
        self.received_to.saturating_sub(front.max(self.base_start()))
    }

    pub(super) fn demand(&mut self, ahead_to: u64, low_memory: bool) -> Option<FetchDemand> {
        // Chunks rarely end at a page boundary, so an abandoned fetch must set its end to one.
        if self.readers.is_empty()
            && self.received_to >= ahead_to
            && !self.received_to.is_multiple_of(PAGE_SIZE)
        {
            self.stop = self.stop.min(self.received_to.next_multiple_of(PAGE_SIZE));
        }
        if let Some(requested_to) =
            self.requested_to.filter(|requested_to| *requested_to <= self.received_to)
        {
            // Without readers, treat the entire window as free: the fetch is either reading ahead
            // or about to stop.
            let headroom = self.headroom().unwrap_or(WINDOW);
            if headroom < REQUEST_HEADROOM && self.received_to < self.stop {
                return None;
            }
            let end = requested_to.saturating_add(headroom).next_multiple_of(PAGE_SIZE);
            self.requested_to = Some(end);
        }
        let more =
            Some(FetchDemand::UpTo(self.requested_to.map_or(self.stop, |end| end.min(self.stop))));
        match self.headroom() {
            _ if self.received_to >= self.stop => Some(FetchDemand::Stop),
            // Always finish the current page, even if no reader needs the rest: a partial page
            // cannot be cached, and its remainder is already in transit.
            _ if !self.received_to.is_multiple_of(PAGE_SIZE) => more,
            // Pause if all readers are only reservations, to leave the memory to active readers.
            Some(_) if low_memory && self.reservations == self.readers.len() => None,
            // Pause, so that data buffered for a slow reader does not take the memory that other
            // reads need to start.
            Some(_) if low_memory && self.buffered_ahead() >= LOW_MEMORY_WINDOW => None,
            _ if self.received_to < ahead_to && !self.refused => more,
            // A load takes its reserved pages from the page store, so they need no window.
            Some(0) if self.reservations > 0 && !self.retains && !self.refused => more,
            Some(0) => None,
            Some(_) => more,
            None => Some(FetchDemand::Stop),
        }
    }

    /// Updates a reader's position. Returns the driver's waker if the fetch can now resume.
    pub(super) fn update_position(&mut self, reader: u64, position: u64) -> Option<Waker> {
        let before = self.readers.insert(reader, position);
        if let Some(before) = before.filter(|before| *before != position) {
            self.waiting.remove(&(before, reader));
            self.prune();
        }
        let is_between = self.requested_to == Some(self.received_to);
        let enough = if is_between { REQUEST_HEADROOM } else { RESUME_HEADROOM };
        if self.driver.is_none() || self.headroom().is_some_and(|headroom| headroom < enough) {
            return None;
        }
        self.driver.take()
    }

    pub(super) fn step(&self, position: u64) -> Option<FetchStep> {
        if position < self.base_start() {
            return Some(FetchStep::Elsewhere);
        }
        if position < self.received_to {
            let at = self.chunks.partition_point(|chunk| chunk.end() <= position);
            let chunk = self.chunks.get(at).filter(|chunk| chunk.start <= position);
            return Some(chunk.map_or(FetchStep::Elsewhere, |chunk| {
                let from = usize::try_from(position - chunk.start).expect("within the arrival");
                FetchStep::Bytes(chunk.bytes.slice(from..), std::sync::Arc::clone(&chunk.lease))
            }));
        }
        match self.end.as_ref()? {
            Ok(()) => Some(FetchStep::Elsewhere),
            Err(error) => Some(FetchStep::Failed(error.duplicate())),
        }
    }

    /// Removes and returns the wakers of readers whose byte has arrived.
    pub(super) fn take_ready_wakers(&mut self) -> BTreeMap<(u64, u64), Waker> {
        let still_waiting = self.waiting.split_off(&(self.received_to, 0));
        std::mem::replace(&mut self.waiting, still_waiting)
    }

    /// Returns whether any of `pages` is still queued for the page store.
    pub(super) fn is_pending(&self, pages: &Range<u32>) -> bool {
        let slots = (self.base..).zip(&self.slots);
        slots
            .filter(|(page, _)| pages.contains(page))
            .any(|(_, slot)| *slot == FetchedPageState::Pending)
    }

    /// Releases leading pages that are no longer needed in memory: stored pages, and rejected pages
    /// that every reader has passed or that have left the window.
    pub(super) fn prune(&mut self) {
        let slowest = self.readers.values().copied().min().unwrap_or(u64::MAX);
        while let Some(slot) = self.slots.front() {
            let end = self.base_start() + PAGE_SIZE;
            let passed = end <= slowest || end.saturating_add(WINDOW) <= self.received_to;
            let gone = match slot {
                FetchedPageState::Pending => false,
                FetchedPageState::Released => true,
                FetchedPageState::Stored => passed || !self.retains,
                FetchedPageState::Rejected => passed,
            };
            if !gone {
                break;
            }
            self.slots.pop_front();
            self.base += 1;
        }
        let start = self.base_start();
        while self.chunks.front().is_some_and(|chunk| chunk.end() <= start) {
            self.chunks.pop_front();
        }
        let held_up = self.received_to.saturating_sub(start) > WINDOW;
        if held_up && self.received_to - self.last_release_at >= RELEASE_INTERVAL {
            self.last_release_at = self.received_to;
            self.release_after_slow_page();
        }
    }

    /// Releases unneeded pages from the middle of the buffer while an earlier page is still waiting
    /// to be written.
    fn release_after_slow_page(&mut self) {
        let slowest = self.readers.values().copied().min().unwrap_or(u64::MAX);
        let base = self.base;
        let received_to = self.received_to;
        for (page, slot) in (base..).zip(self.slots.iter_mut()) {
            let end = PageIndex(page).start() + PAGE_SIZE;
            let passed = end <= slowest || end.saturating_add(WINDOW) <= received_to;
            let is_needless = match slot {
                FetchedPageState::Stored => passed || !self.retains,
                FetchedPageState::Rejected => passed,
                FetchedPageState::Pending | FetchedPageState::Released => false,
            };
            if is_needless {
                *slot = FetchedPageState::Released;
            }
        }
        let slots = &self.slots;
        self.chunks.retain(|chunk| {
            let first = PageIndex::at(chunk.start).0.max(base);
            (first..=PageIndex::at(chunk.end() - 1).0).any(|page| {
                slots
                    .get((page - base) as usize)
                    .is_none_or(|slot| *slot != FetchedPageState::Released)
            })
        });
    }
}
