// SPDX-License-Identifier: Apache-2.0
//! `larder config import-alluxio`: writes the imported files and prints the report.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process,
};

use larder_alluxio::{Import, Input, OutputFile, Report};
use larder_atomic_file::{AtomicFile, Durability};
use larder_core::Result;
use larder_server::{
    config::{Config, ConfigLayers},
    exit::{CliError, CliResult},
    output::{self, Format},
    up,
};
use serde::Serialize;

use super::display::{count, sanitize};
use crate::import_arguments::ImportAlluxioArgs;

/// The output of `config import-alluxio --json`.
#[derive(Serialize)]
struct JsonReport<'a> {
    files: &'a [String],
    #[serde(flatten)]
    report: &'a Report,
}

pub(super) fn run(args: &ImportAlluxioArgs, format: Format) -> CliResult {
    let read = |path: &PathBuf| match path == Path::new("-") {
        true => Input::read("stdin".to_owned(), Ok(io::stdin())),
        false => Input::read(path.display().to_string(), File::open(path)),
    };
    let site = args.properties.iter().map(read).collect::<Result<Vec<_>>>()?;
    let mounts = args.mounts.as_ref().map(read).transpose()?;
    let Import { files, report } = larder_alluxio::import(&site, mounts.as_ref(), validate)?;
    let paths = files.iter().map(|it| args.output.join(&it.name).display().to_string());
    let paths: Vec<String> = paths.collect();
    let existing = paths.iter().filter(|it| fs::symlink_metadata(it).is_ok());
    let existing: Vec<&str> = existing.map(String::as_str).collect();
    if !args.force && !existing.is_empty() {
        let names = existing.join(", ");
        let message = format!("refusing to replace {names}; use another --output, or --force");
        return Err(CliError::usage(message));
    }
    files.iter().try_for_each(|file| write(&args.output, file))?;
    format.print(&JsonReport { files: &paths, report: &report }, &text(&report, &paths))?;
    report.warnings.iter().for_each(output::warning);
    match report.mounts.iter().filter(|it| it.error.is_some()).count() {
        0 => Ok(()),
        skipped => {
            let skipped = count(skipped as u64, "mount");
            Err(CliError::failed(format!("{skipped} could not be imported; the rest was written")))
        }
    }
}

fn validate(text: &str) -> Result<()> {
    let mut layers = ConfigLayers::with_defaults();
    layers.apply_text(Path::new("larder.toml"), text)?;
    up::check(&Config::from_layers(&layers)?)
}

fn write(directory: &Path, file: &OutputFile) -> CliResult {
    let path = directory.join(&file.name);
    // The default temporary name could be one of the user's files.
    let temporary = directory.join(format!(".{}.{}", file.name, process::id()));
    let atomic = AtomicFile::new(&path, Durability::SyncFile).with_temporary(temporary);
    let atomic = if file.is_secret { atomic.private() } else { atomic };
    fs::create_dir_all(directory)
        .and_then(|()| atomic.write(&file.content))
        .map_err(|error| CliError::usage(format!("failed to write {}: {error}", path.display())))
}

fn text(report: &Report, paths: &[String]) -> String {
    let mut lines = vec!["Mounts:".to_owned()];
    lines.extend(report.mounts.iter().map(|it| match &it.error {
        None => format!("  {} ({})", it.mount_point, it.uri),
        Some(why) => format!("  {} ({}) was NOT imported: {why}", it.mount_point, it.uri),
    }));
    if !report.not_imported.is_empty() {
        lines.push("Properties that were not imported:".to_owned());
    }
    let skipped = report.not_imported.iter();
    lines.extend(skipped.map(|it| format!("  {}: {}: {}", it.location, it.property, it.reason)));
    lines.push(format!("Wrote {}", paths.join(", ")));
    lines.iter().map(|line| sanitize(line)).collect::<Vec<_>>().join("\n")
}
