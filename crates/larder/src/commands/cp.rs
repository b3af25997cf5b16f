// SPDX-License-Identifier: Apache-2.0
//! `larder cp`, `larder mv` and `larder rm`. A single file is handled directly; a directory runs as
//! a job.

use std::{
    io::{IsTerminal, stdin},
    path::Path as Directory,
};

use futures::stream;
use larder_control::{
    ControlClient, CopyBody, CopyResponse, PathBody,
    job::{CopySpec as CopyAll, JobKind},
};
use larder_core::{ByteSize, Key, Path};
use larder_server::{
    exit::{CliError, CliResult},
    output::{self, Format},
};

use super::{
    batch::{run_batch, target},
    follow::JobSubmission,
    locations::{JobLocations, LocationKind},
    server,
    single_file::{refuse_directory, resolve_target},
    transfer::TransferBar,
};
use crate::{
    arguments::{Copy, Remove},
    job_arguments::JobArgs,
    paths::is_explicitly_local,
};

const REQUIRES_RECURSIVE: &str = "apply only to directories; add --recursive";

/// Whether the source is kept or removed after copying.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SourceAction {
    Keep,
    Remove,
}

/// Resolves the destination: as with `put`, a single file is copied into the target if that is a
/// directory.
pub(super) async fn resolve_destination(state: &Directory, options: &Copy) -> CliResult<Copy> {
    let mut options = options.clone();
    if !options.recursive && !is_explicitly_local(&options.to) {
        options.to = resolve_target(state, &options.to).await;
    }
    Ok(options)
}

pub(super) async fn copy(
    state: &Directory,
    options: &Copy,
    source: SourceAction,
    format: Format,
) -> CliResult {
    let Copy { from, to, recursive, detach, choose, yes } = options;
    let name = from.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let prefix = path_or_prefix(state, from, *recursive).await?;
    let to = path_or_prefix(state, &target(to, name), *recursive).await?;
    if *recursive {
        let moves = source == SourceAction::Remove;
        let choose = &mut choose.clone();
        choose.is_confirmed =
            *yes || (moves && confirm_whole_mount(state, "Move", &prefix, choose).await?);
        let work = JobKind::Copy(CopyAll { from: prefix, to, moves, ..CopyAll::default() });
        let seen = None;
        let missing = &no_files_message(from);
        let detach = *detach;
        return JobSubmission { state, work, seen, choose, missing, detach, format }.run().await;
    }
    refuse_directory(state, from).await?;
    if choose.dry_run && source == SourceAction::Remove {
        return print_dry_run(state, "move", &prefix, choose, format).await;
    }
    choose.reject_if_set(REQUIRES_RECURSIVE)?;
    if to == prefix {
        let message =
            format!("destination {to} is the same as the source; choose another destination");
        return Err(CliError::usage(message));
    }
    let one = stream::iter([Ok(prefix)]);
    run_batch(format, &no_files_message(from), one, |from, bar| {
        let to = to.clone();
        async move {
            let copied = async {
                let length = length(state, &from).await?;
                let mut bar = TransferBar::new(state, &to, bar, length);
                let route = match source {
                    SourceAction::Keep => "/v1/copy",
                    SourceAction::Remove => "/v1/move",
                };
                let body = CopyBody { from, to: to.clone() };
                let copy = ControlClient::connect(state).await?.post_long_running(route, &body);
                let copy: CopyResponse = bar.follow(|report| report.moved_bytes, copy).await?;
                if !copy.dropped_attributes.is_empty() {
                    let dropped = copy.dropped_attributes.join(", ");
                    output::warning(format!("not kept in {to}: {dropped}"));
                }
                Ok(length)
            };
            let copied = copied.await;
            (to, copied)
        }
    })
    .await
}

/// Returns whether even a single file needs a job: for a local path, or for `--drop-protection`.
pub(super) fn needs_job(Copy { from, to, recursive, choose, .. }: &Copy) -> bool {
    is_explicitly_local(from) || is_explicitly_local(to) || (choose.drop_protection && !recursive)
}

/// Copies with a job, even if the source is a single file.
pub(super) async fn copy_by_job(
    state: &Directory,
    options: &Copy,
    source: SourceAction,
    format: Format,
) -> CliResult {
    let Copy { from, to, recursive, detach, choose, yes } = options;
    let kind = if *recursive { LocationKind::Directory } else { LocationKind::File };
    let name =
        from.trim_end_matches('/').rsplit('/').next().filter(|it| !matches!(*it, "." | ".."));
    let missing = &no_files_message(from);
    let choose = &mut kind.apply_to(choose);
    let JobLocations { from, to, seen } =
        JobLocations::resolve(from, &target(to, name.unwrap_or_default()), kind)?;
    let moves = source == SourceAction::Remove;
    choose.is_confirmed =
        *yes || (moves && confirm_whole_mount(state, "Move", &from, choose).await?);
    let work = JobKind::Copy(CopyAll { from, to, moves, ..CopyAll::default() });
    JobSubmission { state, work, seen, choose, missing, detach: *detach, format }.run().await
}

pub(super) async fn remove(state: &Directory, options: &Remove, format: Format) -> CliResult {
    let Remove { path, recursive, detach, choose, yes } = options;
    let all = path_or_prefix(state, path, *recursive).await?;
    if *recursive {
        let choose = &mut choose.clone();
        choose.is_confirmed = *yes || confirm_whole_mount(state, "Remove", &all, choose).await?;
        let work = JobKind::Remove { path: all };
        let seen = None;
        let missing = &no_files_message(path);
        let detach = *detach;
        return JobSubmission { state, work, seen, choose, missing, detach, format }.run().await;
    }
    refuse_directory(state, path).await?;
    if choose.dry_run {
        return print_dry_run(state, "remove", &all, choose, format).await;
    }
    choose.reject_if_set(REQUIRES_RECURSIVE)?;
    run_batch(format, &no_files_message(path), stream::iter([Ok(all)]), |path, _| async {
        let removed = async {
            // Stat the file first: stores report success when deleting a missing file, which would
            // hide a typo.
            let length = length(state, &path).await?;
            let body = PathBody { path: path.clone() };
            server::post_long_running::<()>(state, "/v1/remove", &body).await?;
            Ok(length)
        };
        let removed = removed.await;
        (path, removed)
    })
    .await
}

/// Asks a user at a terminal whether to `verb` all files of `source`, if that is a whole mount.
/// Returns `false` if nobody was asked; the server then refuses a job for a whole mount.
async fn confirm_whole_mount(
    state: &Directory,
    verb: &str,
    source: &str,
    choose: &JobArgs,
) -> CliResult<bool> {
    let is_mount = source.starts_with('/') && server::resolve(state, source).await?.key.is_root();
    let can_ask = stdin().is_terminal() && output::stderr_is_terminal();
    if !is_mount || !can_ask || choose.dry_run {
        return Ok(false);
    }
    output::message(&format!("{verb} all files in {source} from its store? Type yes to continue."));
    match stdin().lines().next() {
        Some(Ok(answer)) if answer.trim() == "yes" => Ok(true),
        _ => Err(CliError::failed("nothing was changed")),
    }
}

/// Prints the dry-run result for a single file.
async fn print_dry_run(
    state: &Directory,
    verb: &str,
    path: &str,
    choose: &JobArgs,
    format: Format,
) -> CliResult {
    let mut rest = choose.clone();
    rest.dry_run = false;
    rest.reject_if_set(REQUIRES_RECURSIVE)?;
    let length = length(state, path).await?;
    let json = serde_json::json!({"would": verb, "path": path, "length": length});
    format.print(&json, &format!("would {verb} {path}, {}", ByteSize(length)))
}

async fn length(state: &Directory, path: &str) -> CliResult<u64> {
    Ok(server::stat(state, path).await?.status.length)
}

/// Returns the path of the file or, if `recursive`, the key prefix of the directory.
async fn path_or_prefix(state: &Directory, path: &str, recursive: bool) -> CliResult<String> {
    let path = server::resolve(state, path).await?;
    let key = path.key.as_str();
    if !recursive || key.is_empty() || key.ends_with('/') {
        return Ok(path.to_string());
    }
    let key = Key::new(&format!("{key}/"))?;
    Ok(Path { key, ..path }.to_string())
}

pub(super) fn no_files_message(path: &str) -> String {
    format!("no files found under {path}")
}
