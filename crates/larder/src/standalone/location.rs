// SPDX-License-Identifier: Apache-2.0
//! Finds the state directory of a standalone mount from its mount point, which is never accessed.
//!
//! A store gets the same directory each time that it is mounted there, with its cache and its
//! pending uploads. Another store on that mount point must not find that cache or those uploads.

use std::{
    collections::BTreeMap,
    env,
    path::{Path, PathBuf},
};

use larder_control::socket_path;
use larder_core::{FileId, MountName, Result};
use larder_fuse::MountLine;
use larder_server::{
    effective::EffectiveConfig,
    exit::{CliError, CliResult, Exit},
    global_arguments::{ArgSources, GlobalArgs},
    machine::{is_in_user_namespace, larder_mount_point},
    state::lock_holder,
    state_location::MachineDirectory,
};

use crate::{arguments::Command, paths};

/// Holds the state directories of root's mounts. At boot, root has no `HOME`.
const SYSTEM_MOUNTS: &str = "/var/lib/larder-mounts";
/// Holds those of another user's mounts, in the XDG state directory.
const USER_MOUNTS: &str = "larder.mounts";
/// The path of a socket has at most 107 bytes.
const NAME_LENGTH_MAX: usize = 16;

/// Returns the state directory for a new mount of `source` on `point`, an absolute path without
/// symbolic links.
pub(super) fn claim_state(source: &str, point: &Path) -> Result<PathBuf> {
    Ok(parent(MachineDirectory::claim)?.join(directory_name(source, point)))
}

/// Returns the state directory of this user's standalone mount on `directory`, if there is one.
pub(crate) fn state_of_mounted(directory: &Path) -> Option<PathBuf> {
    let point = larder_fuse::resolve_mountpoint(directory).ok()?;
    let source = larder_fuse::mount_source(&point)?;
    let state = parent(|it| Ok(it.find())).ok()?.join(directory_name(&source, &point));
    state.exists().then_some(state)
}

/// Returns the mount name for the store at `point`: the directory's own name, if that is usable.
///
/// A command takes `/NAME/…` for a Larder path. So the name differs from the first directory in
/// `point`, unless both readings lead to the same file.
pub(super) fn mount_name(point: &Path) -> MountName {
    let first = point.parent().and_then(|it| it.iter().nth(1));
    let own = point.file_name().and_then(|it| it.to_str()).filter(|it| !it.contains("--"));
    let candidates = own.into_iter().chain(["bucket", "store"]);
    let unambiguous = candidates.filter(|name| first.is_none_or(|first| first != *name));
    unambiguous.flat_map(MountName::new).next().expect("one of the two constants fits")
}

/// Points `global` at the server of a standalone mount, if the command is meant for one.
///
/// That is so if `--state` or `stop` names its directory. If the user has no other server, it is
/// enough that an argument or the working directory is on the mount, or that it is the only one.
pub(crate) fn select_server(
    global: &mut GlobalArgs,
    command: &Command,
    sources: &ArgSources,
) -> CliResult {
    let selected = match (command, &global.state) {
        // Such an `up` brings a node back, as the advice after a crash says.
        (Command::Up(_), None) if is_bare_up() && !has_other_node(global, sources) => {
            only_state().ok().flatten().filter(|it| lock_holder(it).is_none())
        }
        (Command::Up(_), Some(named)) => state_of_mounted(named),
        (Command::Up(_) | Command::Keep(_) | Command::Csi(_), _) => None,
        (Command::Mount(it), _) if !it.is_change() => None,
        (Command::Stop(it), _) if let Some(directory) = &it.directory => {
            Some(state_of_mounted(directory).ok_or_else(|| not_mounted(directory))?)
        }
        (_, Some(named)) => state_of_mounted(named),
        // These also describe a server that has yet to start.
        (Command::Config(_) | Command::Doctor(_), None) => {
            implied_state().filter(|_| !has_other_server(global, sources))
        }
        (Command::Completions { .. } | Command::Man { .. }, None) => None,
        (_, None) if has_other_server(global, sources) => None,
        (_, None) => implied_state().map_or_else(only_state, |it| Ok(Some(it)))?,
    };
    if selected.is_some() {
        global.state = selected;
    }
    Ok(())
}

fn implied_state() -> Option<PathBuf> {
    let arguments = env::args_os().skip(1).filter_map(|it| it.into_string().ok());
    // The first argument that is no flag names the command.
    let operands = arguments.filter(|it| !it.starts_with('-')).skip(1);
    operands
        .chain([".".to_owned()])
        .find_map(|argument| state_of_mounted(&larder_mount_point(&paths::absolute(&argument)?)?))
}

/// Returns the state directory of this user's standalone mount, if there is one.
///
/// Fails if there are several.
fn only_state() -> CliResult<Option<PathBuf>> {
    let mounts = larder_fuse::mount_table().into_iter().flatten().filter(MountLine::is_larder);
    let mut points =
        BTreeMap::from_iter(mounts.filter_map(|it| Some((state_of_mounted(&it.point)?, it.point))));
    if points.len() > 1 {
        let flags = Vec::from_iter(points.values().map(|it| format!("--state {}", it.display())));
        let flags = flags.join(" or ");
        return Err(CliError::usage(format!("you have several mounts; choose one with {flags}")));
    }
    Ok(points.pop_first().map(|(state, _)| state))
}

fn has_other_server(global: &GlobalArgs, sources: &ArgSources) -> bool {
    let effective = EffectiveConfig::load(global, None, sources).map(EffectiveConfig::or_service);
    global.config.is_some() || effective.is_ok_and(|it| socket_path(&it.state).exists())
}

/// Returns whether the user has the configuration or the state directory of a main server.
fn has_other_node(global: &GlobalArgs, sources: &ArgSources) -> bool {
    let effective = EffectiveConfig::load(global, None, sources);
    effective.ok().is_none_or(|it| it.file.is_some() || it.state.exists())
}

fn is_bare_up() -> bool {
    env::args_os().skip(1).all(|it| matches!(it.to_str(), Some("up" | "-d" | "--detach")))
}

fn not_mounted(directory: &Path) -> CliError {
    let message = format!(
        "you have not mounted {} with `larder mount` or fstab; for another server, leave out the \
         directory or use --state",
        directory.display()
    );
    CliError::new(Exit::NotRunning, message)
}

fn parent(of_user: impl Fn(&MachineDirectory) -> Result<PathBuf>) -> Result<PathBuf> {
    if rustix::process::geteuid().is_root() && !is_in_user_namespace() {
        return Ok(SYSTEM_MOUNTS.into());
    }
    of_user(&MachineDirectory::in_home(USER_MOUNTS)?)
}

/// Returns a name that people can recognize, and that no other mount has.
fn directory_name(source: &str, point: &Path) -> String {
    let name = mount_name(point);
    let identity = format!("{} {}", source.trim_end_matches('/'), point.display());
    let hash = FileId::of_uri(&identity).0 >> 80;
    format!("{:.NAME_LENGTH_MAX$}-{hash:012x}", name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_is_named_after_its_directory_unless_that_is_ambiguous() {
        for (point, name) in [
            ("/data", "data"),
            ("/mnt/data", "data"),
            ("/data/data", "bucket"),
            ("/mnt/My Files", "bucket"),
            ("/bucket/Files", "store"),
        ] {
            assert_eq!(mount_name(point.as_ref()).as_str(), name, "{point}");
        }
    }

    /// A later release must find the pending uploads of this one.
    #[test]
    fn the_state_directory_of_a_mount_point_never_changes() {
        assert_eq!(directory_name("s3://lake/", "/mnt/data".as_ref()), "data-29e31ca13ab2");
    }
}
