// SPDX-License-Identifier: Apache-2.0
//! What a mount's store was asked for, by cause, and what revalidation costs.

use std::time::Duration;

use larder_core::{Cause, metric::StoreTotals};
use serde::{Deserialize, Serialize};

use crate::mounts::Prices;

const DAY: Duration = Duration::from_hours(24);
/// The files that one listing revalidates.
pub const PAGE_FILES: u64 = 1_000;

/// The store requests of one cause since the start.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct CauseReport {
    /// `read`, `write`, `revalidation`, `prefetch`, `job` or `lock`.
    pub cause: String,
    /// All requests.
    pub requests: u64,
    /// How many of `requests` are billed as listings.
    pub lists: u64,
    /// The bytes received.
    pub read_bytes: u64,
    /// The price of both, if the mount has prices.
    pub cost: Option<f64>,
}

/// What it costs each day to keep metadata fresh.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RevalidationCost {
    /// Requests a day, including listings.
    pub requests_per_day: u64,
    /// Their price.
    pub cost_per_day: f64,
    /// Whether that is at the prices of Amazon S3, in US dollars, because the mount has none.
    pub is_at_default_prices: bool,
    /// The directory that accounts for most of it, as `/mount/key`.
    pub path: String,
    /// Whether this node has seen a file below it change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_changed: bool,
}

impl CauseReport {
    /// Prices the `totals` of a cause.
    pub fn new(cause: Cause, totals: StoreTotals, prices: Option<Prices>) -> Self {
        let StoreTotals { requests, lists, read_bytes } = totals;
        let cost = prices.map(|it| it.cost_of(totals));
        Self { cause: cause.as_str().to_owned(), requests, lists, read_bytes, cost }
    }
}

impl RevalidationCost {
    /// Extrapolates the requests of `period` to a day.
    pub fn measured(
        totals: StoreTotals,
        period: Duration,
        prices: Option<Prices>,
        path: String,
    ) -> Self {
        let periods = DAY.div_duration_f64(period.max(Duration::from_secs(1)));
        Self {
            requests_per_day: (totals.requests as f64 * periods) as u64,
            cost_per_day: prices.unwrap_or(Prices::AMAZON_S3).cost_of(totals) * periods,
            is_at_default_prices: prices.is_none(),
            path,
            has_changed: false,
        }
    }

    /// Returns the cost for `files` that are read all day and stay fresh for `lifetime`, or `None`
    /// if they never expire or do so at once.
    pub fn of_listings(
        files: u64,
        lifetime: Duration,
        prices: Option<Prices>,
        path: String,
    ) -> Option<Self> {
        let lists = files.div_ceil(PAGE_FILES);
        let totals = StoreTotals { requests: lists, lists, read_bytes: 0 };
        let expires = !lifetime.is_zero() && lifetime != Duration::MAX;
        expires.then(|| Self::measured(totals, lifetime - refresh_lead(lifetime), prices, path))
    }
}

/// Returns how long before its expiry the metadata of files that are being read is revalidated.
pub fn refresh_lead(lifetime: Duration) -> Duration {
    lifetime / 4
}
