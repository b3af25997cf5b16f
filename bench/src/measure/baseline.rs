// SPDX-License-Identifier: Apache-2.0
//! Compares the warm reads of two builds of Larder, to find small regressions.
//!
//! As in `access_log`, both are loaded at the same time, and each is measured by its own CPU time.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    thread,
};

use anyhow::{Context, Result, ensure};
use larder_core::Clock;

use super::{
    access_log,
    data::{FileSet, write_random},
    fuse_read::open_direct,
    plan::Plan,
    s3_get::{BUCKET, SETS},
};
use crate::{
    process::{
        cpu::cpu_seconds,
        larder::{Larder, Settings},
    },
    report::row::{Bound, Row},
};

/// The CPU time that a warm read may take, relative to the baseline.
const GOAL: f64 = 1.03;
const LARGE_FILE: &str = "large";
const LARGE_FILE_BYTES: u64 = 64 << 20;
/// A prime that scatters consecutive numbers.
const STRIDE: u64 = 7_919;

/// One build, with its mount.
struct Side {
    /// Opened while it was cold, so that its reads go through the daemon.
    large: File,
    root: PathBuf,
    larder: Larder,
}

/// A read on the mount.
#[derive(Clone, Copy)]
enum MountRead {
    /// Opens a file of the set, reads it and closes it.
    WholeFile(FileSet),
    /// Reads this many bytes of the large file with `O_DIRECT`.
    Direct(u64),
}

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let baseline = plan.baseline.first().context("name the other build with --baseline")?;
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    SETS.iter().try_for_each(|set| set.write(&files))?;
    write_random(&files.join(LARGE_FILE), LARGE_FILE_BYTES, 7)?;
    let sides = [
        Side::start(&plan.larder, folder.path().join("measured"), &files)?,
        Side::start(baseline, folder.path().join("baseline"), &files)?,
    ];
    let servers = sides.each_ref().map(|side| &side.larder);
    let mut rows = access_log::compare(plan, "baseline", GOAL, servers, &files)?;
    for (case, read) in [
        ("mount: open, read and close of 100 KiB", MountRead::WholeFile(SETS[1])),
        ("mount: open, read and close of 4 KiB", MountRead::WholeFile(SETS[2])),
        ("mount: 1 MiB through the daemon", MountRead::Direct(1 << 20)),
        ("mount: 4 KiB through the daemon", MountRead::Direct(4 << 10)),
    ] {
        rows.push(compare_on_mount(plan, &sides, case, read)?);
    }
    Ok(rows)
}

fn compare_on_mount(plan: &Plan, sides: &[Side; 2], case: &str, read: MountRead) -> Result<Row> {
    let mut row = Row {
        bench: "baseline",
        case: case.to_owned(),
        figure: "CPU µs / read",
        goal: Some(Bound::AtMost(GOAL)),
        ..Row::default()
    };
    let mut buffer = vec![0; 1 << 20];
    for side in sides {
        (0..read.count()).try_for_each(|number| side.read(read, number, &mut buffer))?;
    }
    for _ in 0..3 * plan.rounds() {
        let [measured, baseline] = thread::scope(|scope| {
            let loads = sides.each_ref().map(|side| scope.spawn(move || side.cost(plan, read)));
            loads.map(|load| load.join().expect("a load does not panic"))
        });
        row.larder.push(measured?);
        row.reference.push(baseline?);
    }
    Ok(row)
}

impl Side {
    fn start(program: &Path, folder: PathBuf, files: &Path) -> Result<Self> {
        let mountpoint = folder.join("mount");
        let larder = Larder::start(&Settings {
            program,
            folder,
            mount: (BUCKET, format!("file://{}", files.display())),
            store: None,
            fuse: Some(mountpoint.clone()),
            memory_group: None,
        })?;
        let root = mountpoint.join(BUCKET);
        Ok(Self { large: open_direct(&root.join(LARGE_FILE))?, root, larder })
    }

    /// Repeats a read for one round, and returns the server's CPU microseconds for each.
    fn cost(&self, plan: &Plan, read: MountRead) -> Result<f64> {
        let mut reads = 0_u32;
        let mut buffer = vec![0; 1 << 20];
        let clock = Clock::system();
        let before = cpu_seconds(self.larder.server.pid())?;
        while clock.elapsed() < plan.load_time() {
            self.read(read, u64::from(reads) * STRIDE % read.count(), &mut buffer)?;
            reads += 1;
        }
        Ok((cpu_seconds(self.larder.server.pid())? - before) * 1e6 / f64::from(reads))
    }

    fn read(&self, read: MountRead, number: u64, buffer: &mut [u8]) -> Result<()> {
        match read {
            MountRead::WholeFile(set) => {
                let length = fs::read(self.root.join(set.path(number.try_into()?)))?.len() as u64;
                ensure!(length == set.size, "expected {} bytes, found {length}", set.size);
            }
            MountRead::Direct(size) => {
                self.large.read_exact_at(&mut buffer[..size.try_into()?], number * size)?;
            }
        }
        Ok(())
    }
}

impl MountRead {
    /// Returns the number of different reads.
    fn count(self) -> u64 {
        match self {
            Self::WholeFile(set) => set.count as u64,
            Self::Direct(size) => LARGE_FILE_BYTES / size,
        }
    }
}
