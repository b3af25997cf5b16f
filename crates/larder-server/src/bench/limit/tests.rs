// SPDX-License-Identifier: Apache-2.0
//! The verdicts on a machine with 64 cores and 100 Gbit/s.

use std::time::Duration;

use larder_control::LimitKind;
use larder_core::request::Wait;

use super::{RateLimits, of_cold, of_direct, of_warm};
use crate::{
    bench::measurement::{Measurement, Tally},
    machine::{LinkLoad, MachineLoad},
};

/// Returns a pass of one second, with this many readers in each wait.
fn pass(megabytes: u64, waiting: &[(Wait, u64)]) -> Measurement {
    let readers = waiting.iter().map(|(_, readers)| readers).sum();
    let utilization = megabytes as f64 / 12_500.0;
    let link = LinkLoad { name: "eth0".into(), megabits_per_s: 100_000, utilization };
    let busy = Duration::from_secs(readers);
    Measurement {
        tally: Tally { bytes: megabytes * 1_000_000, requests: 500, busy, ..Tally::default() },
        elapsed: Duration::from_secs(1),
        concurrency: readers as usize,
        has_all_readers: true,
        waits: waiting.iter().map(|(wait, count)| (*wait, Duration::from_secs(*count))).collect(),
        load: MachineLoad { cores: 64, cores_used: 8.0, machine_busy: 0.2, link: Some(link) },
        throttled: 0,
    }
}

fn queued(megabytes: u64) -> Measurement {
    pass(megabytes, &[(Wait::Store, 100), (Wait::StoreBudget, 412)])
}

/// Returns the limit if 25 connections gave 1,850 MB/s.
fn direct_limit(direct: &Measurement) -> String {
    let fewer = pass(1_850, &[(Wait::Store, 25)]);
    let limit = of_direct(direct, Some(&fewer), RateLimits::default());
    limit.setting.unwrap_or(limit.kind.to_string())
}

#[test]
fn queue_is_blamed_only_if_connections_help() {
    assert_eq!(direct_limit(&queued(7_400)), "max_concurrent_requests");
    assert_eq!(direct_limit(&queued(4_500)), "unknown");
    assert_eq!(direct_limit(&queued(1_900)), "store");
    assert_eq!(direct_limit(&pass(7_400, &[(Wait::Store, 100)])), "readers");
}

#[test]
fn saturated_resource_outranks_the_waits() {
    assert_eq!(direct_limit(&queued(11_800)), "network");
    let mut busy = queued(7_400);
    busy.load.cores_used = 60.0;
    assert_eq!(direct_limit(&busy), "CPU");
    assert_eq!(direct_limit(&Measurement { throttled: 50, ..queued(7_400) }), "store");
}

#[test]
fn rate_limit_is_blamed_only_if_it_is_reached() {
    let limits = RateLimits { read_bytes_per_s: Some(2_000_000_000), requests_per_s: Some(9_000) };
    assert_eq!(of_direct(&queued(1_950), None, limits).setting.unwrap(), "max_bytes_per_second");
    assert_eq!(of_direct(&queued(500), None, limits).kind, LimitKind::Unknown);
}

#[test]
fn cold_row_shares_the_direct_limit_only_at_a_similar_rate() {
    let limits = RateLimits::default();
    let direct = queued(1_900);
    let store = of_direct(&direct, Some(&pass(1_850, &[(Wait::Store, 25)])), limits);
    let cold = |pass| of_cold(&pass, &direct, &store, limits);
    assert_eq!(cold(queued(1_800)).kind, LimitKind::Store);
    assert_eq!(cold(queued(600)).kind, LimitKind::Unknown);
    assert_eq!(cold(pass(600, &[(Wait::Memory, 512)])).setting.unwrap(), "memory_budget");
}

#[test]
fn warm_row_is_limited_by_what_it_waits_for() {
    let warm = |wait| of_warm(&pass(3_000, &[(wait, 512)]));
    assert_eq!(warm(Wait::Disk).kind, LimitKind::Disk);
    assert_eq!(warm(Wait::Peer).kind, LimitKind::Network);
    assert_eq!(warm(Wait::Store).setting.unwrap(), "freshness");
}

#[test]
fn short_or_empty_pass_has_no_verdict() {
    let short = Measurement { elapsed: Duration::from_millis(50), ..queued(7_400) };
    assert_eq!(direct_limit(&short), "unknown");
    assert_eq!(direct_limit(&queued(0)), "unknown");
}
