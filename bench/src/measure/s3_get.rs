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

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use anyhow::{Result, bail};
use larder_core::Random;
use tempfile::TempDir;

use super::{data::FileSet, plan::Plan};
use crate::{
    load::{
        connection::Connection,
        generator::{Load, LoadResult, Until, quantile},
        signing::{PreparedRequest, Signer},
    },
    process::{
        cpu::cpu_seconds,
        larder::{Larder, LaunchOptions, Settings},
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
/// The sets of the part `many`, which are requested in random order.
const MANY: [FileSet; 3] = [
    FileSet { size: 4 << 10, count: 30_000 },
    FileSet { size: 100 << 10, count: 10_000 },
    FileSet { size: 1 << 20, count: 2_048 },
];
/// Limits the descriptors in that part. Larder keeps a quarter as many files open.
const FEW_DESCRIPTORS: [&str; 2] = ["prlimit", "--nofile=4096"];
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

/// Larder and nginx, serving the same files.
struct Servers {
    larder: Larder,
    nginx: Nginx,
    bucket: PathBuf,
    _folder: TempDir,
}

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let mut rows = match plan.part.as_deref() {
        None => few_files(plan)?,
        Some("many") => Vec::new(),
        Some(_) => bail!("the only part is many"),
    };
    let wrapper = FEW_DESCRIPTORS.map(String::from).into();
    let servers = Servers::start(plan, &MANY, &LaunchOptions { wrapper, ..Default::default() })?;
    for set in MANY {
        let signer = &servers.larder.s3;
        let sign = |path| signer.get_like_an_sdk(&format!("/{BUCKET}/{path}"), set.size);
        let mut requests = set.paths().map(sign).collect::<Result<Vec<_>>>()?;
        servers.larder.load(&format!("/{BUCKET}/{}/", set.name()))?;
        verify(signer.address, &requests, &servers.bucket, set)?;
        let random = Random::seeded(set.size);
        requests.sort_by_cached_key(|_| random.next());
        let name = format!("{} files of {}, in random order", set.count, set.name());
        rows.extend(compare(plan, "s3-get", &name, servers.sides(&requests), None, Some(1.0))?);
    }
    Ok(rows)
}

fn few_files(plan: &Plan) -> Result<Vec<Row>> {
    let replies = REPLY_SIZES.map(|size| FileSet { size, count: 1 });
    let servers = Servers::start(plan, &[&SETS[..], &replies].concat(), &LaunchOptions::default())?;
    let signer = &servers.larder.s3;
    let mut rows = Vec::new();
    let cases = SETS.map(|set| (set, set.name(), prepare(signer, set)));
    let presigned = (SMALL, format!("{}, presigned", SMALL.name()), presign(signer, SMALL));
    for ((set, name, requests), (floor, goal)) in cases.into_iter().chain([presigned]).zip(SHARES) {
        let requests = requests?;
        verify(signer.address, &requests, &servers.bucket, set)?;
        let sides = servers.sides(&requests);
        rows.extend(compare(plan, "s3-get", &name, sides, Some(floor), Some(goal))?);
    }
    for set in replies {
        rows.push(reply_time(signer, set)?);
    }
    Ok(rows)
}

impl Servers {
    fn start(plan: &Plan, sets: &[FileSet], options: &LaunchOptions) -> Result<Self> {
        let folder = plan.scratch_folder()?;
        let root = folder.path().join("files");
        let bucket = root.join(BUCKET);
        sets.iter().try_for_each(|set| set.write(&bucket))?;
        let nginx = Nginx::start(&root, folder.path())?;
        let settings = Settings {
            program: &plan.larder,
            folder: folder.path().to_path_buf(),
            mount: (BUCKET, format!("file://{}", bucket.display())),
            store: None,
            fuse: None,
            memory_group: None,
        };
        Ok(Self { larder: Larder::start_with(&settings, options)?, nginx, bucket, _folder: folder })
    }

    fn sides<'a>(&self, requests: &'a [PreparedRequest]) -> [Side<'a>; 2] {
        let Self { larder, nginx, .. } = self;
        [
            Side { pid: larder.server.pid(), address: larder.s3.address, requests },
            Side { pid: nginx.server.pid(), address: nginx.address, requests },
        ]
    }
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
