// SPDX-License-Identifier: Apache-2.0
//! Compares warm GETs with and without the access log.
//!
//! The difference is a few percent, less than this kind of machine drifts between rounds. So both
//! instances are loaded at the same time, and each is measured by its own CPU time.

use std::{fs, path::Path, thread};

use anyhow::{Result, ensure};

use super::{
    plan::Plan,
    s3_get::{BUCKET, SETS, Side, prepare, run_load, verify},
};
use crate::{
    process::larder::{Larder, LaunchOptions, Settings},
    report::row::{Bound, Row},
};

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    SETS.iter().try_for_each(|set| set.write(&files))?;
    let with = start(plan, &folder.path().join("with"), &files, "access_log.file = 'log'")?;
    let without = start(plan, &folder.path().join("without"), &files, "")?;
    let rows = compare(plan, "access-log", 1.03, [&with, &without], &files)?;
    ensure!(fs::metadata(folder.path().join("with/log"))?.len() > 0, "nothing was logged");
    let missing = with.metric("larder_access_log_missing_lines_total")?;
    ensure!(missing == Some(0.0), "the access log dropped lines: {missing:?}");
    Ok(rows)
}

/// Compares the CPU time per request of two Larder instances.
pub(super) fn compare(
    plan: &Plan,
    bench: &'static str,
    goal: f64,
    [with, without]: [&Larder; 2],
    files: &Path,
) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for set in SETS {
        let requests = [prepare(&with.s3, set)?, prepare(&without.s3, set)?];
        let sides = [(&with, &requests[0]), (&without, &requests[1])].map(|(larder, requests)| {
            Side { pid: larder.server.pid(), address: larder.s3.address, requests }
        });
        sides.iter().try_for_each(|side| verify(side.address, side.requests, files, set))?;
        let mut row = Row {
            bench,
            case: set.name(),
            figure: "CPU µs / request",
            bound: Some(Bound::AtMost(1.15)),
            goal: Some(Bound::AtMost(goal)),
            ..Row::default()
        };
        for _ in 0..3 * plan.rounds() {
            let loads = thread::scope(|scope| {
                let loads = sides.map(|side| scope.spawn(move || run_load(plan, side)));
                loads.map(|load| load.join().expect("a load does not panic"))
            });
            for (load, samples) in loads.into_iter().zip([&mut row.larder, &mut row.reference]) {
                let (outcome, cpu, _) = load?;
                samples.push(cpu * 1e6 / outcome.requests as f64);
            }
        }
        rows.push(row);
    }
    Ok(rows)
}

pub(super) fn start(plan: &Plan, folder: &Path, files: &Path, config: &str) -> Result<Larder> {
    fs::create_dir_all(folder)?;
    let file = folder.join("larder.toml");
    fs::write(&file, config)?;
    let settings = Settings {
        program: &plan.larder,
        folder: folder.to_owned(),
        mount: (BUCKET, format!("file://{}", files.display())),
        store: None,
        fuse: None,
        memory_group: None,
    };
    let arguments = vec!["--config".to_owned(), file.display().to_string()];
    Larder::start_with(&settings, &LaunchOptions { arguments, ..LaunchOptions::default() })
}
