// SPDX-License-Identifier: Apache-2.0
//! Larder at scale, through its front ends, on a store that generates names and bytes on demand.
//!
//! | part | what grows | `--count`: quick, full |
//! |---|---|---|
//! | `files` | the files whose metadata one node holds | a million, a hundred million |
//! | `walk` | the files that `find` walks on the mount | a million, thirty million |
//! | `flat` | the same, in one directory | the same |
//! | `nodes` | the nodes of a cluster | 20, 100 |
//! | `join` | a cluster of three, by one node under load | |
//! | `soak` | the seconds for which three nodes work | 120, 7,200 |

#![expect(clippy::cast_precision_loss, reason = "measured values stay far below 2^52")]

mod files;
mod join;
mod nodes;
mod readers;
mod soak;
mod walk;

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use larder_core::Clock;

use super::{
    cluster::Cluster,
    plan::{Effort, Plan},
};
use crate::{
    process::{
        generated_store::GeneratedStore,
        larder::{Larder, LaunchOptions, Settings},
    },
    report::row::Row,
};

/// The name of the mount, and its URI.
const MOUNT: (&str, &str) = ("bench", "s3://bench");

type Part = fn(&Plan, u64) -> Result<Vec<Row>>;

/// Runs the part that the plan names, or all.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let parts: [(&str, Part, [u64; 2]); 6] = [
        ("files", files::measure, [1_000_000, 100_000_000]),
        ("walk", walk::tree, [1_000_000, 30_000_000]),
        ("flat", walk::flat, [1_000_000, 30_000_000]),
        ("nodes", nodes::measure, [20, 100]),
        ("join", join::measure, [8_000, 8_000]),
        ("soak", soak::measure, [120, 7_200]),
    ];
    let mut rows = Vec::new();
    for (name, measure, counts) in parts {
        if plan.part.as_ref().is_none_or(|part| part == name) {
            let count = counts[usize::from(plan.effort == Effort::Full)];
            rows.extend(measure(plan, plan.count.unwrap_or(count))?);
        }
    }
    ensure!(!rows.is_empty(), "--part must be files, walk, flat, nodes, join or soak");
    Ok(rows)
}

/// Starts one node with a mount in `folder`, whose metadata stays fresh throughout.
fn start_node(
    plan: &Plan,
    folder: &Path,
    store: &GeneratedStore,
    group: Option<&Path>,
) -> Result<Larder> {
    let config = folder.join("larder.toml");
    let (name, uri) = MOUNT;
    let mount = |name, is_writable| {
        let settings = format!("freshness = '1d'\nwritable = {is_writable}\n");
        format!("[[mount]]\nname = '{name}'\nuri = '{uri}'\n{settings}")
    };
    fs::write(&config, mount(name, false) + &mount("written", true))?;
    let settings = Settings {
        program: &plan.larder,
        folder: folder.to_owned(),
        mount: ("default", uri.to_owned()),
        store: Some(store.store.clone()),
        fuse: Some(folder.join("mount")),
        memory_group: group.map(Path::to_owned),
    };
    let arguments = vec![format!("--config={}", config.display())];
    Larder::start_with(&settings, &LaunchOptions { arguments, ..LaunchOptions::default() })
}

fn start_cluster(
    plan: &Plan,
    folder: &Path,
    store: &GeneratedStore,
    options: Vec<LaunchOptions>,
) -> Result<Cluster> {
    Cluster::start_on(plan, folder, MOUNT.1, Some(store.store.clone()), options)
}

/// The options of a node of a cluster.
fn member(cache: &'static str) -> LaunchOptions {
    let arguments = vec![format!("--writable={}", MOUNT.0)];
    LaunchOptions { cache, arguments, ..LaunchOptions::default() }
}

/// Returns a figure that was measured once. It is printed at once, because a run is long.
fn row(case: &str, figure: &'static str, value: f64) -> Row {
    eprintln!("{case}: {value:.3} {figure}");
    Row { bench: "scale", case: case.to_owned(), figure, larder: vec![value], ..Row::default() }
}

/// Runs a command, and returns the seconds that it took.
fn run(command: &mut Command) -> Result<f64> {
    let clock = Clock::system();
    let output = command.stdout(Stdio::null()).output()?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(clock.elapsed().as_secs_f64())
}

/// Returns a field of a process's status file. Sizes are in KiB.
fn process_status(pid: u32, field: &str) -> Result<f64> {
    let text = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    Ok(line.and_then(|it| it.split_whitespace().next()).context("no such field")?.parse()?)
}

/// Returns the memory of a process that is not the page cache, in MiB.
fn memory_mib(pid: u32) -> Result<f64> {
    Ok((process_status(pid, "RssAnon")? + process_status(pid, "RssShmem")?) / 1024.0)
}

/// Returns the disk space that a directory takes, in MiB.
fn disk_mib(directory: &Path) -> Result<f64> {
    let output = Command::new("du").arg("-sk").arg(directory).output()?.stdout;
    let text = String::from_utf8_lossy(&output);
    Ok(text.split_whitespace().next().context("du has failed")?.parse::<f64>()? / 1024.0)
}
