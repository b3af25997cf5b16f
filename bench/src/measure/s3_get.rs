// SPDX-License-Identifier: Apache-2.0
//! Compares warm GETs through the S3 front end with nginx serving the same files by sendfile.
//!
//! Both servers get the same signed requests; only Larder verifies them. The main metric is work
//! per server CPU second, because wall time on loopback mostly reflects the client. That metric has
//! one gap: on loopback the kernel sends queued socket data in the context of the process that
//! acknowledges it, so the client pays for part of a large response. The combined CPU time of both
//! is therefore reported too.
//!
//! The second part measures single-response latency for each size on one connection. A server
//! affected by Nagle's algorithm and delayed ACKs shows 40 ms there.

use std::{fs, net::SocketAddr, path::Path};

use anyhow::{Result, bail};
use larder_core::Random;

use super::{data::FileSet, plan::Plan};
use crate::{
    load::{
        connection::Connection,
        generator::{Load, LoadResult, Until, quantile},
        signing::{PreparedRequest, Signer},
    },
    process::{
        cpu::cpu_seconds,
        larder::{Larder, Settings},
        nginx::Nginx,
    },
    report::row::{Bound, Row},
};

/// Name of the mount, the bucket and the directory under nginx's root, so that both servers use the
/// same paths.
pub(super) const BUCKET: &str = "bench";
/// Number of concurrent connections.
const CONNECTIONS: usize = 16;
/// The file sets that have a floor. Each has a realistic number of files, all in the page cache.
pub(super) const SETS: [FileSet; 3] =
    [FileSet { size: 1 << 20, count: 1_024 }, FileSet { size: 100 << 10, count: 4_096 }, SMALL];
/// The set that is also requested through presigned URLs.
const SMALL: FileSet = FileSet { size: 4 << 10, count: 8_192 };
/// The sets that are requested through presigned URLs in random order, each with its goal.
const SHUFFLED: [(FileSet, f64); 2] = [
    (FileSet { size: 4 << 10, count: 30_000 }, 0.75),
    (FileSet { size: 100 << 10, count: 10_000 }, 0.9),
];
/// Floor and goal of each case, as fractions of nginx's work per CPU second.
const SHARES: [(f64, f64); 4] = [(0.8, 0.9), (0.45, 0.9), (0.5, 0.75), (0.45, 0.75)];
/// Response sizes around packet, page and buffer boundaries.
const REPLY_SIZES: [u64; 12] =
    [1, 100, 1000, 1448, 4096, 9000, 16 << 10, 65_535, 65_537, 256 << 10, 1 << 20, 2 << 20];
/// Number of responses timed for each size.
const REPLIES: usize = 30;
/// Latency limit: far below the 40 ms of a delayed ACK, far above any normal loopback response.
const REPLY_MS: f64 = 20.0;

/// A server under load.
#[derive(Debug, Clone, Copy)]
pub(super) struct Side<'a> {
    pub(super) pid: u32,
    pub(super) address: SocketAddr,
    pub(super) requests: &'a [PreparedRequest],
}

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let root = folder.path().join("files");
    let bucket = root.join(BUCKET);
    let replies = REPLY_SIZES.map(|size| FileSet { size, count: 1 });
    for set in SETS.iter().chain(&replies).chain(SHUFFLED.iter().map(|it| &it.0)) {
        set.write(&bucket)?;
    }
    let nginx = Nginx::start(&root, folder.path())?;
    let larder = Larder::start(&Settings {
        program: &plan.larder,
        folder: folder.path().to_path_buf(),
        mount: (BUCKET, format!("file://{}", bucket.display())),
        store: None,
        fuse: None,
        memory_group: None,
    })?;
    let mut rows = Vec::new();
    let mut run = |name: String, requests: &[PreparedRequest], bounds| {
        let ours = Side { pid: larder.server.pid(), address: larder.s3.address, requests };
        let theirs = Side { pid: nginx.server.pid(), address: nginx.address, requests };
        let (floor, goal) = bounds;
        compare(plan, "s3-get", &name, [ours, theirs], floor, goal).map(|it| rows.extend(it))
    };
    let cases = SETS.map(|set| (set, set.name(), prepare(&larder.s3, set)));
    let presigned = (SMALL, format!("{}, presigned", SMALL.name()), presign(&larder.s3, SMALL));
    for ((set, name, requests), (floor, goal)) in cases.into_iter().chain([presigned]).zip(SHARES) {
        let requests = requests?;
        verify(larder.s3.address, &requests, &bucket, set)?;
        run(name, &requests, (Some(floor), Some(goal)))?;
    }
    for (set, goal) in SHUFFLED {
        let mut requests = presign(&larder.s3, set)?;
        let random = Random::seeded(set.size);
        verify(larder.s3.address, &requests, &bucket, set)?;
        requests.sort_by_cached_key(|_| random.next());
        let name = format!("{} files of {}, presigned, in random order", set.count, set.name());
        run(name, &requests, (None, Some(goal)))?;
    }
    for set in replies {
        rows.push(reply_time(&larder.s3, set)?);
    }
    Ok(rows)
}

/// Measures the work per CPU second of both sides, in alternating order.
pub(super) fn compare(
    plan: &Plan,
    bench: &'static str,
    case: &str,
    sides: [Side<'_>; 2],
    floor: Option<f64>,
    goal: Option<f64>,
) -> Result<Vec<Row>> {
    let row = |figure| Row { bench, case: case.to_owned(), figure, ..Row::default() };
    let bound = floor.map(Bound::AtLeast);
    let goal = goal.map(Bound::AtLeast);
    let mut requests = Row { bound, goal, ..row("requests / CPU s") };
    let mut gigabytes = row("GB / CPU s");
    let mut rate = row("requests / s");
    let mut together = row("requests / CPU s, with client");
    for round in 0..plan.rounds() {
        for turn in 0..2 {
            let which = (round + turn) % 2;
            let (outcome, cpu, client_cpu) = run_load(plan, sides[which])?;
            let samples = [
                (&mut requests, count(outcome.requests) / cpu),
                (&mut gigabytes, count(outcome.bytes) / 1e9 / cpu),
                (&mut rate, count(outcome.requests) / outcome.wall.as_secs_f64()),
                (&mut together, count(outcome.requests) / (cpu + client_cpu)),
            ];
            for (row, value) in samples {
                if which == 0 { row.larder.push(value) } else { row.reference.push(value) }
            }
        }
    }
    Ok(vec![requests, gigabytes, together, rate])
}

/// Runs one load. Returns its result and the CPU seconds used by the server and by the harness.
pub(super) fn run_load(plan: &Plan, side: Side<'_>) -> Result<(LoadResult, f64, f64)> {
    let load = |time| Load {
        address: side.address,
        requests: side.requests,
        connections: CONNECTIONS,
        until: Until::Elapsed(time),
    };
    // Warm up right before measuring: the kernel reclaims page cache, and CPU frequencies vary.
    load(plan.warm_time()).run()?;
    let before = cpu_seconds(side.pid)?;
    let client_before = cpu_seconds(std::process::id())?;
    let outcome = load(plan.load_time()).run()?;
    let cpu = cpu_seconds(side.pid)? - before;
    if cpu < 0.1 {
        bail!("the server used only {cpu} CPU seconds, too little to measure; run a longer load");
    }
    Ok((outcome, cpu, cpu_seconds(std::process::id())? - client_before))
}

pub(super) fn prepare(signer: &Signer, set: FileSet) -> Result<Vec<PreparedRequest>> {
    set.paths().map(|path| signer.get(&format!("/{BUCKET}/{path}"), set.size)).collect()
}

fn presign(signer: &Signer, set: FileSet) -> Result<Vec<PreparedRequest>> {
    set.paths().map(|path| signer.presigned(&format!("/{BUCKET}/{path}"), set.size)).collect()
}

/// Reads each object twice, the second time from the cache, and verifies it against the file.
pub(super) fn verify(
    address: SocketAddr,
    requests: &[PreparedRequest],
    bucket: &Path,
    set: FileSet,
) -> Result<()> {
    let mut connection = Connection::open(address)?;
    for _ in 0..2 {
        for (request, path) in requests.iter().zip(set.paths()) {
            let mut body = Vec::new();
            let reply =
                connection.exchange(&request.bytes, |piece| body.extend_from_slice(piece))?;
            if reply.status != 200 || body != fs::read(bucket.join(&path))? {
                bail!("wrong reply for {path}: status {}, {} bytes", reply.status, body.len());
            }
        }
    }
    Ok(())
}

/// Measures the median response time on one connection, in three runs.
fn reply_time(signer: &Signer, set: FileSet) -> Result<Row> {
    let requests = vec![prepare(signer, set)?.remove(0); REPLIES];
    let load =
        Load { address: signer.address, requests: &requests, connections: 1, until: Until::Once };
    load.run()?;
    let mut times = Vec::new();
    for _ in 0..3 {
        times.push(quantile(&load.run()?.total, 0.5).as_secs_f64() * 1e3);
    }
    Ok(Row {
        bench: "s3-get",
        case: format!("one reply of {}", set.name()),
        figure: "ms, median",
        larder: times,
        bound: Some(Bound::AtMost(REPLY_MS)),
        ..Row::default()
    })
}

#[expect(clippy::cast_precision_loss, reason = "measured values stay far below 2^52")]
fn count(value: u64) -> f64 {
    value as f64
}
