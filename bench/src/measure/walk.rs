// SPDX-License-Identifier: Apache-2.0
//! Measures `cp -r` of cold small files from the mount, with 20 ms of store latency. The reference
//! is sequential direct GETs, as made by a program that reads one file at a time.
//!
//! Each round uses a directory that was never read. The store proxy counts the traffic, and every
//! copy is verified.

use std::{fs, path::Path, process::Command, time::Duration};

use anyhow::{Result, bail};
use larder_core::Clock;

use super::{
    data::write_random,
    plan::{Effort, Plan},
    remote_store::{BUCKET, CacheOptions, MOUNT, REMOTE, RemoteStore},
};
use crate::{
    load::{connection::Connection, signing::Signer},
    report::row::{Bound, Row},
};

const RATE_FLOOR: f64 = 4.0;
const REQUESTS_CEILING: f64 = 1.05;
const ROUNDS: usize = 3;
const LENGTH: u64 = 8 << 10;

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let files = match plan.effort {
        Effort::Quick => 500,
        Effort::Full => 2000,
    };
    let folder = plan.scratch_folder()?;
    let originals = folder.path().join("files");
    for round in 0..ROUNDS {
        let directory = originals.join(round.to_string());
        fs::create_dir_all(&directory)?;
        for at in 0..files {
            write_random(&directory.join(name(at)), LENGTH, at)?;
        }
    }
    let store = RemoteStore::start(plan, folder.path(), &originals)?;
    let mount = folder.path().join("mount");
    let home = folder.path().join("near");
    let fuse = Some(mount.clone());
    let larder =
        store.start_cache(plan, CacheOptions { folder: home, fuse, memory_group: None })?;
    store.proxy.set_pace(&REMOTE)?;
    let case = format!("cp -r of {files} cold files of {} KiB", LENGTH >> 10);
    let row = |figure| Row { bench: "walk", case: case.clone(), figure, ..Row::default() };
    let mut rate = Row { bound: Some(Bound::AtLeast(RATE_FLOOR)), ..row("files / s") };
    let mut requests =
        Row { bound: Some(Bound::AtMost(REQUESTS_CEILING)), ..row("store requests / file") };
    for round in 0..ROUNDS {
        let directory = round.to_string();
        let copied = folder.path().join("copy");
        for turn in 0..2 {
            if (round + turn) % 2 == 0 {
                store.proxy.reset()?;
                let elapsed = copy(&mount.join(MOUNT).join(&directory), &copied)?;
                rate.larder.push(count(files) / elapsed.as_secs_f64());
                requests.larder.push(count(store.proxy.traffic()?.requests) / count(files));
                verify(&originals.join(&directory), &copied, files)?;
                fs::remove_dir_all(&copied)?;
            } else {
                let elapsed = get_all(&store.direct, &directory, files)?;
                rate.reference.push(count(files) / elapsed.as_secs_f64());
            }
        }
    }
    // Shut down Larder before its store.
    drop(larder);
    Ok(vec![rate, requests])
}

fn name(at: u64) -> String {
    format!("{at:05}")
}

fn copy(from: &Path, to: &Path) -> Result<Duration> {
    let clock = Clock::system();
    let copied = Command::new("cp").arg("-r").arg(from).arg(to).status()?;
    if !copied.success() {
        bail!("cp -r failed");
    }
    Ok(clock.elapsed())
}

fn verify(originals: &Path, copied: &Path, files: u64) -> Result<()> {
    for at in 0..files {
        if fs::read(originals.join(name(at)))? != fs::read(copied.join(name(at)))? {
            bail!("data mismatch in {}", name(at));
        }
    }
    Ok(())
}

/// Requests the files directly from the store, sequentially on one connection.
fn get_all(direct: &Signer, directory: &str, files: u64) -> Result<Duration> {
    let clock = Clock::system();
    let mut connection = Connection::open(direct.address)?;
    for at in 0..files {
        let path = format!("/{BUCKET}/{directory}/{}", name(at));
        let reply = connection.exchange(&direct.get(&path, LENGTH)?.bytes, |_| {})?;
        if reply.status != 200 || reply.length != LENGTH {
            bail!(
                "unexpected response for {path}: status {}, {} bytes",
                reply.status,
                reply.length
            );
        }
    }
    Ok(clock.elapsed())
}

#[expect(clippy::cast_precision_loss, reason = "measured values stay far below 2^52")]
fn count(value: u64) -> f64 {
    value as f64
}
