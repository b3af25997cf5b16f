// SPDX-License-Identifier: Apache-2.0
//! Parses a job's source and destination. `/mount/path` is a Larder path; `./path`, `path` and
//! `file:///path` are local.

use std::{
    io,
    path::{Component, Path as Local, absolute},
};

use larder_client::message::ListPage;
use larder_control::{ControlClient, DirectoryIdentity, job::JobOptions};

use larder_server::exit::{CliError, CliResult, Exit};

use super::{batch::target, server};
use crate::{job_arguments::JobArgs, paths::is_explicitly_local};

const FILE: &str = "file://";

/// A job's source and destination, in canonical form.
pub(super) struct JobLocations {
    pub(super) from: String,
    pub(super) to: String,
    /// Identifies the local side, if any, by its nearest existing directory.
    pub(super) seen: Option<DirectoryIdentity>,
}

/// Whether a job's locations are files or directories.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LocationKind {
    File,
    Directory,
}

impl JobLocations {
    /// Resolves both locations. The destination need not exist yet. A file is placed inside the
    /// destination if that is a directory.
    pub(super) fn resolve(from: &str, to: &str, kind: LocationKind) -> CliResult<Self> {
        let (from, seen) = resolve_source(from, kind)?;
        let is_directory = local(to).is_some_and(Local::is_dir);
        let to = &if is_directory && !to.starts_with('/') && !is_explicitly_local(to) {
            format!("./{to}")
        } else {
            to.to_owned()
        };
        let name = from.rsplit('/').next().unwrap_or_default();
        let to = match kind {
            LocationKind::File if is_directory => format!("{}/{name}", to.trim_end_matches('/')),
            LocationKind::File => target(to, name),
            LocationKind::Directory => to.to_owned(),
        };
        let (to, other) = resolve_location(&to, kind)?;
        if seen.is_some() && other.is_some() {
            let message = "source and destination are both local; one of them must be in a mount";
            return Err(CliError::usage(message));
        }
        Ok(Self { from, to, seen: seen.or(other) })
    }
}

impl LocationKind {
    /// Returns the job arguments, adjusted for this kind of location.
    pub(super) fn apply_to(self, choose: &JobArgs) -> JobArgs {
        let mut choose = choose.clone();
        choose.is_one_file = self == Self::File;
        choose
    }

    /// Detects whether `text` is a file or a directory. If a store has both under one name, the
    /// directory wins.
    pub(super) async fn detect(state: &Local, text: &str) -> CliResult<Self> {
        if let Some(path) = local(text) {
            return Ok(if path.is_file() { Self::File } else { Self::Directory });
        }
        if text.ends_with('/') || server::resolve(state, text).await?.key.is_root() {
            return Ok(Self::Directory);
        }
        let below = [("path", &*format!("{text}/")), ("delimiter", "/"), ("max", "1")];
        let page = ControlClient::connect(state).await?.get::<ListPage>("/v1/list", &below).await;
        let is_file = page.is_ok_and(|page| page.entries.is_empty() && page.prefixes.is_empty())
            && server::stat(state, text).await.is_ok();
        Ok(if is_file { Self::File } else { Self::Directory })
    }
}

/// Returns the job options with `--backup-dir` in canonical form. That directory need not exist
/// yet.
pub(super) fn resolve_options(choose: &JobArgs) -> CliResult<JobOptions> {
    let options = choose.read_options()?;
    let backup =
        options.backup_dir.as_deref().map(|text| resolve_location(text, LocationKind::Directory));
    Ok(JobOptions { backup_dir: backup.transpose()?.map(|(directory, _)| directory), ..options })
}

/// Resolves a source location. A local one must exist.
pub(super) fn resolve_source(
    text: &str,
    kind: LocationKind,
) -> CliResult<(String, Option<DirectoryIdentity>)> {
    local(text).map(Local::metadata).transpose().map_err(|error| unusable(text, &error))?;
    resolve_location(text, kind)
}

fn local(text: &str) -> Option<&Local> {
    (!text.starts_with('/')).then(|| Local::new(text.strip_prefix(FILE).unwrap_or(text)))
}

fn resolve_location(
    text: &str,
    kind: LocationKind,
) -> CliResult<(String, Option<DirectoryIdentity>)> {
    let end = if kind == LocationKind::Directory { "/" } else { "" };
    let Some(path) = local(text) else {
        return Ok((format!("{}{end}", text.trim_end_matches('/')), None));
    };
    let failed = |error| unusable(text, &error);
    if !path.exists() && !is_explicitly_local(text) {
        return Err(CliError::usage(format!(
            "{text} does not exist locally; use /MOUNT/… for a mount, or ./… for a new local \
             directory"
        )));
    }
    if path.exists() && path.is_dir() != (kind == LocationKind::Directory) {
        let what = if path.is_dir() { "a directory; add --recursive" } else { "not a directory" };
        return Err(CliError::usage(format!("{text} is {what}")));
    }
    // Canonicalize only the directory, so that a file keeps its name even if it is a symbolic link.
    let path = absolute(path).map_err(failed)?;
    let existing = path.ancestors().find(|it| it.is_dir()).unwrap_or(&path);
    let seen =
        DirectoryIdentity::from_path(&existing.canonicalize().map_err(failed)?).map_err(failed)?;
    let path = seen.path.join(path.strip_prefix(existing).unwrap_or(&path));
    if path.components().any(|part| part == Component::ParentDir) {
        return Err(failed(io::ErrorKind::NotFound.into()));
    }
    let path =
        path.to_str().ok_or_else(|| CliError::usage(format!("path {text} is not valid UTF-8")))?;
    Ok((format!("{FILE}{}{end}", path.trim_end_matches('/')), Some(seen)))
}

fn unusable(text: &str, error: &io::Error) -> CliError {
    let exit = match error.kind() {
        io::ErrorKind::NotFound => Exit::NotFound,
        io::ErrorKind::PermissionDenied => Exit::Denied,
        _ => Exit::Usage,
    };
    CliError::new(exit, format!("cannot access {text}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leading_slash_means_a_mount_path() {
        let here = format!("file://{}", std::env::current_dir().unwrap().display());
        for (from, to, kind, expected) in [
            ("/lake/a", "/pond", LocationKind::Directory, Ok("/lake/a/ /pond/")),
            (".", "/lake", LocationKind::Directory, Ok("@/ /lake/")),
            ("/lake", "./new/er", LocationKind::Directory, Ok("/lake/ @/new/er/")),
            ("/lake/a", "src", LocationKind::File, Ok("/lake/a @/src/a")),
            ("Cargo.toml", "/lake/", LocationKind::File, Ok("@/Cargo.toml /lake/Cargo.toml")),
            ("/lake/a", "/pond/b", LocationKind::File, Ok("/lake/a /pond/b")),
            ("none/such", "/lake", LocationKind::Directory, Err(Exit::NotFound)),
            ("/lake", "s3://bucket", LocationKind::Directory, Err(Exit::Usage)),
            (".", "src", LocationKind::Directory, Err(Exit::Usage)),
        ] {
            let locations = JobLocations::resolve(from, to, kind).map_err(|failure| failure.exit);
            let locations =
                locations.map(|it| format!("{} {}", it.from, it.to).replace(&here, "@"));
            assert_eq!(locations, expected.map(str::to_owned));
        }
    }
}
