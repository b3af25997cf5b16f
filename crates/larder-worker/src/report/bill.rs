// SPDX-License-Identifier: Apache-2.0
//! A mount's bill by cause, and what the cache has saved after its own expenses.

use std::time::Duration;

use larder_core::{Cause, Metrics, Timestamp, metric::StoreTotals};
use larder_protocol::wire::{
    bill::{CauseReport, RevalidationCost},
    message::CacheOutcome,
};

use crate::mount::Mount;

/// With fewer requests since the start, revalidation is not worth a mention.
const REVALIDATIONS_MIN: u64 = 20;
/// The burst after a start says little about a day.
const UPTIME_MIN: Duration = Duration::from_mins(1);

/// The requests to one mount's store.
pub(super) struct Bill<'a> {
    pub(super) mount: &'a Mount,
    pub(super) metrics: &'a Metrics,
}

impl Bill<'_> {
    pub(super) fn causes(&self) -> Vec<CauseReport> {
        let reports =
            Cause::ALL.map(|it| CauseReport::new(it, self.totals(it), self.mount.record.prices));
        reports.into_iter().filter(|it| it.requests > 0).collect()
    }

    /// Returns how many reads and lookups needed no request. Each would be one without a cache.
    pub(super) fn avoided_requests(&self) -> u64 {
        self.mount.counters.reads(CacheOutcome::Hit) + self.mount.counters.stats(CacheOutcome::Hit)
    }

    /// Returns the price of the hits, less that of what a program without a cache would not have
    /// asked for: loads, the cache's own listings, and prefetches that nobody has read.
    pub(super) fn net_savings(&self) -> Option<f64> {
        let prices = self.mount.record.prices?;
        let counters = &self.mount.counters;
        let prefetch = self.totals(Cause::Prefetch);
        let (fetched, unread) = self.metrics.prefetch.grand_totals();
        let prefetched =
            prices.cost((prefetch.requests - prefetch.lists) as f64, prefetch.read_bytes as f64);
        let expenses = prices
            .cost(counters.load_requests.get() as f64, counters.loaded.get() as f64)
            + prices
                .cost_of_lists((prefetch.lists + self.totals(Cause::Revalidation).lists) as f64)
            + prefetched * unread as f64 / fetched.max(1) as f64;
        Some(
            prices.cost(self.avoided_requests() as f64, counters.from_cache.get() as f64)
                - expenses,
        )
    }

    /// Extrapolates revalidation to a day. `directory` is the key that accounts for most of it.
    pub(super) fn revalidation(
        &self,
        uptime: Duration,
        directory: Option<String>,
    ) -> Option<RevalidationCost> {
        let totals =
            Some(self.totals(Cause::Revalidation)).filter(|it| it.requests >= REVALIDATIONS_MIN)?;
        let directory = directory?;
        let path = self.mount.record.name.join(&directory);
        let path = format!("/{}", path.trim_matches('/'));
        let prefix = if directory.is_empty() {
            directory
        } else {
            format!("{}/", directory.trim_end_matches('/'))
        };
        let has_changed = self.mount.history.timeline.last_change_below(&prefix) > Timestamp(0);
        let prices = self.mount.record.prices;
        let cost = RevalidationCost::measured(totals, uptime.max(UPTIME_MIN), prices, path);
        Some(RevalidationCost { has_changed, ..cost })
    }

    fn totals(&self, cause: Cause) -> StoreTotals {
        self.metrics.store_totals_of(self.mount.name(), cause)
    }
}
