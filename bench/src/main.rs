// SPDX-License-Identifier: Apache-2.0
//! `bench`: measures Larder and a reference side by side, and prints the ratios.
//!
//! Exits with 0 if every bound is met, 1 if one is missed, and 2 if a benchmark could not run.

use std::{env, net::SocketAddr, num::NonZeroUsize, path::PathBuf, process::ExitCode};

use anyhow::{Context, Result, ensure};
use clap::{Parser, Subcommand};
use larder_bench::{
    load::signing::S3Credentials,
    measure::{
        access_log, amplification, baseline, cached_reads, cluster, fast_link, first_epoch,
        full_cache, fuse_read, growth, jobs, memory, miss, mount, noise, pages, parquet,
        plan::{Effort, Plan, RealOrigin},
        programs, restart, rights, s3_get, scale, small_files, snapshot, stat, steps, store_proxy,
        streams, tables, training, trees, walk, warm_mount, wide_link, wide_upload, write,
    },
    policy,
    process::larder::Store,
    report::{chart, json, row::Row, table},
};

/// Benchmarks Larder side by side with reference systems, and prints ratios with their spread.
#[derive(Debug, Parser)]
#[command(name = "bench", version)]
struct Arguments {
    #[command(subcommand)]
    what: Benchmark,
    /// Path of the `larder` binary to measure.
    #[arg(long, global = true, default_value = "target/release/larder")]
    larder: PathBuf,
    /// Another `larder` binary to compare with. Some benchmarks take several.
    #[arg(long, global = true)]
    baseline: Vec<PathBuf>,
    /// Also write the results of every round to this JSON file.
    #[arg(long, global = true)]
    json: Option<PathBuf>,
    /// Also draw the rows that have a reference, as a chart in this SVG file.
    #[arg(long, global = true)]
    chart: Option<PathBuf>,
    /// Parent of the scratch directories; use a disk like the one that holds Larder's cache.
    #[arg(long, global = true)]
    scratch: Option<PathBuf>,
    /// Run for a minute or two (the default).
    #[arg(long, global = true, conflicts_with = "full")]
    quick: bool,
    /// Run more and longer rounds, for results that will be published.
    #[arg(long, global = true)]
    full: bool,
    /// The number of rounds. The default is 3, or 9 with --full. Some benchmarks ignore it.
    #[arg(long, global = true)]
    rounds: Option<NonZeroUsize>,
    /// A real S3 server for `miss`, as HOST:PORT, with credentials from AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY. By default a second Larder serves a directory.
    #[arg(long, global = true)]
    origin: Option<SocketAddr>,
    /// A writable bucket on the --origin server.
    #[arg(long, global = true, default_value = "larder-bench")]
    bucket: String,
    /// Run one part of `training`: warm, cold, utilization, checkpoint or model; of `scale`:
    /// files, walk, nodes, join or soak; of `rollout`: cache-only, equal or everywhere; of
    /// `wide-link`: mount, GET, eight, load or small; of `cached-reads`: large or small; of
    /// `s3-get`: many; or of `far-writes` and `tasks`: write-through or write-back, and lone or
    /// two, with commas between them.
    #[arg(long, global = true)]
    part: Option<String>,
    /// The number of files, nodes or seconds for that part of `scale`.
    #[arg(long, global = true, requires = "part")]
    #[arg(value_parser = clap::value_parser!(u64).range(10..))]
    count: Option<u64>,
}

type Measure = fn(&Plan) -> Result<Vec<Row>>;

#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
enum Benchmark {
    /// Warm S3 GETs, compared with nginx using sendfile.
    S3Get,
    /// Warm S3 GETs with and without the access log.
    AccessLog,
    /// Warm S3 GETs by a key with a policy, compared with the owner's key.
    Rights,
    /// Warm reads over S3 and on the mount, compared with another build of Larder.
    Baseline,
    /// Time per item when the workload grows tenfold.
    Growth,
    /// Millions of files, many nodes and hours of work, on a store that generates its content.
    Scale,
    /// Snapshot operations, compared with a listing.
    Snapshot,
    /// FUSE reads of a cached file, compared with reading the original.
    FuseRead,
    /// Small operations on the mount, compared with s3fs.
    Mount,
    /// Unchanged programs on a writable mount, compared with a local disk and JuiceFS.
    Programs,
    /// A shuffled epoch and the imports of Python on a cold mount.
    FirstEpoch,
    /// Default settings and a full cache, after the first minute.
    FullCache,
    /// Repeated reads on the mount, compared with local files and other mounts.
    WarmMount,
    /// The first open of a loaded GiB, and small files, compared with the limits of the machine.
    CachedReads,
    /// The longest pause that clients see when Larder is killed or restarted.
    Restart,
    /// Cold GETs, compared with reading from the store directly.
    Miss,
    /// A large cold read on loopback, compared with a download and other mounts.
    FastLink,
    /// A large cold GET from a store with low per-stream bandwidth.
    Streams,
    /// Large cold reads from a store that limits only each connection. Not part of `all`.
    WideLink,
    /// Large uploads to Google and Azure, which limit only each connection. Not part of `all`.
    WideUpload,
    /// Loading a tree of small files, compared with `cp -r`.
    SmallFiles,
    /// Copying cold small files from the mount, compared with sequential GETs.
    Walk,
    /// Writes through S3 and the mount, compared with writing to the store directly.
    Write,
    /// Cold backward, strided and consecutive range reads, compared with one GET per range.
    Steps,
    /// TPC-H with DuckDB on Parquet: cold against direct store access, warm against local files.
    Parquet,
    /// TPC-H Q6 with a cold cache and after dropping the page cache, compared with other mounts.
    FirstQuery,
    /// Store traffic caused by cold random and sequential reads.
    Amplification,
    /// Thousands of slow readers under a memory limit.
    Memory,
    /// A cluster of Larder nodes: peer reads, node failure and scaling.
    Cluster,
    /// One model on 32 nodes with throttled links, compared with one node. Not part of `all`.
    Rollout,
    /// The ceilings that the busiest thread and the hottest lock imply for 16 threads.
    Serial,
    /// Small changes on the mount, on one node and on two, against `--baseline`. Not part of `all`.
    SmallWrites,
    /// Programs that write to a distant store, against rclone and JuiceFS. Not part of `all`.
    FarWrites,
    /// A day of everyday tasks on a distant store, against rclone and JuiceFS. Not part of `all`.
    Tasks,
    /// Queries of loaded Iceberg and Delta tables, compared with direct store access, and the delay
    /// of change notifications.
    Tables,
    /// A sync between two stores, compared with rclone and s5cmd, which must be on the PATH.
    Jobs,
    /// `rsync -a`, `tar x`, `mv` and `rm -r` on the mount, compared with an rclone mount.
    Trees,
    /// Epochs of a PyTorch data loader, a checkpoint and a model, compared with local files and
    /// with other clients.
    Training,
    /// Lookups in the metadata store.
    Stat,
    /// Page store reads compared with `pread`, and puts into a full cache compared with raw disk
    /// writes.
    Pages,
    /// Delay accuracy, rate accuracy and throughput of the store proxy.
    StoreProxy,
    /// nginx compared with itself, to show the measurement noise.
    Noise,
    /// Miss ratios of Larder's eviction policy and of published policies, on generated or recorded
    /// traces.
    Policy {
        /// A trace file: .csv (`name,size` or `segment,page`), or oracleGeneral (.bin).
        #[arg(long)]
        trace: Vec<PathBuf>,
        /// Write the generated traces to this directory in oracleGeneral format, and exit.
        #[arg(long)]
        export: Option<PathBuf>,
    },
    /// The sampled miss-ratio curve compared with a full simulation, on generated or recorded
    /// traces.
    Advise {
        /// A trace file, in the same formats as for `policy`.
        #[arg(long)]
        trace: Vec<PathBuf>,
        /// Maximum number of sampled segments; defaults to the limit that a worker uses.
        #[arg(long)]
        segments: Option<usize>,
    },
    /// All benchmarks except `baseline`, `jobs`, `trees`, `training`, `scale`, `policy` and
    /// `advise`.
    All,
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("bench: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// The benchmarks in the order that `all` runs them, starting with those of the harness itself.
const BENCHES: [(Benchmark, Measure); 42] = [
    (Benchmark::Noise, noise::measure),
    (Benchmark::StoreProxy, store_proxy::measure),
    (Benchmark::Stat, stat::measure),
    (Benchmark::Pages, pages::measure),
    (Benchmark::S3Get, s3_get::measure),
    (Benchmark::AccessLog, access_log::measure),
    (Benchmark::Rights, rights::measure),
    (Benchmark::Baseline, baseline::measure),
    (Benchmark::Growth, growth::measure),
    (Benchmark::Scale, scale::measure),
    (Benchmark::Snapshot, snapshot::measure),
    (Benchmark::FuseRead, fuse_read::measure),
    (Benchmark::Mount, mount::measure),
    (Benchmark::Programs, programs::measure),
    (Benchmark::FirstEpoch, first_epoch::measure),
    (Benchmark::FullCache, full_cache::measure),
    (Benchmark::WarmMount, warm_mount::measure),
    (Benchmark::CachedReads, cached_reads::measure),
    (Benchmark::Restart, restart::measure),
    (Benchmark::Miss, miss::measure),
    (Benchmark::FastLink, fast_link::measure),
    (Benchmark::Streams, streams::measure),
    (Benchmark::WideLink, wide_link::measure),
    (Benchmark::WideUpload, wide_upload::measure),
    (Benchmark::SmallFiles, small_files::measure),
    (Benchmark::Walk, walk::measure),
    (Benchmark::Write, write::measure),
    (Benchmark::Steps, steps::measure),
    (Benchmark::Parquet, parquet::measure),
    (Benchmark::FirstQuery, parquet::measure_first_query),
    (Benchmark::Amplification, amplification::measure),
    (Benchmark::Memory, memory::measure),
    (Benchmark::Cluster, cluster::measure),
    (Benchmark::Rollout, cluster::rollout::measure),
    (Benchmark::Serial, cluster::serial::measure),
    (Benchmark::SmallWrites, cluster::small_writes::measure),
    (Benchmark::FarWrites, cluster::far_writes::measure),
    (Benchmark::Tasks, cluster::tasks::measure),
    (Benchmark::Tables, tables::measure),
    (Benchmark::Jobs, jobs::measure),
    (Benchmark::Trees, trees::measure),
    (Benchmark::Training, training::measure),
];
/// The benchmarks that `all` leaves out, because they need further programs or take long.
const NOT_IN_ALL: [Benchmark; 12] = [
    Benchmark::Baseline,
    Benchmark::FullCache,
    Benchmark::WideLink,
    Benchmark::WideUpload,
    Benchmark::Jobs,
    Benchmark::Trees,
    Benchmark::Training,
    Benchmark::Scale,
    Benchmark::Rollout,
    Benchmark::SmallWrites,
    Benchmark::FarWrites,
    Benchmark::Tasks,
];

/// Runs the selected benchmarks. Returns whether every bound is met.
fn run(arguments: &Arguments) -> Result<bool> {
    if let Benchmark::Policy { trace, export } = &arguments.what {
        return policy::run(trace, export.as_deref(), arguments.json.as_deref());
    }
    if let Benchmark::Advise { trace, segments } = &arguments.what {
        return policy::advise(trace, *segments, arguments.json.as_deref());
    }
    let plan = plan(arguments)?;
    let mut rows = Vec::new();
    let mut missing = Vec::new();
    for (what, measure) in BENCHES {
        if arguments.what == what
            || (arguments.what == Benchmark::All && !NOT_IN_ALL.contains(&what))
        {
            eprintln!("measuring {what:?}");
            // Continue after a failure: the other benchmarks' results are still useful.
            match measure(&plan) {
                Ok(measured) => rows.extend(measured),
                Err(error) => {
                    eprintln!("bench: {what:?}: {error:#}");
                    missing.push(format!("{what:?}"));
                }
            }
        }
    }
    println!("{}", table::render(&rows));
    if let Some(path) = &arguments.json {
        json::save(path, &format!("{:?}", plan.effort), &rows)?;
    }
    if let Some(path) = &arguments.chart {
        chart::save(path, &rows)?;
    }
    ensure!(missing.is_empty(), "some benchmarks could not run: {}", missing.join(", "));
    Ok(rows.iter().all(|row| row.holds() != Some(false)))
}

fn plan(arguments: &Arguments) -> Result<Plan> {
    let origin = arguments.origin.map(|address| {
        let keys = S3Credentials {
            access: env::var("AWS_ACCESS_KEY_ID").context("AWS_ACCESS_KEY_ID is not set")?,
            secret: env::var("AWS_SECRET_ACCESS_KEY")
                .context("AWS_SECRET_ACCESS_KEY is not set")?,
        };
        let store = Store { address, keys };
        anyhow::Ok(RealOrigin { store, bucket: arguments.bucket.clone() })
    });
    Ok(Plan {
        effort: if arguments.full { Effort::Full } else { Effort::Quick },
        rounds: arguments.rounds.map(NonZeroUsize::get),
        larder: arguments.larder.clone(),
        baseline: arguments.baseline.clone(),
        scratch: arguments.scratch.clone().unwrap_or_else(env::temp_dir),
        origin: origin.transpose()?,
        part: arguments.part.clone(),
        count: arguments.count,
    })
}
