// SPDX-License-Identifier: Apache-2.0
//! Detects superlinear cost by comparing the time per item at two workload sizes, one ten times the
//! other. The store is a local directory, so all measured time is Larder's.

use std::{
    fs,
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Context, Result, ensure};
use larder_core::Clock;

use super::plan::{Effort, Plan};
use crate::{
    process::larder::{Larder, LaunchOptions, Settings},
    report::row::{Bound, Row},
};

/// Returns the name of the nth file.
type Name = fn(u64) -> String;
type Work = fn(&Larder, &Path, u64) -> Result<()>;

/// Runs the benchmark.
pub fn measure(plan: &Plan) -> Result<Vec<Row>> {
    let listed = if matches!(plan.effort, Effort::Full) { 100_000 } else { 20_000 };
    let cases: [(&str, u64, Name, Work); 4] = [
        ("parts of an upload", 1_000, |_| "f".into(), upload),
        (
            "files in the first ls -r",
            listed,
            |at| format!("{}/{at}", at / 1_000),
            |it, _, _| run(it.command().args(["ls", "-r", "/bench"])),
        ),
        (
            "levels that find walks",
            40,
            |at| "d/".repeat(at as usize) + "f",
            |_, root, _| run(Command::new("find").arg(root)),
        ),
        ("first stats in one directory", 10_000, |at| at.to_string(), stat),
    ];
    cases
        .into_iter()
        .map(|(what, count, name, work)| {
            let mut larder = Vec::new();
            let mut reference = Vec::new();
            for _ in 0..plan.rounds() {
                larder.push(micros_per_item(plan, 10 * count, name, work)?);
                reference.push(micros_per_item(plan, count, name, work)?);
            }
            let case = format!("{} {what}", 10 * count);
            let bound = Some(Bound::AtMost(2.0));
            Ok(Row {
                bench: "growth",
                case,
                figure: "µs each",
                larder,
                reference,
                bound,
                ..Row::default()
            })
        })
        .collect()
}

fn micros_per_item(plan: &Plan, count: u64, name: Name, work: Work) -> Result<f64> {
    let folder = plan.scratch_folder()?;
    let [files, mount, config] = ["files", "mount", "toml"].map(|it| folder.path().join(it));
    for file in (0..count).map(|at| files.join(name(at))) {
        fs::create_dir_all(file.with_file_name(""))?;
        fs::write(file, "")?;
    }
    fs::write(&config, "s3.anonymous = true")?;
    let settings = Settings {
        program: &plan.larder,
        folder: folder.path().to_owned(),
        mount: ("bench", format!("file://{}", files.display())),
        store: None,
        fuse: Some(mount.clone()),
        memory_group: None,
    };
    let arguments = vec![
        format!("--config={}", config.display()),
        format!("--mount=written=file://{}", files.display()),
        "--writable=written".into(),
    ];
    let larder =
        Larder::start_with(&settings, &LaunchOptions { arguments, ..LaunchOptions::default() })?;
    let clock = Clock::system();
    work(&larder, &mount.join("bench"), count)?;
    Ok(clock.elapsed().as_secs_f64() * 1e6 / count as f64)
}

fn upload(larder: &Larder, _: &Path, count: u64) -> Result<()> {
    let curl = |method, query: &str| {
        let mut curl = Command::new("curl");
        let url = format!("http://{}/written/f?{query}", larder.s3.address);
        curl.args(["-sf", "--fail-early", "--noproxy", "*", "-d", "", "-X", method, &url]);
        curl
    };
    let begun = String::from_utf8(curl("POST", "uploads").output()?.stdout)?;
    let id = begun
        .split("UploadId>")
        .nth(1)
        .context("response has no upload id")?
        .trim_end_matches("</");
    run(&mut curl("PUT", &format!("uploadId={id}&partNumber=[1-{count}]")))
}

fn stat(_: &Larder, root: &Path, count: u64) -> Result<()> {
    let mut scattered = (0..count).map(|at| root.join((at * 7_919 % count).to_string()));
    Ok(scattered.try_for_each(|file| fs::metadata(file).map(drop))?)
}

fn run(command: &mut Command) -> Result<()> {
    ensure!(command.stdout(Stdio::null()).status()?.success(), "{command:?} failed");
    Ok(())
}
