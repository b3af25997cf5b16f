// SPDX-License-Identifier: Apache-2.0
//! One node's view of one job: its state, its ranges and its leases, and how views are merged.

use std::collections::BTreeSet;

use larder_core::UnixMillis;
use larder_protocol::{
    member::WorkerId,
    wire::{
        job::{Job, JobCounters, JobError, JobReport, JobState, JobUpdate, KeyRange, StateChange},
        job_health::JobOutcome,
    },
};
use xxhash_rust::xxh3::xxh3_64;

use crate::state::{
    lease::Leases,
    range_table::{Coverage, RangeId, RangeTable, RoundTotals, range_id, rank as range_rank},
    rate::RateEstimator,
};

/// A stop raises the sequence number to the next multiple of this, so that it outranks the pauses
/// and resumptions that were made without knowing of it.
const STOP_STEP: u64 = 1 << 20;
/// The sequence number of completion, which outranks every other change.
const DONE_NUMBER: u64 = 1 << 50;

/// This node's view of one job.
#[derive(Debug, Clone)]
pub(crate) struct TrackedJob {
    pub(crate) job: Job,
    pub(crate) last_change: StateChange,
    pub(crate) table: RangeTable,
    pub(crate) leases: Leases,
    /// See [`JobReport::waiting`].
    pub(crate) waiting: Option<String>,
    /// The error of a store whose requests this node is retrying.
    pub(crate) retrying: Option<String>,
    /// Why lines are missing from the per-file report, if any are.
    pub(crate) report_failure: Option<String>,
    /// Ranges that this node has changed, and not yet sent to peers.
    unsent: BTreeSet<RangeId>,
    /// Whether the last state change has yet to be sent to peers.
    pub(super) is_state_unsent: bool,
    /// Whether there are changes not yet persisted.
    pub(crate) is_dirty: bool,
    pub(super) rate_estimator: RateEstimator,
    /// Sequence number of the last state change that ended the job and needs no log entry, because
    /// it was already logged or happened before this node learned of the job. Prevents duplicate
    /// log entries.
    pub(super) logged_end: Option<u64>,
}

impl TrackedJob {
    pub(crate) fn new(update: JobUpdate) -> Self {
        let mut table = RangeTable::default();
        for range in update.ranges {
            table.merge(range);
        }
        Self {
            logged_end: update.state_change.state.has_ended().then_some(update.state_change.number),
            job: update.job,
            last_change: update.state_change,
            table,
            leases: Leases::default(),
            waiting: None,
            retrying: None,
            report_failure: None,
            unsent: BTreeSet::new(),
            is_state_unsent: false,
            is_dirty: true,
            rate_estimator: RateEstimator::default(),
        }
    }

    /// Returns the job's full state as an update.
    pub(crate) fn full_update(&self) -> JobUpdate {
        self.update_with(self.table.all().cloned().collect())
    }

    /// Returns the job and its last state change as an update with these ranges.
    pub(crate) fn update_with(&self, ranges: Vec<KeyRange>) -> JobUpdate {
        let job = self.job.clone();
        let state_change = self.last_change.clone();
        JobUpdate { job, state_change, ranges }
    }

    /// Returns whether the job has ended or is ending, so that no more work may be done for it.
    pub(crate) fn is_over(&self) -> bool {
        self.last_change.target().has_ended()
    }

    /// Returns a hash of everything that decides a merge, which is equal on nodes that agree.
    pub(crate) fn fingerprint(&self) -> u64 {
        let ranges = self.table.all().map(|it| (it.round, &it.after, it.level, range_rank(it)));
        let StateChange { number, state, at, .. } = self.last_change;
        let all = (&self.job.id, (number, state, at), ranges.collect::<Vec<_>>());
        xxh3_64(&serde_json::to_vec(&all).expect("plain values"))
    }

    /// Returns the progress of an operation that has committed to publishing its result.
    pub(crate) fn committed_range(&self) -> Option<&KeyRange> {
        self.table.all().find(|range| range.attempt_began.is_some())
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.is_state_unsent || !self.unsent.is_empty()
    }

    pub(super) fn take_unsent(&mut self) -> JobUpdate {
        self.is_state_unsent = false;
        let unsent = std::mem::take(&mut self.unsent);
        self.update_with(unsent.iter().filter_map(|at| self.table.get(at).cloned()).collect())
    }

    /// Merges an update from a peer or from disk. Returns whether it changed anything.
    pub(super) fn merge(&mut self, update: JobUpdate) -> bool {
        let mut is_new = self.merge_state(update.state_change);
        for range in update.ranges {
            is_new |= self.table.merge(range);
        }
        self.is_dirty |= is_new;
        is_new
    }

    pub(crate) fn publish(&mut self, range: KeyRange) {
        let at = range_id(&range);
        if self.table.merge(range) {
            self.unsent.insert(at);
            self.is_dirty = true;
        }
    }

    /// Returns whether a range that this node is processing is already done or was claimed by
    /// another node. If two nodes claim a range at the same time, exactly one continues.
    pub(crate) fn is_taken(&self, mine: &KeyRange) -> bool {
        self.table.get(&range_id(mine)).is_none_or(|tracked| {
            let is_later = (tracked.turn, tracked.by) > (mine.turn, mine.by);
            tracked.is_done || tracked.end != mine.end || (tracked.by != mine.by && is_later)
        })
    }

    /// Records progress on a range that this node is processing. Returns `false` if another node
    /// has taken it over.
    pub(crate) fn advance(&mut self, mine: &mut KeyRange) -> bool {
        mine.turn += 1;
        if !mine.is_done && self.is_taken(mine) {
            return false;
        }
        // Multipart uploads are recorded directly in the range table, so copy them from there to
        // avoid overwriting them.
        if let Some(tracked) = self.table.get(&range_id(mine)) {
            (mine.turn, mine.uploads) = (mine.turn.max(tracked.turn + 1), tracked.uploads.clone());
        }
        if mine.is_done {
            mine.uploads.clear();
        }
        self.publish(mine.clone());
        true
    }

    /// Releases this node's unfinished ranges so that other nodes can claim them.
    pub(crate) fn release_ranges(&mut self, me: WorkerId) {
        let mine = self.table.all().filter(|range| !range.is_done && range.by == Some(me));
        let mine: Vec<KeyRange> = mine.cloned().collect();
        for range in mine {
            self.publish(KeyRange { by: None, turn: range.turn + 1, ..range });
        }
    }

    /// Changes the state. An end has to be followed by [`TrackedJob::end`].
    pub(crate) fn set_state(&mut self, state: JobState, why: Option<JobError>, at: UnixMillis) {
        let next = self.last_change.number + 1;
        let number = match state {
            JobState::Running | JobState::Paused => next,
            JobState::Stopped => next.next_multiple_of(STOP_STEP),
            JobState::Done => next.max(DONE_NUMBER),
        };
        let ending = state.has_ended().then_some(state);
        let state = ending.map_or(state, |_| JobState::Paused);
        self.is_state_unsent |= self.merge_state(StateChange { number, at, state, ending, why });
    }

    /// Ends a job that is ending. None of its leases may be live.
    pub(crate) fn end(&mut self, at: UnixMillis) {
        if let Some(state) = self.last_change.ending {
            let change = StateChange { at, state, ending: None, ..self.last_change.clone() };
            self.is_state_unsent |= self.merge_state(change);
        }
    }

    /// Adopts a state change unless a later one is known. Returns whether it did.
    pub(super) fn merge_state(&mut self, change: StateChange) -> bool {
        if rank(&change) <= rank(&self.last_change) {
            return false;
        }
        (self.last_change, self.is_dirty, self.waiting) = (change, true, None);
        if self.is_over() {
            self.leases.revoke();
        }
        true
    }

    /// Returns the job's report. `counters` are those of all rounds, which the job's kind combines.
    pub(crate) fn report(&self, mut counters: JobCounters) -> JobReport {
        let RoundTotals { files: files_found, bytes: bytes_found, .. } = self.table.totals(0);
        let StateChange { state, ending, why, .. } = &self.last_change;
        let state = ending.map_or(*state, |_| JobState::Running);
        counters.limit_moving_bytes(state, bytes_found);
        let retrying = self.retrying.as_ref().filter(|_| state == JobState::Running);
        let waiting = match (&self.waiting, ending) {
            (Some(why), Some(JobState::Stopped)) => {
                Some(format!("the job is being stopped; {why}"))
            }
            (Some(why), _) => Some(why.clone()),
            (None, _) => retrying.map(|it| format!("retrying after: {it}")),
        };
        let mut report = JobReport {
            rate: None,
            waiting,
            job: Job { voters: Vec::new(), ..self.job.clone() },
            state,
            outcome: JobOutcome::default(),
            since: self.last_change.at,
            why: why.clone().filter(|_| state.has_ended()),
            files_found,
            bytes_found,
            is_listed: self.table.coverage(0, false) == Coverage::End,
            counters,
        };
        report.outcome = JobOutcome::from_report(&report);
        report.rate = self.rate_estimator.rate(&report).filter(|_| ending.is_none());
        report
    }
}

/// Orders state changes so that all nodes pick the same one of two concurrent changes.
fn rank(change: &StateChange) -> (u64, JobState, Option<JobState>, UnixMillis) {
    (change.number, change.state, change.ending, change.at)
}
