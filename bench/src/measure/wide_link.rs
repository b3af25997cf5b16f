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
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use larder_core::Clock;

use super::{
    plan::Plan,
    python::Python,
    remote_store::{BUCKET, MOUNT},
};
use crate::{
    generated::FileSet,
    load::{
        generator::{Load, Until, quantile},
        signing::Signer,
    },
    process::{
        cpu::idle_seconds,
        generated_store::GeneratedStore,
        larder::{Larder, LaunchOptions, Settings, Store, isolate},
        pace::Pace,
        wait::idle,
    },
    report::row::{Bound, Row},
};

const STRETCH: u64 = 48;
const PACE: Pace =
    Pace { bytes_per_s: 85_000_000 / STRETCH, latency: Duration::from_millis(30 * STRETCH) };
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
const ONE: Files = Files { directory: "one", size: 4 << 30, count: 1 };
const EIGHT: Files = Files { directory: "eight", size: 2 << 30, count: 8 };
/// Read one after another, half of them alone and half beside a load.
const SMALL: Files = Files { directory: "small", size: 4 << 10, count: 24 };

const CRT: Python = Python {
    interpreter: ".tools/crt/bin/python",
    install: "./check --full --only tools",
    scripts: "bench",
};
const S5CMD: &str = ".tools/bin/s5cmd";
/// As many as the Common Runtime opens for 100 Gbit/s.
const S5CMD_CONNECTIONS: usize = 250;

/// Files of one size in the store.
#[derive(Debug, Clone, Copy)]
struct Files {
    directory: &'static str,
    size: u64,
    count: usize,
}

impl Files {
    fn generated(self) -> FileSet {
        FileSet {
            is_flat: true,
            ..FileSet::tree(self.directory, self.count as u64, self.size as usize)
        }
    }

    fn bytes(self) -> u64 {
        self.size * self.count as u64
    }

    fn path(self, number: usize) -> String {
        self.generated().key(number as u64)
    }

    fn paths(self) -> impl Iterator<Item = String> {
        (0..self.count).map(move |number| self.path(number))
    }
}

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
    files: Files,
    floor: f64,
    goal: f64,
}

#[derive(Debug, Clone, Copy)]
struct Transfer {
    /// The throughput, divided by that of one connection.
    worth: f64,
    /// The share of the time in which the store sent the first tenth of the bytes.
    ramp: f64,
    /// The steady-state throughput, from 10 % to 90 % of the bytes, in connections' worth.
    steady_worth: f64,
    /// The CPU utilization in the steady state.
    steady_busy: f64,
}

/// The store's byte count and the machine's idle time, at one moment of a transfer.
#[derive(Debug, Clone, Copy)]
struct Sample {
    seconds: f64,
    sent_bytes: u64,
    idle_seconds: f64,
}

const CASES: [Case; 4] = [
    Case { name: "one reader on the mount", way: Way::Mount, files: ONE, floor: 24.0, goal: 24.0 },
    Case { name: "one GET", way: Way::Get, files: ONE, floor: 24.0, goal: 24.0 },
    Case { name: "eight readers", way: Way::Mount, files: EIGHT, floor: 80.0, goal: 120.0 },
    Case { name: "load of one file", way: Way::Load, files: ONE, floor: 80.0, goal: 120.0 },
];

/// Runs the benchmark. The latency decides the times, so one round is enough.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    CRT.ensure_installed()?;
    ensure_only_loopback()?;
    let folder = plan.scratch_folder()?;
    let server =
        GeneratedStore::start_paced([ONE, EIGHT, SMALL].map(Files::generated).into(), PACE)?;
    let store = &server.store;
    let download = folder.path().join("download");
    let references = || -> Result<_> {
        Ok([
            ("the AWS CRT", time_transfer(&server, ONE, || with_crt(store))?),
            ("s5cmd", time_transfer(&server, ONE, || with_s5cmd(store, &download))?),
        ])
    };
    let mut rows = Vec::new();
    let is_selected = |name: &str| plan.part.as_ref().is_none_or(|part| name.contains(part));
    for case in CASES.into_iter().filter(|it| is_selected(it.name)) {
        let row = |name: String, worth| Row {
            bench: "wide-link",
            case: name,
            figure: "connections' worth",
            larder: vec![worth],
            goal: Some(Bound::AtLeast(case.goal)),
            ..Row::default()
        };
        let sent_before = server.sent_bytes();
        let Transfer { worth: reached, ramp, steady_worth, steady_busy } =
            with_larder(plan, store, |larder| read_case(&server, larder, case))?;
        let copies = (server.sent_bytes() - sent_before) as f64 / case.files.bytes() as f64;
        rows.push(Row {
            bound: Some(Bound::AtLeast(case.floor)),
            ..row(case.name.into(), reached)
        });
        for (figure, value) in [
            ("share of the time for the first tenth", ramp),
            ("connections' worth of the next eight", steady_worth),
            ("share of the CPU in use meanwhile", steady_busy),
            ("store bytes / byte", copies),
        ] {
            rows.push(Row { figure, goal: None, ..row(case.name.into(), value) });
        }
        if let Way::Load = case.way {
            rows.extend(references()?.map(|(reference, Transfer { worth, .. })| Row {
                reference: vec![worth],
                goal: Some(Bound::AtLeast(1.0)),
                ..row(format!("{}, against {reference}", case.name), reached)
            }));
        }
    }
    if is_selected("small") {
        rows.push(with_larder(plan, store, small_reads_beside_a_load)?);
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

fn time_transfer(
    server: &GeneratedStore,
    files: Files,
    read: impl FnOnce() -> Result<()> + Send,
) -> Result<Transfer> {
    // The writes of the previous case would take the disk.
    rustix::fs::sync();
    let samples = sample_during(server, read)?;
    let after_tenths = |tenths: u64| {
        let bytes = samples[0].sent_bytes + files.bytes() * tenths / 10;
        samples.iter().find(|it| it.sent_bytes >= bytes).context("the store sent too little")
    };
    let from = after_tenths(1)?;
    let to = after_tenths(9)?;
    let seconds = samples[samples.len() - 1].seconds;
    let steady_seconds = to.seconds - from.seconds;
    let worth = |bytes: u64, seconds: f64| bytes as f64 / seconds / PACE.bytes_per_s as f64;
    Ok(Transfer {
        worth: worth(files.bytes(), seconds),
        ramp: from.seconds / seconds,
        steady_worth: worth(to.sent_bytes - from.sent_bytes, steady_seconds),
        steady_busy: 1.0 - (to.idle_seconds - from.idle_seconds) / steady_seconds,
    })
}

/// Runs `read`, and returns samples from before its start until after its end.
fn sample_during(
    server: &GeneratedStore,
    read: impl FnOnce() -> Result<()> + Send,
) -> Result<Vec<Sample>> {
    let clock = Clock::system();
    let sample = || -> Result<Sample> {
        Ok(Sample {
            seconds: clock.elapsed().as_secs_f64(),
            sent_bytes: server.sent_bytes(),
            idle_seconds: idle_seconds()?,
        })
    };
    let mut samples = vec![sample()?];
    thread::scope(|scope| {
        let reader = scope.spawn(read);
        while !reader.is_finished() {
            idle(SAMPLE_INTERVAL);
            samples.push(sample()?);
        }
        reader.join().expect("the reader does not panic")
    })?;
    Ok(samples)
}

/// Runs `measure` on a new Larder with default settings, which knows nothing of the store.
fn with_larder<T>(
    plan: &Plan,
    store: &Store,
    measure: impl FnOnce(&Larder) -> Result<T>,
) -> Result<T> {
    let home = plan.scratch_folder()?;
    let settings = Settings {
        program: &plan.larder,
        folder: home.path().to_owned(),
        mount: (MOUNT, format!("s3://{BUCKET}")),
        store: Some(store.clone()),
        fuse: Some(home.path().join("mount")),
        memory_group: None,
    };
    measure(&Larder::start_with(&settings, &LaunchOptions::default())?)
}

fn read_case(server: &GeneratedStore, larder: &Larder, case: Case) -> Result<Transfer> {
    let Case { way, files, .. } = case;
    let root = larder.mount_point().context("Larder has no mount")?.join(MOUNT);
    time_transfer(server, files, || match way {
        Way::Mount => read_files(&root, files),
        Way::Get => get(larder, files),
        Way::Load => load(larder, files),
    })
}

fn load(larder: &Larder, files: Files) -> Result<()> {
    larder.load(&format!("/{MOUNT}/{}", files.path(0))).map(drop)
}

fn small_reads_beside_a_load(larder: &Larder) -> Result<Row> {
    let request = |path| larder.s3.get(&format!("/{MOUNT}/{path}"), SMALL.size);
    let requests = SMALL.paths().map(request).collect::<Result<Vec<_>>>()?;
    let (first, second) = requests.split_at(SMALL.count / 2);
    let slowest = |requests| -> Result<f64> {
        let reads =
            Load { address: larder.s3.address, requests, connections: 1, until: Until::Once };
        Ok(quantile(&reads.run()?.total, 1.0).as_secs_f64())
    };
    rustix::fs::sync();
    let alone = slowest(first)?;
    let beside = thread::scope(|scope| {
        let loading = scope.spawn(|| load(larder, ONE));
        let beside = slowest(second);
        loading.join().expect("the load does not panic").and(beside)
    })?;
    Ok(Row {
        bench: "wide-link",
        case: "the slowest small read beside a load, against none".into(),
        figure: "seconds",
        larder: vec![beside],
        reference: vec![alone],
        bound: Some(Bound::AtMost(1.25)),
        goal: None,
        ..Row::default()
    })
}

/// Reads each file on a thread of its own.
fn read_files(root: &Path, files: Files) -> Result<()> {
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

fn get(larder: &Larder, files: Files) -> Result<()> {
    let requests = [larder.s3.get(&format!("/{MOUNT}/{}", files.path(0)), files.size)?];
    let address = larder.s3.address;
    let done = Load { address, requests: &requests, connections: 1, until: Until::Once }.run()?;
    ensure!(done.bytes == files.size, "received {} of {} bytes", done.bytes, files.size);
    Ok(())
}

fn with_crt(store: &Store) -> Result<()> {
    let path = format!("/{BUCKET}/{}", ONE.path(0));
    let signer = Signer { address: store.address, keys: store.keys.clone() };
    let bytes: u64 = CRT.run("crt_download.py", &[&path], Some(&signer))?;
    ensure!(bytes == ONE.size, "the CRT received {bytes} of {} bytes", ONE.size);
    Ok(())
}

fn with_s5cmd(store: &Store, target: &Path) -> Result<()> {
    let mut command = Command::new(S5CMD);
    isolate(&mut command, Some(store));
    command.arg(format!("--endpoint-url=http://{}", store.address));
    command.args(["cp", &format!("--concurrency={S5CMD_CONNECTIONS}"), "--part-size=8"]);
    command.arg(format!("s3://{BUCKET}/{}", ONE.path(0))).arg(target).stdout(Stdio::null());
    let status = command.status().with_context(|| format!("failed to run {S5CMD}"))?;
    ensure!(status.success() && fs::metadata(target)?.len() == ONE.size, "s5cmd failed");
    Ok(fs::remove_file(target)?)
}
