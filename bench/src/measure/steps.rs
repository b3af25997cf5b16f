// SPDX-License-Identifier: Apache-2.0
//! Measures strided reads of cold files from a store with 20 ms of latency: backwards on the mount,
//! every tenth block on the mount, and consecutive ranges through S3. The reference requests the
//! same ranges from the store, one at a time.
//!
//! Each round uses files that were never read. The store proxy counts the traffic, and every result
//! is verified.

use std::time::Duration;

use anyhow::Result;
use larder_core::{ByteRange, Clock};

use super::{
    data::write_random,
    plan::{Effort, Plan},
    range_reader::RangeReader,
    remote_store::{BUCKET, CacheOptions, MOUNT, REMOTE, RemoteStore},
};
use crate::report::row::{Bound, Row};

const RATE_FLOOR: f64 = 2.0;
const CEILING: f64 = 1.05;
const ROUNDS: usize = 3;
/// Size of a read on the mount.
const READ: u64 = 64 << 10;

/// An access pattern.
struct Case {
    name: &'static str,
    on_mount: bool,
    /// Size of each read; `step` is the distance between the starts of consecutive reads.
    length: u64,
    step: u64,
    is_backwards: bool,
}

const CASES: [Case; 3] = [
    Case {
        name: "64 KiB backwards on the mount",
        on_mount: true,
        length: READ,
        step: READ,
        is_backwards: true,
    },
    Case {
        name: "every tenth 64 KiB on the mount",
        on_mount: true,
        length: READ,
        step: 10 * READ,
        is_backwards: false,
    },
    Case {
        name: "consecutive 1 MiB ranges by S3",
        on_mount: false,
        length: 1 << 20,
        step: 1 << 20,
        is_backwards: false,
    },
];

impl Case {
    fn reads(&self, count: u64) -> Vec<ByteRange> {
        let range = |at| ByteRange::new(at * self.step, at * self.step + self.length);
        let reads = (0..count).map(range);
        if self.is_backwards { reads.rev().collect() } else { reads.collect() }
    }
}

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let reads = match plan.effort {
        Effort::Quick => 100,
        Effort::Full => 400,
    };
    let folder = plan.scratch_folder()?;
    let originals = folder.path().join("files");
    std::fs::create_dir_all(&originals)?;
    let name = |number: usize, round: usize| format!("{number}-{round}");
    for (number, case) in CASES.iter().enumerate() {
        for round in 0..ROUNDS {
            let size = (reads - 1) * case.step + case.length;
            write_random(&originals.join(name(number, round)), size, round as u64)?;
        }
    }
    let store = RemoteStore::start(plan, folder.path(), &originals)?;
    let mount = folder.path().join("mount");
    let home = folder.path().join("near");
    let fuse = Some(mount.clone());
    let larder =
        store.start_cache(plan, CacheOptions { folder: home, fuse, memory_group: None })?;
    store.proxy.set_pace(&REMOTE)?;
    let mut rows = Vec::new();
    for (number, case) in CASES.iter().enumerate() {
        let ranges = case.reads(reads);
        let row = |figure, bound| {
            let bound = Some(bound);
            let case = case.name.into();
            Row { bench: "steps", case, figure, bound, ..Row::default() }
        };
        let mut rate = row("reads / s", Bound::AtLeast(RATE_FLOOR));
        let mut requests = row("store requests / read", Bound::AtMost(CEILING));
        let mut bytes = row("store bytes / byte", Bound::AtMost(CEILING));
        for round in 0..ROUNDS {
            let name = name(number, round);
            let original = originals.join(&name);
            for turn in 0..2 {
                if (round + turn) % 2 == 0 {
                    store.proxy.reset()?;
                    let reader = if case.on_mount {
                        RangeReader::on_mount(&original, &mount.join(MOUNT).join(&name))?
                    } else {
                        RangeReader::by_s3(&original, &larder.s3, format!("/{MOUNT}/{name}"))?
                    };
                    rate.larder.push(count(reads) / read(reader, &ranges)?.as_secs_f64());
                    let traffic = store.proxy.traffic()?;
                    requests.larder.push(count(traffic.requests) / count(reads));
                    bytes.larder.push(count(traffic.reply_bytes) / count(reads * case.length));
                } else {
                    let path = format!("/{BUCKET}/{name}");
                    let reader = RangeReader::by_s3(&original, &store.direct, path)?;
                    rate.reference.push(count(reads) / read(reader, &ranges)?.as_secs_f64());
                }
            }
        }
        rows.extend([rate, requests, bytes]);
    }
    // Shut down Larder before its store.
    drop(larder);
    Ok(rows)
}

fn read(mut reader: RangeReader<'_>, ranges: &[ByteRange]) -> Result<Duration> {
    let clock = Clock::system();
    ranges.iter().try_for_each(|range| reader.read(*range))?;
    Ok(clock.elapsed())
}

#[expect(clippy::cast_precision_loss, reason = "measured values stay far below 2^52")]
fn count(value: u64) -> f64 {
    value as f64
}
