// SPDX-License-Identifier: Apache-2.0
//! The rounds (passes) of a job over its keys, and when each is needed. A round starts only when
//! the previous one is complete on all nodes, so later rounds remove files only after the job has
//! seen every key.

use larder_protocol::wire::job::{JobCounters, KeyRange};

use crate::state::{range_table::Coverage, tracked::TrackedJob};

/// The round that every job has. It copies, loads or removes files, and counts work for later
/// rounds.
pub(crate) const FIRST: u8 = 0;
/// The round in which `--delete` removes extra files, or a load makes up for a lost node.
pub(crate) const SECOND: u8 = 1;
/// The round that copies files deferred because of a name conflict.
pub(crate) const COPY_DEFERRED: u8 = 2;
/// The round in which `rm` removes the markers that it has deferred.
pub(crate) const REMOVE_DEFERRED: u8 = COPY_DEFERRED;
/// The round in which a move removes source files whose copies are listed at the destination.
pub(crate) const REMOVE_SOURCES: u8 = 3;
/// The round in which a load counts the data that is not cached.
pub(crate) const COUNT_UNCACHED: u8 = 4;
/// The round in which a move or `--delete` removes the markers that it has deferred.
pub(crate) const REMOVE_MARKERS: u8 = COUNT_UNCACHED;
/// Sentinel for "all rounds are done".
pub(crate) const FINISHED: u8 = 5;

/// The [`JobOptions::revision`](larder_protocol::wire::job::JobOptions::revision) of a new job.
pub(crate) const REVISION: u8 = 3;
/// The revision of a load whose nodes must fill other zones too. This release knows no later one.
pub(crate) const ZONE_REVISION: u8 = 4;

impl TrackedJob {
    /// Returns the round in progress, or [`FINISHED`]. `is_needed` selects the rounds after the
    /// first, given the counters of the first. For [`REMOVE_MARKERS`], the deferred files in those
    /// are the markers that the rounds of removals have deferred.
    pub(crate) fn round(&self, is_needed: impl Fn(u8, &JobCounters) -> bool) -> u8 {
        if self.table.coverage(FIRST, true) != Coverage::End {
            return FIRST;
        }
        let mut first = self.table.totals(FIRST).counters;
        let is_open = |round: &u8| {
            if *round == REMOVE_MARKERS {
                let deferred = |round| self.table.totals(round).counters.deferred_files;
                first.deferred_files = deferred(SECOND) + deferred(REMOVE_SOURCES);
            }
            self.table.coverage(*round, true) != Coverage::End && is_needed(*round, &first)
        };
        (SECOND..FINISHED).find(is_open).unwrap_or(FINISHED)
    }

    /// Plans a later round of a copy by reusing the ranges of the first round. Each range may
    /// remove at most as many extra files as it counted in the first round. So if the source
    /// vanishes in between, the destination is not emptied.
    pub(crate) fn plan_from_first_round(&mut self, round: u8) {
        let first: Vec<KeyRange> =
            self.table.all().filter(|it| it.round == FIRST).cloned().collect();
        for KeyRange { level, number, after, end, counters, .. } in first {
            let (removes_max, is_done) = match round {
                SECOND => (Some(counters.extra_files), counters.extra_files == 0),
                COPY_DEFERRED => (None, counters.deferred_files == 0),
                _ => (None, false),
            };
            let range = KeyRange { level, number, after, end, ..KeyRange::default() };
            self.publish(KeyRange { round, removes_max, is_done, ..range });
        }
    }
}
