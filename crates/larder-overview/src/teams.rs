// SPDX-License-Identifier: Apache-2.0
//! The reads, cost and waits of each access key.

use std::collections::BTreeMap;

use larder_client::usage::UsageCounts;
use larder_core::request::Phase;
use larder_protocol::mounts::Prices;
use serde::{Deserialize, Serialize};

/// What one access key has used in a period.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TeamUsage {
    /// The number of reads.
    pub reads: u64,
    /// Those that needed bytes from a store.
    pub misses: u64,
    /// The price of those bytes, and of a request for each miss.
    pub cost: f64,
    /// The seconds that reads have waited for a `store`, a `peer`, a `disk`, or in a `queue`.
    pub waited: BTreeMap<String, f64>,
}

impl TeamUsage {
    pub(crate) fn of(counts: &UsageCounts, prices: Option<Prices>) -> Self {
        let UsageCounts { reads, misses, missed_bytes, waited, .. } = *counts;
        let waits = Phase::ALL
            .into_iter()
            .zip(waited)
            .filter(|(phase, time)| *phase != Phase::Client && !time.is_zero());
        let waited =
            waits.map(|(phase, time)| (phase.as_str().to_owned(), time.as_secs_f64())).collect();
        let cost = prices.map_or(0.0, |it| it.cost(misses as f64, missed_bytes as f64));
        Self { reads, misses, cost, waited }
    }

    pub(crate) fn add(&mut self, more: &Self) {
        (self.reads, self.misses) = (self.reads + more.reads, self.misses + more.misses);
        self.cost += more.cost;
        for (cause, seconds) in &more.waited {
            *self.waited.entry(cause.clone()).or_default() += seconds;
        }
    }
}
