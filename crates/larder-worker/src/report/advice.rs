// SPDX-License-Identifier: Apache-2.0
//! Cache size advice: estimates from sampled reads what a cache of half, twice and four times the
//! size would have saved.
//!
//! A read records every segment it touches, cached or not. The worker cannot see reads that the
//! kernel serves by passthrough, so a passthrough open counts as one read of the entire file. Loads
//! are not counted, nor are files that a rule excludes from the cache.
//!
//! All simulated caches start empty, so they share the same cold misses, which cancel out when
//! sizes are compared. The simulation ignores pins, priorities, quotas and TTLs.

use std::sync::Arc;

use larder_pages::{AccountCurve, MissRatioCurve, SCALES};
use larder_protocol::wire::advice::{CapacityAdvice, Evidence, MountSavings, Savings, SizeAdvice};

use crate::{
    advisor::CacheSizeAdvisor,
    mount::{Mount, WorkerMounts},
};

/// Minimum number of sampled reads for giving advice.
const READS_MIN: u64 = 1_000;
/// Minimum number of sampled segments for giving advice, unless all segments are sampled.
const SEGMENTS_MIN: usize = 256;
/// Maximum standard error of a miss ratio for giving advice.
const ERROR_MAX: f64 = 0.03;
/// Index of the current capacity in [`SCALES`].
const CURRENT_SCALE: usize = 1;

/// Estimates what caches of other sizes would have saved.
pub(super) fn advice(advisor: &CacheSizeAdvisor, mounts: &WorkerMounts) -> CapacityAdvice {
    let (curve, observed_s) = advisor.observed();
    let mut mounts: Vec<Arc<Mount>> = mounts.all().collect();
    // If several mounts share a statistics slot, report only one of them.
    mounts.sort_by_key(|mount| mount.account);
    mounts.dedup_by_key(|mount| mount.account);
    let sum = |of: fn(&AccountCurve) -> u64| curve.accounts.iter().map(of).sum();
    let sizes = (0..SCALES.len()).map(|at| size(&curve, &mounts, at));
    CapacityAdvice {
        observed_s,
        reads: sum(|account| account.reads),
        read_bytes: sum(|account| account.bytes),
        sample_rate: curve.rate,
        sampled_reads: curve.sampled_reads,
        sampled_segments: curve.sampled_segments as u64,
        verdict: verdict(&curve),
        sizes: sizes.collect(),
    }
}

fn verdict(curve: &MissRatioCurve) -> Evidence {
    let is_vague = (0..SCALES.len()).any(|at| error(curve, at) > ERROR_MAX);
    let few_segments = curve.rate < 1.0 && curve.sampled_segments < SEGMENTS_MIN;
    match curve.full[CURRENT_SCALE] {
        _ if curve.sampled_reads < READS_MIN => Evidence::TooLittle,
        false => Evidence::Fits,
        true if few_segments || is_vague => Evidence::TooLittle,
        true => Evidence::Enough,
    }
}

/// Returns the standard error of the request miss ratio.
fn error(curve: &MissRatioCurve, at: usize) -> f64 {
    let variances = curve.accounts.iter().map(|account| account.missed_reads_error[at].powi(2));
    let reads: u64 = curve.accounts.iter().map(|account| account.reads).sum();
    variances.sum::<f64>().sqrt() / (reads as f64).max(1.0)
}

/// Returns the advice for the entry of [`SCALES`] at index `at`.
fn size(curve: &MissRatioCurve, mounts: &[Arc<Mount>], at: usize) -> SizeAdvice {
    let sum = |of: &dyn Fn(&AccountCurve) -> f64| curve.accounts.iter().map(of).sum::<f64>();
    let ratio = |part: f64, whole: f64| if whole > 0.0 { part / whole } else { 0.0 };
    let by_mount = mounts.iter().map(|mount| MountSavings {
        mount: mount.record.name.clone(),
        saved: saved(mount, &curve.accounts[mount.account], at),
    });
    let by_mount: Vec<MountSavings> = by_mount.collect();
    let all = by_mount.iter().fold(Savings::default(), |all, mount| all.plus(mount.saved));
    SizeAdvice {
        scale: SCALES[at],
        capacity_bytes: (curve.capacity as f64 * SCALES[at]) as u64,
        miss_ratio_by_requests: ratio(
            sum(&|account| account.missed_reads[at]),
            sum(&|account| account.reads as f64),
        ),
        miss_ratio_error: error(curve, at),
        miss_ratio_by_bytes: ratio(
            sum(&|account| account.missed_bytes[at]),
            sum(&|account| account.bytes as f64),
        ),
        saved: all,
        mounts: by_mount,
    }
}

fn saved(mount: &Mount, account: &AccountCurve, at: usize) -> Savings {
    let requests = account.missed_reads[CURRENT_SCALE] - account.missed_reads[at];
    let bytes = account.missed_bytes[CURRENT_SCALE] - account.missed_bytes[at];
    let cost = mount.record.prices.map(|prices| prices.cost(requests, bytes));
    Savings { requests: requests.round() as i64, bytes: bytes.round() as i64, cost }
}
