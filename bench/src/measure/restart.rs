// SPDX-License-Identifier: Apache-2.0
//! Measures the longest pause that a reader on the mount and an S3 client see when Larder is killed
//! and started again, and when `larder restart` replaces it.
//!
//! The reader uses `O_DIRECT` on a file that it opened cold, so every read reaches the server. The
//! S3 client opens a connection for each request. Both verify every byte.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use anyhow::{Result, anyhow, ensure};
use larder_core::{Clock, Random};

use super::{data::write_random, fuse_read::open_direct, plan::Plan};
use crate::{
    load::connection::Connection,
    process::{
        larder::{Larder, Settings},
        wait::wait_for,
    },
    report::row::{Bound, Row},
};

const BLOCK: usize = 4 << 10;
const FILE_BYTES: u64 = 16 << 20;
/// How long the clients run before and after each event.
const MARGIN: Duration = Duration::from_millis(200);
/// The S3 client's pause between requests, so that it does not run out of ports.
const S3_INTERVAL: Duration = Duration::from_millis(1);

/// The case in which the kernel knows [`DIRECTORIES`] times [`FILES_PER_DIRECTORY`] files.
const MANY_INODES: &str = "SIGKILL and start, 200,000 inodes";
const DIRECTORIES: usize = 200;
const FILES_PER_DIRECTORY: usize = 1_000;

type Event = fn(&mut Larder) -> Result<()>;

/// Each event, and the number of S3 requests that it may break: SIGKILL breaks the one in flight.
const CASES: [(&str, Event, usize); 4] = [
    ("no restart", |_| Ok(()), 0),
    ("SIGKILL and start", Larder::crash_and_start, 1),
    ("larder restart", restart, 0),
    (MANY_INODES, Larder::crash_and_start, 1),
];

/// A buffer with the alignment that `O_DIRECT` needs.
#[repr(align(4096))]
struct Block([u8; BLOCK]);

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    let fuse = folder.path().join("mount");
    fs::create_dir_all(&files)?;
    write_random(&files.join("large"), FILE_BYTES, 1)?;
    write_random(&files.join("small"), BLOCK as u64, 2)?;
    let settings = Settings {
        program: &plan.larder,
        folder: folder.path().join("larder"),
        mount: ("data", format!("file://{}", files.display())),
        store: None,
        fuse: Some(fuse.clone()),
        memory_group: None,
    };
    let row = |case: &str, figure, bound| Row {
        bench: "restart",
        case: case.to_owned(),
        figure,
        bound,
        ..Row::default()
    };
    let mut larder = Larder::start(&settings)?;
    let file = open_direct(&fuse.join("data/large"))?;
    let mut rows = Vec::new();
    for (case, event, broken_max) in CASES {
        if case == MANY_INODES {
            fill_inode_cache(&files.join("many"), &fuse.join("data/many"))?;
        }
        let bound = Some(Bound::AtMost(1000.0));
        let mut mount = row(case, "ms, longest read on the mount", bound);
        let mut s3 = row(case, "ms, longest S3 request", bound);
        for _ in 0..plan.rounds() {
            let (read, request) = observe(&mut larder, &file, &files, event, broken_max)?;
            mount.larder.push(read.as_secs_f64() * 1e3);
            s3.larder.push(request.as_secs_f64() * 1e3);
        }
        rows.extend([mount, s3]);
    }
    drop((file, larder));
    let mut start = row("plain start", "ms until ready", None);
    for _ in 0..plan.rounds() {
        let clock = Clock::system();
        let _larder = Larder::start(&settings)?;
        start.larder.push(clock.elapsed().as_secs_f64() * 1e3);
    }
    rows.push(start);
    Ok(rows)
}

/// Creates empty files in `originals`, and looks each up in `mounted`.
fn fill_inode_cache(originals: &Path, mounted: &Path) -> Result<()> {
    for directory in (0..DIRECTORIES).map(|number| number.to_string()) {
        fs::create_dir_all(originals.join(&directory))?;
        for number in 0..FILES_PER_DIRECTORY {
            File::create(originals.join(&directory).join(format!("sample-{number:06}.jpg")))?;
        }
    }
    let mut found = 0;
    for directory in fs::read_dir(mounted)? {
        for file in fs::read_dir(directory?.path())? {
            found += usize::from(fs::metadata(file?.path())?.is_file());
        }
    }
    ensure!(found == DIRECTORIES * FILES_PER_DIRECTORY, "the mount shows {found} files");
    Ok(())
}

fn restart(larder: &mut Larder) -> Result<()> {
    let done = larder.command().arg("restart").output()?;
    ensure!(done.status.success(), "restart failed: {}", String::from_utf8_lossy(&done.stderr));
    Ok(())
}

/// Runs both clients around one event, and returns the longest read and the longest request.
fn observe(
    larder: &mut Larder,
    file: &File,
    originals: &Path,
    event: Event,
    broken_max: usize,
) -> Result<(Duration, Duration)> {
    let large = fs::read(originals.join("large"))?;
    let small = fs::read(originals.join("small"))?;
    let address = larder.s3.address;
    let get = larder.s3.get("/data/small", BLOCK as u64)?;
    let random = Random::new();
    let mut block = Block([0; BLOCK]);
    let mut broken = 0;
    let read = || {
        let offset = random.next() as usize % (large.len() / BLOCK) * BLOCK;
        file.read_exact_at(&mut block.0, offset as u64)?;
        ensure!(block.0[..] == large[offset..][..BLOCK], "wrong bytes on the mount at {offset}");
        Ok(())
    };
    let request = || loop {
        let mut body = Vec::new();
        match Connection::open(address)?.exchange(&get.bytes, |it| body.extend_from_slice(it)) {
            Ok(reply) => {
                ensure!(reply.status == 200 && body == small, "wrong S3 reply: {}", reply.status);
                return Ok(());
            }
            Err(_) if broken < broken_max => broken += 1,
            Err(error) => return Err(error),
        }
    };
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let reads = scope.spawn(|| longest(read, Duration::ZERO, &is_done));
        let requests = scope.spawn(|| longest(request, S3_INTERVAL, &is_done));
        let happened = idle().and_then(|()| event(larder)).and_then(|()| idle());
        is_done.store(true, Ordering::Relaxed);
        let [read, request] =
            [reads, requests].map(|it| it.join().map_err(|_| anyhow!("a client panicked")));
        happened?;
        Ok((read??, request??))
    })
}

/// Repeats `step` until `is_done`, and returns its longest duration.
fn longest(
    mut step: impl FnMut() -> Result<()>,
    interval: Duration,
    is_done: &AtomicBool,
) -> Result<Duration> {
    let clock = Clock::system();
    let mut longest = Duration::ZERO;
    while !is_done.load(Ordering::Relaxed) {
        let start = clock.elapsed();
        step()?;
        longest = longest.max(clock.elapsed() - start);
        thread::park_timeout(interval);
    }
    Ok(longest)
}

fn idle() -> Result<()> {
    let clock = Clock::system();
    wait_for("a pause", 10 * MARGIN, || Ok((clock.elapsed() >= MARGIN).then_some(())))
}
