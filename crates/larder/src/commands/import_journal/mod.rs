// SPDX-License-Identifier: Apache-2.0
//! `larder import-journal`: carries over what only Alluxio's journal holds.

mod accounts;
mod files;

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use larder_alluxio::{Input, Listing, PathProperty, path_properties};
use larder_control::job::{JobKind, JobOptions};
use larder_core::ByteSize;
use larder_server::{
    exit::{CliError, CliResult},
    output::{self, BestEffortOutput, Format},
};
use serde_json::json;

use super::{
    block_on,
    display::{count, sanitize},
    follow::JobSubmission,
    rules, server,
};
use crate::{
    cache_arguments::FreshnessArgs, import_arguments::ImportJournalArgs, job_arguments::JobArgs,
};
use files::FileImport;

/// What there is to say of one path.
enum Outcome {
    /// It differs from Alluxio's. The store copies `bytes` to change that.
    Change {
        text: String,
        bytes: u64,
    },
    Problem(String),
}

/// Prints outcomes, and counts them.
#[derive(Default)]
struct Tally {
    output: BestEffortOutput,
    changes: u64,
    bytes: u64,
    problems: u64,
}

impl Tally {
    fn add(&mut self, format: Format, path: &str, outcome: Outcome) {
        let (field, text) = match outcome {
            Outcome::Change { text, bytes } => {
                (self.changes, self.bytes) = (self.changes + 1, self.bytes + bytes);
                ("change", text)
            }
            Outcome::Problem(text) => {
                self.problems += 1;
                ("problem", text)
            }
        };
        let mark = if field == "problem" { "NOT carried over: " } else { "" };
        match format {
            Format::Json => self.output.json(&json!({ "path": path, field: text })),
            Format::Text => self.output.line(&sanitize(&format!("{path}: {mark}{text}"))),
        }
    }
}

pub(super) fn run(state: &Path, args: &ImportJournalArgs, format: Format) -> CliResult {
    let read = |path: &PathBuf| Input::read_listing(path.display().to_string(), File::open(path));
    let listing = read(&args.listing)?;
    let pinned = args.pinned.as_ref().map(read).transpose()?;
    let properties = args.path_conf.as_ref().map(read).transpose()?;
    let listing = Listing::parse(&listing)?;
    let pinned = pinned.as_ref().map(Listing::parse).transpose()?.unwrap_or_default();
    let properties = properties.as_ref().map(path_properties).transpose()?.unwrap_or_default();
    if listing.entries.is_empty() {
        return Err(CliError::usage(format!("{} is empty", args.listing.display())));
    }
    let mount_point = block_on(open_mount_point(state))?;
    let accounts = accounts::look_up(&listing)?;
    for (columns, _) in accounts.iter().filter(|(_, it)| it.user.and(it.group).is_none()) {
        let names = Vec::from_iter(columns.text().split_whitespace()).join(":");
        output::warning(format!(
            "this machine doesn't know all of {names:?}, so such files keep their owner or group"
        ));
    }

    let mut tally = Tally::default();
    let mut report = |path: &str, outcome| tally.add(format, path, outcome);
    for place in listing.unread.iter().chain(&pinned.unread) {
        let why = "this line is no entry; does the name before it have a line break?";
        report(place, Outcome::Problem(why.to_owned()));
    }
    FileImport { mount_point, accounts, applies: args.apply }.run(&listing, &mut report);
    let outcome_of = |result: CliResult<String>| match result {
        Ok(text) => Outcome::Change { text, bytes: 0 },
        Err(error) => Outcome::Problem(error.message),
    };
    for it in &properties {
        report(it.path, outcome_of(block_on(set_property(state, it, args.apply))));
    }
    // Pins come last, because a new mode makes a new version.
    for (path, _) in pinned.topmost() {
        report(path, outcome_of(block_on(pin(state, path, args.apply))));
    }
    summarize(tally, args.apply)
}

async fn open_mount_point(state: &Path) -> CliResult<File> {
    let Some(point) = server::status(state).await?.mount_point().filter(|it| it.root.is_none())
    else {
        return Err(CliError::usage("this needs the FUSE mount; start Larder with --fuse"));
    };
    let failed = |it| CliError::failed(format!("failed to open {}: {it}", point.path.display()));
    File::open(&point.path).map_err(failed)
}

async fn set_property(state: &Path, it: &PathProperty<'_>, applies: bool) -> CliResult<String> {
    let Some(text) = &it.freshness else {
        return Err(CliError::failed(format!("{}; see `larder rules set --help`", it.name)));
    };
    let freshness = Some(text.parse().map_err(|it| CliError::failed(format!("{it}")))?);
    if applies {
        let settings = FreshnessArgs { freshness, stale_if_error: None };
        rules::set_freshness(state, it.path, settings).await?;
    }
    Ok(format!("freshness {text}"))
}

/// Starts what `larder load --pin --detach` starts.
async fn pin(state: &Path, path: &str, applies: bool) -> CliResult<String> {
    if !applies {
        return Ok("pin".to_owned());
    }
    let choose = &JobArgs::default();
    let options = JobOptions { pin_seconds: Some(0), ..choose.read_options()? };
    let work = JobKind::Load { path: path.to_owned() };
    let (seen, missing, detach, format) = (None, "", true, Format::Json);
    let submission = JobSubmission { state, work, seen, choose, missing, detach, format };
    Ok(format!("pin, by job {}", submission.submit(options, None).await?.job.id))
}

fn summarize(tally: Tally, applies: bool) -> CliResult {
    let (changes, bytes) = (count(tally.changes, "change"), ByteSize(tally.bytes));
    output::message(&match applies {
        true => format!("Made {changes}."),
        false => format!(
            "Add --apply to make {changes}. An object store will copy {bytes} in place for them."
        ),
    });
    tally.output.finish()?;
    match tally.problems {
        0 => Ok(()),
        problems => Err(CliError::failed(format!(
            "{} could not be carried over; such files may be readable by all users of the mount",
            count(problems, "line")
        ))),
    }
}
