// SPDX-License-Identifier: Apache-2.0
//! Warm GETs with the access log against the same without it.
//!
//! The difference is a few percent, less than what this kind of machine drifts between two rounds.
//! So both Larders are asked at the same time, and each is judged by its own CPU seconds.

use std::{fs, path::Path, thread};

use anyhow::{Result, ensure};

use super::{
    plan::Plan,
    s3_get::{BUCKET, SETS, Side, one_load, prepare, verify},
};
use crate::{
    process::larder::{Larder, Place, Settings},
    report::row::{Bound, Row},
};

/// Runs the bench.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    SETS.iter().try_for_each(|set| set.write(&files))?;
    let with = start(plan, &folder.path().join("with"), &files, "access_log.file = 'log'")?;
    let without = start(plan, &folder.path().join("without"), &files, "")?;
    let rows = compare(plan, ("access-log", 1.03), [&with, &without], &files)?;
    ensure!(fs::metadata(folder.path().join("with/log"))?.len() > 0, "nothing was logged");
    let missing = with.metric("larder_access_log_missing_lines_total")?;
    ensure!(missing == Some(0.0), "lines are missing in the log: {missing:?}");
    Ok(rows)
}

/// What the first costs against the second.
pub(super) fn compare(
    plan: &Plan,
    (bench, goal): (&'static str, f64),
    [with, without]: [&Larder; 2],
    files: &Path,
) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for set in SETS {
        let requests = [prepare(&with.s3, set)?, prepare(&without.s3, set)?];
        let sides = [(&with, &requests[0]), (&without, &requests[1])].map(|(larder, requests)| {
            Side { pid: larder.server.pid(), address: larder.s3.address, requests }
        });
        sides.iter().try_for_each(|side| verify(side.address, side.requests, (files, set)))?;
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
                let loads = sides.map(|side| scope.spawn(move || one_load(plan, side)));
                loads.map(|load| load.join().expect("a load does not panic"))
            });
            for (load, figures) in loads.into_iter().zip([&mut row.larder, &mut row.reference]) {
                let (outcome, cpu, _) = load?;
                figures.push(cpu * 1e6 / outcome.requests as f64);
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
    Larder::start_at(&settings, &Place { arguments, ..Place::default() })
}
