// SPDX-License-Identifier: Apache-2.0
//! One node with the metadata of very many files, in a cgroup of 4 GiB.

use std::{fs, path::Path, time::Duration};

use anyhow::{Result, ensure};
use larder_core::{Clock, Random};

use super::{disk_mib, memory_mib, readers, row, run, start_node};
use crate::{
    generated::FileSet,
    load::{connection::Connection, generator::quantile},
    measure::plan::Plan,
    process::{generated_store::GeneratedStore, larder::Larder, memory_group::MemoryGroup},
    report::row::Row,
};

/// The number of random files that are looked up and read.
const SAMPLES: usize = 10_000;

pub(super) fn measure(plan: &Plan, files: u64) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let set = FileSet::tree("tree", files, 4_096);
    let store = GeneratedStore::start(vec![set.clone()])?;
    let group = MemoryGroup::new(4 << 30)?;
    let mut larder = start_node(plan, folder.path(), &store, Some(group.path()))?;
    let case = |what: &str| format!("{files} files: {what}");
    let seconds = run(larder.command().args(["load", "--metadata", "/bench/tree/"]))?;
    let mut rows = vec![
        row(&case("load --metadata"), "files a second", files as f64 / seconds),
        row(&case("memory"), "MiB", memory_mib(larder.server.pid())?),
        row(&case("state directory"), "MiB", disk_mib(&folder.path().join("state"))?),
    ];
    for (what, mut times) in sample(&larder, &folder.path().join("mount/bench"), &set)? {
        times.sort();
        for (share, figure) in [(0.5, "µs, median"), (0.99, "µs, 99th percentile")] {
            rows.push(row(&case(what), figure, quantile(&times, share).as_secs_f64() * 1e6));
        }
    }
    let clock = Clock::system();
    larder.crash_and_start()?;
    rows.push(row(&case("start after a kill"), "s", clock.elapsed().as_secs_f64()));
    let directory = format!("/bench/{}", set.directory(0));
    for arguments in [
        &["restart"][..],
        &["status"],
        &["free", "--recursive", &directory],
        &["purge", &directory],
        // A million files at most. It asks the store for the attributes of each.
        &["snapshot", "create", "written", "some", "tree/0000", "--no-keep"],
        &["free", "--recursive", "/bench/tree/"],
    ] {
        rows.push(row(&case(&arguments.join(" ")), "s", run(larder.command().args(arguments))?));
    }
    ensure!(group.kills()? == 0, "Larder has run out of memory");
    Ok(rows)
}

/// Times requests for random files. Only the first GET of each needs the store.
fn sample(
    larder: &Larder,
    root: &Path,
    set: &FileSet,
) -> Result<[(&'static str, Vec<Duration>); 3]> {
    let random = Random::seeded(0);
    let clock = Clock::system();
    let draw = || (0..SAMPLES).map(|_| random.below(set.files)).collect::<Vec<_>>();
    let stat = |number| {
        let began = clock.elapsed();
        ensure!(fs::metadata(root.join(set.key(number)))?.len() == set.length as u64);
        Ok(clock.elapsed().saturating_sub(began))
    };
    let stats = draw().into_iter().map(stat).collect::<Result<_>>()?;
    let numbers = draw();
    let mut connection = Connection::open(larder.s3.address)?;
    let mut get_all = || -> Result<Vec<_>> {
        numbers.iter().map(|it| readers::get(&larder.s3, &mut connection, set, *it)).collect()
    };
    Ok([("stat on the mount", stats), ("first GET", get_all()?), ("second GET", get_all()?)])
}
