// SPDX-License-Identifier: Apache-2.0
//! The progress of one file's transfer, counted while its bytes move.
//!
//! Whoever wants the progress runs the transfer in a [`TransferProgress::scope`]. The layers below
//! report to [`TransferProgress::current`]. Reads are recorded by position, so a retry counts no
//! byte twice.

use std::{ops::Range, sync::Arc};

use parking_lot::Mutex;

tokio::task_local! {
    static CURRENT: TransferProgress;
}

/// How far the transfer of one file has come. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct TransferProgress(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The ranges that were read from the source. No two of them overlap or touch.
    read: Vec<Range<u64>>,
    /// Bytes that were read into an upload buffer and have not been sent.
    buffered: u64,
    /// The lower bound of [`TransferProgress::moved_bytes`], which never decreases.
    moved: u64,
}

impl TransferProgress {
    /// Runs `transfer`, which then reports to this progress.
    pub fn scope<F: Future>(self, transfer: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, transfer)
    }

    /// Returns the progress of the enclosing scope. Outside a scope, nobody reads the result.
    pub fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Records that `range` of the source has been read.
    pub fn record_read(&self, mut range: Range<u64>) {
        let mut state = self.0.lock();
        state.read.retain(|known| {
            let touches = known.start <= range.end && range.start <= known.end;
            if touches {
                range = range.start.min(known.start)..range.end.max(known.end);
            }
            !touches
        });
        state.read.push(range);
    }

    /// Returns a function that records the consecutive chunks of a stream that begins at `start`.
    pub fn chunk_recorder<C: AsRef<[u8]>>(self, start: u64) -> impl FnMut(&C) {
        let mut end = start;
        move |chunk| {
            end += chunk.as_ref().len() as u64;
            self.record_read(start..end);
        }
    }

    /// Records that at least `bytes` have moved, at unknown positions.
    pub fn record_at_least(&self, bytes: u64) {
        let mut state = self.0.lock();
        state.moved = state.moved.max(bytes);
    }

    /// Records that `bytes` wait in an upload buffer.
    pub fn record_buffered(&self, bytes: u64) {
        self.0.lock().buffered += bytes;
    }

    /// Records that `bytes` have left an upload buffer for the store.
    pub fn record_sent(&self, bytes: u64) {
        let mut state = self.0.lock();
        state.buffered = state.buffered.saturating_sub(bytes);
    }

    /// Returns the bytes that wait in upload buffers.
    pub fn buffered_bytes(&self) -> u64 {
        self.0.lock().buffered
    }

    /// Returns the bytes that were read and wait in no buffer: the progress of an upload.
    pub fn sent_bytes(&self) -> u64 {
        let state = self.0.lock();
        state.read_bytes().saturating_sub(state.buffered)
    }

    /// Returns the progress of a copy. A buffered byte counts half, so that the result advances
    /// whichever of the two stores is the slow one.
    pub fn moved_bytes(&self) -> u64 {
        let mut state = self.0.lock();
        state.moved = state.moved.max(state.read_bytes().saturating_sub(state.buffered / 2));
        state.moved
    }
}

impl State {
    fn read_bytes(&self) -> u64 {
        self.read.iter().map(|range| range.end - range.start).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_position_counts_once() {
        let progress = TransferProgress::default();
        let mut model = BTreeSet::new();
        for step in 0..300_u64 {
            let start = step * step * 31 % 997;
            let range = start..start + step % 13;
            model.extend(range.clone());
            progress.record_read(range);
            assert_eq!(progress.moved_bytes(), model.len() as u64);
        }
    }

    #[test]
    fn buffered_bytes_have_not_arrived() {
        let progress = TransferProgress::default();
        progress.record_read(0..100);
        progress.record_buffered(100);
        assert_eq!((progress.sent_bytes(), progress.moved_bytes()), (0, 50));
        progress.record_sent(60);
        assert_eq!((progress.sent_bytes(), progress.moved_bytes()), (60, 80));
        progress.record_buffered(100);
        assert_eq!(progress.moved_bytes(), 80, "a retry takes nothing back");
    }
}
