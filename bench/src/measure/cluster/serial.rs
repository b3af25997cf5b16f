// SPDX-License-Identifier: Apache-2.0
//! Measures the serial part of a node's work, which two cores can't show by scaling.
//!
//! A node is configured for 16 threads. Its busiest thread and its hottest lock each take some time
//! for a gigabyte, and can't take more than a second each second. That gives a *projected* ceiling.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    thread,
};

use anyhow::{Context as _, Result};
use rustix::fs::OFlags;

use super::{BUCKET, Cluster, count};
use crate::{
    load::generator::{Load, Until},
    measure::{
        data::FileSet,
        plan::Plan,
        remote_store::{self, RemoteStore},
    },
    process::{
        cpu::cpu_seconds_of_threads,
        larder::{Larder, LaunchOptions},
    },
    report::row::{Bound, Row},
};

/// Each has a reader of its own.
const FILES: FileSet = FileSet { size: 32 << 20, count: 32 };
/// How often a warm case reads the files.
const PASSES: u64 = 3;
const BLOCK: usize = 1 << 20;
/// The locks of which the process has one each.
const SHARED_LOCKS: [&str; 4] = ["catalogue", "fill_queue", "fetch_table", "unread_ranges"];
/// 100 Gbit/s, in GB/s.
const LINK: f64 = 12.5;
/// Any work that had returned to a single thread would stay below this, in GB/s.
const THREAD_FLOOR: f64 = 4.0;

/// The seconds that a node's threads and locks have taken so far.
struct Usage {
    threads: BTreeMap<PathBuf, f64>,
    locks: BTreeMap<&'static str, f64>,
}

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    FILES.write(&files)?;
    let mut store = RemoteStore::start(plan, folder.path(), &files)?;
    store.bypass_proxy();
    let mut rows = Vec::new();
    for tls in [false, true] {
        let home = plan.scratch_folder()?;
        let cluster = start(plan, &store, home.path(), tls)?;
        let [owner, reader] = &cluster.nodes[..] else { unreachable!("two were started") };
        let load = || owner.load(&format!("/{BUCKET}")).map(drop);
        if tls {
            load()?;
            rows.extend(project("sending to a peer, with TLS", owner, PASSES, || get(reader))?);
            rows.extend(project("reading from a peer, with TLS", reader, PASSES, || get(reader))?);
            continue;
        }
        rows.extend(project("a cold load", owner, 1, load)?);
        rows.push(Row {
            case: "a cold load: one file's lock".into(),
            larder: vec![gigabytes(1) / held_seconds(owner, "cache_file")?],
            ..row()
        });
        rows.extend(project("warm GETs", owner, PASSES, || get(owner))?);
        rows.extend(project("the mount, no passthrough", owner, PASSES, || read_mount(owner))?);
        rows.extend(project("sending to a peer", owner, PASSES, || get(reader))?);
        rows.extend(project("reading from a peer", reader, PASSES, || get(reader))?);
    }
    Ok(rows)
}

/// Starts an owner, and a reader that caches nothing.
fn start(plan: &Plan, store: &RemoteStore, home: &Path, tls: bool) -> Result<Cluster> {
    let options = |name: &str, more: &str| -> Result<LaunchOptions> {
        let path = home.join(name);
        let config =
            format!("threads = 16\nfuse.passthrough = 'off'\n[cluster]\ntls = {tls}\n{more}");
        fs::write(&path, config)?;
        let arguments = vec![format!("--config={}", path.display())];
        Ok(LaunchOptions { arguments, has_fuse: true, ..LaunchOptions::default() })
    };
    let no_cache = format!("cache_only = true\n[[rules]]\npath = '/{BUCKET}'\ncache = false");
    let nodes = vec![options("owner.toml", "")?, options("reader.toml", &no_cache)?];
    let uri = format!("s3://{}", remote_store::BUCKET);
    Cluster::start_on(plan, home, &uri, Some(store.endpoint()), nodes)
}

/// Returns the ceilings of `node`, for `work` that passes over the files once each time.
fn project(
    case: &str,
    node: &Larder,
    passes: u64,
    work: impl Fn() -> Result<()>,
) -> Result<Vec<Row>> {
    let before = Usage::of(node)?;
    (0..passes).try_for_each(|_| work())?;
    let after = Usage::of(node)?;
    let (thread, thread_seconds) = largest_increase(&before.threads, &after.threads);
    let (lock, lock_seconds) = largest_increase(&before.locks, &after.locks);
    let name = fs::read_to_string(thread.join("comm")).unwrap_or_default();
    let all: f64 = increases(&before.threads, &after.threads).map(|(_, seconds)| seconds).sum();
    let mut rows = vec![
        Row {
            case: format!("{case}: thread {}", name.trim()),
            larder: vec![gigabytes(passes) / thread_seconds],
            bound: Some(Bound::AtLeast(THREAD_FLOOR)),
            ..row()
        },
        Row {
            case: format!("{case}: all threads"),
            figure: "CPU s / GB",
            larder: vec![all / gigabytes(passes)],
            goal: None,
            ..row()
        },
    ];
    // Locks that are taken very rarely have no sample.
    if lock_seconds > 0.0 {
        rows.push(Row {
            case: format!("{case}: lock {lock}"),
            larder: vec![gigabytes(passes) / lock_seconds],
            bound: Some(Bound::AtLeast(LINK)),
            ..row()
        });
    }
    Ok(rows)
}

impl Usage {
    fn of(node: &Larder) -> Result<Self> {
        let locks = SHARED_LOCKS.into_iter().map(|lock| Ok((lock, held_seconds(node, lock)?)));
        let locks = locks.collect::<Result<_>>()?;
        Ok(Self { threads: cpu_seconds_of_threads(node.server.pid())?, locks })
    }
}

fn increases<'a, K: Ord>(
    before: &'a BTreeMap<K, f64>,
    after: &'a BTreeMap<K, f64>,
) -> impl Iterator<Item = (&'a K, f64)> {
    after.iter().map(|(key, seconds)| (key, seconds - before.get(key).unwrap_or(&0.0)))
}

fn largest_increase<'a, K: Ord>(
    before: &'a BTreeMap<K, f64>,
    after: &'a BTreeMap<K, f64>,
) -> (&'a K, f64) {
    let largest = increases(before, after).max_by(|(_, one), (_, other)| one.total_cmp(other));
    largest.expect("there are threads and locks")
}

fn held_seconds(node: &Larder, lock: &str) -> Result<f64> {
    let name = format!("larder_mutex_held_seconds_total{{lock=\"{lock}\"}}");
    Ok(node.metric(&name)?.unwrap_or(0.0))
}

fn get(node: &Larder) -> Result<()> {
    let request = |path| node.s3.get(&format!("/{BUCKET}/{path}"), FILES.size);
    let requests = &FILES.paths().map(request).collect::<Result<Vec<_>>>()?;
    let address = node.s3.address;
    Load { address, requests, connections: FILES.count, until: Until::Once }.run().map(drop)
}

/// Reads with `O_DIRECT`, so that each pass reaches Larder.
fn read_mount(node: &Larder) -> Result<()> {
    let root = &node.mount_point().context("the node has no mount")?.join(BUCKET);
    let read = |path: String| -> Result<()> {
        let direct = OFlags::DIRECT.bits().cast_signed();
        let file = File::options().read(true).custom_flags(direct).open(root.join(path))?;
        let mut buffer = vec![0; 2 * BLOCK];
        let aligned = buffer.as_ptr().align_offset(rustix::param::page_size());
        for offset in (0..FILES.size).step_by(BLOCK) {
            file.read_exact_at(&mut buffer[aligned..][..BLOCK], offset)?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let readers: Vec<_> = FILES.paths().map(|it| scope.spawn(move || read(it))).collect();
        readers.into_iter().try_for_each(|it| it.join().expect("no reader panics"))
    })
}

fn gigabytes(passes: u64) -> f64 {
    count(passes * FILES.size * FILES.count as u64) / 1e9
}

fn row() -> Row {
    let goal = Some(Bound::AtLeast(LINK));
    Row { bench: "serial", figure: "projected GB / s", goal, ..Row::default() }
}
