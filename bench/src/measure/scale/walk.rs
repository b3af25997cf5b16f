// SPDX-License-Identifier: Apache-2.0
//! `find -size` on the mount with an empty cache, in a tree and in one directory.

use std::process::Command;

use anyhow::{Result, ensure};
use larder_core::Clock;

use super::{memory_mib, row, start_node};
use crate::{
    generated::FileSet,
    measure::plan::Plan,
    process::generated_store::GeneratedStore,
    report::row::{Bound, Row},
};

/// The size that a walk is compared with, unless a tenth is less.
const SMALL_MAX: u64 = 1_000_000;

pub(super) fn tree(plan: &Plan, files: u64) -> Result<Vec<Row>> {
    measure(plan, "a tree", FileSet::tree("set", files, 100))
}

pub(super) fn flat(plan: &Plan, files: u64) -> Result<Vec<Row>> {
    measure(plan, "one directory", FileSet { is_flat: true, ..FileSet::tree("set", files, 100) })
}

fn measure(plan: &Plan, shape: &str, set: FileSet) -> Result<Vec<Row>> {
    let case = format!("{} files in {shape}", set.files);
    let few = SMALL_MAX.min(set.files / 10);
    let (small, _) = walk(plan, FileSet { files: few, ..set.clone() })?;
    let (large, memory) = walk(plan, set)?;
    let rate = row(&case, "files a second", large);
    let against = format!("{case}, against {few}");
    let reference = vec![small];
    let growth = Row { case: against, reference, bound: Some(Bound::AtLeast(0.5)), ..rate.clone() };
    let rate = Row { goal: Some(Bound::AtLeast(50_000.0)), ..rate };
    Ok(vec![rate, growth, row(&case, "MiB of memory", memory)])
}

/// Returns the files a second, and Larder's memory afterwards.
fn walk(plan: &Plan, set: FileSet) -> Result<(f64, f64)> {
    let folder = plan.scratch_folder()?;
    let files = set.files;
    let store = GeneratedStore::start(vec![set])?;
    let larder = start_node(plan, folder.path(), &store, None)?;
    let clock = Clock::system();
    let mut find = Command::new("find");
    find.arg(folder.path().join("mount/bench/set"));
    let found = find.args(["-type", "f", "-size", "+0", "-printf", "."]).output()?.stdout.len();
    let seconds = clock.elapsed().as_secs_f64();
    ensure!(found as u64 == files, "find has found {found} of {files} files");
    Ok((files as f64 / seconds, memory_mib(larder.server.pid())?))
}
