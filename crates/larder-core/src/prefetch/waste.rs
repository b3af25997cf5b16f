// SPDX-License-Identifier: Apache-2.0
//! Decides from a predictor's unread bytes how much more it may fetch.
//!
//! Time passes in periods. Bytes that are still unread at the end of the period after their fetch
//! are *wasted*. Until then they count for nothing, so a large window is no evidence against a
//! predictor. Each period halves the weight of all earlier evidence.

/// Less waste than this is tolerated. Every reader that stops early leaves a window unread.
pub(super) const WASTE_MIN: u64 = 64 << 20;
/// A predictor backs off if it wastes more than this multiple of what is read.
const WASTE_FACTOR_MAX: u64 = 3;
/// The unread bytes that it may then fetch in a period, to find out whether it is right again.
pub(super) const PROBE: u64 = 16 << 20;

/// The recent record of one predictor, in bytes.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct WasteAccount {
    /// Unread, and fetched in this period and in the one before.
    recent: u64,
    due: u64,
    wasted: u64,
    /// Read in this period, in the one before and earlier, so that reads fade as late as waste.
    read: [u64; 3],
}

impl WasteAccount {
    pub(super) fn record_fetch(&mut self, bytes: u64) {
        self.recent += bytes;
    }

    /// Assumes that bytes are read in the order of their fetch. Any others had counted as wasted.
    pub(super) fn record_read(&mut self, mut bytes: u64) {
        self.read[0] += bytes;
        for unread in [&mut self.due, &mut self.recent, &mut self.wasted] {
            (*unread, bytes) = (unread.saturating_sub(bytes), bytes.saturating_sub(*unread));
        }
    }

    pub(super) fn end_period(&mut self) {
        let Self { recent, due, wasted, read } = *self;
        let read = [0, read[0], read[1] + read[2] / 2];
        *self = Self { recent: 0, due: recent, wasted: wasted / 2 + due, read };
    }

    /// Returns how many bytes may be fetched now. What is read enlarges the probe, so a predictor
    /// that is right again doubles its window with each round trip.
    pub(super) fn allowance(&self) -> u64 {
        let read: u64 = self.read.iter().sum();
        let is_wasteful = self.wasted >= WASTE_MIN && self.wasted / WASTE_FACTOR_MAX > read;
        if is_wasteful { (PROBE + self.read[0]).saturating_sub(self.recent) } else { u64::MAX }
    }
}
