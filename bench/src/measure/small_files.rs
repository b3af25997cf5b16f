// SPDX-License-Identifier: Apache-2.0
//! Compares `larder load` of a tree of small files with `cp -r` of the same tree.
//!
//! The store is a local directory that is entirely in the page cache, so this measures the per-file
//! cost of filling the cache. Each round starts with an empty Larder and an empty copy destination,
//! after syncing the other side's writes. A random sample of files is read back and verified.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Result, bail};
use larder_core::{Clock, Random};

use super::{
    data::write_random,
    plan::{Effort, Plan},
};
use crate::{
    load::connection::Connection,
    process::{
        cpu::{cpu_seconds, cpu_seconds_of_children},
        larder::{Larder, Settings},
    },
    report::row::{Bound, Row},
};

const RATE_FLOOR: f64 = 0.45;
const RATE_GOAL: f64 = 1.0;
const MOUNT: &str = "tree";
const FILES_PER_FOLDER: u64 = 500;
const LENGTH_MIN: u64 = 1 << 10;
/// File lengths are uniformly distributed over this range above `LENGTH_MIN`.
const LENGTH_SPREAD: u64 = 7 << 10;
/// Number of files that are read back and verified.
const VERIFIED_FILES: u64 = 500;

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let (count, rounds) = match plan.effort {
        Effort::Quick => (20_000, 3),
        Effort::Full => (1_000_000, 3),
    };
    let folder = plan.scratch_folder()?;
    let tree = Tree { root: folder.path().join("files"), count };
    tree.write()?;
    let row = |figure| Row { bench: "small-files", case: tree.name(), figure, ..Row::default() };
    let bound = Some(Bound::AtLeast(RATE_FLOOR));
    let goal = Some(Bound::AtLeast(RATE_GOAL));
    let mut rate = Row { bound, goal, ..row("files / s") };
    let mut cpu = row("CPU s");
    for round in 0..rounds {
        for turn in 0..2 {
            // Sync first, so that neither side pays for the other's dirty pages.
            rustix::fs::sync();
            let ours = (round + turn) % 2 == 0;
            let timing = match ours {
                true => fill(plan, &tree, &folder.path().join("near"))?,
                false => copy(&tree, &folder.path().join("copy"))?,
            };
            let side = |row: &mut Row, value| match ours {
                true => row.larder.push(value),
                false => row.reference.push(value),
            };
            // Print intermediate results, since a run with a million files is slow and may be
            // interrupted.
            let who = if ours { "larder" } else { "cp -r" };
            eprintln!("small-files: round {round}, {who}: {:.1} s", timing.wall);
            side(&mut rate, tree.files() / timing.wall);
            side(&mut cpu, timing.cpu);
        }
    }
    Ok(vec![rate, cpu])
}

/// Wall and CPU time of one side, in seconds.
struct Timing {
    wall: f64,
    cpu: f64,
}

fn fill(plan: &Plan, tree: &Tree, home: &Path) -> Result<Timing> {
    fs::create_dir_all(home)?;
    let larder = Larder::start(&Settings {
        program: &plan.larder,
        folder: home.to_path_buf(),
        mount: (MOUNT, format!("file://{}", tree.root.display())),
        store: None,
        fuse: None,
        memory_group: None,
    })?;
    let clock = Clock::system();
    let cpu = || anyhow::Ok(cpu_seconds(larder.server.pid())? + cpu_seconds_of_children()?);
    let before = cpu()?;
    let loaded = larder.load(&format!("/{MOUNT}/"))?;
    let timing = Timing { wall: clock.elapsed().as_secs_f64(), cpu: cpu()? - before };
    if loaded.files_loaded != tree.count {
        bail!("{} of {} files were loaded", loaded.files_loaded, tree.count);
    }
    tree.verify(&larder)?;
    drop(larder);
    fs::remove_dir_all(home)?;
    Ok(timing)
}

fn copy(tree: &Tree, to: &Path) -> Result<Timing> {
    let clock = Clock::system();
    let before = cpu_seconds_of_children()?;
    let copied = Command::new("cp").arg("-r").arg(&tree.root).arg(to).status()?;
    let wall = clock.elapsed().as_secs_f64();
    let cpu = cpu_seconds_of_children()? - before;
    if !copied.success() {
        bail!("cp -r failed");
    }
    fs::remove_dir_all(to)?;
    Ok(Timing { wall, cpu })
}

/// A tree of small random files, with a few hundred per directory.
struct Tree {
    root: PathBuf,
    count: u64,
}

impl Tree {
    fn name(&self) -> String {
        let least = LENGTH_MIN >> 10;
        let most = (LENGTH_MIN + LENGTH_SPREAD) >> 10;
        format!("{} files of {least} to {most} KiB", self.count)
    }

    #[expect(clippy::cast_precision_loss, reason = "a run has far fewer files than 2^52")]
    fn files(&self) -> f64 {
        self.count as f64
    }

    /// Returns the path and length of the nth file.
    fn file(nth: u64) -> (String, u64) {
        let length = LENGTH_MIN + Random::seeded(nth).below(LENGTH_SPREAD);
        (format!("{:04}/{:03}", nth / FILES_PER_FOLDER, nth % FILES_PER_FOLDER), length)
    }

    fn write(&self) -> Result<()> {
        for nth in 0..self.count {
            let (path, length) = Self::file(nth);
            if nth % FILES_PER_FOLDER == 0 {
                fs::create_dir_all(self.root.join(format!("{:04}", nth / FILES_PER_FOLDER)))?;
            }
            write_random(&self.root.join(path), length, nth)?;
        }
        Ok(())
    }

    /// Reads a random sample of the files through Larder and verifies them.
    fn verify(&self, larder: &Larder) -> Result<()> {
        let random = Random::new();
        let mut connection = Connection::open(larder.s3.address)?;
        for _ in 0..VERIFIED_FILES {
            let (path, length) = Self::file(random.below(self.count));
            let request = larder.s3.get(&format!("/{MOUNT}/{path}"), length)?;
            let mut got = Vec::new();
            let reply = connection.exchange(&request.bytes, |part| got.extend_from_slice(part))?;
            if reply.status != 200 || got != fs::read(self.root.join(&path))? {
                bail!("wrong response for {path}: status {}, or data mismatch", reply.status);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_files_have_the_expected_lengths() {
        let folder = tempfile::tempdir().unwrap();
        let tree = Tree { root: folder.path().join("files"), count: 501 };
        tree.write().unwrap();
        for nth in [0, 499, 500] {
            let (path, length) = Tree::file(nth);
            assert_eq!(fs::metadata(tree.root.join(path)).unwrap().len(), length);
            assert!((LENGTH_MIN..LENGTH_MIN + LENGTH_SPREAD).contains(&length));
        }
        assert_eq!(fs::read_dir(&tree.root).unwrap().count(), 2);
        assert_eq!(tree.name(), "501 files of 1 to 8 KiB");
    }
}
