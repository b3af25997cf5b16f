// SPDX-License-Identifier: Apache-2.0
//! Three nodes under reads, writes, jobs and restarts, with far more data than cache. The first
//! node is never restarted, and what it uses must level off.

use std::{fs, path::Path, time::Duration};

use anyhow::{Result, ensure};
use larder_core::Clock;

use super::{disk_mib, member, memory_mib, process_status, readers, run, start_cluster};
use crate::{
    generated::FileSet,
    load::{connection::Connection, generator::quantile},
    measure::plan::Plan,
    process::{generated_store::GeneratedStore, larder::Larder, wait::idle},
    report::row::{Bound, Row},
};

/// Each period has its jobs and one sample, and every fourth a restart.
const PERIOD: Duration = Duration::from_secs(15);
/// Enough to fill the bounded caches of names and changes in the first hour.
const WRITES: usize = 800;
const FIGURES: [&str; 5] =
    ["MiB of memory", "descriptors", "threads", "MiB in the state directory", "ms, median read"];

pub(super) fn measure(plan: &Plan, seconds: u64) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let set = FileSet::tree("read", 20_000, 100 << 10);
    let store = GeneratedStore::start(vec![set.clone(), FileSet::tree("loaded", 5_000, 4_096)])?;
    let mount = folder.path().join("mount");
    let mut options = vec![member("128MiB"); 3];
    fs::create_dir(&mount)?;
    options[0].arguments.push(format!("--fuse={}", mount.display()));
    let mut nodes = start_cluster(plan, folder.path(), &store, options)?.nodes;
    let signers = [nodes[0].s3.clone(), nodes[1].s3.clone()];
    let clock = Clock::system();
    let mut samples = Vec::new();
    for period in (0..).take_while(|period| *period < 4 || clock.elapsed().as_secs() < seconds) {
        let end = clock.elapsed() + PERIOD;
        let times = readers::under_load(&signers, 1, &set, || {
            work(&nodes, &mount.join("bench"), period)?;
            if period % 4 == 0 {
                nodes[2].crash_and_start()?;
            }
            idle(end.saturating_sub(clock.elapsed()));
            Ok(())
        })?;
        let pid = nodes[0].server.pid();
        let sample = [
            memory_mib(pid)?,
            fs::read_dir(format!("/proc/{pid}/fd"))?.count() as f64,
            process_status(pid, "Threads")?,
            disk_mib(&folder.path().join("node-0/state"))?,
            quantile(&times, 0.5).as_secs_f64() * 1e3,
        ];
        eprintln!("after {:.0?}: {sample:.2?}", clock.elapsed());
        samples.push(sample);
    }
    let quarter = samples.len() / 4;
    let row = |(at, figure): (usize, &'static str)| {
        let values = |first: usize| samples[first..][..quarter].iter().map(|it| it[at]).collect();
        let larder = values(samples.len() - quarter);
        let reference = values(quarter);
        let case = format!("{seconds} s: the last quarter against the second");
        let bound = Some(Bound::AtMost(1.25));
        Row { bench: "scale", case, figure, larder, reference, bound, goal: None, ..Row::default() }
    };
    Ok(FIGURES.into_iter().enumerate().map(row).collect())
}

/// Writes new directories through S3 and the mount, reads them on another node, and runs jobs.
fn work(nodes: &[Larder], root: &Path, period: u32) -> Result<()> {
    let directory = format!("written/{period}");
    let signer = &nodes[1].s3;
    let mut connection = Connection::open(signer.address)?;
    for number in 0..WRITES {
        let name = format!("{directory}/{}/{number}", number / 100);
        let bytes = format!("{period} {number}");
        let request = signer.put(&format!("/bench/{name}"), bytes.as_bytes())?;
        ensure!(connection.exchange(&request.bytes, |_| {})?.status == 200, "a write has failed");
        ensure!(fs::read(root.join(&name))? == bytes.as_bytes(), "{name}: wrong bytes");
        fs::write(root.join(&name).with_extension("copy"), bytes)?;
    }
    let loaded = format!("/bench/loaded/0000/{:03}/", period % 5);
    let written = format!("/bench/{directory}/");
    let jobs = [&["load", &loaded][..], &["free", "-r", &loaded], &["rm", "-r", "--yes", &written]];
    jobs.iter().try_for_each(|job| run(nodes[period as usize % 2].command().args(*job)).map(drop))
}
