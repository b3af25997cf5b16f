// SPDX-License-Identifier: Apache-2.0
//! The arithmetic of waits: charges each moment of a request to at most one wait. It reads no clock
//! and takes no lock.

use std::{array, sync::Arc, time::Duration};

use super::{Outcome, Wait};

/// The maximum number of intervals kept for a trace. Later waits count only towards the totals.
const INTERVALS_MAX: usize = 32;
/// Intervals of the same wait are merged if they are at most this far apart.
const MERGE_GAP: Duration = Duration::from_millis(1);

/// A duration for each [`Wait`], indexed by its discriminant.
pub(super) type WaitTimes = [Duration; Wait::ALL.len()];

/// What a request, or shared work, has waited for so far.
#[derive(Debug, Clone, Default)]
pub(super) struct WaitSummary {
    pub(super) times: WaitTimes,
    pub(super) current: Option<Wait>,
    pub(super) has_used_store: bool,
    /// The address of the last peer that was asked.
    pub(super) peer: Option<Arc<str>>,
}

impl WaitSummary {
    /// Returns the outcome of a request that succeeded after these waits.
    pub(super) fn outcome(&self) -> Outcome {
        match (self.has_used_store, &self.peer) {
            (true, _) => Outcome::Store,
            (false, Some(_)) => Outcome::Peer,
            (false, None) => Outcome::Hit,
        }
    }

    /// Returns how much longer each wait has lasted than in `earlier`.
    pub(super) fn since(&self, earlier: &WaitTimes) -> WaitTimes {
        array::from_fn(|wait| self.times[wait].saturating_sub(earlier[wait]))
    }
}

#[derive(Debug, Default)]
pub(super) struct Timeline {
    pub(super) summary: WaitSummary,
    /// How many waits of each kind are in progress.
    open: [u32; Wait::ALL.len()],
    /// The time up to which waits have been charged.
    charged_to: Duration,
    /// The start and end of each wait, if the request is traced.
    pub(super) intervals: Option<Vec<ChargedInterval>>,
}

/// A stretch of monotonic time that is charged to one wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ChargedInterval {
    pub(super) wait: Wait,
    pub(super) start: Duration,
    pub(super) end: Duration,
}

impl Timeline {
    pub(super) fn new(now: Duration, is_traced: bool) -> Self {
        Self { charged_to: now, intervals: is_traced.then(Vec::new), ..Self::default() }
    }

    /// Opens a wait. The caller has advanced the timeline to the present.
    pub(super) fn open(&mut self, wait: Wait) {
        self.open[wait as usize] += 1;
        self.summary.has_used_store |= wait == Wait::Store;
    }

    /// Closes a wait. The caller has advanced the timeline to the present.
    pub(super) fn close(&mut self, wait: Wait) {
        self.open[wait as usize] -= 1;
    }

    /// Charges the time up to `now` to the first open wait. If there is none, `followed` applies:
    /// the state of the shared work that the request follows, and that work's waits since the last
    /// call. Their order is not known, so they are laid out with the queues first.
    pub(super) fn advance(&mut self, now: Duration, followed: Option<(&WaitSummary, WaitTimes)>) {
        let mut start = self.charged_to;
        let end = self.charged_to.max(now);
        self.charged_to = end;
        let own = Wait::ALL.into_iter().find(|wait| self.open[*wait as usize] > 0);
        self.summary.current = own.or(followed.as_ref().and_then(|(work, _)| work.current));
        match (own, followed) {
            (Some(wait), _) => self.charge(wait, start, end),
            (None, Some((_, times))) => {
                for wait in Wait::ALL.into_iter().rev() {
                    let until = end.min(start + times[wait as usize]);
                    self.charge(wait, start, until);
                    start = until;
                }
            }
            (None, None) => {}
        }
    }

    /// Splits the time of the current wait, which was for a peer, by what the peer has waited for.
    pub(super) fn adopt_waits(&mut self, of_peer: impl Iterator<Item = (Wait, Duration)>) {
        let WaitSummary { times, current: Some(own), has_used_store, .. } = &mut self.summary
        else {
            return;
        };
        for (wait, time) in of_peer.filter(|(wait, _)| !matches!(wait, Wait::Client | Wait::Disk)) {
            let time = time.min(times[*own as usize]);
            times[*own as usize] -= time;
            times[wait as usize] += time;
            *has_used_store |= wait == Wait::Store;
        }
    }

    /// Records that the request depends on the store or the peer that shared work has used.
    pub(super) fn adopt_sources(&mut self, work: &WaitSummary) {
        self.summary.has_used_store |= work.has_used_store;
        if work.peer.is_some() {
            self.summary.peer.clone_from(&work.peer);
        }
    }

    fn charge(&mut self, wait: Wait, start: Duration, end: Duration) {
        self.summary.times[wait as usize] += end - start;
        let Some(intervals) = self.intervals.as_mut().filter(|_| start < end) else { return };
        let has_room = intervals.len() < INTERVALS_MAX;
        match intervals.last_mut() {
            Some(last) if last.wait == wait && start <= last.end + MERGE_GAP => last.end = end,
            _ if has_room => intervals.push(ChargedInterval { wait, start, end }),
            _ => {}
        }
    }
}
