// SPDX-License-Identifier: Apache-2.0
//! Counts the long bodies that are in flight from one store, and says whether to add more.
//!
//! Locking: one mutex, which is taken once for each chunk of a long body and for each response.

use std::time::Duration;

use parking_lot::Mutex;

use super::levels::Levels;

/// The width is derived again after this time, so that it follows measurements that expire.
const WIDTH_AGE_MAX: Duration = Duration::from_secs(1);
/// A file is large from this length on, and counts as being read for this long after a request.
const LARGE_FILE: u64 = 256 << 20;
const LARGE_FILE_TIME: Duration = Duration::from_secs(10);

/// The streams of all readers of one store.
#[derive(Debug, Default)]
pub(crate) struct StreamController(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The number of bodies in each phase.
    unsent: usize,
    starting: usize,
    arriving: usize,
    levels: Levels,
    large_file_until: Duration,
    width: Option<CachedWidth>,
}

/// A result of [`Levels::width`].
#[derive(Debug)]
struct CachedWidth {
    streams: usize,
    computed_at: Duration,
}

/// What a body is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The reader is behind, or the body has failed or ended.
    Paused,
    /// Its task has yet to send the request, so it holds no permit.
    Unsent,
    /// It waits for its first byte, or reads what the socket has buffered during a pause.
    Starting,
    Arriving,
}

impl StreamController {
    /// Returns whether `more` additional streams are worthwhile or worth probing.
    pub(crate) fn should_add(&self, more: usize, now: Duration) -> bool {
        let mut state = self.0.lock();
        let width = state.width(now);
        width > 1 && state.unsent + state.starting + state.arriving + more <= width
    }

    /// Returns the number of requests that are about to take a permit.
    pub(crate) fn unsent(&self) -> u32 {
        self.0.lock().unsent as u32
    }

    /// Returns the number of streams that is worthwhile or worth probing.
    pub(crate) fn target(&self, now: Duration) -> usize {
        self.0.lock().width(now)
    }

    /// Records that data of a file of this `length` is being fetched.
    pub(crate) fn record_file(&self, length: u64, now: Duration) {
        if length >= LARGE_FILE {
            let mut state = self.0.lock();
            (state.large_file_until, state.width) = (now + LARGE_FILE_TIME, None);
        }
    }

    /// Records the time to the first byte of a response, however short that is.
    pub(crate) fn record_latency(&self, latency: Duration, now: Duration) {
        let state = &mut *self.0.lock();
        state.levels.record_latency(state.starting + state.arriving, latency, now);
    }

    /// Records that an arriving body has `waited` for some `bytes`.
    pub(super) fn record_bytes(&self, bytes: u64, waited: Duration, now: Duration) {
        let state = &mut *self.0.lock();
        if state.levels.record_bytes(state.arriving, bytes, waited, now) {
            state.width = None;
        }
    }

    pub(super) fn change_phase(&self, from: Phase, to: Phase) {
        let mut state = self.0.lock();
        state.unsent += usize::from(to == Phase::Unsent);
        state.starting += usize::from(to == Phase::Starting);
        state.arriving += usize::from(to == Phase::Arriving);
        state.unsent -= usize::from(from == Phase::Unsent);
        state.starting -= usize::from(from == Phase::Starting);
        state.arriving -= usize::from(from == Phase::Arriving);
    }
}

impl State {
    fn width(&mut self, now: Duration) -> usize {
        self.width.take_if(|width| now > width.computed_at + WIDTH_AGE_MAX);
        let compute = || CachedWidth {
            streams: self.levels.width(now < self.large_file_until, now),
            computed_at: now,
        };
        self.width.get_or_insert_with(compute).streams
    }
}
