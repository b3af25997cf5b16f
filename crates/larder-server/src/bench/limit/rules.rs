// SPDX-License-Identifier: Apache-2.0
//! The rules that name a limit. For each kind of row, the first that applies decides.

use std::time::Duration;

use larder_control::{BenchLimit, LimitKind};
use larder_core::request::Wait;

use super::RateLimits;
use crate::bench::measurement::{Measurement, throughput};

/// A shorter pass shows mostly its own start.
const ELAPSED_MIN: Duration = Duration::from_millis(200);
/// The fraction of its capacity at which a resource counts as saturated.
const SATURATED: f64 = 0.8;
/// The fraction of the time, or of the cores, that is too large to ignore.
const SIGNIFICANT: f64 = 0.25;
/// The fraction of the time from which one wait explains a row.
const DOMINANT: f64 = 0.5;
/// Connections scale if they bring this fraction of a proportional gain.
const SCALING_MIN: f64 = 0.6;
/// They do not if they bring less than this fraction.
const FLAT_MAX: f64 = 0.35;
/// Two rates, or numbers of connections, differ if one is this many times the other.
const DIFFERENT: f64 = 1.5;
/// The remedy for a pass that was too small.
const MORE_DATA: &str = "Name more data, or raise --size or --time.";

/// Returns the limit of reads or writes that bypass the cache.
pub(crate) fn of_direct(
    pass: &Measurement,
    with_fewer: Option<&Measurement>,
    limits: RateLimits,
) -> BenchLimit {
    of_any_row(pass, limits)
        .or_else(|| connection_scaling(pass, with_fewer?))
        .or_else(|| single_connection(pass))
        .unwrap_or_else(|| inconclusive(pass))
}

pub(crate) fn of_cold(
    pass: &Measurement,
    direct: &Measurement,
    direct_limit: &BenchLimit,
    limits: RateLimits,
) -> BenchLimit {
    of_any_row(pass, limits)
        .or_else(|| like_direct(pass, direct, direct_limit))
        .unwrap_or_else(|| inconclusive(pass))
}

pub(crate) fn of_warm(pass: &Measurement) -> BenchLimit {
    of_any_row(pass, RateLimits::default())
        .or_else(|| revalidation(pass))
        .or_else(|| busy_readers(pass))
        .unwrap_or_else(|| inconclusive(pass))
}

/// Returns the verdict on a warm pass that a miss has ended.
pub(crate) fn of_warm_miss() -> BenchLimit {
    let evidence = "Can't tell: the row ended early, because data changed or left the cache.";
    limit(LimitKind::Unknown, evidence, "Repeat it while the node is quiet.")
}

fn of_any_row(pass: &Measurement, limits: RateLimits) -> Option<BenchLimit> {
    store_errors(pass)
        .or_else(|| too_little(pass))
        .or_else(|| rate_setting(pass, limits))
        .or_else(|| link(pass))
        .or_else(|| processors(pass))
        .or_else(|| local_wait(pass))
}

fn store_errors(pass: &Measurement) -> Option<BenchLimit> {
    let retrying = pass.share(Wait::Backoff);
    // Throttling lowers the request budget. An isolated response is ordinary.
    let is_throttled = pass.throttled > pass.tally.requests / 100;
    if is_throttled && retrying + pass.share(Wait::StoreBudget) >= SIGNIFICANT {
        let evidence = format!("The store throttled {} of the requests.", pass.throttled);
        let remedy = "Raise the store's quota, or spread the files over more prefixes.";
        return Some(limit(LimitKind::Store, evidence, remedy));
    }
    (retrying >= SIGNIFICANT).then(|| {
        limit(LimitKind::Store, waited(pass, Wait::Backoff), "Check it with `larder doctor`.")
    })
}

fn too_little(pass: &Measurement) -> Option<BenchLimit> {
    if pass.tally.bytes == 0 {
        let remedy = "Raise --time, or check the store and the disks with `larder doctor`.";
        return Some(limit(LimitKind::Unknown, "Can't tell: no data arrived in time.", remedy));
    }
    (pass.elapsed < ELAPSED_MIN).then(|| {
        let evidence = format!("Can't tell from {} ms.", pass.elapsed.as_millis());
        limit(LimitKind::Unknown, evidence, MORE_DATA)
    })
}

fn rate_setting(pass: &Measurement, limits: RateLimits) -> Option<BenchLimit> {
    let reached = |name, rate: f64, allowed: Option<u64>| {
        let used = rate / allowed? as f64;
        let evidence = format!("The rate was {} of what the mount allows.", percent(used));
        (used >= SATURATED).then(|| setting(name, evidence))
    };
    reached("max_bytes_per_second", pass.bytes_per_s(), limits.read_bytes_per_s)
        .or_else(|| {
            reached("max_requests_per_second", pass.requests_per_s(), limits.requests_per_s)
        })
        .filter(|_| pass.share(Wait::StoreBudget) > 0.0)
}

fn link(pass: &Measurement) -> Option<BenchLimit> {
    let link = pass.load.link.as_ref().filter(|it| it.utilization >= SATURATED)?;
    let remote: f64 =
        [Wait::Store, Wait::StoreBudget, Wait::Peer].map(|it| pass.share(it)).iter().sum();
    let evidence = format!(
        "{} ran at {} of its {} Gbit/s.",
        link.name,
        percent(link.utilization),
        link.megabits_per_s as f64 / 1e3
    );
    (remote >= SIGNIFICANT)
        .then(|| limit(LimitKind::Network, evidence, "Use a faster link, or more nodes."))
}

fn processors(pass: &Measurement) -> Option<BenchLimit> {
    let load = &pass.load;
    let own = load.cores_used / load.cores as f64;
    let used = format!("Larder used {:.1} of {} cores", load.cores_used, load.cores);
    if own >= SATURATED {
        return Some(limit(LimitKind::Cpu, format!("{used}."), "Use more cores, or more nodes."));
    }
    (load.machine_busy >= SATURATED && own >= SIGNIFICANT).then(|| {
        let evidence = format!("{used}, and the machine was {} busy.", percent(load.machine_busy));
        limit(LimitKind::Cpu, evidence, "Stop other programs, or use more cores.")
    })
}

fn local_wait(pass: &Measurement) -> Option<BenchLimit> {
    let dominant = |wait| (pass.share(wait) >= DOMINANT).then(|| waited(pass, wait));
    if let Some(evidence) = dominant(Wait::Memory) {
        return Some(setting("memory_budget", evidence));
    }
    if let Some(evidence) = dominant(Wait::Disk) {
        return Some(limit(LimitKind::Disk, evidence, "Add cache disks, or use faster ones."));
    }
    let remedy = "Run `larder bench` on them too: their disks and CPUs can't be told from the \
                  network here.";
    dominant(Wait::Peer).map(|evidence| limit(LimitKind::Network, evidence, remedy))
}

fn connection_scaling(pass: &Measurement, fewer: &Measurement) -> Option<BenchLimit> {
    let ratio = pass.connections() / fewer.connections();
    if fewer.tally.bytes == 0 || !ratio.is_finite() || ratio < DIFFERENT {
        return None;
    }
    let scaling = (pass.bytes_per_s() / fewer.bytes_per_s() - 1.0) / (ratio - 1.0);
    let compared = format!(
        "{:.0} connections gave {}, and {:.0} gave {}",
        pass.connections(),
        throughput(pass.bytes_per_s()),
        fewer.connections(),
        throughput(fewer.bytes_per_s()),
    );
    if scaling >= SCALING_MIN {
        return Some(too_few_connections(pass, format!("{compared}, so more should help.")));
    }
    if scaling > FLAT_MAX {
        let evidence = format!("Can't tell: {compared}, so the store may be near its limit.");
        let remedy = too_few_connections(pass, String::new()).remedy;
        return Some(limit(LimitKind::Unknown, evidence, &remedy));
    }
    let link = match &pass.load.link {
        Some(link) => format!("{} was {} used.", link.name, percent(link.utilization)),
        None => "The link reports no speed, so the network may be the limit instead.".to_owned(),
    };
    let evidence = format!("{compared}, so more add little. {link}{}", busy_machine(pass));
    let remedy = "Use a faster or closer store, or `larder load` data before it is needed.";
    Some(limit(LimitKind::Store, evidence, remedy))
}

fn single_connection(pass: &Measurement) -> Option<BenchLimit> {
    (pass.connections() < DIFFERENT && store_share(pass) >= DOMINANT)
        .then(|| too_few_connections(pass, "The store got one request at a time.".to_owned()))
}

fn too_few_connections(pass: &Measurement, evidence: String) -> BenchLimit {
    if pass.share(Wait::StoreBudget) >= SIGNIFICANT {
        let evidence = format!("{evidence} {}", waited(pass, Wait::StoreBudget));
        return setting("max_concurrent_requests", evidence);
    }
    too_few_readers(pass, &evidence)
}

fn too_few_readers(pass: &Measurement, evidence: &str) -> BenchLimit {
    let remedy = match pass.has_all_readers {
        true => &format!("Raise --readers above {}.", pass.concurrency),
        false => MORE_DATA,
    };
    limit(LimitKind::Readers, evidence, remedy)
}

fn like_direct(
    pass: &Measurement,
    direct: &Measurement,
    direct_limit: &BenchLimit,
) -> Option<BenchLimit> {
    let ratio = pass.bytes_per_s() / direct.bytes_per_s();
    let is_alike = (1.0 / DIFFERENT..DIFFERENT).contains(&ratio) && store_share(pass) >= DOMINANT;
    let evidence = format!("It reached {} of the direct row, with the same waits.", percent(ratio));
    is_alike.then(|| BenchLimit { evidence, ..direct_limit.clone() })
}

fn revalidation(pass: &Measurement) -> Option<BenchLimit> {
    let share = store_share(pass);
    let evidence = format!("Revalidation at the store took {} of the time.", percent(share));
    (share >= DOMINANT).then(|| setting("freshness", evidence))
}

fn busy_readers(pass: &Measurement) -> Option<BenchLimit> {
    (pass.load.cores_used >= SATURATED * pass.concurrency as f64)
        .then(|| too_few_readers(pass, "Each reader kept one core busy."))
}

fn inconclusive(pass: &Measurement) -> BenchLimit {
    let waits = Wait::ALL.into_iter().filter(|it| pass.share(*it) >= SIGNIFICANT);
    let waits = String::from_iter(waits.map(|it| format!(" {}", waited(pass, it))));
    let evidence = format!("Can't tell.{waits}{}", busy_machine(pass));
    limit(LimitKind::Unknown, evidence, "Repeat it on a quiet machine, with more data and time.")
}

fn store_share(pass: &Measurement) -> f64 {
    pass.share(Wait::Store) + pass.share(Wait::StoreBudget)
}

fn busy_machine(pass: &Measurement) -> &'static str {
    if pass.load.machine_busy >= SATURATED { " Other programs kept the CPU busy." } else { "" }
}

fn waited(pass: &Measurement, wait: Wait) -> String {
    let what = match wait {
        Wait::Client => "the client",
        Wait::Threads => "a thread",
        Wait::Disk => "the cache disks",
        Wait::Store => "the store",
        Wait::Backoff => "retries at the store",
        Wait::Peer => "other nodes",
        Wait::Memory => "memory",
        Wait::StoreBudget => "the mount's request limits",
        Wait::KeyLimit => "the key's limits",
    };
    format!("Requests waited {} of their time for {what}.", percent(pass.share(wait)))
}

fn percent(fraction: f64) -> String {
    format!("{:.0}%", fraction * 100.0)
}

fn setting(name: &str, evidence: String) -> BenchLimit {
    let remedy = format!("Raise {name}.");
    BenchLimit { kind: LimitKind::Setting, setting: Some(name.to_owned()), evidence, remedy }
}

fn limit(kind: LimitKind, evidence: impl Into<String>, remedy: &str) -> BenchLimit {
    BenchLimit { kind, setting: None, evidence: evidence.into(), remedy: remedy.to_owned() }
}
