// SPDX-License-Identifier: Apache-2.0
//! What each workload has waited and paid, and the bounds on both.

use super::{
    store::Bill,
    workloads::{LAST_WEEK, WEB},
};

/// How much more often than with LRU a workload may wait, in percentage points.
const EXTRA_WAITS_MAX: f64 = 2.0;
/// The most that a workload may cost, relative to going to the store directly. Files that were
/// prefetched in vain are left out of that only for the web server, which reads a sample.
const COST_RATIO_MAX: f64 = 1.1;
/// The most that it may cost with them: the worst case of a reader that has not listed its tree.
const SAMPLE_COST_RATIO_MAX: f64 = 8.0;

/// The result of one workload with Larder, with an LRU cache, and without a cache.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Outcome {
    reads: u64,
    /// How many of them walked a path.
    pub(super) lookups: u64,
    /// The reads that waited for the store, in a lookup or for data.
    waits: u64,
    pub(super) larder: Bill,
    /// With LRU, each read that waits is one request.
    lru: Bill,
    direct: Bill,
}

impl Outcome {
    pub(super) fn record_read(&mut self, has_waited: bool, is_lru_miss: bool) {
        self.reads += 1;
        self.waits += u64::from(has_waited);
        self.lru.reads += u64::from(is_lru_miss);
        self.direct.reads += 1;
    }

    /// Records a listing or a write of the program itself.
    pub(super) fn record_list(&mut self) {
        self.lru.lists += 1;
        self.direct.lists += 1;
    }

    fn percent(&self, reads: u64) -> f64 {
        100.0 * reads as f64 / self.reads.max(1) as f64
    }

    fn cost_ratio(&self, bill: Bill) -> f64 {
        bill.cost() / self.direct.cost()
    }
}

pub(super) fn table(results: &[(&str, Outcome)]) -> String {
    let head = "workload       reads   waited: Larder    LRU   bill: direct  Larder    LRU   \
                Larder's GETs, LISTs; in vain";
    let rows = measured(results).map(|(name, it)| {
        let waits = [it.waits, it.lru.reads].map(|reads| it.percent(reads));
        let costs = [it.larder, it.lru].map(|bill| it.cost_ratio(bill));
        format!(
            "{name:12} {:7} {:15.1}% {:5.1}%      ${:.5} {:6.2}x {:5.2}x {:15}, {}; {}",
            it.reads,
            waits[0],
            waits[1],
            it.direct.cost(),
            costs[0],
            costs[1],
            it.larder.reads,
            it.larder.lists,
            it.larder.lost_bets
        )
    });
    [head.to_owned()].into_iter().chain(rows).map(|line| line + "\n").collect()
}

pub(super) fn violations(results: &[(&str, Outcome)]) -> Vec<String> {
    let check = |(name, it): &(&str, Outcome)| {
        let extra = it.percent(it.waits) - it.percent(it.lru.reads);
        let ratio = it.cost_ratio(it.larder);
        let excused = if *name == WEB { it.larder.lost_bets } else { 0 };
        let rest = it.cost_ratio(Bill { reads: it.larder.reads - excused, ..it.larder });
        [
            (extra > EXTRA_WAITS_MAX)
                .then(|| format!("{name} waits {extra:.1} points more than with LRU")),
            (rest > COST_RATIO_MAX || ratio > SAMPLE_COST_RATIO_MAX)
                .then(|| format!("{name} costs {ratio:.2} times as much as going direct")),
        ]
    };
    measured(results).flat_map(check).flatten().collect()
}

fn measured<'a>(results: &'a [(&'a str, Outcome)]) -> impl Iterator<Item = &'a (&'a str, Outcome)> {
    results.iter().filter(|(name, _)| *name != LAST_WEEK)
}
