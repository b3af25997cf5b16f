// SPDX-License-Identifier: Apache-2.0
//! Read amplification of cold reads: store bytes per requested byte and store requests per read,
//! for random 64 KiB reads through S3 and the mount. Also compares the time of a cold sequential
//! read with one direct GET of the same object.
//!
//! The store proxy counts the traffic. No two reads touch the same page, so every read is cold and
//! no fetch serves a second reader. Every result is verified against the file.

use std::{
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Result, bail};
use larder_core::{ByteRange, Clock, PAGE_SIZE, Random};

use super::{
    data::write_random,
    plan::{Effort, Plan},
    range_reader::{RangeReader, open},
    remote_store::{BUCKET, CacheOptions, MOUNT, REMOTE, RemoteStore},
};
use crate::{
    load::{connection::Connection, signing::Signer},
    process::larder::Larder,
    report::row::{Bound, Row},
};

const ALIGNED_CEILING: f64 = 1.05;
/// An unaligned read touches three pages instead of two.
const UNALIGNED_CEILING: f64 = 1.575;
const READ: u64 = 64 << 10;
/// Each read starts in the first page of a run of this many bytes, and stays within the run.
const RUN: u64 = 4 * PAGE_SIZE;
/// Read size for sequential reads on the mount.
const SEQUENTIAL_READ: usize = 1 << 20;

/// Alignment of the read offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Alignment {
    Aligned,
    Unaligned,
}

/// The front end that serves the reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FrontEnd {
    S3,
    Mount,
}

const CASES: [(FrontEnd, Alignment, &str); 4] = [
    (FrontEnd::S3, Alignment::Aligned, "random 64 KiB by S3"),
    (FrontEnd::S3, Alignment::Unaligned, "random 64 KiB by S3, unaligned"),
    (FrontEnd::Mount, Alignment::Aligned, "random 64 KiB on the mount"),
    (FrontEnd::Mount, Alignment::Unaligned, "random 64 KiB on the mount, unaligned"),
];

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let (reads, sequential_size): (u64, u64) = match plan.effort {
        Effort::Quick => (200, 64 << 20),
        Effort::Full => (2000, 256 << 20),
    };
    let rounds = plan.rounds().min(5);
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    std::fs::create_dir_all(&files)?;
    let random_size = reads * rounds as u64 * RUN;
    for number in 0..CASES.len() {
        write_random(&files.join(format!("random-{number}")), random_size, number as u64)?;
    }
    let objects = 2 * rounds as u64;
    for number in 0..objects {
        let path = files.join(format!("sequential-{number}"));
        write_random(&path, sequential_size, 100 + number)?;
    }
    let store = RemoteStore::start(plan, folder.path(), &files)?;
    let mount = folder.path().join("mount");
    let home = folder.path().join("near");
    let fuse = Some(mount.clone());
    let front = CacheOptions { folder: home, fuse, memory_group: None };
    let larder = store.start_cache(plan, front)?;
    let setup = Setup { larder, store, files, mount: mount.join(MOUNT) };
    let mut rows = Vec::new();
    for (number, (front_end, alignment, case)) in CASES.into_iter().enumerate() {
        rows.extend(setup.random(number, front_end, alignment, case, rounds, reads)?);
    }
    setup.store.proxy.set_pace(&REMOTE)?;
    rows.push(setup.sequential(FrontEnd::S3, 0, rounds, sequential_size)?);
    rows.push(setup.sequential(FrontEnd::Mount, rounds, rounds, sequential_size)?);
    Ok(rows)
}

struct Setup {
    /// Declared first, so that it shuts down before its store.
    larder: Larder,
    store: RemoteStore,
    files: PathBuf,
    mount: PathBuf,
}

impl Setup {
    fn random(
        &self,
        number: usize,
        front_end: FrontEnd,
        alignment: Alignment,
        case: &str,
        rounds: usize,
        reads: u64,
    ) -> Result<Vec<Row>> {
        let row =
            |figure| Row { bench: "amplification", case: case.into(), figure, ..Row::default() };
        let ceiling = match alignment {
            Alignment::Aligned => ALIGNED_CEILING,
            Alignment::Unaligned => UNALIGNED_CEILING,
        };
        let mut bytes = Row { bound: Some(Bound::AtMost(ceiling)), ..row("store bytes / byte") };
        let mut requests =
            Row { bound: Some(Bound::AtMost(ALIGNED_CEILING)), ..row("store requests / read") };
        let name = format!("random-{number}");
        let original = self.files.join(&name);
        let mut reader = match front_end {
            FrontEnd::S3 => {
                RangeReader::by_s3(&original, &self.larder.s3, format!("/{MOUNT}/{name}"))?
            }
            FrontEnd::Mount => RangeReader::on_mount(&original, &self.mount.join(&name))?,
        };
        let mut runs = shuffled(rounds as u64 * reads, number as u64);
        let random = Random::seeded(number as u64);
        for _ in 0..rounds {
            self.store.proxy.reset()?;
            for run in runs.drain(..usize::try_from(reads)?) {
                let within = match alignment {
                    Alignment::Aligned => 0,
                    Alignment::Unaligned => 1 + random.below(PAGE_SIZE - 1),
                };
                let offset = run * RUN + within;
                reader.read(ByteRange::new(offset, offset + READ))?;
            }
            let traffic = self.store.proxy.traffic()?;
            bytes.larder.push(count(traffic.reply_bytes) / count(reads * READ));
            requests.larder.push(count(traffic.requests) / count(reads));
        }
        Ok(vec![bytes, requests])
    }

    /// Reads each object once directly from the store and once, cold, through Larder.
    fn sequential(
        &self,
        front_end: FrontEnd,
        first: usize,
        rounds: usize,
        size: u64,
    ) -> Result<Row> {
        let by = if front_end == FrontEnd::S3 { "by S3" } else { "on the mount" };
        let mut row = Row {
            bench: "amplification",
            case: format!("cold sequential {} MiB {by}", size >> 20),
            figure: "seconds, Larder : one direct GET",
            ..Row::default()
        };
        for round in 0..rounds {
            let name = format!("sequential-{}", first + round);
            for turn in 0..2 {
                if (round + turn) % 2 == 0 {
                    let took = match front_end {
                        FrontEnd::S3 => get(&self.larder.s3, &format!("/{MOUNT}/{name}"), size)?,
                        FrontEnd::Mount => read_through(&self.mount.join(&name), size)?,
                    };
                    row.larder.push(took.as_secs_f64());
                } else {
                    let took = get(&self.store.direct, &format!("/{BUCKET}/{name}"), size)?;
                    row.reference.push(took.as_secs_f64());
                }
            }
        }
        Ok(row)
    }
}

/// Returns the numbers below `count` in random order.
fn shuffled(count: u64, seed: u64) -> Vec<u64> {
    let random = Random::seeded(seed);
    let mut numbers: Vec<u64> = (0..count).collect();
    for at in (1..numbers.len()).rev() {
        let other = usize::try_from(random.below(at as u64 + 1)).expect("below a length");
        numbers.swap(at, other);
    }
    numbers
}

fn get(signer: &Signer, path: &str, size: u64) -> Result<Duration> {
    let request = signer.get(path, size)?;
    let reply = Connection::open(signer.address)?.exchange(&request.bytes, |_| {})?;
    if reply.status != 200 || reply.length != size {
        bail!("unexpected response for {path}: status {}, {} bytes", reply.status, reply.length);
    }
    Ok(reply.total)
}

fn read_through(path: &Path, size: u64) -> Result<Duration> {
    let clock = Clock::system();
    let file = open(path)?;
    let mut buffer = vec![0; SEQUENTIAL_READ];
    for offset in (0..size).step_by(SEQUENTIAL_READ) {
        file.read_exact_at(&mut buffer, offset)?;
    }
    Ok(clock.elapsed())
}

#[expect(clippy::cast_precision_loss, reason = "measured values stay far below 2^52")]
fn count(value: u64) -> f64 {
    value as f64
}

#[cfg(test)]
mod tests {
    use super::shuffled;

    #[test]
    fn every_run_is_read_once_and_not_in_order() {
        let mut numbers = shuffled(1000, 1);
        assert!(numbers.windows(2).filter(|pair| pair[0] + 1 == pair[1]).count() < 20);
        numbers.sort_unstable();
        assert!(numbers.into_iter().eq(0..1000));
    }
}
