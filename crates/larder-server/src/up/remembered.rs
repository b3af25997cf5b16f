// SPDX-License-Identifier: Apache-2.0
//! The settings of a node's last start, with which a bare `larder up` brings it back.
//!
//! A start uses either the settings that it is given or the remembered ones, never a mixture.

use std::{env, fs, io, os::unix::process::CommandExt, path::Path};

use larder_atomic_file::{remove_if_exists, write_private};

use super::restart::Invocation;
use crate::{
    effective::EffectiveConfig,
    exit::{CliError, CliResult},
    global_arguments::GlobalArgs,
    launch_settings::LaunchSettings,
    output,
    server_arguments::Up,
};

/// The file in the state directory.
const FILE: &str = "settings.json";
/// The settings of a start that may yet fail.
const PREPARED_FILE: &str = "settings.next";
/// The flags that say what a node serves.
const MOUNT_FLAGS: [&str; 2] = ["--mount", "--config"];
/// The flags that make it a member, which gets the mounts of its cluster.
const CLUSTER_FLAGS: [&str; 2] = ["--peer-listen", "--join"];
/// What starts a node without any remembered setting.
const AFRESH: &str = "to start without them, add --config /dev/null";

/// Replaces this process with the remembered `larder up`, unless the given settings apply.
///
/// Fails if they would drop the node's mounts or its cluster, without naming others.
pub fn bring_back(effective: &EffectiveConfig, options: &Up) -> CliResult {
    let given = effective.launch_settings()?;
    let state = &effective.state;
    // After a crash, the default file alone may not describe the mount that programs wait on.
    let has_file = effective.file.is_some();
    if given.has_any(&MOUNT_FLAGS) || (has_file && !larder_keeper::is_holding(state)) {
        return Ok(());
    }
    let Some(remembered) = read(state)? else { return Ok(()) };
    let has_stores = remembered.has_any(&MOUNT_FLAGS);
    if given.is_part_of(&remembered) {
        let is_same = remembered.is_part_of(&given);
        return if is_same { Ok(()) } else { run(&remembered, effective, options) };
    }
    if has_file || given.has_any(&CLUSTER_FLAGS) || !has_stores {
        return Ok(());
    }
    Err(CliError::usage(format!(
        "this node was last started as `{remembered}`, and new flags are not merged with those; \
         repeat all that you want to keep, or give none; {AFRESH}"
    )))
}

/// Writes the settings of a server that is about to start. [`commit`] makes them the remembered
/// ones. Unchanged settings are not written, so that a restart needs no free disk space.
///
/// Fails if they can't be written, because a bare `larder up` would then bring back another node.
pub(super) fn prepare(effective: &EffectiveConfig) -> CliResult {
    let state = &effective.state;
    let text = serde_json::json!(effective.launch_settings()?).to_string();
    let prepared = match fs::read_to_string(state.join(FILE)).is_ok_and(|it| it == text) {
        true => remove_if_exists(&state.join(PREPARED_FILE)),
        false => write_private(&state.join(PREPARED_FILE), &text),
    };
    prepared.map_err(|error| not_saved(state, &error))
}

/// Remembers the prepared settings, if there are any, once the server has started with them.
pub(super) fn commit(state: &Path) -> CliResult {
    match fs::rename(state.join(PREPARED_FILE), state.join(FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(not_saved(state, &error)),
        _ => Ok(()),
    }
}

fn not_saved(state: &Path, error: &io::Error) -> CliError {
    CliError::failed(format!("cannot remember the settings in {}: {error}", state.display()))
}

fn read(state: &Path) -> CliResult<Option<LaunchSettings>> {
    let file = state.join(FILE);
    // The start itself reports a state directory that is unusable.
    let Ok(text) = fs::read(&file) else { return Ok(None) };
    serde_json::from_slice(&text).map(Some).map_err(|error| {
        CliError::usage(format!(
            "the settings in {} are corrupt: {error}; {AFRESH}",
            file.display()
        ))
    })
}

fn run(settings: &LaunchSettings, effective: &EffectiveConfig, options: &Up) -> CliResult {
    let global = GlobalArgs { state: Some(effective.state.clone()), ..effective.global().clone() };
    let binary = Invocation::of_this_process().binary;
    let mut command = settings.command(&binary, &global)?;
    command.args(options.detach.then_some("--detach"));
    if command.get_args().eq(env::args_os().skip(1)) {
        return Ok(());
    }
    output::message(&format!("larder: note: starting as last time: {settings}"));
    for name in settings.ignored_variables() {
        output::message(&format!("larder: note: {name} is as last time too, not as in this shell"));
    }
    let error = command.exec();
    Err(CliError::failed(format!("failed to run {}: {error}", binary.display())))
}
