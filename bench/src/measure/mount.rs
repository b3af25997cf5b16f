// SPDX-License-Identifier: Apache-2.0
//! What small operations on the mount cost Larder's process, against s3fs on the same store: CPU
//! time of each, by many different names and places.
//!
//! The kernel is made to forget names before they are asked for, which takes root, and its pages
//! are left out by `O_DIRECT`: so each operation comes to the process that is measured.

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
    scene::{BUCKET, FarStore, Front, MOUNT},
};
use crate::{
    process::{cpu::cpu_seconds, s3fs::S3fs},
    report::row::{Bound, Row},
};

/// Files of a directory whose names are asked for, and that is listed.
const NAMES: u64 = 16_384;
/// Files of a round that nobody has read before.
const COLD: u64 = 512;
const LENGTH: u64 = 4 << 10;
const BIG: u64 = 64 << 20;
const READS: u64 = 20_000;
const PASSES: u64 = 32;

/// A mount, and the process behind it.
struct Side {
    root: PathBuf,
    pid: u32,
}

/// Something that is done many times; answers how often.
type Work = fn(&Path, usize) -> Result<u64>;

const CASES: [(&str, Work); 6] = [
    ("status of a file that the cache knows", look_up),
    ("4 KiB at random, cached", read),
    ("the same by 32 readers", read_together),
    ("1 MiB in order, cached", read_in_order),
    ("4 KiB file, opened and read for the first time", open_cold),
    ("file of a directory listed by ls -l", list),
];

/// Runs the bench.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let originals = folder.path().join("files");
    write_files(&originals, plan.rounds())?;
    let store = FarStore::start(plan, folder.path(), &originals)?;
    let (home, fuse) = (folder.path().join("near"), folder.path().join("mount"));
    let front = Front { folder: home, fuse: Some(fuse.clone()), memory_group: None };
    let larder = store.front(plan, front)?;
    let s3fs = S3fs::start(&store.direct, BUCKET, folder.path())?;
    let sides = [
        Side { root: fuse.join(MOUNT), pid: larder.server.pid() },
        Side { root: s3fs.mount.clone(), pid: s3fs.server.pid() },
    ];
    // Opened while it is cold, and so read through the daemon by all who open it meanwhile.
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
    // They end before the store that they ask.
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

/// Microseconds of CPU that the process used for each.
fn cost(side: &Side, round: usize, work: Work) -> Result<f64> {
    let forget = fs::write("/proc/sys/vm/drop_caches", "2\n");
    forget.context("the kernel can't be made to forget names; it takes root")?;
    let before = cpu_seconds(side.pid)?;
    let times = work(&side.root, round)?;
    Ok((cpu_seconds(side.pid)? - before) * 1e6 / count(times))
}

/// All numbers below `count`, a power of two, in an order that is far from theirs.
fn scattered(count: u64, round: usize) -> impl Iterator<Item = u64> {
    (0..count).map(move |at| (at * 7_919 + round as u64) % count)
}

fn look_up(root: &Path, round: usize) -> Result<u64> {
    let directory = root.join("names");
    for at in scattered(NAMES, round) {
        let length = fs::metadata(directory.join(name(at)))?.len();
        if length != 1 {
            bail!("a file of one byte has {length}");
        }
    }
    Ok(NAMES)
}

fn read_in_order(root: &Path, _round: usize) -> Result<u64> {
    let (file, mut buffer) = (open_direct(&root.join("big"))?, vec![0; 1 << 20]);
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

fn read_together(root: &Path, round: usize) -> Result<u64> {
    thread::scope(|scope| {
        let reader = |at| scope.spawn(move || read_at_random(root, round * 32 + at, READS / 16));
        let readers: Vec<_> = (0..32).map(reader).collect();
        readers.into_iter().map(|it| it.join().expect("a reader does not panic")).sum()
    })
}

fn read_at_random(root: &Path, seed: usize, reads: u64) -> Result<u64> {
    let (file, random, mut buffer) =
        (open_direct(&root.join("big"))?, Random::seeded(seed as u64), [0; 4 << 10]);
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
            bail!("a file of {LENGTH} bytes has {length}");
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

#[expect(clippy::cast_precision_loss, reason = "figures of a run stay far below 2^52")]
fn count(value: u64) -> f64 {
    value as f64
}
