// SPDX-License-Identifier: Apache-2.0
//! Cold reads of large files from a store that limits only each connection, as Amazon S3 does on a
//! link of 100 Gbit/s. The references are the AWS Common Runtime and s5cmd.
//!
//! Two cores can't move that much, so time is *stretched*: each connection is slowed, and the
//! latency is lengthened, by one factor. The figure is how many connections' worth arrives.

use std::{
    fs::{self, File},
    io::Read as _,
    path::Path,
    process::{Command, Stdio},
    thread,
};

use anyhow::{Context as _, Result, ensure};
use larder_core::Clock;

use super::{
    data::FileSet,
    plan::Plan,
    python::Python,
    remote_store::{BUCKET, CacheOptions, MOUNT, RemoteStore},
};
use crate::{
    load::generator::{Load, Until},
    process::larder::{Larder, LaunchOptions, isolate},
    proxy::control::Throttle,
    report::row::{Bound, Row},
};

const STRETCH: u64 = 32;
const CONNECTION_BYTES_PER_S: u64 = 85_000_000 / STRETCH;
const LATENCY_MS: f64 = 30.0 * STRETCH as f64;
const ONE: FileSet = FileSet { size: 4 << 30, count: 1 };
const EIGHT: FileSet = FileSet { size: 512 << 20, count: 8 };

const CRT: Python = Python {
    interpreter: ".tools/crt/bin/python",
    install: "./check --full --only tools",
    scripts: "bench",
};
const S5CMD: &str = ".tools/bin/s5cmd";
/// As many as the Common Runtime opens for 100 Gbit/s.
const S5CMD_CONNECTIONS: usize = 250;

/// What the manual recommends for a link of 100 Gbit/s.
const WIDE_SETTING: &str = "max_concurrent_requests = 512";

/// The front end or command by which a case reads its files.
#[derive(Debug, Clone, Copy)]
enum Way {
    Mount,
    Get,
    Load,
}

/// One row of the table. Its bounds are in connections' worth.
#[derive(Debug, Clone, Copy)]
struct Case {
    name: &'static str,
    way: Way,
    files: FileSet,
    floor: f64,
    goal: f64,
}

const CASES: [Case; 4] = [
    Case { name: "one reader on the mount", way: Way::Mount, files: ONE, floor: 24.0, goal: 24.0 },
    Case { name: "one GET", way: Way::Get, files: ONE, floor: 24.0, goal: 24.0 },
    Case { name: "eight readers", way: Way::Mount, files: EIGHT, floor: 24.0, goal: 120.0 },
    Case { name: "load of one file", way: Way::Load, files: ONE, floor: 32.0, goal: 120.0 },
];

/// Runs the benchmark. The latency decides the times, so one round is enough.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    CRT.ensure_installed()?;
    ensure_only_loopback()?;
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    [ONE, EIGHT].iter().try_for_each(|it| it.write(&files))?;
    let store = RemoteStore::start(plan, folder.path(), &files)?;
    store.proxy.set_pace(&Throttle { delay_ms: Some(LATENCY_MS), bytes_per_s: Some(0) })?;
    store.proxy.slow_bodies(CONNECTION_BYTES_PER_S)?;
    let references = [
        ("the AWS CRT", worth(ONE, || with_crt(&store))?),
        ("s5cmd", worth(ONE, || with_s5cmd(&store, &folder.path().join("download")))?),
    ];
    let mut rows = Vec::new();
    for case in CASES {
        let row = |name: String, worth| Row {
            bench: "wide-link",
            case: name,
            figure: "connections' worth",
            larder: vec![worth],
            goal: Some(Bound::AtLeast(case.goal)),
            ..Row::default()
        };
        let by_default = row(case.name.into(), through_larder(plan, &store, case, "")?);
        rows.push(Row { bound: Some(Bound::AtLeast(case.floor)), ..by_default });
        if case.goal <= case.floor {
            continue;
        }
        let widened = through_larder(plan, &store, case, WIDE_SETTING)?;
        let name = format!("{}, 512 requests", case.name);
        rows.push(row(name.clone(), widened));
        if let Way::Load = case.way {
            rows.extend(references.map(|(reference, worth)| Row {
                reference: vec![worth],
                goal: Some(Bound::AtLeast(1.0)),
                ..row(format!("{name}, against {reference}"), widened)
            }));
        }
    }
    Ok(rows)
}

/// The references may look for the metadata service of a cloud, and must not find one.
fn ensure_only_loopback() -> Result<()> {
    let routes = fs::read_to_string("/proc/self/net/route")?;
    ensure!(
        routes.lines().count() <= 1,
        "this needs a network namespace with only loopback; run it as\n  \
         unshare --net sh -c 'ip link set lo up && bench wide-link'"
    );
    Ok(())
}

/// Returns the throughput of `read`, divided by that of one connection.
fn worth(files: FileSet, read: impl FnOnce() -> Result<()>) -> Result<f64> {
    let clock = Clock::system();
    let start = clock.elapsed();
    read()?;
    let seconds = (clock.elapsed() - start).as_secs_f64();
    Ok((files.size * files.count as u64) as f64 / seconds / CONNECTION_BYTES_PER_S as f64)
}

/// Reads through a new Larder, which knows nothing of the store, with one `setting` of its mount.
fn through_larder(plan: &Plan, store: &RemoteStore, case: Case, setting: &str) -> Result<f64> {
    let home = plan.scratch_folder()?;
    let mount = home.path().join("mount");
    let folder = home.path().join("larder");
    let options = CacheOptions { folder, fuse: Some(mount.clone()), memory_group: None };
    let config = home.path().join("larder.toml");
    fs::write(&config, format!("[[mount]]\nname = '{MOUNT}'\nuri = 's3://{BUCKET}'\n{setting}"))?;
    let arguments = vec![format!("--config={}", config.display())];
    let launch = LaunchOptions { arguments, ..LaunchOptions::default() };
    let larder = store.start_build(&plan.larder, options, &launch)?;
    let Case { way, files, .. } = case;
    worth(files, || match way {
        Way::Mount => read_files(&mount.join(MOUNT), files),
        Way::Get => get(&larder, files),
        Way::Load => larder.load(&format!("/{MOUNT}/{}", files.path(0))).map(drop),
    })
}

/// Reads each file on a thread of its own.
fn read_files(root: &Path, files: FileSet) -> Result<()> {
    let read = |path: String| {
        let mut file = File::open(root.join(&path))?;
        let mut block = vec![0; 1 << 20];
        for _ in 0..files.size >> 20 {
            file.read_exact(&mut block).with_context(|| format!("failed to read {path}"))?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let readers: Vec<_> = files.paths().map(|it| scope.spawn(move || read(it))).collect();
        readers.into_iter().try_for_each(|it| it.join().expect("no reader panics"))
    })
}

fn get(larder: &Larder, files: FileSet) -> Result<()> {
    let requests = [larder.s3.get(&format!("/{MOUNT}/{}", files.path(0)), files.size)?];
    let address = larder.s3.address;
    let done = Load { address, requests: &requests, connections: 1, until: Until::Once }.run()?;
    ensure!(done.bytes == files.size, "received {} of {} bytes", done.bytes, files.size);
    Ok(())
}

fn with_crt(store: &RemoteStore) -> Result<()> {
    let path = format!("/{BUCKET}/{}", ONE.path(0));
    let bytes: u64 = CRT.run("crt_download.py", &[&path], Some(&store.direct))?;
    ensure!(bytes == ONE.size, "the CRT received {bytes} of {} bytes", ONE.size);
    Ok(())
}

fn with_s5cmd(store: &RemoteStore, target: &Path) -> Result<()> {
    let mut command = Command::new(S5CMD);
    isolate(&mut command, Some(&store.endpoint()));
    command.arg(format!("--endpoint-url=http://{}", store.direct.address));
    command.args(["cp", &format!("--concurrency={S5CMD_CONNECTIONS}"), "--part-size=8"]);
    command.arg(format!("s3://{BUCKET}/{}", ONE.path(0))).arg(target).stdout(Stdio::null());
    let status = command.status().with_context(|| format!("failed to run {S5CMD}"))?;
    ensure!(status.success() && fs::metadata(target)?.len() == ONE.size, "s5cmd failed");
    Ok(fs::remove_file(target)?)
}
