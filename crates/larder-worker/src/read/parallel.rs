// SPDX-License-Identifier: Apache-2.0
//! Parallel fetching for one reader. If a single stream is the store's bottleneck, later parts of
//! the range are fetched concurrently, one request each.
//!
//! Each part is an ordinary fetch, which the cursor *reserves* until it reaches that part. Other
//! readers can join the fetch, and it stops when the cursor is dropped. Parts cover only uncached
//! pages within the requested range.
//!
//! More streams do not help if the reader or the disk is the bottleneck, so a part is started only
//! if:
//! - another stream would increase throughput (`StreamController`);
//! - the store's request budget has spare capacity;
//! - memory is plentiful, and the disk keeps up with read-ahead; and
//! - the reader is waiting for data.
//!
//! The read-ahead distance grows with the number of streams. A reader may stop at any time, so the
//! distance exceeds [`REACH_MIN`] only up to the number of bytes that it has already read.

use std::collections::VecDeque;

use larder_core::{ByteRange, SEGMENT_SIZE};
use larder_pages::RangePart;

use super::cursor::{CursorPurpose, NextSource, ReadCursor};
use crate::{
    miss::{FetchReader, NewStream},
    mount::FileVersion,
    open::PART_SIZE,
    resident::disks,
};

/// How far parts may reach within a cursor's own range, however little it has read.
const REACH_MIN: u64 = 16 * PART_SIZE;
/// The size of a part if the reach is at least the second number. Each stream then spends less of
/// its time waiting for a first byte, and there are still enough parts for many streams.
const LONG_PART_SIZE: u64 = 2 * PART_SIZE;
const LONG_PART_REACH_MIN: u64 = 64 * LONG_PART_SIZE;
/// A reader that waits for data counts as faster than the store only after it has consumed this
/// many bytes of a fetch. Even a slow reader has to wait for the first bytes.
const CONSUMED_MIN: u64 = 256 << 10;
/// A reader is considered slower than the store once it has consumed, without waiting, the parts
/// that were started when it last waited, and this many bytes.
const BYTES_WITHOUT_WAIT_MAX: u64 = 2 * PART_SIZE;

/// The parts that a cursor has started ahead of its position.
#[derive(Debug, Default)]
pub(super) struct ParallelParts {
    reserved: VecDeque<FetchReader>,
    /// Offset up to which all data was found to be cached or in flight; zero before the first part.
    scheduled_to: u64,
    /// How far parts reached when the reader last waited for the store, or where it waited.
    waited_for: Option<u64>,
    /// Where the reader first followed a fetch.
    began_at: Option<u64>,
    /// How many prefetched bytes the cache can hold. It is computed on first use.
    cache_room: Option<u64>,
}

/// Where a cursor may start parts now.
#[derive(Debug, Clone, Copy)]
struct Reach {
    /// No part begins at or after this offset.
    limit: u64,
    part_size: u64,
    /// Short gaps take no stream, so their number needs a limit of its own.
    parts_max: usize,
}

/// Ranges requested from the store for a cursor. Their bytes count as misses even if the cursor
/// ends up reading them from the page store.
#[derive(Debug, Default)]
pub(super) struct FetchedRanges(Vec<ByteRange>);

impl FetchedRanges {
    /// Adds a requested range, and drops ranges that end before `position`.
    pub(super) fn add(&mut self, range: ByteRange, position: u64) {
        let mut start = range.start;
        let mut end = range.end;
        self.0.retain(|known| {
            let touches = known.start <= end && start <= known.end;
            if touches {
                (start, end) = (start.min(known.start), end.max(known.end));
            }
            known.end > position && !touches
        });
        self.0.push(ByteRange::new(start, end));
    }

    /// Returns the number of bytes of `part` that were requested from the store.
    pub(super) fn overlap_bytes(&self, part: ByteRange) -> u64 {
        let overlaps = self.0.iter().filter_map(|known| known.overlap(part));
        overlaps.map(ByteRange::length).sum()
    }
}

impl ParallelParts {
    /// Activates and returns the reserved part that starts at `position`, if there is one.
    pub(super) fn part_at(&mut self, position: u64) -> Option<FetchReader> {
        let mut part_reader =
            self.reserved.pop_front_if(|part_reader| part_reader.range().start == position)?;
        part_reader.activate().then_some(part_reader)
    }

    /// Records whether the reader has to wait for its current fetch at `position`.
    fn record_position(&mut self, position: u64, followed: &FetchReader) {
        let has_taken = position.saturating_sub(followed.range().start) >= CONSUMED_MIN;
        self.began_at.get_or_insert(position);
        if has_taken && followed.would_wait(position) {
            self.waited_for = Some(position.max(self.scheduled_to));
        }
    }

    /// Returns whether the store is the bottleneck for a reader at `position`.
    fn waits_for_store(&self, position: u64) -> bool {
        self.waited_for.is_some_and(|at| position.saturating_sub(at) <= BYTES_WITHOUT_WAIT_MAX)
    }

    /// Drops reserved parts that lie behind the reader, which got that data from another source.
    fn drop_passed(&mut self, position: u64) {
        while self.reserved.front().is_some_and(|part_reader| part_reader.range().end <= position) {
            self.reserved.pop_front();
        }
    }
}

/// Returns the end of the part that begins at `start`. Parts end on multiples of [`PART_SIZE`], so
/// that concurrent readers split a file alike. They are at least half that long, and long parts are
/// no longer than their `size`.
fn part_end(start: u64, size: u64) -> u64 {
    let shortest = start.saturating_add(PART_SIZE / 2).next_multiple_of(PART_SIZE);
    shortest.max(start.saturating_add(size) / size * size)
}

impl ReadCursor {
    /// Returns the end of the first part, if the wanted range should be fetched in parallel.
    pub(super) fn first_part_end(&self, start: u64, wanted_end: u64) -> Option<u64> {
        let is_long = wanted_end.saturating_sub(start) >= 2 * PART_SIZE;
        // Assume that a reader is fast if it has just started or seeked, since its speed is not
        // known yet.
        let is_new = self.next.fetch().is_none_or(|before| before.range().end < start);
        let is_quick =
            is_new || self.purpose == CursorPurpose::Load || self.parallel.waits_for_store(start);
        let may_split =
            || self.has_used_parts() || self.source.fetcher.may_split(self.stream_at(start));
        (is_long && is_quick && may_split()).then(|| part_end(start, PART_SIZE))
    }

    /// Returns whether parts have been started, and are still worthwhile. A cursor then keeps its
    /// requests short even while there is no capacity for more streams. A long request would hold
    /// the rest of the range on one stream after the shortage has passed.
    fn has_used_parts(&self) -> bool {
        let controller = self.next_stream().source.streams(&self.file.mount);
        self.parallel.scheduled_to > 0 && controller.target(self.source.clock.elapsed()) > 1
    }

    /// Starts parts ahead of the reader as long as they are worthwhile.
    pub(super) fn start_parts(&mut self) {
        if self.purpose == CursorPurpose::Relay {
            return;
        }
        self.parallel.drop_passed(self.rest.start);
        match &self.next {
            NextSource::Fetch(fetch) => self.parallel.record_position(self.rest.start, fetch),
            NextSource::Pages { .. } if self.parallel.reserved.is_empty() => return,
            NextSource::Pages { .. } => {}
        }
        let wanted_end = self.wanted_end();
        let is_long = wanted_end.saturating_sub(self.rest.start) >= 2 * PART_SIZE;
        if !is_long || !self.parallel.waits_for_store(self.rest.start) {
            return;
        }
        let Reach { limit, part_size, parts_max } = self.reach();
        let far_end = self.far_end();
        // Don't start another part while an earlier one is paused, for example waiting for memory.
        if !self.may_start_part(limit) || self.parallel.reserved.iter().any(FetchReader::is_paused)
        {
            return;
        }
        while self.parallel.reserved.len() < parts_max && self.may_start_part(limit) {
            let from = self.parallel.scheduled_to.max(self.split_current_fetch());
            let Some(gap) = self.next_gap(ByteRange::new(from, limit.max(from))) else {
                self.parallel.scheduled_to = limit;
                return;
            };
            let end = part_end(gap.start, part_size);
            // Read-ahead moves on with each read. Don't follow it with a short part for each.
            if end > far_end && gap.start >= self.rest.end && far_end < self.content.length {
                self.parallel.scheduled_to = limit;
                return;
            }
            let end = end.min(far_end);
            let gap = self.plan_fetch_up_to(gap, end);
            self.parallel.scheduled_to = gap.range.end.max(end.min(limit));
            let missing_to = |end| self.missing_to(gap.position, end);
            if let Some(part_reader) =
                self.source.fetcher.reserve_fetch(&self.file, gap, missing_to)
            {
                self.parallel.scheduled_to = part_reader.range().end;
                self.fetched.add(part_reader.range(), self.rest.start);
                self.parallel.reserved.push_back(part_reader);
            }
        }
    }

    fn may_start_part(&self, limit: u64) -> bool {
        self.parallel.scheduled_to < limit
            && self.source.fetcher.can_add_streams(1, self.next_stream())
            && !(self.reads_ahead() && self.is_disk_behind())
    }

    fn is_disk_behind(&self) -> bool {
        let ownership = self.next_stream().source.host();
        self.source.pages.is_queue_half_full(self.content.id, ownership)
    }

    /// Describes the stream that the next part would take.
    fn next_stream(&self) -> NewStream<'_> {
        let followed_to = self.next.fetch().map_or(0, |fetch| fetch.range().end);
        let start = self.parallel.scheduled_to.max(followed_to).max(self.rest.start);
        self.stream_at(start.min(self.far_end() - 1))
    }

    fn stream_at(&self, position: u64) -> NewStream<'_> {
        let (source, _) = self.source_at(position);
        let FileVersion { mount, path, .. } = &self.file;
        NewStream { mount, key: &path.key, source, urgency: self.purpose.urgency() }
    }

    /// Returns how far ahead parts may begin, so that all streams stay busy while the reader waits
    /// for the slowest.
    fn reach(&mut self) -> Reach {
        let controller = self.next_stream().source.streams(&self.file.mount);
        let streams = controller.target(self.source.clock.elapsed()) as u64;
        let is_wide = 2 * streams * PART_SIZE > REACH_MIN;
        let longest = if is_wide { self.longest_part(streams) } else { PART_SIZE };
        let wanted = 2 * streams * longest;
        let least =
            if self.reads_ahead() { self.wanted_end() - self.rest.start } else { REACH_MIN };
        let distance =
            if wanted <= least { wanted } else { self.distance_max().clamp(least, wanted) };
        let limit = self.far_end().min(self.rest.start.saturating_add(distance));
        let is_long = limit - self.rest.start >= LONG_PART_REACH_MIN;
        let part_size = if is_long { longest } else { PART_SIZE };
        Reach { limit, part_size, parts_max: 2 * streams as usize }
    }

    /// Returns the size of the parts on a wide link. Nobody waits for the bytes of a load in order,
    /// so it takes whole segments if long parts would need a second round of requests.
    fn longest_part(&self, streams: u64) -> u64 {
        let needs_rounds = self.far_end() - self.rest.start > streams * LONG_PART_SIZE;
        if self.purpose == CursorPurpose::Load && !self.reads_ahead() && needs_rounds {
            SEGMENT_SIZE
        } else {
            LONG_PART_SIZE
        }
    }

    /// Returns whether later reads of an open file take the parts, from the cache. Their client has
    /// limited the read-ahead by what it has read.
    fn reads_ahead(&self) -> bool {
        self.far_ahead > 0
    }

    /// Returns how much may be fetched ahead of the reader without being wasted.
    fn distance_max(&mut self) -> u64 {
        if self.purpose == CursorPurpose::Read && !self.reads_ahead() {
            return self.rest.start - self.parallel.began_at.unwrap_or(self.rest.start);
        }
        *self.parallel.cache_room.get_or_insert_with(|| disks::room_for_unread(&self.source.pages))
    }

    /// Splits off the remainder of the current fetch if possible, and returns where that fetch
    /// ends.
    fn split_current_fetch(&self) -> u64 {
        match &self.next {
            NextSource::Fetch(fetch) => fetch.split_off_remainder(PART_SIZE).max(self.rest.start),
            NextSource::Pages { .. } => self.rest.start,
        }
    }

    /// Returns the first gap in `range`, clipped to its segment.
    fn next_gap(&self, range: ByteRange) -> Option<ByteRange> {
        let mut start = range.start;
        while start < range.end {
            let end = range.end.min((start / SEGMENT_SIZE + 1) * SEGMENT_SIZE);
            let look = ByteRange::new(start, end);
            let stretches = self.source.pages.peek(self.content, look);
            let gap = stretches.into_iter().find_map(|stretch| match stretch {
                RangePart::Gap(gap) => Some(gap),
                RangePart::Resident { .. } => None,
            });
            if gap.is_some() {
                return gap;
            }
            start = end;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_ranges_count_once() {
        let mut fetched = FetchedRanges::default();
        let range = ByteRange::new;
        fetched.add(range(0, 10), 0);
        fetched.add(range(20, 30), 0);
        fetched.add(range(5, 12), 0);
        assert_eq!(fetched.overlap_bytes(range(0, 100)), 22);
        fetched.add(range(12, 20), 0);
        assert_eq!((fetched.overlap_bytes(range(0, 100)), fetched.0.len()), (30, 1));
        fetched.add(range(50, 60), 30);
        assert_eq!(fetched.overlap_bytes(range(0, 100)), 10, "passed ranges are dropped");
    }

    #[test]
    fn part_boundaries_are_aligned() {
        assert_eq!(part_end(0, PART_SIZE), PART_SIZE);
        assert_eq!(part_end(PART_SIZE, LONG_PART_SIZE), LONG_PART_SIZE);
        assert_eq!(part_end(LONG_PART_SIZE, LONG_PART_SIZE), 2 * LONG_PART_SIZE);
        assert_eq!(part_end(LONG_PART_SIZE, SEGMENT_SIZE), SEGMENT_SIZE);
        assert_eq!(part_end(PART_SIZE / 2, PART_SIZE), PART_SIZE);
        assert_eq!(
            part_end(PART_SIZE / 2 + 1, PART_SIZE),
            2 * PART_SIZE,
            "the first part is at least half the part size"
        );
    }
}
