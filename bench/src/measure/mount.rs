// SPDX-License-Identifier: Apache-2.0
//! Compares the CPU time of small operations on the mount with s3fs on the same store, across many
//! different names and offsets.
//!
//! The kernel's dentry cache is dropped before each case, which requires root, and `O_DIRECT`
//! bypasses the page cache. So every operation reaches the measured process.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
};

use anyhow::{Context, Result, bail};
use larder_core::Random;

use super::{
    data::write_random,
    fuse_read::open_direct,
    plan::Plan,
    remote_store::{BUCKET, CacheOptions, MOUNT, RemoteStore},
};
use crate::{
    process::{cpu::cpu_seconds, s3fs::S3fs},
    report::row::{Bound, Row},
};

/// Number of files in the directory used for lookups and listings.
const NAMES: u64 = 16_384;
/// Number of cold files per round.
const COLD: u64 = 512;
const LENGTH: u64 = 4 << 10;
const BIG: u64 = 64 << 20;
const READS: u64 = 20_000;
const PASSES: u64 = 32;

/// A mount point and the process that serves it.
struct Side {
    root: PathBuf,
    pid: u32,
}

/// Repeats an operation and returns the number of repetitions.
type Work = fn(&Path, usize) -> Result<u64>;

const CASES: [(&str, Work); 6] = [
    ("stat of a file with cached metadata", look_up),
    ("4 KiB at random, cached", read),
    ("4 KiB at random, cached, 32 readers", read_concurrently),
    ("1 MiB in order, cached", read_in_order),
    ("4 KiB file, opened and read for the first time", open_cold),
    ("file of a directory listed by ls -l", list),
];

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let originals = folder.path().join("files");
    write_files(&originals, plan.rounds())?;
    let store = RemoteStore::start(plan, folder.path(), &originals)?;
    let home = folder.path().join("near");
    let fuse = folder.path().join("mount");
    let front = CacheOptions { folder: home, fuse: Some(fuse.clone()), memory_group: None };
    let larder = store.start_cache(plan, front)?;
    let s3fs = S3fs::start(&store.direct, BUCKET, folder.path())?;
    let sides = [
        Side { root: fuse.join(MOUNT), pid: larder.server.pid() },
        Side { root: s3fs.mount.clone(), pid: s3fs.server.pid() },
    ];
    // Open the file while it is cold, so that all later opens also read through the daemon.
    let cold = fs::File::open(sides[0].root.join("big"))?;
    for side in &sides {
        list(&side.root, 0)?;
        look_up(&side.root, 0)?;
        read_in_order(&side.root, 0)?;
    }
    let mut rows = CASES.map(|(case, _)| Row {
        bench: "mount",
        case: case.to_owned(),
        figure: "CPU us",
        goal: Some(Bound::AtMost(1.0)),
        ..Row::default()
    });
    for round in 0..plan.rounds() {
        for (row, (_, work)) in rows.iter_mut().zip(CASES) {
            for turn in 0..2 {
                let which = (round + turn) % 2;
                let each = cost(&sides[which], round, work)?;
                if which == 0 { row.larder.push(each) } else { row.reference.push(each) }
            }
        }
    }
    // Shut down the clients before their store.
    drop((cold, larder, s3fs));
    Ok(rows.into())
}

fn write_files(originals: &Path, rounds: usize) -> Result<()> {
    fs::create_dir_all(originals.join("names"))?;
    for at in 0..NAMES {
        fs::write(originals.join("names").join(name(at)), b"a")?;
    }
    write_random(&originals.join("big"), BIG, 7)?;
    for round in 0..rounds {
        let directory = originals.join(format!("cold-{round}"));
        fs::create_dir_all(&directory)?;
        for at in 0..COLD {
            write_random(&directory.join(name(at)), LENGTH, at)?;
        }
    }
    Ok(())
}

fn name(at: u64) -> String {
    format!("{at:05}")
}

/// Returns the process's CPU time per operation, in microseconds.
fn cost(side: &Side, round: usize, work: Work) -> Result<f64> {
    let dropped = fs::write("/proc/sys/vm/drop_caches", "2\n");
    dropped.context("failed to drop the kernel's dentry cache; this benchmark requires root")?;
    let before = cpu_seconds(side.pid)?;
    let times = work(&side.root, round)?;
    Ok((cpu_seconds(side.pid)? - before) * 1e6 / count(times))
}

/// Returns all numbers below `count`, which must be a power of two, in scattered order.
fn scattered(count: u64, round: usize) -> impl Iterator<Item = u64> {
    (0..count).map(move |at| (at * 7_919 + round as u64) % count)
}

fn look_up(root: &Path, round: usize) -> Result<u64> {
    let directory = root.join("names");
    for at in scattered(NAMES, round) {
        let length = fs::metadata(directory.join(name(at)))?.len();
        if length != 1 {
            bail!("expected a file of 1 byte, found {length}");
        }
    }
    Ok(NAMES)
}

fn read_in_order(root: &Path, _round: usize) -> Result<u64> {
    let file = open_direct(&root.join("big"))?;
    let mut buffer = vec![0; 1 << 20];
    for _ in 0..PASSES {
        for at in 0..BIG >> 20 {
            file.read_exact_at(&mut buffer, at << 20)?;
        }
    }
    Ok(PASSES * (BIG >> 20))
}

fn read(root: &Path, round: usize) -> Result<u64> {
    read_at_random(root, round, READS)
}

fn read_concurrently(root: &Path, round: usize) -> Result<u64> {
    thread::scope(|scope| {
        let reader = |at| scope.spawn(move || read_at_random(root, round * 32 + at, READS / 16));
        let readers: Vec<_> = (0..32).map(reader).collect();
        readers.into_iter().map(|it| it.join().expect("a reader does not panic")).sum()
    })
}

fn read_at_random(root: &Path, seed: usize, reads: u64) -> Result<u64> {
    let file = open_direct(&root.join("big"))?;
    let random = Random::seeded(seed as u64);
    let mut buffer = [0; 4 << 10];
    for _ in 0..reads {
        file.read_exact_at(&mut buffer, random.below(BIG / LENGTH) * LENGTH)?;
    }
    Ok(reads)
}

fn open_cold(root: &Path, round: usize) -> Result<u64> {
    let directory = root.join(format!("cold-{round}"));
    for at in scattered(COLD, round) {
        let length = fs::read(directory.join(name(at)))?.len() as u64;
        if length != LENGTH {
            bail!("expected a file of {LENGTH} bytes, found {length}");
        }
    }
    Ok(COLD)
}

fn list(root: &Path, _round: usize) -> Result<u64> {
    let mut command = Command::new("ls");
    let done = command.arg("-l").arg(root.join("names")).stdout(Stdio::null()).status()?;
    if !done.success() {
        bail!("ls -l failed");
    }
    Ok(NAMES)
}

#[expect(clippy::cast_precision_loss, reason = "measured values stay far below 2^52")]
fn count(value: u64) -> f64 {
    value as f64
}
