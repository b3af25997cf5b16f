// SPDX-License-Identifier: Apache-2.0
//! Compares reads of a cached file on the mount with reads of the original on local disk.
//!
//! There are two read paths. A fully cached file is read directly by the kernel (FUSE passthrough),
//! which the benchmark confirms from Larder's count of such opens. A file opened while cold is read
//! through the daemon for as long as it stays open; its page cache is dropped before each round, so
//! every byte goes through Larder. `O_DIRECT` bypasses the mount's page cache, which isolates the
//! daemon's cost from the kernel's extra copy. On both sides the data is in the page cache, except
//! in the last two rows.

use std::{
    fs::File,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use larder_core::{Clock, Random};
use rustix::fs::{Advice, OFlags, fadvise};

use super::{
    data::write_random,
    plan::{Effort, Plan},
};
use crate::{
    process::{
        cpu::cpu_seconds,
        larder::{Larder, Settings},
    },
    report::row::{Bound, Row},
};

const MOUNT: &str = "bench";
const SEQUENTIAL_READ: usize = 1 << 20;
const RANDOM_READ: usize = 4 << 10;
const RANDOM_READS: u64 = 20_000;
/// Minimum sequential throughput, as a fraction of the original's.
const FLOOR: f64 = 0.8;
/// The metric that counts passthrough opens.
const PASSTHROUGH: &str =
    "larder_face_requests_total{face=\"fuse\",operation=\"passthrough\",code=\"ok\"}";

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let size: u64 = match plan.effort {
        Effort::Quick => 256 << 20,
        Effort::Full => 1 << 30,
    };
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    let mount = folder.path().join("mount");
    std::fs::create_dir_all(&files)?;
    write_random(&files.join("file"), size, 7)?;
    write_random(&files.join("other"), size, 8)?;
    let larder = Larder::start(&Settings {
        program: &plan.larder,
        folder: folder.path().to_path_buf(),
        mount: (MOUNT, format!("file://{}", files.display())),
        store: None,
        fuse: Some(mount.clone()),
        memory_group: None,
    })?;
    let mounted = mount.join(MOUNT);
    let original = open(&files.join("file"))?;
    // Load explicitly: reads do not wait for the cache disk, so they may leave pages uncached.
    larder.load(&format!("/{MOUNT}/file"))?;
    let ours = MountedFiles {
        passthrough: open_passthrough(&larder, &mounted.join("file"), open)?,
        daemon: open(&mounted.join("other"))?,
        direct: open_direct(&mounted.join("other"))?,
    };
    verify(&ours.passthrough, &original, size)?;
    warm(&ours.daemon, &open(&files.join("other"))?, size)?;
    let mut rows = Rows::new();
    for round in 0..plan.rounds() {
        for turn in 0..2 {
            if (round + turn) % 2 == 0 {
                rows.measure_mount(&ours, larder.server.pid(), size)?;
            } else {
                rows.measure_original(&original, size)?;
            }
        }
    }
    // Close the files before Larder exits; open files keep the mount busy.
    drop(ours);
    let direct = [
        open_passthrough(&larder, &mounted.join("file"), open_direct)?,
        open_direct(&files.join("file"))?,
    ];
    let mut rows = Vec::from(rows);
    for (case, figure, measure) in
        [("1 MiB", "MB / s", speed as fn(_, _) -> _), ("4 KiB", "reads / s", rate)]
    {
        let case = format!("{case}, both by O_DIRECT");
        let goal = Some(Bound::AtLeast(0.9));
        let mut row = Row { bench: "fuse-read", case, figure, goal, ..Row::default() };
        for _ in 0..plan.rounds() {
            row.larder.push(measure(&direct[0], size)?);
            row.reference.push(measure(&direct[1], size)?);
        }
        rows.push(row);
    }
    Ok(rows)
}

/// The open files on the mount.
struct MountedFiles {
    /// Read directly by the kernel.
    passthrough: File,
    /// Read through the daemon and the kernel's page cache.
    daemon: File,
    /// Read through the daemon with `O_DIRECT`.
    direct: File,
}

/// The result rows.
struct Rows {
    passthrough: Row,
    passthrough_random: Row,
    daemon: Row,
    direct: Row,
    daemon_random: Row,
    cost: Row,
}

impl Rows {
    fn new() -> Self {
        let row = |case: &str, figure| Row {
            bench: "fuse-read",
            case: case.to_owned(),
            figure,
            ..Row::default()
        };
        let floor = Some(Bound::AtLeast(FLOOR));
        Self {
            passthrough: Row { bound: floor, ..row("sequential 1 MiB", "MB / s") },
            passthrough_random: row("random 4 KiB", "reads / s"),
            daemon: Row {
                goal: Some(Bound::AtLeast(0.5)),
                ..row("sequential 1 MiB, by the daemon", "MB / s")
            },
            direct: row("sequential 1 MiB, by the daemon, O_DIRECT", "MB / s"),
            daemon_random: row("random 4 KiB, by the daemon", "reads / s"),
            cost: row("sequential 1 MiB, by the daemon", "GB / CPU s of larder"),
        }
    }

    fn measure_mount(&mut self, ours: &MountedFiles, pid: u32, size: u64) -> Result<()> {
        self.passthrough.larder.push(speed(&ours.passthrough, size)?);
        self.passthrough_random.larder.push(rate(&ours.passthrough, size)?);
        drop_page_cache(&ours.daemon)?;
        let before = cpu_seconds(pid)?;
        self.daemon.larder.push(speed(&ours.daemon, size)?);
        let cpu = cpu_seconds(pid)? - before;
        self.cost.larder.push(bytes(size) / 1e9 / cpu.max(0.01));
        drop_page_cache(&ours.daemon)?;
        self.direct.larder.push(speed(&ours.direct, size)?);
        self.daemon_random.larder.push(rate(&ours.daemon, size)?);
        Ok(())
    }

    fn measure_original(&mut self, original: &File, size: u64) -> Result<()> {
        for row in [&mut self.passthrough, &mut self.daemon, &mut self.direct] {
            row.reference.push(speed(original, size)?);
        }
        for row in [&mut self.passthrough_random, &mut self.daemon_random] {
            row.reference.push(rate(original, size)?);
        }
        Ok(())
    }
}

impl From<Rows> for Vec<Row> {
    fn from(rows: Rows) -> Self {
        let Rows { passthrough, passthrough_random, daemon, direct, daemon_random, cost } = rows;
        vec![passthrough, passthrough_random, daemon, direct, daemon_random, cost]
    }
}

/// Opens a fully cached file, and fails unless that open uses passthrough.
fn open_passthrough(larder: &Larder, path: &Path, open: fn(&Path) -> Result<File>) -> Result<File> {
    let opens = || anyhow::Ok(larder.metric(PASSTHROUGH)?.unwrap_or(0.0));
    let before = opens()?;
    let file = open(path)?;
    if opens()? <= before {
        bail!("passthrough requires Linux 6.9 and CAP_SYS_ADMIN; run `larder doctor` for details");
    }
    Ok(file)
}

fn open(path: &Path) -> Result<File> {
    File::open(path).with_context(|| format!("cannot open {}", path.display()))
}

/// Opens a file with `O_DIRECT`, bypassing the page cache.
pub(super) fn open_direct(path: &Path) -> Result<File> {
    let flags = i32::try_from(OFlags::DIRECT.bits()).expect("a flag of open(2) is an int");
    let opened = File::options().read(true).custom_flags(flags).open(path);
    opened.with_context(|| format!("cannot open {} with O_DIRECT", path.display()))
}

/// Fills Larder's cache. The second pass caches the pages that the disk was too slow for in the
/// first.
fn warm(mounted: &File, original: &File, size: u64) -> Result<()> {
    for _ in 0..2 {
        verify(mounted, original, size)?;
        drop_page_cache(mounted)?;
    }
    Ok(())
}

/// Verifies that the mounted file has the same content as the original.
fn verify(mounted: &File, original: &File, size: u64) -> Result<()> {
    let mut ours = vec![0; SEQUENTIAL_READ];
    let mut theirs = vec![0; SEQUENTIAL_READ];
    let mut offset = 0;
    while offset < size {
        mounted.read_exact_at(&mut ours, offset)?;
        original.read_exact_at(&mut theirs, offset)?;
        if ours != theirs {
            bail!("data mismatch on the mount within 1 MiB of offset {offset}");
        }
        offset += SEQUENTIAL_READ as u64;
    }
    Ok(())
}

/// Drops the mounted file from the kernel's page cache. Larder's cache is unaffected.
fn drop_page_cache(file: &File) -> Result<()> {
    Ok(fadvise(file, 0, None, Advice::DontNeed)?)
}

fn speed(file: &File, size: u64) -> Result<f64> {
    Ok(bytes(size) / 1e6 / read_all(file, size)?.as_secs_f64())
}

fn rate(file: &File, size: u64) -> Result<f64> {
    Ok(bytes(RANDOM_READS) / read_randomly(file, size)?.as_secs_f64())
}

/// Returns a block-aligned slice of `length` bytes, as `O_DIRECT` requires.
fn aligned(buffer: &mut Vec<u8>, length: usize) -> &mut [u8] {
    buffer.resize(length + RANDOM_READ, 0);
    let start = buffer.as_ptr().align_offset(RANDOM_READ);
    &mut buffer[start..][..length]
}

fn read_all(file: &File, size: u64) -> Result<Duration> {
    let clock = Clock::system();
    let mut buffer = Vec::new();
    let buffer = aligned(&mut buffer, SEQUENTIAL_READ);
    let mut offset = 0;
    while offset < size {
        file.read_exact_at(buffer, offset)?;
        offset += SEQUENTIAL_READ as u64;
    }
    Ok(clock.elapsed())
}

fn read_randomly(file: &File, size: u64) -> Result<Duration> {
    let clock = Clock::system();
    let random = Random::seeded(42);
    let mut buffer = Vec::new();
    let buffer = aligned(&mut buffer, RANDOM_READ);
    let pages = size / RANDOM_READ as u64;
    for _ in 0..RANDOM_READS {
        file.read_exact_at(buffer, random.below(pages) * RANDOM_READ as u64)?;
    }
    Ok(clock.elapsed())
}

#[expect(clippy::cast_precision_loss, reason = "measured values stay far below 2^52")]
fn bytes(value: u64) -> f64 {
    value as f64
}
