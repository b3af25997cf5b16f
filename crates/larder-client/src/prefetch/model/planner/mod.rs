// SPDX-License-Identifier: Apache-2.0
//! Plans the prefetch of a model file from its tensors and the reads so far. Does no I/O.
//!
//! The header alone triggers nothing, since many programs read only that. Prefetch has two stages:
//! - A reader that has read much of one tensor gets more of that tensor, and a little of the next
//!   ones if it has left out no tensor since the start of the file.
//! - A reader that has completed several tensors and skipped little is *loading* the model. It gets
//!   the following tensors, in the order that fits its reads best.
//!
//! A reader that touches only the first bytes of one tensor after another is loading the model too.
//! PyTorch does that for each tensor that it creates over a mapping, before any data is used. What
//! those touches read is fetched first, so that the program can use tensors while the rest arrives.
//!
//! In both stages the unread data is limited to a multiple of what was read. So a reader of one
//! tensor, or of a slice of each, wastes little. The thresholds allow for the kernel's read-ahead,
//! which makes a program seem to read several MiB more than it does.

mod tensors;

use larder_core::{ByteRange, MachineSize, PAGE_SIZE, page};

pub(crate) use self::tensors::TensorTable;
use crate::range_set::RangeSet;

const MIB: u64 = 1 << 20;
/// Maximum concurrent loads for one file, on a small machine.
const STREAMS_MAX: usize = 32;
/// The length of a load. Short ones keep all streams busy at the start and at the end.
const PART_MIN: u64 = MIB;
const LAST_PARTS: u64 = 4 * MIB;
const PART_MAX: u64 = 16 * MIB;
/// The window is the prefetched data that is still unread. The windows of all files together are
/// limited to this share of the cache, unless the files fit in half of the cache.
const CACHE_SHARE: u64 = 8;
/// After a back-off, the window grows by one byte for this many that the cache keeps.
const RECOVERY_DIVISOR: u64 = 8;
/// The kernel may read this much when a program touches the first byte, so it is no evidence.
const HEAD: u64 = 4 * MIB;
/// Requests of this length or more show that the kernel's read-ahead is large.
const LONG_READ: u64 = 512 << 10;
/// Shorter requests are not the kernel's read-ahead.
const SHORT_READ: u64 = 64 << 10;
/// How far a large read-ahead extends after and before the bytes that a program touches.
const KERNEL_AHEAD: u64 = 8 * MIB;
const KERNEL_BEHIND: u64 = 2 * MIB;
/// The most that the kernel reads for one small tensor: its read-around and three windows ahead.
const KERNEL_EXCESS_MAX: u64 = 20 * MIB;
/// The bytes that a loading reader must have read, apart from its largest tensor.
const LOADING_MIN: u64 = 2 * MIB;
/// The window of a loading reader grows quickly up to this size, which fills all streams.
const RAMP_END: u64 = 64 * MIB;
/// How far a reader that has read the file from its start is followed beyond its current tensor.
const OVERRUN_MAX: u64 = 32 * MIB;
/// Consecutive page faults at the starts of tensors that trigger whole-model prefetch. Reading
/// one tensor can cause two, because its last page is also the first page of the next.
const TOUCHES_MIN: u32 = 3;
const KERNEL_PAGE: u64 = 4096;
/// A reader that has touched more separate ranges than this is not loading the model.
const RANGES_MAX: usize = 4096;

/// The prefetch state of one model file, for all its readers.
#[derive(Debug, Default)]
pub(crate) struct ModelPlanner {
    length: u64,
    /// `None` until the header is parsed.
    tensors: Option<TensorTable>,
    read: RangeSet,
    /// The pages that were read or planned.
    requested: RangeSet,
    /// The ranges that were loaded since `unread_max` was last lowered.
    loaded: RangeSet,
    last_read: Option<ByteRange>,
    /// The bytes read by long requests, after the head.
    long_read_bytes: u64,
    /// Whether a request had the length of a small read-ahead.
    has_short_read_ahead: bool,
    /// The limit on the window that follows from what the cache has kept.
    unread_max: u64,
    /// The limit on the window that follows from the cache's capacity and the other files.
    share: u64,
    /// The number of back-offs. Loads that were planned before the last one cause no other.
    pub(super) generation: u64,
    /// Set from a failed load to the next read, so that an outage causes no loop of retries.
    is_suspended: bool,
    /// The number of consecutive touches of tensors. The count is kept once it is sufficient.
    touches: u32,
}

impl ModelPlanner {
    pub(crate) fn new(length: u64) -> Self {
        Self { length, unread_max: length, share: length, ..Self::default() }
    }

    /// Builds the table for [`Self::start`] from the name and offset of each tensor.
    pub(crate) fn tensor_table(tensors: Vec<(String, u64)>, length: u64) -> TensorTable {
        TensorTable::new(tensors, ByteRange::new(HEAD, length))
    }

    /// Returns the most that a read of `range` should fetch beyond its end. The reader would wait
    /// for a long fetch on a single stream, while the kernel's long requests run in parallel.
    pub(crate) fn read_ahead_max(range: ByteRange) -> u64 {
        if range.length() >= LONG_READ { 0 } else { PART_MIN }
    }

    /// Starts planning.
    pub(crate) fn start(&mut self, mut tensors: TensorTable) {
        self.read.ranges().for_each(|range| tensors.record(range));
        self.tensors = Some(tensors);
        if let Some(last) = self.last_read {
            self.record_touch(last);
        }
    }

    /// Shares a cache of `capacity` bytes with `others` files that have `other_bytes` in all.
    pub(crate) fn share_cache(&mut self, capacity: u64, others: u64, other_bytes: u64) {
        let all_fit = self.length.saturating_add(other_bytes) <= capacity / 2;
        self.share = if all_fit { self.length } else { capacity / CACHE_SHARE / (others + 1) };
    }

    /// Records a read, and returns whether it contains bytes that were not read before.
    pub(crate) fn record_read(&mut self, range: ByteRange) -> bool {
        let before = self.read.bytes();
        while let Some(new) = self.read.first_gap(range) {
            self.read.insert(new);
            self.tensors.iter_mut().for_each(|tensors| tensors.record(new));
            if range.length() >= LONG_READ && range.end > HEAD {
                self.long_read_bytes += new.length();
            }
        }
        self.requested.insert(page::align(range, self.length));
        self.last_read = Some(range);
        self.has_short_read_ahead |= (SHORT_READ..LONG_READ).contains(&range.length());
        let is_new = self.read.bytes() > before;
        self.is_suspended &= !is_new;
        if is_new && !self.touches_tensors() {
            self.record_touch(range);
        }
        is_new
    }

    /// Updates the evidence from touches. Small tensors neither add to it nor contradict it. A long
    /// request that starts at a tensor is probably part of the window around a fault there.
    fn record_touch(&mut self, range: ByteRange) {
        let is_long = range.length() >= LONG_READ;
        let (end, length_min) = match is_long {
            true => (range.start + KERNEL_PAGE, KERNEL_BEHIND),
            false => (range.end, LONG_READ),
        };
        let tensor = self.tensors.as_ref().and_then(|tensors| tensors.tensor_at(end - 1));
        let Some(tensor) = tensor.filter(|it| end > HEAD && it.range.length() >= length_min) else {
            return;
        };
        let start = tensor.range.start;
        // The read-around may be twice as large. Only a large tensor is alone in it.
        let behind = KERNEL_BEHIND * if tensor.range.length() > KERNEL_AHEAD { 2 } else { 1 };
        let is_jump = !self.has_read(ByteRange::new(start.saturating_sub(behind + MIB), start));
        match (start >= range.start && is_jump, is_long) {
            (true, _) => self.touches += 1,
            (false, false) => self.touches = 0,
            (false, true) => {}
        }
    }

    fn touches_tensors(&self) -> bool {
        self.touches >= TOUCHES_MIN
    }

    /// Records that a read was a cache miss. If its data was loaded, it has been evicted.
    pub(crate) fn record_miss(&mut self, range: ByteRange) {
        if self.loaded.first_gap(range).is_none() {
            self.back_off();
        }
    }

    /// Records a completed load that was planned in `generation`, and whether the cache kept it.
    pub(crate) fn record_load(&mut self, range: ByteRange, generation: u64, is_kept: bool) {
        if generation != self.generation {
            return;
        }
        if is_kept {
            self.loaded.insert(range);
            self.unread_max = self.unread_max.saturating_add(range.length() / RECOVERY_DIVISOR);
        } else {
            self.back_off();
        }
    }

    /// Records a failed load. Its unread pages can be planned again after the next read.
    pub(crate) fn record_failure(&mut self, mut range: ByteRange) {
        while let Some(unread) = self.read.first_gap(range) {
            let start = unread.start.next_multiple_of(PAGE_SIZE).min(unread.end);
            let is_last = unread.end == self.length;
            let end = if is_last { unread.end } else { unread.end / PAGE_SIZE * PAGE_SIZE };
            self.requested.remove(ByteRange::new(start, end.max(start)));
            range.start = unread.end;
        }
        self.is_suspended = true;
    }

    /// Halves the limit on unread data, because the cache did not keep it.
    fn back_off(&mut self) {
        self.unread_max = self.window_max() / 2;
        self.loaded = RangeSet::default();
        self.generation += 1;
    }

    fn window_max(&self) -> u64 {
        self.unread_max.min(self.share)
    }

    /// Returns whether data was planned that has not been read yet.
    pub(crate) fn has_unread(&self) -> bool {
        self.requested.bytes() - self.read.bytes() >= PART_MIN
    }

    /// Returns whether a reader has gone beyond the head of the file.
    pub(crate) fn needs_tensors(&self) -> bool {
        self.last_read.is_some_and(|range| range.end > HEAD)
    }

    /// Returns whether prefetching this file should end.
    pub(crate) fn is_futile(&self) -> bool {
        self.unread_max < 2 * PART_MIN || self.read.ranges().len() > RANGES_MAX
    }

    /// Returns whether the readers seem to read every tensor.
    pub(crate) fn is_loading(&self) -> bool {
        let Some(tensors) = &self.tensors else { return false };
        let unintended = self.long_read_bytes.min(KERNEL_EXCESS_MAX);
        let has_read_enough = tensors.read - tensors.read_max >= LOADING_MIN + unintended;
        self.touches_tensors() || (has_read_enough && self.skipped(tensors) <= tensors.completed)
    }

    /// Returns whether the last read was in a tensor whose start was left out.
    pub(crate) fn is_in_slice(&self) -> bool {
        let Some((tensors, last)) = self.tensors.as_ref().zip(self.last_read) else { return false };
        let tensor = tensors.tensor_at(last.start);
        tensor.is_some_and(|it| !self.has_read(ByteRange::new(it.range.start, last.start)))
    }

    /// Returns the next range to load, unless `in_flight` loads are enough. `memory` is the most
    /// that loads may buffer.
    pub(crate) fn next_load(&mut self, in_flight: usize, memory: u64) -> Option<ByteRange> {
        if self.is_suspended || in_flight as u64 >= streams_max().min(memory.div_ceil(PART_MIN)) {
            return None;
        }
        let range = self.next_of_model().or_else(|| self.next_of_tensor())?;
        let range = page::align(range, self.length);
        self.requested.insert(range);
        Some(range)
    }

    fn next_of_model(&self) -> Option<ByteRange> {
        let tensors = self.tensors.as_ref().filter(|_| self.is_loading())?;
        self.requested.first_gap(ByteRange::new(HEAD, self.length))?;
        let wanted = if self.touches_tensors() { tensors.started } else { tensors.read };
        let window = (2 * wanted).max(RAMP_END.min(8 * wanted)).min(self.window_max());
        let mut position = self.last_read?.start;
        let length = self.part_length(window);
        // Data that was prefetched in the wrong order must not hold up what the reader needs next.
        let reach = match (self.requested.bytes() - self.read.bytes()) / window.max(1) {
            0 => u64::MAX,
            1 => window / 2,
            _ => return None,
        };
        // After touching all tensors, the reader will return to the first. A reader that jumps from
        // one tensor to another seems to touch them too, but it completes them.
        let will_return = self.touches_tensors() && tensors.completed < tensors.started / 2;
        if will_return && tensors.tensor_at(position)?.read <= KERNEL_AHEAD {
            let may_touch = reach == u64::MAX && tensors.started < self.length - HEAD;
            if may_touch && let Some(part) = self.next_touch(tensors, position, length) {
                return Some(part);
            }
            position = HEAD;
        }
        let mut upcoming = tensors.upcoming(position);
        let mut distance = 0;
        let mut part = loop {
            let tensor = upcoming.next().filter(|_| distance < reach)?;
            let from = if (tensor.start..tensor.end).contains(&position) {
                position
            } else {
                tensor.start
            };
            match self.requested.first_gap(tensor) {
                Some(gap) if distance + gap.start.saturating_sub(from) < reach => break gap,
                _ => distance += tensor.end - from,
            }
        };
        // Extend the part over the next tensors as long as they are adjacent in the file.
        while part.length() < length
            && let Some(next) = upcoming.next().filter(|next| next.start == part.end)
        {
            part.end = next.end;
        }
        self.requested.first_gap(ByteRange::new(part.start, part.end.min(part.start + length)))
    }

    /// Returns up to `length` bytes that the kernel will read when the next tensors are touched.
    fn next_touch(&self, tensors: &TensorTable, position: u64, length: u64) -> Option<ByteRange> {
        let is_short = self.has_short_read_ahead && self.long_read_bytes == 0;
        let margin = if is_short { 2 * SHORT_READ } else { KERNEL_AHEAD / 2 };
        let mut windows = tensors.upcoming(position).map(|ByteRange { start, .. }| {
            let end = self.length.min(start + margin);
            ByteRange::new(start.saturating_sub(margin + KERNEL_PAGE), end)
        });
        let mut part = windows.find_map(|window| self.requested.first_gap(window))?;
        while part.length() < length
            && let Some(next) = windows.next().filter(|it| (it.start..it.end).contains(&part.end))
        {
            part.end = next.end;
        }
        self.requested.first_gap(ByteRange::new(part.start, part.end.min(part.start + length)))
    }

    fn next_of_tensor(&self) -> Option<ByteRange> {
        let tensors = self.tensors.as_ref()?;
        let last = self.last_read?;
        let tensor = tensors.tensor_at(last.start)?;
        let (read, end) = match self.has_read(ByteRange::new(HEAD, tensor.range.start)) {
            true => (tensors.read, self.length.min(tensor.range.end + OVERRUN_MAX)),
            false => (tensor.read, tensor.range.end),
        };
        let read_min = match last.length() {
            LONG_READ.. => KERNEL_AHEAD,
            SHORT_READ.. => PART_MIN,
            _ if self.is_in_slice() => return None,
            _ => 4 * PART_MIN,
        };
        if read <= read_min {
            return None;
        }
        let reads_slices = self.is_in_slice() || self.skipped(tensors) > tensors.completed;
        let window = if reads_slices { read / 2 } else { 2 * read };
        let window = window.min(self.window_max());
        let gap = self.requested.first_gap(ByteRange::new(last.end, end))?;
        let end = gap.end.min(gap.start + self.part_length(window));
        (gap.start < last.end + window).then(|| ByteRange::new(gap.start, end))
    }

    fn has_read(&self, range: ByteRange) -> bool {
        self.read.first_gap(range).is_none()
    }

    /// Returns the bytes left out of tensors, apart from the one that is being read.
    fn skipped(&self, tensors: &TensorTable) -> u64 {
        let current = self.last_read.and_then(|range| tensors.tensor_at(range.start));
        tensors.skipped - current.map_or(0, |tensor| tensor.skipped())
    }

    fn part_length(&self, window: u64) -> u64 {
        let remaining = self.length - self.requested.bytes();
        let share = (window / streams_max()).min(LAST_PARTS.max(remaining / streams_max()));
        share.clamp(PART_MIN, PART_MAX) / PART_MIN * PART_MIN
    }
}

fn streams_max() -> u64 {
    MachineSize::current().scale(STREAMS_MAX) as u64
}

#[cfg(test)]
mod tests;
