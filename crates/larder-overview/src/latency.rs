// SPDX-License-Identifier: Apache-2.0
//! Latency histograms and their percentiles.
//!
//! Percentiles cannot be averaged. Histograms are stored, sent between nodes and merged, and a
//! percentile is computed last.

use std::collections::BTreeMap;

use larder_core::request::BUCKET_BOUNDS;
use serde::{Deserialize, Serialize};

/// The key of the bucket that has no upper bound.
const UNBOUNDED: u64 = u32::MAX as u64;

/// The number of requests in each non-empty bucket, by its upper bound in microseconds. Keying by
/// bound keeps stored histograms valid if a release changes the buckets.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LatencyHistogram(BTreeMap<u64, u64>);

/// The percentiles of a histogram, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Percentiles {
    pub(crate) requests: u64,
    pub(crate) p50: f64,
    pub(crate) p90: f64,
    pub(crate) p99: f64,
}

impl LatencyHistogram {
    /// Creates a histogram from one count per bound in `BUCKET_BOUNDS`, and one for longer times.
    pub(crate) fn of(counts: impl IntoIterator<Item = u64>) -> Self {
        Self(bounds().chain([UNBOUNDED]).zip(counts).filter(|(_, count)| *count > 0).collect())
    }

    pub(crate) fn add(&mut self, more: &Self) {
        for (bound, more) in &more.0 {
            let count = self.0.entry(*bound).or_default();
            *count = count.saturating_add(*more);
        }
    }

    pub(crate) fn requests(&self) -> u64 {
        self.0.values().fold(0, |sum, it| sum.saturating_add(*it))
    }

    /// Returns `None` if the histogram is empty.
    pub(crate) fn percentiles(&self) -> Option<Percentiles> {
        Some(Percentiles {
            requests: self.requests(),
            p50: self.quantile(0.5)?,
            p90: self.quantile(0.9)?,
            p99: self.quantile(0.99)?,
        })
    }

    /// Follows Prometheus' `histogram_quantile`: interpolates linearly within a bucket, and
    /// returns the highest bound for the unbounded one.
    fn quantile(&self, quantile: f64) -> Option<f64> {
        let mut rank = quantile * self.requests() as f64;
        for (&upper, &count) in self.0.iter().filter(|(_, count)| **count > 0) {
            if rank <= count as f64 {
                let lower = bounds().take_while(|it| *it < upper).last().unwrap_or(0);
                let width = if upper == UNBOUNDED { 0 } else { upper - lower };
                return Some((lower as f64 + width as f64 * rank / count as f64) / 1e6);
            }
            rank -= count as f64;
        }
        None
    }
}

fn bounds() -> impl Iterator<Item = u64> {
    BUCKET_BOUNDS.iter().map(|it| u64::try_from(it.as_micros()).unwrap_or(UNBOUNDED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_interpolated_within_their_bucket() {
        let histogram = LatencyHistogram([(10, 50), (5_000, 48), (UNBOUNDED, 2)].into());
        let Percentiles { requests, p50, p90, p99 } = histogram.percentiles().expect("not empty");
        assert_eq!(requests, 100);
        // The 90th request is the 40th of 48 between 2.5 and 5 ms.
        for (found, expected) in [(p50, 10e-6), (p90, 0.0025 + 0.0025 * 40.0 / 48.0), (p99, 60.0)] {
            assert!((found - expected).abs() < 1e-12, "{found} is not {expected}");
        }
        assert_eq!(LatencyHistogram::of([0; 22]).percentiles(), None);
    }
}
