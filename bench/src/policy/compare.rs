// SPDX-License-Identifier: Apache-2.0
//! Compares the miss ratios of all policies on one trace at several cache sizes.

use comfy_table::{CellAlignment, Table, presets};
use serde::Serialize;

use super::{
    larder::Larder,
    reference::{Arc, Cache, Fifo, Lfu, Lru, S3Fifo, Sieve, WTinyLfu},
    trace::Trace,
};

/// Cache sizes, as percentages of a trace's footprint.
const SIZES: [u64; 6] = [2, 5, 10, 25, 50, 90];

/// The policies in the table's order, Larder's last.
const POLICIES: [&str; 8] =
    ["FIFO", "LRU", "LFU", "ARC", "SIEVE", "S3-FIFO", "W-TinyLFU", "larder"];

/// The miss ratios of one policy.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct MissRatios {
    policy: &'static str,
    /// Missed requests divided by all requests.
    by_requests: f64,
    /// Missed bytes divided by all bytes.
    by_bytes: f64,
}

/// The results for one trace at one cache size.
#[derive(Debug, Serialize)]
pub(super) struct Comparison {
    trace: String,
    requests: usize,
    size_percent: u64,
    cache_bytes: u64,
    missed: Vec<MissRatios>,
}

/// Replays `trace` at all sizes.
pub(super) fn sizes(trace: &Trace) -> Vec<Comparison> {
    let footprint = trace.footprint();
    let comparisons = SIZES.map(|percent| {
        let capacity = footprint * percent / 100;
        let caches: [Box<dyn Cache>; POLICIES.len()] = [
            Box::new(Fifo::new(capacity)),
            Box::new(Lru::new(capacity)),
            Box::new(Lfu::new(capacity)),
            Box::new(Arc::new(capacity)),
            Box::new(Sieve::new(capacity)),
            Box::new(S3Fifo::new(capacity)),
            Box::new(WTinyLfu::new(capacity)),
            Box::new(Larder::new(capacity, trace.kind)),
        ];
        let missed = POLICIES.into_iter().zip(caches);
        Comparison {
            trace: trace.name.clone(),
            requests: trace.requests.len(),
            size_percent: percent,
            cache_bytes: capacity,
            missed: missed.map(|(policy, cache)| replay(trace, policy, cache)).collect(),
        }
    });
    comparisons.into()
}

fn replay(trace: &Trace, policy: &'static str, mut cache: Box<dyn Cache>) -> MissRatios {
    let mut requests = 0_u64;
    let mut bytes = 0_u64;
    let mut all_bytes = 0_u64;
    for request in &trace.requests {
        all_bytes += request.size;
        if !cache.read(*request) {
            requests += 1;
            bytes += request.size;
        }
    }
    MissRatios {
        policy,
        by_requests: requests as f64 / trace.requests.len() as f64,
        by_bytes: bytes as f64 / all_bytes as f64,
    }
}

impl Comparison {
    /// Returns Larder's miss ratio divided by the lowest of the other policies.
    fn ratio(&self, by: fn(&MissRatios) -> f64) -> f64 {
        let (larder, others) = self.missed.split_last().expect("Larder is the last policy");
        let best = others.iter().map(by).fold(f64::INFINITY, f64::min);
        by(larder) / best
    }
}

/// Renders the request miss ratios, and Larder's ratio to the best policy by requests and by bytes.
pub(super) fn table(comparisons: &[Comparison]) -> String {
    let mut table = Table::new();
    let heads = ["trace", "cache"].into_iter().chain(POLICIES);
    let heads = heads.chain(["vs best", "by bytes"]);
    table.load_style(presets::ASCII_MARKDOWN).set_header(heads.collect::<Vec<_>>());
    for comparison in comparisons {
        let mut row = vec![comparison.trace.clone(), format!("{} %", comparison.size_percent)];
        row.extend(comparison.missed.iter().map(|missed| format!("{:.4}", missed.by_requests)));
        row.push(format!("{:.3}", comparison.ratio(|missed| missed.by_requests)));
        row.push(format!("{:.3}", comparison.ratio(|missed| missed.by_bytes)));
        table.add_row(row);
    }
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table.to_string()
}

/// Summarizes a policy's request miss ratio relative to the best published policy, over all data
/// points.
#[derive(Debug, PartialEq)]
pub(super) struct Ranking {
    policy: &'static str,
    /// Number of data points more than 2 % and more than 5 % above the best.
    beyond: [usize; 2],
    /// The geometric mean of the ratios; `worst` is the largest one.
    pub(super) mean: f64,
    worst: f64,
}

/// Ranks all policies by the same measure. Larder's is last in the list.
pub(super) fn rank_policies(comparisons: &[Comparison]) -> Vec<Ranking> {
    let ranking = |(index, policy): (usize, &'static str)| {
        let ratios = comparisons.iter().map(|comparison: &Comparison| {
            let (_larder, others) = comparison.missed.split_last().expect("there are eight");
            let best = others.iter().map(|missed| missed.by_requests).fold(f64::INFINITY, f64::min);
            comparison.missed[index].by_requests / best
        });
        let ratios: Vec<f64> = ratios.collect();
        let sum: f64 = ratios.iter().map(|ratio| ratio.ln()).sum();
        Ranking {
            policy,
            beyond: [1.02, 1.05].map(|most| ratios.iter().filter(|ratio| **ratio > most).count()),
            mean: (sum / ratios.len() as f64).exp(),
            worst: ratios.into_iter().fold(0.0, f64::max),
        }
    };
    POLICIES.into_iter().enumerate().map(ranking).collect()
}

/// Renders the rankings as a table.
pub(super) fn rankings_table(rankings: &[Ranking], points: usize) -> String {
    let mut table = Table::new();
    let beyond = ["above 1.02", "above 1.05"].map(|name| format!("of {points} points {name}"));
    let [near, far] = beyond;
    let heads = ["miss ratio : the best published".to_owned(), near, far];
    let heads = heads.into_iter().chain(["geometric mean", "worst"].map(str::to_owned));
    table.load_style(presets::ASCII_MARKDOWN).set_header(heads);
    for Ranking { policy, beyond: [near, far], mean, worst } in rankings {
        let cells = [near.to_string(), far.to_string()];
        let cells = cells.into_iter().chain([mean, worst].map(|it| format!("{it:.3}")));
        table.add_row([(*policy).to_owned()].into_iter().chain(cells));
    }
    for column in table.column_iter_mut().skip(1) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::trace::Request;

    #[test]
    fn a_trace_that_fits_misses_each_object_once_with_any_policy() {
        let requests = (0..2000_u64).map(|at| Request { name: at % 100, size: 4 << 20 });
        let trace = Trace::objects("fits", requests.collect());
        // Leave headroom: the published S3-FIFO cannot use the full capacity of its queues.
        let capacity = trace.footprint() * 2;
        let caches: [Box<dyn Cache>; 4] = [
            Box::new(Lru::new(capacity)),
            Box::new(S3Fifo::new(capacity)),
            Box::new(WTinyLfu::new(capacity)),
            Box::new(Larder::new(capacity, trace.kind)),
        ];
        for cache in caches {
            assert_eq!(replay(&trace, "any", cache).by_requests, 100.0 / 2000.0);
        }
    }

    #[test]
    fn policies_are_ranked_against_the_best_published_one() {
        let comparison = |larder| {
            let missed = POLICIES.map(|policy| {
                let by_requests = match policy {
                    "larder" => larder,
                    "ARC" => 0.2,
                    _ => 0.4,
                };
                MissRatios { policy, by_requests, by_bytes: 0.0 }
            });
            let trace = "t".to_owned();
            let missed = missed.into();
            Comparison { trace, requests: 1, size_percent: 1, cache_bytes: 1, missed }
        };
        let rankings = rank_policies(&[comparison(0.1), comparison(0.206)]);
        assert_eq!(rankings[0].beyond, [2, 2]);
        let larder = rankings.last().expect("there are eight");
        assert_eq!((larder.policy, larder.beyond, larder.worst), ("larder", [1, 0], 0.206 / 0.2));
        assert!((larder.mean - (0.5_f64 * 1.03).sqrt()).abs() < 1e-9);
    }

    #[test]
    fn lru_misses_all_of_a_loop_that_just_does_not_fit() {
        let requests = (0..1000_u64).map(|at| Request { name: at % 11, size: 1 });
        let trace = Trace::objects("loop", requests.collect());
        assert_eq!(replay(&trace, "LRU", Box::new(Lru::new(10))).by_requests, 1.0);
        assert_eq!(replay(&trace, "LRU", Box::new(Lru::new(11))).by_requests, 0.011);
    }
}
