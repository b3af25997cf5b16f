// SPDX-License-Identifier: Apache-2.0
//! Tracks which parts of a draft the store has, and which to send next. This module does no I/O.
//!
//! A part is queued for upload once the writes to it, in any order, add up to its size. That is
//! only a guess that it is final. Correctness rests on [`PartTable::invalidate`], which is called
//! before every change, and on [`PartTable::close`], which queues all that the store lacks.

use std::{collections::BTreeSet, ops::Range};

use super::layout::Layout;

/// How often a part is sent before the file is closed. The second time covers a header that is
/// patched after its data, as in a zip file.
const EARLY_SENDS_MAX: u8 = 2;
/// Sending pauses until the close once this many parts, and half of those started, have used up
/// their early sends.
const VOLATILE_PARTS_MAX: u32 = 4;

/// The state of each part of one upload.
#[derive(Debug)]
pub(super) struct PartTable {
    layout: Layout,
    parts: Vec<Part>,
    /// The unsent parts that are due.
    queue: BTreeSet<u32>,
    /// The parts that the latest change may still be writing to. They are not started.
    changing: Range<u32>,
    /// The length of the file, once it is final.
    length: Option<u64>,
    /// The number of parts that have been started at least once.
    started: u32,
    /// The number of parts that changed after their last early send.
    volatile: u32,
    is_cancelled: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Part {
    state: PartState,
    /// The bytes written to the part, counting overwrites.
    written: u64,
    sends: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum PartState {
    #[default]
    Unsent,
    Sending,
    /// Changed while it was being sent. It is not sent again until that request has ended.
    Outdated,
    /// The store has the current bytes.
    Sent,
}

impl PartTable {
    pub(super) fn new(layout: Layout) -> Self {
        Self {
            layout,
            parts: Vec::new(),
            queue: BTreeSet::new(),
            changing: 0..0,
            length: None,
            started: 0,
            volatile: 0,
            is_cancelled: false,
        }
    }

    /// Cancels this table, and returns one for a new upload of the file, which has `length` bytes.
    pub(super) fn restart(&mut self, length: u64) -> Self {
        self.cancel();
        let mut table = Self::new(self.layout);
        for index in self.layout.overlapping(&(0..length)).take(self.parts.len()) {
            table.count_written(index, self.parts[index as usize].written, length);
        }
        table
    }

    /// Makes [`PartTable::is_current`] false for all parts.
    pub(super) fn cancel(&mut self) {
        self.is_cancelled = true;
    }

    /// Records that `bytes` are about to change. The previous change must have ended.
    pub(super) fn invalidate(&mut self, bytes: &Range<u64>) {
        self.changing = self.layout.overlapping(bytes);
        for index in self.changing.clone() {
            let Some(part) = self.parts.get_mut(index as usize) else { break };
            match part.state {
                PartState::Unsent | PartState::Outdated => {}
                PartState::Sending => part.state = PartState::Outdated,
                PartState::Sent => self.requeue(index),
            }
        }
    }

    /// Records that `bytes` were written to the file, which then had `length` bytes.
    pub(super) fn record_write(&mut self, bytes: &Range<u64>, length: u64) {
        self.changing = 0..0;
        for index in self.layout.overlapping(bytes) {
            let range = self.layout.range(index);
            self.count_written(
                index,
                range.end.min(bytes.end) - range.start.max(bytes.start),
                length,
            );
        }
    }

    fn count_written(&mut self, index: u32, count: u64, length: u64) {
        let range = self.layout.range(index);
        let part = self.part(index);
        part.written = part.written.saturating_add(count);
        let is_full = part.written >= range.end - range.start && range.end <= length;
        // The first part is held back, because many formats patch their header last.
        if is_full && part.sends == 0 && index > 0 {
            self.queue.insert(index);
        }
    }

    /// Forgets the parts that end beyond `length`. Returns `false`, and changes nothing, if the
    /// store may have one of them: some stores refuse to complete an upload that omits a part.
    pub(super) fn truncate(&mut self, length: u64) -> bool {
        let first = self.layout.overlapping(&(length..u64::MAX)).start;
        if self.parts.iter().skip(first as usize).any(|part| part.sends > 0) {
            return false;
        }
        self.parts.truncate(first as usize);
        self.queue.retain(|index| *index < first);
        true
    }

    /// Fixes the file's length, and queues every part that the store lacks.
    pub(super) fn close(&mut self, length: u64) {
        (self.length, self.changing) = (Some(length), 0..0);
        for index in self.layout.overlapping(&(0..length)) {
            if self.part(index).state == PartState::Unsent {
                self.queue.insert(index);
            }
        }
    }

    /// Returns whether [`PartTable::start_next`] would return a part.
    pub(super) fn has_next(&self) -> bool {
        let is_volatile = self.volatile >= VOLATILE_PARTS_MAX && self.volatile * 2 >= self.started;
        self.queue.first().is_some_and(|index| !self.changing.contains(index))
            && (self.length.is_some() || !is_volatile)
    }

    /// Marks the next part as being sent, and returns its index and bytes.
    pub(super) fn start_next(&mut self) -> Option<(u32, Range<u64>)> {
        let index = self.has_next().then(|| self.queue.pop_first())??;
        let part = self.part(index);
        (part.state, part.sends) = (PartState::Sending, part.sends + 1);
        let is_first = part.sends == 1;
        self.started += u32::from(is_first);
        let range = self.layout.range(index);
        Some((index, range.start..range.end.min(self.length.unwrap_or(u64::MAX))))
    }

    /// Returns whether a part is being sent, and has not changed since that began.
    pub(super) fn is_current(&self, index: u32) -> bool {
        let state = self.parts.get(index as usize).map(|part| part.state);
        !self.is_cancelled && state == Some(PartState::Sending)
    }

    /// Records the end of a part's request. A failure is returned only if the part was current.
    pub(super) fn finish<E>(&mut self, index: u32, sent: Result<(), E>) -> Result<(), E> {
        match self.part(index).state {
            PartState::Outdated => self.requeue(index),
            _ => self.part(index).state = sent.map(|()| PartState::Sent)?,
        }
        Ok(())
    }

    /// Returns the offset before which the store has every byte.
    pub(super) fn sent_until(&self) -> u64 {
        let sent = (0..).zip(&self.parts).take_while(|(_, part)| part.state == PartState::Sent);
        sent.last().map_or(0, |(index, _)| self.layout.range(index).end)
    }

    /// Returns the bytes of each part that the store has.
    pub(super) fn sent(&self) -> impl Iterator<Item = Range<u64>> {
        let sent = (0..).zip(&self.parts).filter(|(_, part)| part.state == PartState::Sent);
        sent.map(|(index, _)| self.layout.range(index))
    }

    /// Returns whether a part is due or in flight.
    pub(super) fn is_sending(&self) -> bool {
        let is_in_flight = |it: &Part| matches!(it.state, PartState::Sending | PartState::Outdated);
        self.has_next() || self.parts.iter().any(is_in_flight)
    }

    /// Returns the length of the file, once it is final.
    pub(super) fn final_length(&self) -> Option<u64> {
        self.length
    }

    /// Returns the number of parts that have been started.
    pub(super) fn started(&self) -> u32 {
        self.started
    }

    fn requeue(&mut self, index: u32) {
        let part = self.part(index);
        part.state = PartState::Unsent;
        if part.sends < EARLY_SENDS_MAX || self.length.is_some() {
            self.queue.insert(index);
        } else {
            self.volatile += 1;
        }
    }

    fn part(&mut self, index: u32) -> &mut Part {
        let index = index as usize;
        if self.parts.len() <= index {
            self.parts.resize(index + 1, Part::default());
        }
        &mut self.parts[index]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use larder_core::Random;

    use super::*;

    const SIZE: u64 = 8;

    /// A file in memory, and a store that receives its parts.
    struct Model {
        table: PartTable,
        file: Vec<u8>,
        sending: Vec<(u32, Vec<u8>)>,
        stored: BTreeMap<u32, Vec<u8>>,
        sends: usize,
    }

    impl Model {
        fn new() -> Self {
            let table = PartTable::new(Layout::Equal(SIZE));
            let stored = BTreeMap::new();
            Self { table, file: Vec::new(), sending: Vec::new(), stored, sends: 0 }
        }

        fn write(&mut self, bytes: Range<u64>, value: u8) {
            self.table.invalidate(&bytes);
            if value.is_multiple_of(2) {
                // The sender runs concurrently with the write.
                self.start();
            }
            self.file.resize(self.file.len().max(bytes.end as usize), 0);
            self.file[bytes.start as usize..bytes.end as usize].fill(value);
            self.table.record_write(&bytes, self.file.len() as u64);
        }

        fn resize(&mut self, length: u64) {
            if length < self.file.len() as u64 && !self.table.truncate(length) {
                self.table = self.table.restart(length);
                (self.sending, self.stored) = Default::default();
            }
            self.file.resize(length as usize, 0);
        }

        fn start(&mut self) -> bool {
            let Some((index, range)) = self.table.start_next() else { return false };
            assert!(self.sending.iter().all(|(other, _)| *other != index), "sent twice at once");
            self.sending.push((index, self.file[range.start as usize..range.end as usize].into()));
            self.sends += 1;
            true
        }

        fn finish(&mut self, at: usize) {
            let (index, bytes) = self.sending.swap_remove(at);
            self.stored.insert(index, bytes);
            assert_eq!(self.table.finish::<()>(index, Ok(())), Ok(()));
        }

        fn drain(&mut self) {
            while self.start() || !self.sending.is_empty() {
                self.finish(0);
            }
        }

        /// Closes the file, and returns the number of parts sent for that.
        fn close(&mut self) -> usize {
            let before = self.sends;
            self.table.close(self.file.len() as u64);
            self.drain();
            assert_eq!(self.stored.values().flatten().copied().collect::<Vec<_>>(), self.file);
            assert!(self.table.sent_until() >= self.file.len() as u64);
            self.sends - before
        }
    }

    #[test]
    fn the_store_gets_the_final_bytes_after_any_changes() {
        for seed in 0..2_000 {
            let random = Random::seeded(seed);
            let mut model = Model::new();
            let below = |bound| random.below(bound);
            for value in 1..=100 {
                match below(20) {
                    0 => model.resize(below(12 * SIZE)),
                    1..=6 => _ = model.start(),
                    7..=10 if !model.sending.is_empty() => {
                        model.finish(below(model.sending.len() as u64) as usize);
                    }
                    _ => {
                        let start = below(10 * SIZE);
                        model.write(start..start + 1 + below(2 * SIZE), value);
                    }
                }
            }
            model.close();
        }
    }

    #[test]
    fn patched_headers_leave_only_the_first_and_last_part() {
        let mut model = Model::new();
        for start in (0..10).map(|member| member * 21) {
            model.write(start..start + 21, 1);
            model.drain();
            model.write(start..start + 1, 2);
            model.drain();
        }
        assert_eq!(model.close(), 2);
    }

    #[test]
    fn a_file_that_keeps_changing_waits_for_its_close() {
        let mut model = Model::new();
        for value in 1..=10 {
            model.write(0..6 * SIZE, value);
            model.drain();
        }
        model.write(6 * SIZE..9 * SIZE, 1);
        model.drain();
        assert_eq!(model.sends, 5 * usize::from(EARLY_SENDS_MAX));
        assert_eq!(model.close(), 9);
    }
}
