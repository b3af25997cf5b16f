// SPDX-License-Identifier: Apache-2.0
//! Compares creating, listing and diffing a snapshot with the first listing of the same files.

use std::{fs, process::Stdio};

use anyhow::{Result, ensure};
use larder_core::Clock;

use super::{
    access_log::start,
    plan::{Effort, Plan},
    s3_get::BUCKET,
};
use crate::report::row::{Bound, Row};

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let count = if matches!(plan.effort, Effort::Full) { 1_000_000 } else { 100_000 };
    let folder = plan.scratch_folder()?;
    let files = folder.path().join("files");
    for file in (0..count).map(|at| files.join(format!("{}/{at}", at / 1_000))) {
        fs::create_dir_all(file.with_file_name(""))?;
        fs::write(file, "")?;
    }
    let config = format!("[[mount]]\nname = '{BUCKET}'\nuri = 'file:///'\nwritable = true");
    let larder = start(plan, &folder.path().join("larder"), &files, &config)?;
    let timed = |words: String| {
        let clock = Clock::system();
        ensure!(larder.command().args(words.split(' ')).stdout(Stdio::null()).status()?.success());
        Ok(vec![clock.elapsed().as_secs_f64()])
    };
    let row = |case: &str, figure, larder| Row {
        bench: "snapshot",
        case: format!("{case}, {count} files"),
        figure,
        larder,
        ..Row::default()
    };
    let created = timed(format!("snapshot create {BUCKET} a --no-keep"))?;
    let status = fs::read_to_string(format!("/proc/{}/status", larder.server.pid()))?;
    let peak = status
        .lines()
        .filter_map(|it| it.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse().ok());
    let reference = timed(format!("ls -r /{BUCKET}"))?;
    let bound = Some(Bound::AtMost(3.0));
    let against = |row| Row { reference: reference.clone(), bound, ..row };
    Ok(vec![
        against(row("create", "seconds", created)),
        row("create", "peak MiB", peak.map(|it: f64| it / 1024.0).collect()),
        against(row("ls -r", "seconds", timed(format!("ls -r /{BUCKET}@a"))?)),
        against(row("diff", "seconds", timed(format!("snapshot diff {BUCKET}@a {BUCKET}"))?)),
    ])
}
