// SPDX-License-Identifier: Apache-2.0
//! `larder snapshot`.

use std::path::Path;

use larder_control::{
    ControlClient,
    job::{CopySpec, JobKind},
};
use larder_core::{ByteSize, Error, MountName, SnapshotName, path::SNAPSHOTS};
use larder_server::{
    exit::{CliError, CliResult, Exit},
    output::{self, Format},
};
use larder_snapshots::{Finding, RemovalPlan, SnapshotEvent, SnapshotInfo, SnapshotRequest};

use super::{
    display::{count, timestamp},
    follow::{JobSubmission, start_detached},
    locations::LocationKind,
    server,
    single_file::is_directory,
};
use crate::{job_arguments::JobArgs, snapshot_arguments::SnapshotCommand};

/// The flags of `snapshot restore`.
struct RestoreFlags {
    delete: bool,
    trust_history: bool,
    yes: bool,
}

fn parse_mount_name(text: &str) -> Result<MountName, Error> {
    let bare = text.trim_matches('/');
    let is_path = text.starts_with('/') || bare.contains('/');
    MountName::from_user_input(&if is_path { format!("/{bare}") } else { bare.to_owned() })
}

/// Splits `MOUNT[@NAME][/PATH]` into the mount, the name of the snapshot and the path.
async fn split(state: &Path, text: &str) -> CliResult<(MountName, Option<String>, String)> {
    for (at, _) in text.match_indices('@') {
        let origin = server::resolve(state, &text[..at]).await?;
        if origin.key.is_root() {
            let rest = &text[at + 1..];
            let (name, path) = rest.split_once('/').unwrap_or((rest, ""));
            return Ok((origin.mount, Some(name.to_owned()), path.to_owned()));
        }
    }
    let path = server::resolve(state, text).await?;
    Ok((path.mount, None, path.key.into()))
}

/// Returns `path` relative to the root of `mount`, stripping an optional `/MOUNT/` prefix.
fn relative_to_mount<'a>(mount: &MountName, path: &'a str) -> &'a str {
    let rest = path.strip_prefix(mount.directory().trim_end_matches('/'));
    let rest = rest.filter(|it| it.is_empty() || it.starts_with('/')).unwrap_or(path);
    rest.trim_start_matches('/')
}

pub(super) async fn run(state: &Path, command: SnapshotCommand, format: Format) -> CliResult {
    let request = match command {
        SnapshotCommand::Create {
            mount,
            name,
            path,
            keep,
            no_keep,
            at,
            trusts_history,
            detach,
        } => {
            let (mount, label, inner) = split(state, &mount).await?;
            let [name, path] =
                name_and_path(label.as_deref(), &inner, &name, &path)?.map(str::to_owned);
            let snapshot = SnapshotName::new(&mount, &name)?.mount_name().clone();
            let path = format!("{}/", path.trim_end_matches('/'));
            let path = relative_to_mount(&mount, &path).to_owned();
            if detach {
                let path = mount.join(&path);
                let work = JobKind::Snapshot { path, name, keep, no_keep, at, trusts_history };
                return start_detached(state, work, format).await;
            }
            SnapshotRequest::Create { snapshot, path, keep, no_keep, at, trusts_history }
        }
        SnapshotCommand::List { mount } => SnapshotRequest::List(parse_mount_name(&mount)?),
        SnapshotCommand::Show { snapshot } => SnapshotRequest::Show(parse_mount_name(&snapshot)?),
        SnapshotCommand::Diff { old, new } => {
            SnapshotRequest::Diff(parse_mount_name(&old)?, parse_mount_name(&new)?)
        }
        SnapshotCommand::Verify { snapshot } => {
            SnapshotRequest::Verify(parse_mount_name(&snapshot)?)
        }
        SnapshotCommand::Remove { snapshot, dry_run: false } => {
            SnapshotRequest::Remove(parse_mount_name(&snapshot)?)
        }
        SnapshotCommand::Remove { snapshot, dry_run: true } => {
            SnapshotRequest::Removal(parse_mount_name(&snapshot)?)
        }
        SnapshotCommand::Restore { snapshot, path, delete, trust_history, yes } => {
            // As in other commands, `lake@v/d` refers to a directory in the snapshot.
            let (mount, label, inner) = split(state, &snapshot).await?;
            let named = label.map(|it| SnapshotName::new(&mount, &it)).transpose()?;
            let snapshot = named.map_or(mount, |it| it.mount_name().clone());
            if !inner.is_empty() && !path.is_empty() {
                let message = "two paths were given; use either MOUNT@NAME PATH or MOUNT@NAME/PATH";
                return Err(CliError::usage(message));
            }
            let path = if inner.is_empty() { &path } else { &inner };
            let flags = RestoreFlags { delete, trust_history, yes };
            return restore(state, snapshot, path, flags, format).await;
        }
    };
    let is_list = matches!(request, SnapshotRequest::List(_));
    let prints_findings = matches!(request, SnapshotRequest::Verify(_) | SnapshotRequest::Diff(..));
    send_request(state, &request, format, |info| {
        if !is_list {
            info.history_warnings().iter().for_each(output::warning);
        }
        if prints_findings { Ok(()) } else { format.print(&info, &describe(&info, is_list)) }
    })
    .await
}

/// Returns the name and the directory of `MOUNT[@LABEL][/INNER] [NAME] [PATH]`.
fn name_and_path<'a>(
    label: Option<&'a str>,
    inner: &'a str,
    name: &'a str,
    path: &'a str,
) -> Result<[&'a str; 2], Error> {
    match (label, name, inner, path) {
        (Some(name), path, "", "") | (Some(name), "", path, "") => Ok([name, path]),
        (None, _, path, "") | (None, _, "", path) if !name.is_empty() => Ok([name, path]),
        _ => Err(Error::invalid(
            "give one name and at most one directory: `larder snapshot create /MOUNT/PATH NAME`",
        )),
    }
}

/// Sends a snapshot request and prints its findings. Any finding results in exit code 1.
async fn send_request(
    state: &Path,
    request: &SnapshotRequest,
    format: Format,
    mut each: impl FnMut(SnapshotInfo) -> CliResult,
) -> CliResult {
    let response = ControlClient::connect(state).await?.post_stream("/v1/snapshots", request);
    let mut lines = response.await?.lines();
    let mut outcome = Ok(());
    while let Some(line) = lines.next().await? {
        match line {
            SnapshotEvent::Working => {}
            SnapshotEvent::Snapshot(info) => each(info)?,
            SnapshotEvent::Removal(removal) => print_removal(&removal, format)?,
            SnapshotEvent::Finding(finding) => {
                outcome = Err(CliError::silent(Exit::Failed));
                let Finding { what, path, why } = &finding;
                format.print(&finding, format!("{what:8} {path}  {why}").trim_end())?;
            }
            SnapshotEvent::End(failure) => {
                return failure.map_or(outcome, |(kind, why)| Err(Error::new(kind, why).into()));
            }
        }
    }
    let remedy = match request {
        SnapshotRequest::Create { .. } => "the job resumes on the next start; see `larder jobs`",
        _ => "run it again",
    };
    let message = format!("larder shut down before the command finished; {remedy}");
    Err(CliError::new(Exit::Unavailable, message))
}

fn describe(info: &SnapshotInfo, is_short: bool) -> String {
    let SnapshotInfo { name, id, path, files, native_path: own, .. } = info;
    let unprotected = &info.unprotected_files;
    let changed = &info.changed_files;
    let created = timestamp(info.created);
    let bytes = ByteSize(info.bytes);
    let summary = format!("{name:20} {created}  {}, {bytes} of /{path}", count(*files, "file"));
    let mut lines = vec![summary, format!("id {id}")];
    lines.extend(info.at.map(|at| format!("its files are those of {}", timestamp(at))));
    lines.extend((!own.is_empty()).then(|| format!("the store keeps its files in {own}")));
    lines.extend((*unprotected > 0).then(|| {
        format!(
            "{} not versioned by the store and will be lost if {}; a new snapshot with --keep \
             would copy such files",
            count(*unprotected, "file") + if *unprotected == 1 { " is" } else { " are" },
            if *unprotected == 1 { "it changes" } else { "they change" }
        )
    }));
    lines.extend((*changed > 0).then(|| {
        count(*changed, "file") + " changed while the snapshot was taken; use --json to list them"
    }));
    lines[..if is_short { 1 } else { lines.len() }].join("\n")
}

fn print_removal(removal: &RemovalPlan, format: Format) -> CliResult {
    let copies = removal.copies;
    let bytes = ByteSize(removal.bytes);
    let own = if removal.removes_native { ", and the store's own snapshot" } else { "" };
    let noun = if copies == 1 { "copy" } else { "copies" };
    format.print(removal, &format!("would remove the manifest and {copies} {noun} ({bytes}){own}"))
}

async fn restore(
    state: &Path,
    snapshot: MountName,
    wanted: &str,
    RestoreFlags { delete, trust_history, yes }: RestoreFlags,
    format: Format,
) -> CliResult {
    let mount = SnapshotName::parse(&snapshot)?.origin().clone();
    let wanted = relative_to_mount(&mount, wanted);
    let wanted = if wanted == "." { "" } else { wanted.trim_start_matches("./") };
    // Exclude snapshot directories at any depth: mounts nested in this one store their snapshots
    // there.
    let mut path = String::new();
    let mut excluded = vec![SNAPSHOTS.to_owned()];
    send_request(state, &SnapshotRequest::Show(snapshot.clone()), format, |info| {
        if wanted.is_empty() {
            excluded.extend(info.native_root().map(|it| format!("/{it}")));
        }
        info.history_warnings().iter().for_each(output::warning);
        path = info.path;
        Ok(())
    })
    .await?;
    let (path, kind) = restored_path(state, &snapshot, path, wanted).await?;
    let from = snapshot.join(&path);
    let to = mount.join(&path);
    let delete = delete && kind == LocationKind::Directory;
    let removes_extra = delete.then_some(100);
    let work = JobKind::Copy(CopySpec { from, to, removes_extra, ..CopySpec::default() });
    let choose = &mut kind.apply_to(&JobArgs::by_checksum(excluded, !yes));
    choose.trusts_history = trust_history;
    let missing = "the snapshot contains no files";
    JobSubmission { state, work, seen: None, choose, missing, detach: false, format }.run().await?;
    if !yes {
        output::message("nothing was changed; add --yes to restore");
    }
    Ok(())
}

/// Returns the path to restore when `wanted` is requested from a snapshot of the directory `root`.
async fn restored_path(
    state: &Path,
    snapshot: &MountName,
    root: String,
    wanted: &str,
) -> CliResult<(String, LocationKind)> {
    let directory = format!("{}/", wanted.trim_end_matches('/'));
    // The snapshot has no record of files outside its directory, so none of those may be removed.
    if wanted.is_empty() || root.starts_with(&directory) {
        return Ok((root, LocationKind::Directory));
    }
    if is_directory(state, &server::resolve(state, &snapshot.join(&directory)).await?).await {
        return Ok((directory, LocationKind::Directory));
    }
    if LocationKind::detect(state, &snapshot.join(wanted)).await? == LocationKind::File {
        return Ok((wanted.to_owned(), LocationKind::File));
    }
    let message = format!(
        "{wanted} not found in the snapshot; give a path relative to the mount's root, as shown \
         by `larder ls {}`",
        snapshot.join(&root)
    );
    Err(CliError::new(Exit::NotFound, message))
}
