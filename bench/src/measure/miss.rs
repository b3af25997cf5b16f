// SPDX-License-Identifier: Apache-2.0
//! Compares cold GETs through Larder with the same client reading from the store directly.
//!
//! The store is an S3 server behind the store proxy, which adds 20 ms of latency and a 2 Gbit/s
//! limit. A second, CPU-bound pass without those limits is only reported. Both routes use the same
//! proxy. Each object is requested through Larder only once, so it is cold; direct reads do not
//! warm Larder, so both sides read the same objects. The proxy counts the store requests per cold
//! GET.
//!
//! A second reference is a bare proxy: nginx forwarding the same requests without caching. It shows
//! the cost of one extra hop on this machine, and its CPU seconds per gigabyte are reported next to
//! Larder's.

use std::{collections::VecDeque, fs, path::Path};

use anyhow::{Context, Result, bail};

use super::{
    data::FileSet,
    plan::{Effort, Plan},
};
use crate::{
    load::{
        connection::Connection,
        generator::{Load, Until, quantile},
        signing::{PreparedRequest, Signer},
    },
    process::{
        cpu::cpu_seconds,
        larder::{Larder, LaunchOptions, Settings, Store},
        nginx::Nginx,
        store_proxy::StoreProxy,
    },
    proxy::control::Throttle,
    report::row::{Bound, Row},
};

/// The bucket of the default origin.
const BUCKET: &str = "bench";
/// Name of the bucket's mount in the Larder under test.
const MOUNT: &str = "far";
/// Maximum number of requests printed when the request count is unexpected.
const SURPLUS_SHOWN: u64 = 20;
const THROUGHPUT_FLOOR: f64 = 0.9;
const FIRST_BYTE_CEILING: f64 = 1.2;
/// Throughput goal with a remote store. A single stream gets the full 250 MB/s there, which is
/// above the threshold for splitting a fetch, so a sequential reader causes one request, as it
/// would directly.
const SEQUENTIAL_GOAL: f64 = 1.0;
const THROUGHPUT_GOAL: f64 = 0.95;
const FIRST_BYTE_GOAL: f64 = 1.05;
/// Throughput goal when CPU-bound, as a fraction of the bare proxy's.
const PROXY_GOAL: f64 = 0.8;
/// Minimum object size that counts as a sequential read.
const SEQUENTIAL_MIN: u64 = 16 << 20;

/// One request pattern, applied to several objects per round.
#[derive(Debug, Clone, Copy)]
struct Case {
    size: u64,
    connections: usize,
    /// Number of objects per round.
    objects: usize,
    /// Multiplier for the number of rounds, so that noise does not dominate short rounds.
    repeated: usize,
}

const CASES: [Case; 3] = [
    Case { size: 64 << 20, connections: 1, objects: 3, repeated: 1 },
    Case { size: 1 << 20, connections: 1, objects: 16, repeated: 3 },
    Case { size: 1 << 20, connections: 8, objects: 64, repeated: 2 },
];

/// Simulated latency and bandwidth of the store.
#[derive(Debug, Clone, Copy)]
struct NetworkProfile {
    name: &'static str,
    delay_ms: f64,
    bytes_per_s: u64,
    /// Whether the bounds apply. On plain loopback, ratios are only reported.
    bounded: bool,
}

const NETWORKS: [NetworkProfile; 2] = [
    NetworkProfile {
        name: "20 ms, 2 Gbit/s",
        delay_ms: 20.0,
        bytes_per_s: 250_000_000,
        bounded: true,
    },
    NetworkProfile { name: "loopback", delay_ms: 0.0, bytes_per_s: 0, bounded: false },
];

/// The server that acts as the store. It runs until this value is dropped.
struct Origin {
    store: Store,
    bucket: String,
    _larder: Option<Larder>,
}

/// The servers and signers that a case uses.
struct Setup {
    proxy: StoreProxy,
    direct: Signer,
    bucket: String,
    larder: Larder,
    nginx: Nginx,
    through_nginx: Signer,
}

/// The server that the client sends its requests to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Route {
    Larder,
    Store,
    BareProxy,
}

impl Setup {
    /// Returns the signer, bucket and process id for a route. The store has no id, since its CPU
    /// time is not measured.
    fn target(&self, route: Route) -> (&Signer, &str, Option<u32>) {
        match route {
            Route::Larder => (&self.larder.s3, MOUNT, Some(self.larder.server.pid())),
            Route::Store => (&self.direct, &self.bucket, None),
            Route::BareProxy => (&self.through_nginx, &self.bucket, Some(self.nginx.server.pid())),
        }
    }

    /// Requests each object once.
    fn fetch_all(&self, route: Route, case: Case, objects: &[String]) -> Result<RoundResult> {
        let (signer, bucket, pid) = self.target(route);
        let requests: Result<Vec<PreparedRequest>> = objects
            .iter()
            .map(|path| signer.get(&format!("/{bucket}/{path}"), case.size))
            .collect();
        let requests = requests?;
        let cpu = || pid.map_or(Ok(0.0), cpu_seconds);
        self.proxy.reset()?;
        let before = cpu()?;
        let load = Load {
            address: signer.address,
            requests: &requests,
            connections: case.connections,
            until: Until::Once,
        };
        let outcome = load.run()?;
        let bytes = count(outcome.bytes);
        Ok(RoundResult {
            requests: outcome.requests,
            bytes,
            megabytes_per_s: bytes / 1e6 / outcome.wall.as_secs_f64(),
            first_byte_ms: quantile(&outcome.first_byte, 0.5).as_secs_f64() * 1e3,
            cpu_per_gigabyte: (cpu()? - before) / (bytes / 1e9),
        })
    }
}

/// The measurements of one round on one route.
struct RoundResult {
    requests: u64,
    bytes: f64,
    megabytes_per_s: f64,
    first_byte_ms: f64,
    cpu_per_gigabyte: f64,
}

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let rounds = match plan.effort {
        Effort::Quick => 3,
        Effort::Full => 5,
    };
    let sets = CASES.map(|case| {
        let count = rounds * case.repeated * NETWORKS.len() * case.objects;
        FileSet { size: case.size, count }
    });
    let files = folder.path().join("files");
    let origin = start_origin(plan, folder.path(), &files, &sets)?;
    let setup = start_setup(plan, folder.path(), &origin)?;
    let mut rows = Vec::new();
    for (number, (case, set)) in CASES.into_iter().zip(sets).enumerate() {
        // Cases with the same size must not share objects, or the second would find them cached.
        let paths: Vec<String> = set.paths().map(|path| format!("case{number}/{path}")).collect();
        let mut cold: VecDeque<String> = paths.into();
        for network in NETWORKS {
            rows.extend(run_case(&setup, case, network, &mut cold, rounds)?);
        }
    }
    Ok(rows)
}

fn start_origin(plan: &Plan, folder: &Path, files: &Path, sets: &[FileSet]) -> Result<Origin> {
    for (number, set) in sets.iter().enumerate() {
        set.write(&files.join(format!("case{number}")))?;
    }
    if let Some(real) = &plan.origin {
        let origin =
            Origin { store: real.store.clone(), bucket: real.bucket.clone(), _larder: None };
        upload(&origin, files, sets)?;
        return Ok(origin);
    }
    let home = folder.join("origin");
    fs::create_dir_all(&home)?;
    let larder = Larder::start(&Settings {
        program: &plan.larder,
        folder: home,
        mount: (BUCKET, format!("file://{}", files.display())),
        store: None,
        fuse: None,
        memory_group: None,
    })?;
    let store = Store { address: larder.s3.address, keys: larder.s3.keys.clone() };
    let origin = Origin { store, bucket: BUCKET.into(), _larder: Some(larder) };
    warm(&origin, sets)?;
    Ok(origin)
}

/// Warms the origin's own cache, so that the origin is not the bottleneck.
fn warm(origin: &Origin, sets: &[FileSet]) -> Result<()> {
    let signer = Signer { address: origin.store.address, keys: origin.store.keys.clone() };
    for (number, set) in sets.iter().enumerate() {
        let requests: Result<Vec<PreparedRequest>> = set
            .paths()
            .map(|path| signer.get(&format!("/{}/case{number}/{path}", origin.bucket), set.size))
            .collect();
        let requests = requests?;
        let address = origin.store.address;
        let until = Until::Once;
        Load { address, requests: &requests, connections: 2, until }.run()?;
    }
    Ok(())
}

fn upload(origin: &Origin, files: &Path, sets: &[FileSet]) -> Result<()> {
    let signer = Signer { address: origin.store.address, keys: origin.store.keys.clone() };
    let mut connection = Connection::open(signer.address)?;
    let bucket = signer.put(&format!("/{}", origin.bucket), &[])?;
    let made = connection.exchange(&bucket.bytes, |_| {})?;
    if !matches!(made.status, 200 | 409) {
        bail!("failed to create bucket {} on the origin: status {}", origin.bucket, made.status);
    }
    for (number, set) in sets.iter().enumerate() {
        for path in set.paths().map(|path| format!("case{number}/{path}")) {
            let body = fs::read(files.join(&path))?;
            let request = signer.put(&format!("/{}/{path}", origin.bucket), &body)?;
            let reply = connection.exchange(&request.bytes, |_| {})?;
            if reply.status != 200 {
                bail!("failed to upload {path} to the origin: status {}", reply.status);
            }
        }
    }
    Ok(())
}

fn start_setup(plan: &Plan, folder: &Path, origin: &Origin) -> Result<Setup> {
    let proxy = StoreProxy::start(origin.store.address, folder)?;
    let home = folder.join("near");
    fs::create_dir_all(&home)?;
    let store = Store { address: proxy.listen, keys: origin.store.keys.clone() };
    // Prefetching would serve later GETs from the cache.
    let config = home.with_extension("toml");
    fs::write(&config, "[[rules]]\npath = '/'\nprefetch = false\n")?;
    let arguments = vec![format!("--config={}", config.display())];
    let settings = Settings {
        program: &plan.larder,
        folder: home,
        mount: (MOUNT, format!("s3://{}", origin.bucket)),
        store: Some(store),
        fuse: None,
        memory_group: None,
    };
    let larder =
        Larder::start_with(&settings, &LaunchOptions { arguments, ..LaunchOptions::default() })?;
    let direct = Signer { address: proxy.listen, keys: origin.store.keys.clone() };
    let home = folder.join("bare");
    fs::create_dir_all(&home)?;
    let nginx = Nginx::reverse_proxy(proxy.listen, &home)?;
    let through_nginx = Signer { address: nginx.address, keys: origin.store.keys.clone() };
    let bucket = origin.bucket.clone();
    Ok(Setup { proxy, direct, bucket, larder, nginx, through_nginx })
}

fn run_case(
    setup: &Setup,
    case: Case,
    network: NetworkProfile,
    cold: &mut VecDeque<String>,
    rounds: usize,
) -> Result<Vec<Row>> {
    setup.proxy.set_pace(&Throttle {
        delay_ms: Some(network.delay_ms),
        bytes_per_s: Some(network.bytes_per_s),
    })?;
    let size = FileSet { size: case.size, count: 0 }.name();
    let name = format!("{size} x {}, {}", case.connections, network.name);
    let bound = |bound| network.bounded.then_some(bound);
    let row =
        |figure, bound| Row { bench: "miss", case: name.clone(), figure, bound, ..Row::default() };
    let goal = if case.size < SEQUENTIAL_MIN { THROUGHPUT_GOAL } else { SEQUENTIAL_GOAL };
    let mut first_byte = Row {
        goal: bound(Bound::AtMost(FIRST_BYTE_GOAL)),
        ..row("ms to first byte", bound(Bound::AtMost(FIRST_BYTE_CEILING)))
    };
    let mut throughput = Row {
        goal: bound(Bound::AtLeast(goal)),
        ..row("MB / s", bound(Bound::AtLeast(THROUGHPUT_FLOOR)))
    };
    let mut requests = row("store requests / cold GET", Some(Bound::Always(1.0)));
    let mut amplification = row("store bytes / byte", None);
    let mut proxy_rate =
        Row { goal: Some(Bound::AtLeast(PROXY_GOAL)), ..row("MB / s, vs a bare proxy", None) };
    let mut proxy_latency = row("ms to first byte, vs a bare proxy", None);
    let mut cpu = row("CPU s / GB, vs a bare proxy", None);
    let routes = [Route::Larder, Route::Store, Route::BareProxy];
    for round in 0..rounds * case.repeated {
        let objects: Vec<String> = cold.drain(..case.objects).collect();
        for turn in 0..routes.len() {
            let route = routes[(round + turn) % routes.len()];
            let result = setup.fetch_all(route, case, &objects).context(name.clone())?;
            match route {
                Route::Larder => {
                    let traffic = setup.proxy.traffic()?;
                    if traffic.requests != result.requests {
                        print_requests(&setup.proxy, traffic.requests, &name)?;
                    }
                    requests.larder.push(count(traffic.requests) / count(result.requests));
                    amplification.larder.push(count(traffic.reply_bytes) / result.bytes);
                    first_byte.larder.push(result.first_byte_ms);
                    throughput.larder.push(result.megabytes_per_s);
                    proxy_latency.larder.push(result.first_byte_ms);
                    proxy_rate.larder.push(result.megabytes_per_s);
                    cpu.larder.push(result.cpu_per_gigabyte);
                }
                Route::Store => {
                    first_byte.reference.push(result.first_byte_ms);
                    throughput.reference.push(result.megabytes_per_s);
                }
                Route::BareProxy => {
                    proxy_latency.reference.push(result.first_byte_ms);
                    proxy_rate.reference.push(result.megabytes_per_s);
                    cpu.reference.push(result.cpu_per_gigabyte);
                }
            }
        }
    }
    Ok(vec![first_byte, throughput, requests, amplification, proxy_latency, proxy_rate, cpu])
}

/// Prints the latest store requests, to help explain a cold GET that caused more than one.
fn print_requests(proxy: &StoreProxy, requests: u64, case: &str) -> Result<()> {
    let shown = requests.min(SURPLUS_SHOWN);
    eprintln!("miss, {case}: {requests} requests, the last {shown}:");
    eprintln!("{}", proxy.last_requests(usize::try_from(shown)?)?);
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "measured values stay far below 2^52")]
fn count(value: u64) -> f64 {
    value as f64
}
