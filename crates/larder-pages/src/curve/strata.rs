// SPDX-License-Identifier: Apache-2.0
//! Estimates the misses of all reads from the misses of the sampled reads.
//!
//! Scaling up the sample is not accurate enough, because by chance it contains more or fewer reads
//! than the sampling rate predicts. The number of surplus reads is known, since all reads are
//! counted. How many of the surplus reads missed depends on the workload: almost none if a few
//! segments get most reads, and all of them in a looping scan.
//!
//! To estimate that fraction, the sample is split by hash into subsamples (*strata*), whose read
//! counts vary by chance in the same way. A linear regression over the strata gives the misses per
//! additional read, which is used to correct for the surplus.
//!
//! The residual variance of the regression gives the standard error. This does not include the
//! error from a simulated cache being too large or too small for its sample.

use super::HALVES;

/// Number of strata; bits of the sampling hash select one.
const STRATA: usize = 64;

/// The reads and misses of one stratum, each weighted by the inverse of the sampling rate.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Stratum {
    pub(super) reads: f64,
    pub(super) bytes: f64,
    pub(super) missed_reads: [f64; HALVES.len()],
    pub(super) missed_bytes: [f64; HALVES.len()],
}

/// The strata of one account.
#[derive(Debug, Clone)]
pub(super) struct Strata(Box<[Stratum; STRATA]>);

/// An estimate of a sum over all reads.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Estimate {
    pub(super) value: f64,
    /// The standard error of `value`.
    pub(super) error: f64,
}

impl Strata {
    pub(super) fn new() -> Self {
        Self(Box::new([Stratum::default(); STRATA]))
    }

    /// Returns the stratum for a sampling hash.
    pub(super) fn stratum_mut(&mut self, hash: u64) -> &mut Stratum {
        &mut self.0[hash as usize % STRATA]
    }

    /// Estimates the total misses. `of` returns a stratum's (reads, misses), `all` is the exact
    /// total of reads, and `rate` is the sampling rate.
    pub(super) fn estimate(
        &self,
        all: f64,
        rate: f64,
        of: impl Fn(&Stratum) -> (f64, f64),
    ) -> Estimate {
        let pairs = || self.0.iter().map(&of);
        let (read, missed) = pairs().fold((0.0, 0.0), |(all_read, all_missed), (read, missed)| {
            (all_read + read, all_missed + missed)
        });
        let strata = STRATA as f64;
        let mean_read = read / strata;
        let mean_missed = missed / strata;
        let deviations = || pairs().map(|(read, missed)| (read - mean_read, missed - mean_missed));
        let variance: f64 = deviations().map(|(read, _)| read * read).sum();
        let covariance: f64 = deviations().map(|(read, missed)| read * missed).sum();
        let slope = if variance > 0.0 { (covariance / variance).clamp(0.0, 1.0) } else { 0.0 };
        let unexplained: f64 =
            deviations().map(|(read, missed)| (missed - slope * read).powi(2)).sum();
        let error = (unexplained * strata / (strata - 1.0) * (1.0 - rate)).sqrt();
        Estimate { value: (missed - slope * (read - all)).max(0.0), error }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds strata in which stratum `at` has `reads(at)` reads and `missed(at)` misses.
    fn strata(reads: impl Fn(usize) -> f64, missed: impl Fn(usize) -> f64) -> Strata {
        let mut strata = Strata::new();
        for at in 0..STRATA {
            let stratum = strata.stratum_mut(at as u64);
            (stratum.reads, stratum.missed_reads[0]) = (reads(at), missed(at));
        }
        strata
    }

    fn estimate(strata: &Strata, all: f64) -> Estimate {
        strata.estimate(all, 0.5, |stratum| (stratum.reads, stratum.missed_reads[0]))
    }

    #[test]
    fn proportional_misses_are_corrected_for_oversampling() {
        let strata = strata(|at| (100 + at) as f64, |at| (100 + at) as f64 / 2.0);
        let sampled: f64 = (0..STRATA).map(|at| (100 + at) as f64).sum();
        let estimate = estimate(&strata, sampled * 0.9);
        assert!((estimate.value - sampled * 0.45).abs() < 1e-6, "{estimate:?}");
        assert!(estimate.error < 1e-6, "{estimate:?}");
    }

    #[test]
    fn hot_segments_do_not_change_the_miss_estimate() {
        let strata = strata(|at| if at == 3 { 100_000.0 } else { 100.0 }, |_| 50.0);
        let estimate = estimate(&strata, 60_000.0);
        assert!((estimate.value - 50.0 * STRATA as f64).abs() < 1e-6, "{estimate:?}");
    }

    #[test]
    fn variance_between_strata_gives_the_error() {
        let uneven = strata(|_| 100.0, |at| if at % 2 == 0 { 10.0 } else { 30.0 });
        let Estimate { value, error } = estimate(&uneven, 6_400.0);
        assert_eq!(value, 20.0 * STRATA as f64);
        // 64 independent draws with a standard deviation of 10, at a sampling rate of one half.
        let expected = 10.0 * (STRATA as f64 * 0.5).sqrt();
        assert!((error / expected - 1.0).abs() < 0.02, "{error} {expected}");
        let all = uneven.estimate(6_400.0, 1.0, |stratum| (stratum.reads, stratum.missed_reads[0]));
        assert_eq!(all.error, 0.0, "a full sample should have no error");
    }
}
