// SPDX-License-Identifier: Apache-2.0
//! The table of in-flight fetches. Each page of a file version is covered by at most one fetch.
//!
//! One lock guards the table, and a fetch leaves the table only when the next reader can find its
//! pages. A page in flight is thus fetched once. The store may still see a second request: the
//! store layer may hedge a late request, and a tree load that starts together with a read may
//! repeat the read's GET.

use std::{collections::HashMap, sync::Arc};

use larder_core::{ByteRange, ContentId, FileContent, PageIndex, TimedLock};
use larder_pages::Ownership;
use larder_ufs::priority::{Priority, Urgency};
use parking_lot::Mutex;

use super::{
    fetch::{Fetch, FetchReader, FetchSource},
    unread::Prediction,
};

/// All in-flight fetches, by content id.
#[derive(Debug, Default)]
pub(crate) struct FetchTable(Mutex<HashMap<ContentId, Vec<Arc<Fetch>>>>);

/// Result of [`FetchTable::join_or_start`].
pub(crate) enum JoinOutcome {
    /// The reader was attached to an in-flight fetch.
    Attached(FetchReader),
    /// The page has been cached in the meantime.
    Resident,
    /// A new fetch was registered; the caller must drive it.
    Started(Arc<Fetch>, FetchReader),
}

/// The range to fetch for a reader that hit a gap in the cache.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Gap {
    pub(crate) content: FileContent,
    /// A page-aligned range that includes the reader's page.
    pub(crate) range: ByteRange,
    /// The reader's offset.
    pub(crate) position: u64,
    /// Offset up to which the fetch may continue without readers.
    pub(crate) ahead_to: u64,
    /// The reader's priority.
    pub(crate) urgency: Urgency,
    /// If the reader is more than this many bytes ahead of a running fetch, a separate request is
    /// faster than joining that fetch.
    pub(crate) join_distance_max: u64,
    /// Where to fetch from. A read that bypasses the owning peer never joins a fetch from that
    /// peer, because the peer may itself be waiting for this read, which would deadlock.
    pub(crate) source: FetchSource,
    /// As what the pages are cached.
    pub(crate) ownership: Ownership,
    pub(crate) prediction: Prediction,
}

impl Gap {
    fn may_join(&self, fetch: &Fetch) -> bool {
        fetch.content == self.content
            && (self.source.is_owner() || !fetch.selector.source().is_owner())
    }
}

impl FetchTable {
    /// Attaches to the fetch that covers the reader's page, or registers a new fetch that stops
    /// where the next in-flight fetch begins. If the covering fetch is still far from reaching the
    /// page, it is truncated at that page and a new fetch is registered.
    ///
    /// Pages may have been cached since the reader found the gap, so `missing_to(end)` rechecks it.
    /// The callback returns the offset at which the gap now ends: at most `end`, or the reader's
    /// position if its page is cached. It is called twice. The first call checks the reader's page,
    /// with the table locked. The second checks the rest of the gap once the new fetch is
    /// registered and no competing fetch can start. This is race-free because a fetch leaves the
    /// table only after its pages are visible to `missing_to`.
    pub(super) fn join_or_start(&self, gap: Gap, missing_to: impl Fn(u64) -> u64) -> JoinOutcome {
        let mut table = TimedLock::FetchTable.time(self.0.lock());
        let page = PageIndex::at(gap.position);
        let fetches = table.entry(gap.content.id).or_default();
        if let Some(fetch) = fetches.iter().find(|fetch| gap.may_join(fetch) && fetch.covers(page))
            && !(fetch.is_far_from(page.start(), gap.join_distance_max)
                && fetch.truncate(page.start()))
        {
            return JoinOutcome::Attached(fetch.attach(gap.position, gap.urgency));
        }
        if missing_to(gap.position + 1) == gap.position {
            if fetches.is_empty() {
                table.remove(&gap.content.id);
            }
            return JoinOutcome::Resident;
        }
        let fetch = start(fetches, gap);
        drop(table);
        fetch.truncate(missing_to(gap.range.end));
        let reader = fetch.attach(gap.position, gap.urgency);
        JoinOutcome::Started(fetch, reader)
    }

    /// Attaches to the fetch that covers the byte at `position`, whatever its source.
    pub(crate) fn join(
        &self,
        content: FileContent,
        position: u64,
        urgency: Urgency,
    ) -> Option<FetchReader> {
        let table = TimedLock::FetchTable.time(self.0.lock());
        let page = PageIndex::at(position);
        let mut fetches = table.get(&content.id)?.iter();
        let fetch = fetches.find(|fetch| fetch.content == content && fetch.covers(page))?;
        Some(fetch.attach(position, urgency))
    }

    /// Like [`FetchTable::join_or_start`], but registers a fetch for a reader that will reach the
    /// gap later. Returns `None` if the first page is cached or covered by another fetch.
    pub(super) fn reserve(
        &self,
        gap: Gap,
        missing_to: impl Fn(u64) -> u64,
    ) -> Option<(Arc<Fetch>, FetchReader)> {
        let mut table = TimedLock::FetchTable.time(self.0.lock());
        let page = PageIndex::at(gap.position);
        let covers = |fetch: &Arc<Fetch>| gap.may_join(fetch) && fetch.covers(page);
        if table.get(&gap.content.id).is_some_and(|fetches| fetches.iter().any(covers))
            || missing_to(gap.position + 1) == gap.position
        {
            return None;
        }
        let fetch = start(table.entry(gap.content.id).or_default(), gap);
        drop(table);
        fetch.truncate(missing_to(gap.range.end));
        let reader = fetch.reserve(gap.urgency);
        Some((fetch, reader))
    }

    /// Registers a fetch whose body is already open, truncated where the next fetch begins. Returns
    /// `None` if it is redundant: another fetch covers its first page, or `is_cached` (called with
    /// the table locked) returns true.
    pub(super) fn adopt(
        &self,
        fetch: Fetch,
        is_cached: impl FnOnce() -> bool,
    ) -> Option<(Arc<Fetch>, FetchReader)> {
        let mut table = TimedLock::FetchTable.time(self.0.lock());
        let content = fetch.content;
        let first = PageIndex::at(fetch.start);
        let others = table.get(&content.id).map(Vec::as_slice).unwrap_or_default();
        let others = || others.iter().filter(|other| other.content == content);
        if others().any(|other| other.covers(first)) || is_cached() {
            return None;
        }
        if let Some(next) = others().filter_map(|other| other.next_covered(first)).min() {
            fetch.truncate(next);
        }
        let fetch = Arc::new(fetch);
        let reader = fetch.attach(fetch.start, fetch.priority.urgency());
        table.entry(content.id).or_default().push(Arc::clone(&fetch));
        Some((fetch, reader))
    }

    /// Removes a fetch from the table.
    pub(super) fn remove(&self, fetch: &Arc<Fetch>) {
        let mut table = TimedLock::FetchTable.time(self.0.lock());
        if let Some(fetches) = table.get_mut(&fetch.content.id) {
            fetches.retain(|other| !Arc::ptr_eq(other, fetch));
            if fetches.is_empty() {
                table.remove(&fetch.content.id);
            }
        }
    }

    /// Returns whether an in-flight fetch covers the byte at `position`.
    pub(crate) fn covers(&self, content: ContentId, position: u64) -> bool {
        let page = PageIndex::at(position);
        let table = TimedLock::FetchTable.time(self.0.lock());
        table.get(&content).is_some_and(|fetches| fetches.iter().any(|fetch| fetch.covers(page)))
    }

    /// Returns the number of in-flight fetches of `content`.
    pub(crate) fn count(&self, content: ContentId) -> u64 {
        self.0.lock().get(&content).map_or(0, |fetches| fetches.len() as u64)
    }

    /// Waits until the page store has stored or rejected all pages received so far in `part`.
    pub(crate) async fn wait_settled(&self, content: ContentId, part: ByteRange) {
        let fetches = self.0.lock().get(&content).cloned().unwrap_or_default();
        for fetch in fetches {
            fetch.wait_settled(part).await;
        }
    }
}

/// Registers a fetch for `gap`, up to where the next fetch begins.
fn start(fetches: &mut Vec<Arc<Fetch>>, gap: Gap) -> Arc<Fetch> {
    let page = PageIndex::at(gap.position);
    let same = fetches.iter().filter(|fetch| gap.may_join(fetch));
    let next = same.filter_map(|fetch| fetch.next_covered(page)).min().unwrap_or(u64::MAX);
    // Start before the reader's page only if no other fetch of this file is running, so that
    // fetches never overlap.
    let start = if fetches.is_empty() { gap.range.start } else { page.start() };
    let range = ByteRange::new(start, gap.range.end.min(next));
    let priority = Priority::new(gap.urgency);
    let fetch = Fetch::new(gap.content, range, gap.ahead_to, priority);
    let fetch = fetch.with_source(gap.source, gap.ownership);
    let fetch = Arc::new(fetch);
    fetches.push(Arc::clone(&fetch));
    fetch
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use larder_core::{PAGE_SIZE, Predictor};

    use super::*;

    const LENGTH: u64 = 8 * PAGE_SIZE;

    /// Returns a gap that spans an entire file, with the reader at offset 0.
    fn entire_file() -> Gap {
        Gap {
            content: FileContent { id: ContentId(1), length: LENGTH },
            range: ByteRange::new(0, LENGTH),
            position: 0,
            ahead_to: 0,
            urgency: Urgency::Foreground,
            join_distance_max: 0,
            source: FetchSource::Store,
            ownership: Ownership::Owned,
            prediction: Prediction {
                predictor: Predictor::Sequential,
                range: ByteRange::new(0, 0),
            },
        }
    }

    /// Simulates a race: another fetch caches the page after the reader has checked the page store,
    /// but before it joins a fetch.
    #[test]
    fn page_cached_after_lookup_is_not_refetched() {
        for begin in [
            |fetches: &FetchTable, resident: &Cell<u64>| {
                let JoinOutcome::Started(fetch, _) =
                    fetches.join_or_start(entire_file(), |end| end.min(resident.get()))
                else {
                    panic!("no other fetch should be in flight");
                };
                fetch
            },
            |fetches: &FetchTable, resident: &Cell<u64>| {
                let held = fetches.reserve(entire_file(), |end| end.min(resident.get()));
                held.expect("no other fetch is in flight").0
            },
        ] {
            let fetches = FetchTable::default();
            let resident = Cell::new(LENGTH);
            let page = ByteRange::new(3 * PAGE_SIZE, 4 * PAGE_SIZE);
            let gap = Gap { range: page, position: page.start, ..entire_file() };
            let JoinOutcome::Started(other, _) = fetches.join_or_start(gap, |end| end) else {
                panic!("the first fetch should start");
            };
            resident.set(page.start);
            fetches.remove(&other);
            assert_eq!(begin(&fetches, &resident).stop(), page.start);
        }
    }
}
