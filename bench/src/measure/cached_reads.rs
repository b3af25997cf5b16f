// SPDX-License-Identifier: Apache-2.0
//! Compares reads of loaded files on a writable mount with the limits of the machine: the first
//! open of a file that fills most of the cache, and small files.

use std::{
    fs::{self, File},
    io::Read as _,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::{Result, ensure};
use larder_core::Clock;
use rustix::fs::{Advice, fadvise, sync};

use super::{
    data::{FileSet, write_random},
    plan::{Plan, alternate},
    python::CLIENTS,
    remote_store::{CacheOptions, MOUNT, RemoteStore},
};
use crate::{
    process::{
        larder::{Larder, LaunchOptions},
        null_mount,
    },
    report::row::{Bound, Row},
};

const CACHE: &str = "1280MiB";
const LARGE: &str = "large";
const LARGE_MIB: u64 = 1024;
const TINY: FileSet = FileSet { size: 4 << 10, count: 10_000 };
const SAMPLES: FileSet = FileSet { size: 100 << 10, count: 4_000 };

/// The state of a large file before it is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Before {
    JustLoaded,
    /// Its verification has lapsed.
    Lapsed,
    /// The kernel has also dropped it, and the local file too.
    LapsedAndDropped,
}

const FIRST_OPENS: [(Before, &str, f64); 3] = [
    (Before::JustLoaded, "just after its load", 1.1),
    (Before::Lapsed, "after its verification has lapsed, both in memory", 1.5),
    (Before::LapsedAndDropped, "after its verification has lapsed, both from the disk", 1.5),
];

/// Larder and the originals of its files.
struct Site<'a> {
    plan: &'a Plan,
    larder: Larder,
    root: &'a Path,
    cache: &'a Path,
    files: &'a Path,
}

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let part = plan.part.as_deref();
    ensure!(matches!(part, None | Some("large" | "small")), "the parts are large and small");
    let folder = plan.scratch_folder()?;
    let [files, home, mount] = ["files", "near", "mount"].map(|it| folder.path().join(it));
    fs::create_dir_all(&files)?;
    if part != Some("small") {
        write_random(&files.join(LARGE), LARGE_MIB << 20, 7)?;
    }
    if part != Some("large") {
        CLIENTS.ensure_installed()?;
        [TINY, SAMPLES].iter().try_for_each(|set| set.write(&files))?;
    }
    let mut store = RemoteStore::start(plan, folder.path(), &files)?;
    store.bypass_proxy();
    let (root, cache) = (&mount.join(MOUNT), &home.join("cache"));
    let options = CacheOptions { folder: home, fuse: Some(mount), memory_group: None };
    let launch = LaunchOptions { cache: CACHE, ..LaunchOptions::writable(MOUNT) };
    let larder = store.start_build(&plan.larder, options, &launch)?;
    let site = Site { plan, larder, root, cache, files: &files };
    let mut rows = Vec::new();
    if part != Some("small") {
        rows.extend(site.first_opens()?);
        site.larder.free(&format!("/{MOUNT}/"))?;
    }
    if part != Some("large") {
        rows.extend(site.small_files(&folder.path().join("null"))?);
    }
    Ok(rows)
}

impl Site<'_> {
    fn first_opens(&self) -> Result<[Row; 3]> {
        let mut rows = FIRST_OPENS.map(|(_, case, goal)| {
            row(
                format!("the first open and read of a GiB {case}, against a local file"),
                "ms",
                goal,
            )
        });
        let local = self.files.join(LARGE);
        for round in 0..self.plan.rounds() {
            self.larder.free(&format!("/{MOUNT}/"))?;
            self.larder.load(&format!("/{MOUNT}/{LARGE}"))?;
            read_large(&local)?;
            for (row, (before, ..)) in rows.iter_mut().zip(FIRST_OPENS) {
                sync();
                self.age_cache(before)?;
                if before == Before::LapsedAndDropped {
                    fadvise(File::open(&local)?, 0, None, Advice::DontNeed)?;
                }
                let ours = || read_large(&self.root.join(LARGE));
                let (ours, theirs) = alternate(round, ours, || read_large(&local))?;
                row.larder.push(ours);
                row.reference.push(theirs);
            }
        }
        Ok(rows)
    }

    /// Larder trusts no verification of a file whose time has changed, which spares ten minutes.
    fn age_cache(&self, before: Before) -> Result<()> {
        if before == Before::JustLoaded {
            return Ok(());
        }
        for directory in fs::read_dir(self.cache.join("pages"))? {
            for entry in fs::read_dir(directory?.path())? {
                let file = File::open(entry?.path())?;
                file.set_modified(UNIX_EPOCH + Duration::from_secs(before as u64))?;
                if before == Before::LapsedAndDropped {
                    fadvise(&file, 0, None, Advice::DontNeed)?;
                }
            }
        }
        Ok(())
    }

    fn small_files(&self, null: &Path) -> Result<[Row; 2]> {
        let _server = null_mount::mount(null, TINY.size)?;
        let case = "Python reads 4 KiB files again, against a FUSE server that does nothing";
        let tiny = self.compare(TINY, "keep", null, row(case.into(), "µs / file", 1.15))?;
        let case = "Python reads 100 KiB files whose pages the mount has lost, against local files";
        let local = self.files.join(SAMPLES.name());
        Ok([tiny, self.compare(SAMPLES, "drop", &local, row(case.into(), "µs / file", 3.5))?])
    }

    /// Times a second pass over `set`. `pages` says what happens to the mount's pages before it.
    fn compare(&self, set: FileSet, pages: &str, reference: &Path, mut row: Row) -> Result<Row> {
        self.larder.load(&format!("/{MOUNT}/{}/", set.name()))?;
        let [count, size] = [set.count as u64, set.size].map(|it| it.to_string());
        let read = |directory: &Path, pages: &str| {
            CLIENTS.run::<f64>("shuffled.py", &[&directory, &count, &size, &"inf", &pages], None)
        };
        sync();
        for round in 0..self.plan.rounds() {
            let ours = || read(&self.root.join(set.name()), pages);
            let (ours, theirs) = alternate(round, ours, || read(reference, "keep"))?;
            row.larder.push(ours);
            row.reference.push(theirs);
        }
        Ok(row)
    }
}

fn row(case: String, figure: &'static str, goal: f64) -> Row {
    Row { bench: "cached-reads", case, figure, goal: Some(Bound::AtMost(goal)), ..Row::default() }
}

/// Returns the milliseconds that it takes to open the file and read it.
fn read_large(path: &Path) -> Result<f64> {
    let mut block = vec![1; 1 << 20];
    let clock = Clock::system();
    let mut file = File::open(path)?;
    (0..LARGE_MIB).try_for_each(|_| file.read_exact(&mut block))?;
    Ok(clock.elapsed().as_secs_f64() * 1e3)
}
