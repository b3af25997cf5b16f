// SPDX-License-Identifier: Apache-2.0
//! Error hints for single-file commands that are given a mount or a directory. Larder checks
//! whether the path is a directory only after the store has reported that no such file exists.

use std::path::Path as Directory;

use larder_client::message::{Explanation, ListPage};
use larder_control::{ControlClient, ControlError};
use larder_core::Path;
use larder_server::exit::{CliError, CliResult, Exit};

use super::server;

/// Runs `command`, the subcommand `name` on the single file `path`. `instead` is the subcommand to
/// suggest for a directory.
pub(super) async fn run_on_file(
    state: &Directory,
    name: &str,
    instead: &str,
    path: &str,
    command: impl AsyncFnOnce(ControlClient) -> CliResult,
) -> CliResult {
    if path.trim_matches('/').is_empty() {
        let message = format!("{path} is the root, not a file; list the mounts with `larder ls /`");
        return Err(CliError::usage(message));
    }
    let parsed = server::resolve(state, path).await?;
    let not_a_file = |what: &str| {
        let advice = format!("try `larder {instead} {}`", with_trailing_slash(&parsed));
        let message = format!("{parsed} is {what}, but `larder {name}` expects a file; {advice}");
        Err(CliError::usage(message))
    };
    let control = ControlClient::connect(state).await?;
    if parsed.key.is_root() {
        let _there: Explanation = control.get("/v1/explain", &[("path", path)]).await?;
        return not_a_file("a mount");
    }
    match command(control).await {
        Err(failure) if failure.exit == Exit::NotFound && is_directory(state, &parsed).await => {
            not_a_file("a directory")
        }
        outcome => outcome,
    }
}

/// Rejects a directory that is written with a slash. A command for one file would otherwise work on
/// the directory's marker, and report success although it has left all files alone.
pub(super) async fn refuse_directory(state: &Directory, text: &str) -> CliResult {
    if text.ends_with('/') && has_entries(state, &server::resolve(state, text).await?).await? {
        return Err(CliError::usage(format!("{text} is a directory; add --recursive")));
    }
    Ok(())
}

/// Like [`has_entries`], but returns `false` if the listing fails, so that the caller keeps its
/// original error.
pub(super) async fn is_directory(state: &Directory, path: &Path) -> bool {
    has_entries(state, path).await.unwrap_or(false)
}

/// Returns whether any entry exists under `path`.
pub(super) async fn has_entries(state: &Directory, path: &Path) -> Result<bool, ControlError> {
    let below = with_trailing_slash(path);
    let query = [("path", below.as_str()), ("delimiter", "/"), ("max", "1")];
    let page: ListPage = server::get(state, "/v1/list", &query).await?;
    Ok(!page.entries.is_empty() || !page.prefixes.is_empty())
}

/// Returns the path with a trailing slash.
fn with_trailing_slash(path: &Path) -> String {
    let path = path.to_string();
    if path.ends_with('/') { path } else { path + "/" }
}

/// Appends a slash to `target` if it is a directory and not also a file.
pub(super) async fn resolve_target(state: &Directory, target: &str) -> String {
    let Ok(path) = server::resolve(state, target).await else { return target.to_owned() };
    if path.key.is_root() {
        return with_trailing_slash(&path);
    }
    let is_file = async { server::stat(state, target).await.is_ok() };
    let is_inside = !target.ends_with('/') && is_directory(state, &path).await && !is_file.await;
    if is_inside { with_trailing_slash(&path) } else { target.to_owned() }
}
