// SPDX-License-Identifier: Apache-2.0
//! A job's progress: consecutive key ranges, each done or pending.
//!
//! A round is done when the finished ranges cover all keys. Two nodes that consider each other dead
//! may plan or work concurrently and create overlapping ranges, which only duplicates work.
//!
//! Every 64 adjacent finished ranges are compacted into one, so a hundred million files need only a
//! few hundred entries. Ranges are grouped by their numbers, so all nodes compact identically.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use larder_protocol::{
    member::WorkerId,
    wire::job::{ERRORS_MAX, JobCounters, KeyRange},
};

/// Number of finished ranges that are compacted into one.
const COMPACTION_FACTOR: u64 = 64;
/// The most nodes for which the node that has started a job waits before it claims a range.
const FIRST_NODE_TURN_MAX: usize = 5;

/// Identifies a range. Ids are ordered by their fields, from the first to the last.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RangeId {
    round: u8,
    /// The key after which the range starts.
    after: String,
    /// Reversed, so that a compacted range comes before its parts.
    level: Reverse<u8>,
}

/// All ranges of a job.
#[derive(Debug, Clone, Default)]
pub(crate) struct RangeTable(BTreeMap<RangeId, KeyRange>);

/// The sums over all ranges of one round.
#[derive(Debug)]
pub(crate) struct RoundTotals {
    /// The files that the listings have found.
    pub(crate) files: u64,
    /// The bytes of the files that were found.
    pub(crate) bytes: u64,
    pub(crate) counters: JobCounters,
}

/// How far ranges cover the key space without a gap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Coverage {
    /// Covered up to this key. The empty key means that nothing is covered.
    Key(String),
    /// All keys are covered.
    End,
}

/// Returns the id of a range.
pub(crate) fn range_id(range: &KeyRange) -> RangeId {
    RangeId { round: range.round, after: range.after.clone(), level: Reverse(range.level) }
}

impl RangeTable {
    pub(crate) fn all(&self) -> impl Iterator<Item = &KeyRange> {
        self.0.values()
    }

    pub(crate) fn get(&self, id: &RangeId) -> Option<&KeyRange> {
        self.0.get(id)
    }

    /// Merges an update for a range. Returns whether it changed anything.
    pub(crate) fn merge(&mut self, update: KeyRange) -> bool {
        let at = range_id(&update);
        if self
            .0
            .values()
            .any(|known| known.is_done && known.level > update.level && contains(known, &update))
        {
            return false;
        }
        if let Some(known) = self.0.get(&at)
            && rank(known) >= rank(&update)
        {
            return false;
        }
        if update.level > 0 && update.is_done {
            self.0.retain(|_, known| known.level >= update.level || !contains(&update, known));
        }
        let is_done = update.is_done;
        self.0.insert(at, update);
        if is_done {
            self.compact();
            self.truncate_faults();
        }
        true
    }

    /// Returns how far a round is planned or, with `only_done`, finished.
    pub(crate) fn coverage(&self, round: u8, only_done: bool) -> Coverage {
        let mut covered = String::new();
        for range in self.in_round(round).filter(|range| range.is_done || !only_done) {
            if range.after > covered {
                break;
            }
            match &range.end {
                None => return Coverage::End,
                Some(end) if *end > covered => covered.clone_from(end),
                Some(_) => {}
            }
        }
        Coverage::Key(covered)
    }

    /// Returns the number for the next range of a round.
    pub(crate) fn next_number(&self, round: u8) -> u64 {
        let behind = |s: &KeyRange| (s.number + 1) * COMPACTION_FACTOR.pow(u32::from(s.level));
        self.in_round(round).map(behind).max().unwrap_or(0)
    }

    /// Returns the unfinished ranges of a round.
    pub(crate) fn pending(&self, round: u8) -> impl DoubleEndedIterator<Item = &KeyRange> {
        self.in_round(round).filter(|range| !range.is_done)
    }

    /// Picks the next range for node `me` among the live `nodes`: the first range that is assigned
    /// to `me`, otherwise the last of the ranges for which the turn of `me` comes soonest.
    /// `is_mine` identifies the ranges that `me` is already processing.
    pub(crate) fn next_for(
        &self,
        round: u8,
        me: WorkerId,
        nodes: &[WorkerId],
        is_mine: impl Fn(&RangeId) -> bool,
    ) -> Option<&KeyRange> {
        let is_free = |range: &&KeyRange| {
            !is_mine(&range_id(range)) && range.by.is_none_or(|by| by == me || !nodes.contains(&by))
        };

        let free = || self.pending(round).filter(is_free);
        let turn = |range: &&KeyRange| turn_of(range, me, nodes);
        free().find(|range| turn(range) == 0).or_else(|| free().rev().min_by_key(turn))
    }

    /// Returns the nodes that have claimed a range.
    pub(crate) fn active_nodes(&self) -> BTreeSet<WorkerId> {
        self.0.values().filter_map(|range| range.by).collect()
    }

    /// Returns the files and bytes found in a round, and its combined counters.
    pub(crate) fn totals(&self, round: u8) -> RoundTotals {
        let mut counters = JobCounters::default();
        let mut files = 0;
        let mut bytes = 0;
        for range in self.in_round(round) {
            files += range.files;
            bytes += range.bytes;
            counters.add(&range.counters);
            range.omitted.iter().for_each(|fault| counters.fail(fault.clone()));
        }
        RoundTotals { files, bytes, counters }
    }

    fn in_round(&self, round: u8) -> impl DoubleEndedIterator<Item = &KeyRange> + Clone {
        let first = |round| RangeId { round, after: String::new(), level: Reverse(u8::MAX) };
        self.0.range(first(round)..first(round + 1)).map(|(_, range)| range)
    }

    /// Keeps only the first few failures of a job, since no others are ever shown. The others would
    /// otherwise be persisted every second and sent to every peer.
    fn truncate_faults(&mut self) {
        let mut left = ERRORS_MAX;
        for range in self.0.values_mut().filter(|range| range.is_done) {
            range.counters.errors.truncate(left);
            range.counters.errors.shrink_to_fit();
            left -= range.counters.errors.len();
        }
    }

    /// Compacts adjacent finished ranges until no full group remains.
    fn compact(&mut self) {
        while let Some(joined) = self.next_compacted() {
            self.0.retain(|_, known| known.level >= joined.level || !contains(&joined, known));
            self.0.insert(range_id(&joined), joined);
        }
    }

    fn next_compacted(&self) -> Option<KeyRange> {
        let mut run: Vec<&KeyRange> = Vec::new();
        for range in self.0.values().filter(|range| range.is_done) {
            let follows = run.last().is_some_and(|last| {
                last.round == range.round
                    && last.level == range.level
                    && last.number + 1 == range.number
                    && last.end.as_ref() == Some(&range.after)
            });
            if !follows {
                run.clear();
            }
            if !run.is_empty() || range.number.is_multiple_of(COMPACTION_FACTOR) {
                run.push(range);
            }
            if run.len() as u64 == COMPACTION_FACTOR {
                let mut counters = JobCounters::default();
                run.iter().for_each(|part| counters.add(&part.counters));
                run.iter().flat_map(|part| &part.omitted).for_each(|it| counters.fail(it.clone()));
                return Some(KeyRange {
                    level: range.level + 1,
                    number: range.number / COMPACTION_FACTOR,
                    after: run[0].after.clone(),
                    files: run.iter().map(|part| part.files).sum(),
                    bytes: run.iter().map(|part| part.bytes).sum(),
                    omitted: Vec::new(),
                    by: None,
                    turn: 0,
                    uploads: Vec::new(),
                    counters,
                    ..range.clone()
                });
            }
        }
        None
    }
}

/// Returns how many of `nodes` may claim a range before `node`. The result is 0 if the range is
/// assigned to `node`, by the range's number or by a claim. The other nodes follow the assigned
/// node in order. The first of `nodes` never waits long: it has started the job, so it is able to
/// run the job.
pub(crate) fn turn_of(range: &KeyRange, node: WorkerId, nodes: &[WorkerId]) -> usize {
    let at = nodes.iter().position(|it| *it == node).filter(|_| range.by != Some(node));
    at.map_or(0, |at| {
        let turn = (at + nodes.len() - (range.number % nodes.len() as u64) as usize) % nodes.len();
        if at == 0 { turn.min(FIRST_NODE_TURN_MAX) } else { turn }
    })
}

/// Returns whether `outer` contains all keys of `inner`.
fn contains(outer: &KeyRange, inner: &KeyRange) -> bool {
    outer.round == inner.round
        && outer.after <= inner.after
        && match (&outer.end, &inner.end) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(outer), Some(inner)) => inner <= outer,
        }
}

/// Returns the sort key that decides between two updates for the same range. The longer range wins,
/// because otherwise some keys would belong to no range. On a tie, a finished range wins, and after
/// that the later update.
pub(crate) fn rank(range: &KeyRange) -> (bool, &Option<String>, bool, u64, Option<WorkerId>) {
    (range.end.is_none(), &range.end, range.is_done, range.turn, range.by)
}

#[cfg(test)]
mod tests {
    use larder_core::Random;
    use larder_protocol::wire::job::JobError;

    use super::*;

    fn range(number: u64, is_done: bool) -> KeyRange {
        let key = |number: u64| if number == 0 { String::new() } else { format!("{number:06}") };
        KeyRange {
            round: 0,
            level: 0,
            number,
            after: key(number),
            end: Some(key(number + 1)),
            files: 1,
            bytes: 10,
            omitted: Vec::new(),
            by: None,
            turn: 0,
            attempt_began: None,
            is_done,
            removes_max: None,
            uploads: Vec::new(),
            counters: JobCounters { files: u64::from(is_done), ..JobCounters::default() },
        }
    }

    #[test]
    fn finished_ranges_are_compacted_in_any_order() {
        const COUNT: u64 = 64 * 64 + 70;
        for seed in 0..4 {
            let random = Random::seeded(seed);
            let mut numbers: Vec<u64> = (0..COUNT).collect();
            for at in (1..numbers.len()).rev() {
                numbers.swap(at, usize::try_from(random.below(at as u64 + 1)).unwrap());
            }
            let mut one = RangeTable::default();
            let mut other = RangeTable::default();
            for (at, number) in numbers.iter().enumerate() {
                one.merge(range(*number, true));
                if at % 3 == 0 {
                    // Some updates arrive twice, and some late.
                    other.merge(range(*number, false));
                    other.merge(range(*number, true));
                }
            }
            for update in one.all() {
                other.merge(update.clone());
            }
            assert_eq!(one.0.len(), 1 + 1 + 6);
            assert_eq!(one.0, other.0);
            assert_eq!(one.totals(0).counters.files, COUNT);
            assert_eq!(one.next_number(0), COUNT);
            assert_eq!(one.coverage(0, true), Coverage::Key(format!("{COUNT:06}")));
            assert!(!one.merge(range(17, false)), "the range is already done");
        }
    }

    #[test]
    fn nodes_take_assigned_ranges_before_unclaimed_ones() {
        let nodes = [WorkerId(1), WorkerId(2)];
        let mut table = RangeTable::default();
        for number in 0..4 {
            table.merge(range(number, false));
        }
        let next = |table: &RangeTable, me| {
            table.next_for(0, WorkerId(me), &nodes, |_| false).map(|found| found.number)
        };
        assert_eq!((next(&table, 1), next(&table, 2)), (Some(0), Some(1)));
        for (number, by) in [(1, 2), (3, 2)] {
            table.merge(KeyRange { by: Some(WorkerId(by)), turn: 1, ..range(number, false) });
        }
        // A range that the node claimed but is not processing, as after a restart.
        assert_eq!(next(&table, 2), Some(1));
        let busy = |at: &RangeId| ["000001", "000003"].contains(&at.after.as_str());
        let more = table.next_for(0, WorkerId(2), &nodes, busy).map(|found| found.number);
        assert_eq!(more, Some(2), "expected the last unclaimed range");
        assert_eq!(
            table.next_for(0, WorkerId(2), &nodes, |_| true),
            None,
            "the node is already processing all ranges"
        );
        // Ranges of a dead node can be taken over.
        let alone =
            table.next_for(0, WorkerId(1), &nodes[..1], |_| false).map(|found| found.number);
        assert_eq!(alone, Some(0));
        table.merge(range(0, true));
        table.merge(range(2, true));
        assert_eq!(table.next_for(0, WorkerId(1), &nodes, |_| false), None);
        assert!(table.next_for(0, WorkerId(1), &nodes[..1], |_| false).is_some());
    }

    #[test]
    fn idle_nodes_take_turns_for_an_unclaimed_range() {
        let nodes: Vec<_> = (0..100).map(WorkerId).collect();
        let turn = |node| turn_of(&range(140, false), WorkerId(node), &nodes);
        assert_eq!([40, 41, 42, 99, 1, 39].map(turn), [0, 1, 2, 59, 61, 99]);
        assert_eq!(turn(0), FIRST_NODE_TURN_MAX);
    }

    #[test]
    fn all_failures_are_counted_and_the_first_are_kept() {
        let mut table = RangeTable::default();
        for number in (0..5).rev() {
            let mut range = range(number, true);
            let fault = JobError::new(number.to_string(), &larder_core::Error::denied("no"));
            (0..600).for_each(|_| range.counters.fail(fault.clone()));
            table.merge(range);
        }
        let kept: Vec<usize> = table.all().map(|range| range.counters.errors.len()).collect();
        assert_eq!((kept, table.totals(0).counters.failed_files), (vec![600, 400, 0, 0, 0], 3_000));
    }

    #[test]
    fn round_is_done_when_finished_ranges_cover_it() {
        let mut table = RangeTable::default();
        assert_eq!(table.coverage(0, false), Coverage::Key(String::new()));
        table.merge(range(0, true));
        table.merge(range(1, false));
        // Another node split the keys differently.
        let rest = KeyRange { after: "0000005".into(), end: None, number: 1, ..range(1, true) };
        assert_eq!(table.coverage(0, true), Coverage::Key("000001".into()));
        table.merge(rest);
        assert_eq!(
            (table.coverage(0, true), table.coverage(1, true)),
            (Coverage::End, Coverage::Key("".into()))
        );
    }
}
