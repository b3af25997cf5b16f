// SPDX-License-Identifier: Apache-2.0
//! A cluster of many real processes on one machine, against one of a tenth of the size.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use larder_core::Clock;
use rustix::process::Signal;

use super::{member, memory_mib, readers, row, run, start_cluster};
use crate::{
    generated::FileSet,
    load::{connection::Connection, generator::quantile, signing::Signer},
    measure::plan::Plan,
    process::{cpu::cpu_seconds, generated_store::GeneratedStore, larder::Larder, wait::idle},
    report::row::Row,
};

/// Long enough for the nodes to register their interests.
const SETTLING: Duration = Duration::from_secs(15);
const IDLING: Duration = Duration::from_secs(10);
const WRITES: usize = 2_000;
/// How often a command is run to measure it.
const REPEATS: usize = 20;

pub(super) fn measure(plan: &Plan, nodes: u64) -> Result<Vec<Row>> {
    let nodes = usize::try_from(nodes)?;
    let large = measure_size(plan, nodes)?;
    let small = measure_size(plan, (nodes / 10).max(4))?;
    let rows = large.into_iter().zip(small);
    Ok(rows.map(|(large, small)| Row { reference: small.larder, ..large }).collect())
}

fn measure_size(plan: &Plan, size: usize) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let set = FileSet::tree("read", 2_000, 32 << 10);
    let store = GeneratedStore::start(vec![set.clone(), FileSet::tree("loaded", 5_000, 4_096)])?;
    let clock = Clock::system();
    let mut nodes = start_cluster(plan, folder.path(), &store, vec![member("1GiB"); size])?.nodes;
    let case = |what: &str| format!("{size} nodes: {what}");
    let mut rows = vec![row(&case("start and form"), "s", clock.elapsed().as_secs_f64())];
    idle(SETTLING);
    let idle_cores = cpu_of(&nodes, 0.0, || {
        idle(IDLING);
        Ok(())
    })? / IDLING.as_secs_f64();
    let memory = nodes.iter().map(|it| memory_mib(it.server.pid())).sum::<Result<f64>>()?;
    rows.extend([
        row(&case("idle"), "% of a core each", 100.0 * idle_cores / size as f64),
        row(&case("idle"), "MiB each", memory / size as f64),
        row(&case("largest share"), "times the mean", largest_share(&nodes[0])? * size as f64),
    ]);
    let signers: Vec<_> = nodes.iter().map(|node| node.s3.clone()).collect();
    let read_twice = || {
        let mut reads = (0..2 * size).map(|at| (&signers[(at + at / size) % size], at % size));
        reads.try_for_each(|(signer, first)| readers::read_all(signer, &set, first, size))
    };
    let mut cost = |what: &str, count: usize, work: &dyn Fn() -> Result<()>| -> Result<f64> {
        let millis = cpu_of(&nodes, idle_cores, work)? * 1e3 / count as f64;
        rows.push(row(&case(what), "ms of CPU in all", millis));
        Ok(store.sent_bytes() as f64)
    };
    let fetched = cost("a cold read, and one on another node", set.files as usize, &read_twice)?;
    cost("a write", WRITES, &|| write(&signers))?;
    let repeat = |arguments: &[&str]| {
        (0..REPEATS).try_for_each(|_| run(nodes[0].command().args(arguments)).map(drop))
    };
    cost("ls", REPEATS, &|| repeat(&["ls", "/bench/read/0000/000/"]))?;
    cost("status", REPEATS, &|| repeat(&["status"]))?;
    cost("the dashboard's overview", REPEATS, &|| {
        (0..REPEATS).try_for_each(|_| nodes[0].overview())
    })?;
    cost("a load of 5,000 files", 1, &|| nodes[0].load("/bench/loaded/").map(drop))?;
    rows.push(row(
        &case("fetched"),
        "times each byte",
        fetched / (set.files as f64 * set.length as f64),
    ));
    for (what, times) in disturb(&mut nodes, &signers, &set)? {
        for (share, figure) in [(0.99, "ms, 99th percentile"), (1.0, "ms, longest")] {
            rows.push(row(&case(what), figure, quantile(&times, share).as_secs_f64() * 1e3));
        }
    }
    Ok(rows)
}

/// Restarts all nodes in turn, then kills a tenth. Clients read through the others meanwhile.
fn disturb(
    nodes: &mut [Larder],
    signers: &[Signer],
    set: &FileSet,
) -> Result<[(&'static str, Vec<Duration>); 2]> {
    let half = nodes.len() / 2;
    let mut restarting = Vec::new();
    let (first, second) = nodes.split_at_mut(half);
    for (restarted, others) in [(first, &signers[half..]), (second, &signers[..half])] {
        let restart = || restarted.iter_mut().try_for_each(Larder::crash_and_start);
        restarting.extend(readers::under_load(others, 4, set, restart)?);
    }
    restarting.sort();
    idle(SETTLING);
    let lost = nodes.len().div_ceil(10);
    let losing = readers::under_load(&signers[lost..], 4, set, || {
        nodes[..lost].iter().try_for_each(|node| node.server.signal(Signal::KILL))?;
        idle(SETTLING);
        Ok(())
    })?;
    Ok([("reads in a rolling restart", restarting), ("reads when a tenth is lost", losing)])
}

/// Writes new files into one directory, through all nodes in turn.
fn write(signers: &[Signer]) -> Result<()> {
    let connections = signers.iter().map(|signer| Connection::open(signer.address));
    let mut connections = connections.collect::<Result<Vec<_>>>()?;
    for (number, at) in (0..WRITES).zip((0..signers.len()).cycle()) {
        let request = signers[at].put(&format!("/bench/written/{number}"), &[0; 4_096])?;
        ensure!(
            connections[at].exchange(&request.bytes, |_| {})?.status == 200,
            "a write has failed"
        );
    }
    Ok(())
}

/// Returns the CPU seconds that all nodes spend on `work`, beyond the cores that they use when
/// idle.
fn cpu_of(nodes: &[Larder], idle_cores: f64, work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let total = || nodes.iter().map(|node| cpu_seconds(node.server.pid())).sum::<Result<f64>>();
    let before = total()?;
    let clock = Clock::system();
    work()?;
    Ok(total()? - before - idle_cores * clock.elapsed().as_secs_f64())
}

/// Returns the largest share of the ring, as a fraction.
fn largest_share(node: &Larder) -> Result<f64> {
    let shares = node.nodes()?.into_iter().filter_map(|node| node["share"].as_u64());
    Ok(shares.max().context("the status has no nodes")? as f64 / 1e3)
}
